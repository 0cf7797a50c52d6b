"""Access control: who a client is, what a policy grants it, and how policies are written.

The first entry that matches both the caller and the permission decides, and access is denied if
none does. Root has no implicit permissions. A caller whose user is unmapped matches no entry.

The shared configuration, not the reporting daemon, determines a node's realm and whether its users
are compared by name. Clients of an untrusted node are anonymous and never match a user of another
node.

In their text form, entries look like `open,read gid=staff` or `not uid=guest`. An unknown user or
group name is an error: the entry would match no client today, but could match an unintended one
later. The parsing functions raise `ValueError`.
"""

from collections.abc import Iterable
from functools import reduce
from operator import or_
from typing import Any, Final, NamedTuple, Protocol

from unisono._base.errors import CsError
from unisono.ais.limits import AIS_ENTRY_NAMES_BYTES_MAX, AIS_POLICY_ENTRIES_MAX
from unisono.ais.services.context import RequestError
from unisono.ais.wire.evt import Few
from unisono.ais.wire.messages import MESSAGES
from unisono.ais.wire.objects import (
    ALL_RIGHTS,
    ANY,
    EVERYBODY,
    CredentialFlag,
    Entry,
    Namespace,
    NodeRule,
    Policy,
    Principal,
    Right,
    Trust,
)

CONDITIONS: Final = (
    "uid=USER, gid=GROUP, user=NAME, group=NAME, node=ID, realm=N, label=TEXT (all given "
    "conditions must hold), owner, same or everybody, optionally preceded by `not`"
)
_NUMBERS: Final = ("uid", "gid", "realm", "node")
_TEXTS: Final = ("user", "group", "label")
_STRAY_MARKS: Final = {False: "\"';#,", True: "\"';#"}
"""What no name contains, by whether it is a label, which may list its categories with commas."""
_FLAGS: Final = {"owner": "is_owner", "same": "is_same", "everybody": "everybody"}
_EMPTY_ENTRY: Final = Entry(0)
_DEFAULT_NAMESPACE: Final = Namespace(b"", (Entry(0, everybody=True),))
_POLICY_FIELDS: Final = {
    kind: [name for name, each in kind.__annotations__.items() if each in (Policy, Few[Entry])]
    for kind in MESSAGES.values()
}
"""The fields that contain policy entries, by message type."""


# -- Decisions -------------------------------------------------------------------------------------


class Decision(NamedTuple):
    """An access decision and the reason for it."""

    is_allowed: bool
    reason: str


def decide(principal: Principal, rights: int, owner: Principal, policy: Policy) -> Decision:
    """Decide whether `policy` grants `principal` all of `rights` on an object of `owner`."""
    if rights & ~ALL_RIGHTS:
        return Decision(False, f"unknown permission bits in {rights:#x}")
    reasons = []
    for right in Right:
        if not rights & right:
            continue
        for number, entry in enumerate(policy, 1):
            if entry.rights & right and entry_matches(entry, principal, owner):
                if entry.denies:
                    return Decision(False, f"entry {number} of the policy denies {right.name}")
                reasons.append(f"entry {number} grants {right.name}")
                break
        else:
            return Decision(False, f"no entry of the policy grants {right.name}")
    return Decision(True, "; ".join(reasons) or "no permission is required")


def admits(entries: Policy, principal: Principal, owner: Principal) -> bool:
    """Return True if the first entry that matches `principal` allows it, ignoring permissions."""
    for entry in entries:
        if entry_matches(entry, principal, owner):
            return not entry.denies
    return False


