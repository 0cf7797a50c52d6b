"""Whether somebody may do something with an object, and why.

Interface:   `decide` for an object, `may_create` for a name, `rule_for` a name's namespace.
Invariants:  the first entry that names the caller and the right decides; without one: no. Root has
             no rights of its own. Who has no number here is nobody.
"""

from typing import Any, Final, NamedTuple

from unisono._base.errors import CsError
from unisono.ais._limits import AIS_ENTRY_NAMES_BYTES_MAX, AIS_POLICY_ENTRIES_MAX
from unisono.ais._services.context import Refused
from unisono.ais._wire.identity import ALL_RIGHTS, ANY, Doubt, Entry, Policy, Principal, Right
from unisono.ais._wire.messages import MESSAGES
from unisono.ais._wire.objects import Namespace

_NOTHING: Final = Entry(0)
_ANYBODY: Final = Namespace(b"", (Entry(0, everybody=True),))


_LISTS: Final = {
    kind: [name for name, annotation in kind.__annotations__.items() if annotation == Policy]
    for kind in MESSAGES.values()
}
"""Fields with entries, by kind of request."""


class Decision(NamedTuple):
    """The answer, and the entry that it follows from."""

    is_allowed: bool
    reason: str


def names(entry: Entry, who: Principal, owner: Principal) -> bool:
    """Whether an entry of the owner's object is about this caller."""
    if who.doubts & Doubt.UNMAPPED:
        return False
    is_personal = entry.uid != ANY or entry.gid != ANY or bool(entry.user or entry.group)
    realm = owner.realm if entry.realm == ANY and is_personal else entry.realm
    if who.doubts & Doubt.SQUASHED:  # its node vouches for nobody but itself
        is_about_him = is_personal or entry.is_owner or entry.is_same or bool(entry.label)
        return entry.node == who.node and entry.realm in (ANY, who.realm) and not is_about_him
    if entry[1:-1] == _NOTHING[1:-1]:
        return False
    # In doubt an entry excludes: by a number where names are compared, and whoever is in a group
    # whose name was not found.
    excludes = entry.denies
    is_unclear = bool(who.group) and len(who.group_names) < len(who.groups)
    return (
        realm in (ANY, who.realm)
        and (entry.uid == ANY or (entry.uid == who.uid and (excludes or not who.user)))
        and (
            entry.gid == ANY
            or (entry.gid in (who.gid, *who.groups) and (excludes or not who.group))
        )
        and entry.node in (ANY, who.node)
        and entry.user in (b"", who.user)
        and (
            not entry.group
            or entry.group in (who.group, *who.group_names)
            or (excludes and is_unclear)
        )
        and entry.label in (b"", who.label)
        and (not (entry.is_owner or entry.is_same) or who.account == owner.account)
        and (not entry.is_same or who.primary_group == owner.primary_group)
    )


def is_same(who: Principal, owner: Principal) -> bool:
    """Whether both have the same effective user and group."""
    return names(Entry(0, is_same=True), who, owner)


def check_entries(request: Any) -> None:
    """Refused if a list in the request is too long to be kept, and gone through again and again."""
    for name in _LISTS.get(type(request), ()):
        entries: Policy = getattr(request, name)
        if len(entries) > AIS_POLICY_ENTRIES_MAX:
            text = f"{name} has {len(entries)} entries; {AIS_POLICY_ENTRIES_MAX} are possible"
            raise Refused(CsError.INVALID_PARAM, text)
        for _, _, _, _, _, user, group, label, *_ in entries:
            if len(user) + len(group) + len(label) > AIS_ENTRY_NAMES_BYTES_MAX:
                raise Refused(CsError.INVALID_PARAM, f"an entry of {name} has a long name")


def decide(who: Principal, rights: int, owner: Principal, policy: Policy) -> Decision:
    """Whether `who` has all these rights to what `owner` has with this policy."""
    if rights & ~ALL_RIGHTS:
        return Decision(False, "there is no such right")
    reasons = []
    for right in Right:
        if not rights & right:
            continue
        for number, entry in enumerate(policy, 1):
            if entry.rights & right and names(entry, who, owner):
                if entry.denies:
                    return Decision(False, f"entry {number} of the policy denies {right.name}")
                reasons.append(f"entry {number} grants {right.name}")
                break
        else:
            return Decision(False, f"no entry of the policy grants {right.name}")
    return Decision(True, "; ".join(reasons) or "no right is needed")


def admits(entries: Policy, who: Principal, owner: Principal) -> bool:
    """Whether the first entry about `who` in a list of `owner` admits him; rights mean nothing."""
    for entry in entries:
        if names(entry, who, owner):
            return not entry.denies
    return False


def satisfies(owner: Principal, expected: Policy, joiner: Principal) -> bool:
    """Whether the joiner accepts an object's owner; without entries: everybody."""
    return not expected or admits(expected, owner, joiner)


def rule_for(name: bytes, namespaces: tuple[Namespace, ...]) -> Namespace:
    """The rules of this name: those of its longest prefix."""
    found = [each for each in namespaces if name.startswith(each.prefix)]
    return max(found, key=lambda each: len(each.prefix), default=_ANYBODY)


def may_create(who: Principal, name: bytes, namespaces: tuple[Namespace, ...]) -> Decision:
    """Whether `who` may create an object of this name."""
    first, _, rest = name.partition(b"/")
    if who.doubts & (Doubt.UNMAPPED | Doubt.SQUASHED):
        return Decision(False, "the caller's user is not known here")
    mine = (who.user or b"%d" % who.uid) + (b"@%d" % who.realm if who.realm else b"")
    if first == b"system" and rest and (who.uid or who.realm):
        return Decision(False, "names below system/ are root's")
    if first == b"user" and rest and rest.partition(b"/")[0] != mine:
        return Decision(False, f"names below user/ are for their user: use user/{mine.decode()}/")
    rule = rule_for(name, namespaces)
    for entry in rule.creators:
        if names(entry, who, who):
            prefix = rule.prefix.decode(errors="backslashreplace")
            return Decision(not entry.denies, f"as the namespace {prefix!r} says")
    return Decision(False, "its namespace has no such creator")