def entry_matches(entry: Entry, principal: Principal, owner: Principal) -> bool:
    """Return True if an entry in the policy of `owner` applies to `principal`."""
    if principal.flags & CredentialFlag.UNMAPPED:
        return False
    is_personal = _is_personal(entry)
    realm = owner.realm if entry.realm == ANY and is_personal else entry.realm
    if principal.flags & CredentialFlag.SQUASHED:  # only the node's identity is trusted
        needs_identity = is_personal or entry.is_owner or entry.is_same or bool(entry.label)
        return (
            entry.node == principal.node
            and entry.realm in (ANY, principal.realm)
            and not needs_identity
        )
    if entry[1:-1] == _EMPTY_ENTRY[1:-1]:
        return False
    # Deny entries match conservatively: by numeric ID even where names are compared, and for any
    # caller with a group whose name could not be resolved.
    excludes = entry.denies
    has_unresolved_groups = bool(principal.group) and len(principal.group_names) < len(
        principal.groups
    )
    return (
        realm in (ANY, principal.realm)
        and (entry.uid == ANY or (entry.uid == principal.uid and (excludes or not principal.user)))
        and (
            entry.gid == ANY
            or (
                entry.gid in (principal.gid, *principal.groups)
                and (excludes or not principal.group)
            )
        )
        and entry.node in (ANY, principal.node)
        and entry.user in (b"", principal.user)
        and (
            not entry.group
            or entry.group in (principal.group, *principal.group_names)
            or (excludes and has_unresolved_groups)
        )
        and entry.label in (b"", principal.label)
        and (not (entry.is_owner or entry.is_same) or principal.account == owner.account)
        and (not entry.is_same or principal.primary_group == owner.primary_group)
    )


def is_same(principal: Principal, owner: Principal) -> bool:
    """Return True if both principals have the same effective user and group."""
    return (
        not principal.flags & (CredentialFlag.UNMAPPED | CredentialFlag.SQUASHED)
        and principal.account == owner.account
        and principal.primary_group == owner.primary_group
    )


def _is_personal(entry: Entry) -> bool:
    return entry.uid != ANY or entry.gid != ANY or bool(entry.user or entry.group)


# -- Names and their owners ------------------------------------------------------------------------


def may_create(principal: Principal, name: bytes, namespaces: tuple[Namespace, ...]) -> Decision:
    """Decide whether `principal` may create an object with this name."""
    first, _, rest = name.partition(b"/")
    if principal.flags & (CredentialFlag.UNMAPPED | CredentialFlag.SQUASHED):
        return Decision(
            False, "cannot create objects: the caller's user is unmapped or its node is not trusted"
        )
    own_directory = (principal.user or b"%d" % principal.uid) + (
        b"@%d" % principal.realm if principal.realm else b""
    )
    if first == b"system" and rest and (principal.uid or principal.realm):
        return Decision(False, "names under system/ are reserved for root")
    if first == b"user" and rest and rest.partition(b"/")[0] != own_directory:
        return Decision(
            False,
            f"names under user/ are per user: use user/{own_directory.decode()}/",
        )
    rule = rule_for(name, namespaces)
    prefix = rule.prefix.decode(errors="backslashreplace")
    if entry := _find_creator(rule, principal):
        return Decision(not entry.denies, f"decided by a create entry of namespace {prefix!r}")
    return Decision(False, f"the namespace {prefix!r} does not allow the caller to create objects")


def accepts_owner(
    caller: Principal,
    expect: Policy,
    name: bytes,
    owner: Principal,
    namespaces: tuple[Namespace, ...],
) -> bool:
    """Return True if `caller` is willing to use an object with this name and owner.

    Any user may be the first to create a name, so a name alone does not identify an object.
    """
    if expect:
        return admits(expect, owner, caller)
    return is_same(owner, caller) or _is_reserved_for(owner, name, namespaces)


def _is_reserved_for(owner: Principal, name: bytes, namespaces: tuple[Namespace, ...]) -> bool:
    """Return True if only certain users may create `name`, and `owner` is one of them.

    The current rules apply, so a rule does not legitimise an object that was created before it.
    """
    if not may_create(owner, name, namespaces).is_allowed:
        return False
    first, _, rest = name.partition(b"/")
    if rest and first in (b"system", b"user"):
        return True
    entry = _find_creator(rule_for(name, namespaces), owner)
    return entry is not None and (_is_personal(entry) or bool(entry.label))


def rule_for(name: bytes, namespaces: tuple[Namespace, ...]) -> Namespace:
    """Return the namespace with the longest prefix of `name`."""
    matching = [namespace for namespace in namespaces if name.startswith(namespace.prefix)]
    return max(matching, key=lambda item: len(item.prefix), default=_DEFAULT_NAMESPACE)


def _find_creator(namespace: Namespace, principal: Principal) -> Entry | None:
    """Return the `create` entry that decides. Users and groups are in realm 0 unless it says so."""
    in_default_realm = principal._replace(realm=0)
    entries = namespace.creators
    return next(
        (each for each in entries if entry_matches(each, principal, in_default_realm)), None
    )


# -- Validation ------------------------------------------------------------------------------------


def check_entries(request: Any) -> None:
    """Raise `RequestError` if a list of entries is too large to store and evaluate repeatedly."""
    for name in _POLICY_FIELDS.get(type(request), ()):
        entries: Policy = getattr(request, name)
        if len(entries) > AIS_POLICY_ENTRIES_MAX:
            text = f"too many entries in {name}: {len(entries)} (maximum {AIS_POLICY_ENTRIES_MAX})"
            raise RequestError(CsError.INVALID_PARAM, text)
        for _, _, _, _, _, user, group, label, *_ in entries:
            if len(user) + len(group) + len(label) > AIS_ENTRY_NAMES_BYTES_MAX:
                raise RequestError(
                    CsError.INVALID_PARAM,
                    f"names in an entry of {name} are too long (maximum "
                    f"{AIS_ENTRY_NAMES_BYTES_MAX} bytes in total)",
                )


def check_effective(policy: Policy, rules: tuple[NodeRule, ...]) -> None:
    """Raise `RequestError` if an entry of `policy` could never grant or deny anything."""
    for number, entry in enumerate(policy, 1):
        if reason := _why_ineffective(entry, rules) or _why_too_late(policy, number - 1):
            raise RequestError(
                CsError.INVALID_PARAM, f"entry {number} of the policy has no effect: {reason}"
            )


def _why_ineffective(entry: Entry, rules: tuple[NodeRule, ...]) -> str:
    if not entry.rights or entry.rights & ~ALL_RIGHTS:
        return f"its permissions are {entry.rights:#x}, expected a combination of Right values"
    if entry[1:-1] == _EMPTY_ENTRY[1:-1]:
        return "it has no condition; set `everybody` to match all clients"
    has_names = [rule.has_names for rule in (find_rule(0, rules), *rules)]
    if (entry.user or entry.group) and not any(has_names):
        return "this cluster compares numeric IDs; use uid and gid instead of user and group"
    if (entry.uid, entry.gid) != (ANY, ANY) and not entry.denies and all(has_names):
        return "this cluster compares names; use user and group instead of uid and gid"
    return ""


def _why_too_late(policy: Policy, index: int) -> str:
    """Detect a deny entry that was meant as an exception to an earlier entry, which always wins."""
    entry = policy[index]
    if not entry.denies or _matches_everybody(entry):
        return ""
    earlier = [other for other in policy[:index] if not other.denies]
    undecided = entry.rights & ~_rights_of(filter(_matches_everybody, earlier))
    later = (other for other in policy[index + 1 :] if not other.denies)
    if entry.rights & _rights_of(earlier) and not undecided & _rights_of(later):
        return "the first matching entry decides; put it before the entries that grant access"
    return ""


def _matches_everybody(entry: Entry) -> bool:
    return entry[1:-1] == EVERYBODY[0][1:-1]


def _rights_of(entries: Iterable[Entry]) -> int:
    return reduce(or_, (entry.rights for entry in entries), 0)


# -- Node rules ------------------------------------------------------------------------------------


def find_rule(node: int, rules: Iterable[NodeRule]) -> NodeRule:
    """Return the node's own rule, or the default rule if it has none."""
    by_node = {rule.node: rule for rule in rules}
    return by_node.get(node) or by_node.get(0) or NodeRule(node)


def apply_node_rule(principal: Principal, rule: NodeRule) -> Principal:
    """Apply a node's rule to the principal that its daemon reported."""
    if rule.trust != Trust.FULL:
        anonymous = anonymous_principal(principal.node, rule.realm)
        return anonymous._replace(
            pid=principal.pid, process=principal.process, flags=anonymous.flags | principal.flags
        )
    if not rule.has_names:
        return principal._replace(realm=rule.realm, user=b"", group=b"", group_names=())
    flags = (
        principal.flags
        if principal.user and principal.group
        else principal.flags | CredentialFlag.UNMAPPED
    )
    return principal._replace(realm=rule.realm, flags=flags)


def anonymous_principal(node: int, realm: int = 0) -> Principal:
    """Return an anonymous principal that is identified only by its node."""
    return Principal(node, ANY, ANY, realm, b"node:%d" % node, flags=CredentialFlag.SQUASHED)


# -- Text form -------------------------------------------------------------------------------------


class Accounts(Protocol):
    """The user and group database of the local host."""

    def user(self, name: str) -> int | None:
        """Return the user's ID, or None if the name is unknown."""

    def group(self, name: str) -> int | None:
        """Return the group's ID, or None if the name is unknown."""


def read_entry(text: str, accounts: Accounts) -> Entry:
    """Parse an entry that consists of permissions followed by conditions."""
    rights, _, conditions = text.strip().partition(" ")
    granted = 0
    for name in rights.split(","):
        if name == "all":
            granted = ALL_RIGHTS
        elif name.upper() in Right.__members__ and name.islower():
            granted |= Right[name.upper()]
        else:
            known = ", ".join(right.name.lower() for right in Right)
            raise ValueError(f"unknown permission {name!r}; allowed: all, {known}")
    return read_conditions(conditions, accounts)._replace(rights=granted)


def read_conditions(text: str, accounts: Accounts) -> Entry:
    """Parse the conditions of an entry."""
    words = text.split()
    denies = words[:1] == ["not"]
    fields: dict[str, Any] = {}
    for word in words[denies:]:
        name, equals, value = word.partition("=")
        # A condition that is dropped or matches no name would make a `not` deny too little.
        if _FLAGS.get(name, name) in fields:
            raise ValueError(f"{name} is given twice; write one entry for each")
        if name in _TEXTS and any(each in value for each in _STRAY_MARKS[name == "label"]):
            raise ValueError(f"invalid condition {word}; write one name, without quotes")
        if not equals and name in _FLAGS:
            fields[_FLAGS[name]] = True
        elif name in _NUMBERS and value:
            fields[name] = _number(name, value, accounts)
        elif name in _TEXTS and value:
            fields[name] = value.encode(errors="surrogateescape")
        else:
            raise ValueError(f"invalid condition {word}; allowed: {CONDITIONS}")
    if not fields:
        raise ValueError(f"the entry has no condition; allowed: {CONDITIONS}")
    return Entry(0, denies=denies, **fields)


def _number(name: str, value: str, accounts: Accounts) -> int:
    if value.isascii() and value.isdecimal() and len(value) <= 10:
        return int(value)
    resolved = None
    if name in ("uid", "gid"):
        resolved = accounts.user(value) if name == "uid" else accounts.group(value)
    if resolved is None:
        noun = {"uid": "user", "gid": "group"}.get(name, "number")
        raise ValueError(f"unknown {noun} {value}")
    return resolved


def write_entry(entry: Entry) -> str:
    """Format an entry in the syntax of `read_entry`, with numeric IDs."""
    granted = [right.name.lower() for right in Right if entry.rights & right]
    rights = "all" if entry.rights == ALL_RIGHTS else ",".join(granted) or "nothing"
    words = ["not"] if entry.denies else []
    words += [f"{name}={getattr(entry, name)}" for name in _NUMBERS if getattr(entry, name) != ANY]
    for name in _TEXTS:
        if value := getattr(entry, name):
            words.append(f"{name}={value.decode(errors='surrogateescape')}")
    words += [word for word, name in _FLAGS.items() if getattr(entry, name)]
    return " ".join((rights, *words))
