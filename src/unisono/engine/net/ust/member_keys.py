"""The replicated view of which authkeys each member holds, and the commands that it allows.

No decision is made until every member has reported since the last membership change. All members
therefore decide alike, and concurrent commands are serialised by the ring.

`MemberKeys` is that view, and `CommandValidator` checks an operator's command against it.
`rotation.Rotation` drives both, through the requests and effects at the end of this module.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from typing import TypeAlias

from unisono._base.errors import CsError, UnisonoError, UsageError
from unisono._base.event import event
from unisono._base.ids import ClientId, NodeId
from unisono._base.log_events import Log
from unisono.engine.agreement import Agreement, select_version
from unisono.engine.net.ust.authkeys import Authkey, Authkeys
from unisono.engine.net.ust.events import KeyReceived, KeysChanged, SendRecord, SessionEstablished
from unisono.engine.ring_interface import KeyringDelivered, KeyringRequested, KeyringView, Multicast
from unisono.engine.wire.service.keyring import KID_BYTES, KeyAction, KeyCommand, KeyState


class MemberKeys(Agreement[KeyState]):
    """The keys that the current members have reported, and the rotation in progress."""

    __slots__ = ("activated", "known", "removed", "wanted")

    def __init__(self) -> None:
        super().__init__()
        self.known: dict[NodeId, KeyState] = {}
        """The last report from every node that has been a member since this daemon started."""
        self.wanted: bytes | None = None
        """The next key, which is the one whose INSTALL was delivered first."""
        self.activated: bytes | None = None
        """The key of the last USE on this ring, which the members' reports may not show yet."""
        self.removed: set[bytes] = set()
        """The keys of every REMOVE on this ring."""

    def begin(self, members: Collection[NodeId]) -> None:
        """Start collecting reports again after a membership change."""
        super().begin(members)
        self.wanted = self.activated = None
        self.removed.clear()

    def take(self, message: KeyCommand) -> None:
        """Apply a valid command at its position in the total order."""
        if message.action is KeyAction.INSTALL:
            self.wanted = message.kid
            return
        if message.action is KeyAction.USE:
            self.activated = message.kid
        else:
            self.removed.add(message.kid)
        if self.wanted == message.kid:
            self.wanted = None

    def report(self, origin: NodeId, report: KeyState) -> bool:
        """Record a member's report, and return True if it is new."""
        previous, was_complete = self.reports.get(origin), self.is_complete
        if previous is not None and report.serial <= previous.serial:
            return False
        if not super().report(origin, report):
            return False
        self.known[origin] = report
        if not was_complete and self.is_complete:
            self.wanted = agreed_next(self.reports.values())
        elif self.wanted is not None and self.wanted in (report.active, *report.retired):
            self.wanted = None
        return True

    def conflicting_role(self, kid: bytes) -> str:
        """Describe the role that prevents `kid` from becoming the next key, or return ""."""
        if self.is_removed(kid):
            return "was removed"
        if self.is_active(kid):
            return "is already active"
        if any(kid == held.previous for held in self.reports.values()):
            return "is the previous key"
        return ""

    def is_active(self, kid: bytes) -> bool:
        """Return True if the key is active on any member, or is about to be."""
        return kid == self.activated or any(held.active == kid for held in self.reports.values())

    def is_removed(self, kid: bytes) -> bool:
        """Return True if any member has retired the key, or is about to."""
        return kid in self.removed or any(kid in held.retired for held in self.reports.values())

    def missing_key(self, kid: bytes) -> list[NodeId]:
        """Return the members that do not accept the key."""
        return sorted(node for node, held in self.reports.items() if kid not in held.accepted)

    def not_using(self, kid: bytes) -> list[NodeId]:
        """Return the members on which a different key is active."""
        return sorted(node for node, held in self.reports.items() if held.active != kid)

    def not_retired(self, kid: bytes) -> list[NodeId]:
        """Return the members that have not retired the key."""
        return sorted(
            node
            for node, held in self.reports.items()
            if kid in held.accepted or kid not in held.retired
        )

    def donor(self, kid: bytes) -> NodeId | None:
        """Return the single member that sends the key to those that lack it, or None."""
        holders = [node for node, held in self.reports.items() if kid in held.accepted]
        return min(holders, default=None)


def all_retired(reports: Iterable[KeyState]) -> list[bytes]:
    """Return the fingerprints that any member has retired, without duplicates."""
    return list(dict.fromkeys(kid for held in reports for kid in held.retired))


def agreed_active(reports: Iterable[KeyState]) -> bytes:
    """Return the key that all members should make active, even after partitions have diverged."""
    reports = list(reports)
    kid: bytes = select_version(reports, all_retired(reports))
    return kid


def agreed_next(reports: Iterable[KeyState]) -> bytes | None:
    """Return the next key that is most common among the members and has no other role, or None."""
    reports = list(reports)
    taken = {held.active for held in reports} | {held.previous for held in reports}
    taken.update(all_retired(reports))
    count = Counter(held.next for held in reports if held.next not in taken)
    del count[None]
    return max(count, key=lambda kid: (count[kid], kid or b""), default=None)


# -- Keyring commands ------------------------------------------------------------------------------


class CommandRejected(UnisonoError):
    """A keyring command was rejected; the message explains why and what to do instead."""

    def __init__(self, error: CsError, text: str, nodes: Sequence[NodeId] = ()) -> None:
        super().__init__(text)
        self.error = error
        self.nodes = list(nodes)


class CommandValidator:
    """Validates keyring commands once all members have reported their keys.

    An operator who follows the error messages never locks a node out without being told which one.
    """

    __slots__ = ("_cluster", "_member_keys", "nodes")

    def __init__(self, member_keys: MemberKeys, cluster: str, nodes: Sequence[NodeId]) -> None:
        self._member_keys = member_keys
        self._cluster = cluster
        self.nodes = tuple(sorted(nodes))
        """The nodes in the configuration."""

    def check(
        self, order: KeyAction, command: KeyringRequested, keys: Authkeys
    ) -> tuple[bytes, Authkey | None]:
        """Return the fingerprint that the command refers to, and the key itself if it is new.

        Raises:
            CommandRejected: If a precondition does not hold.
        """
        match order:
            case KeyAction.INSTALL:
                return self._install(command, keys)
            case KeyAction.USE:
                return self._use(command), None
            case KeyAction.REMOVE:
                return self._remove(command, keys), None

    def absent(self) -> list[NodeId]:
        """Return the configured nodes that are not members of the ring."""
        return [node for node in self.nodes if node not in self._member_keys.members]

    def locked_out(self) -> list[NodeId]:
        """Return the absent nodes that may lack the active key and would then be locked out."""
        member_keys = self._member_keys
        active = agreed_active(member_keys.reports.values())
        return [
            node
            for node in self.absent()
            if node not in member_keys.known or active not in member_keys.known[node].accepted
        ]

    def _install(self, command: KeyringRequested, keys: Authkeys) -> tuple[bytes, Authkey | None]:
        member_keys = self._member_keys
        if not command.argument:
            if member_keys.wanted is None:
                raise CommandRejected(
                    CsError.NOT_EXIST, "no key installation is in progress: specify a key file"
                )
            return member_keys.wanted, None
        try:
            key = Authkey.from_bytes(command.argument, self._cluster)
        except UsageError as error:
            raise CommandRejected(CsError.INVALID_PARAM, str(error)) from None
        if problem := install_problem(member_keys, key.kid):
            raise CommandRejected(CsError.EXIST, problem)
        if keys.previous is not None and not command.is_forced:
            text = (
                f"the previous key {keys.previous.kid.hex()} is still accepted: run `unisono "
                "auth keyring remove` first, or use --force"
            )
            raise CommandRejected(CsError.BAD_OPERATION, text)
        return key.kid, key

    def _use(self, command: KeyringRequested) -> bytes:
        member_keys = self._member_keys
        reports = member_keys.reports.values()
        kid = _parse_fingerprint(command) or member_keys.wanted
        if kid is None:
            text = "there is no next key: run `unisono auth keyring install` first"
            raise CommandRejected(CsError.NOT_EXIST, text)
        if kid != member_keys.wanted:
            problem = (
                "is already active" if kid == agreed_active(reports) else "is not the next key"
            )
            raise CommandRejected(CsError.NOT_EXIST, f"key {kid.hex()} {problem}")
        missing_key = member_keys.missing_key(kid)
        if len(missing_key) == len(member_keys.members):
            text = f"no member has key {kid.hex()} yet: run `unisono auth keyring install` first"
            raise CommandRejected(CsError.NOT_EXIST, text)
        if missing_key and not command.is_forced:
            text = (
                "these nodes do not have the key yet: run `unisono auth keyring install` without a "
                "file to resume the transfer, or use --force to let them receive it later"
            )
            raise CommandRejected(CsError.BAD_OPERATION, text, missing_key)
        return kid

    def _remove(self, command: KeyringRequested, keys: Authkeys) -> bytes:
        member_keys = self._member_keys
        reports = member_keys.reports
        kid = _parse_fingerprint(command)
        if kid is None:
            known = [keys.previous.kid] if keys.previous is not None else []
            known += [held.previous for held in reports.values() if held.previous is not None]
            if not known:
                raise CommandRejected(CsError.NOT_EXIST, "there is no previous key to remove")
            kid = known[0]
        if member_keys.is_active(kid):
            active_on = sorted(node for node, held in reports.items() if held.active == kid)
            text = "the key is still active on these nodes: run `unisono auth keyring use` first"
            raise CommandRejected(CsError.BAD_OPERATION, text, active_on)
        if kid != member_keys.wanted and not any(kid in held.accepted for held in reports.values()):
            raise CommandRejected(CsError.NOT_EXIST, f"no member has key {kid.hex()}")
        return kid


def install_problem(member_keys: MemberKeys, kid: bytes) -> str:
    """Return why `kid` cannot become the next key, or "" if it can; all members agree on this."""
    fingerprint = kid.hex()
    if role := member_keys.conflicting_role(kid):
        return f"key {fingerprint} {role}: create another with `unisono auth keygen` or --generate"
    if member_keys.wanted not in (None, kid):
        return (
            f"key {member_keys.wanted.hex() if member_keys.wanted else ''} is already being "
            "installed: run `unisono auth keyring use`, or `remove` it by its fingerprint"
        )
    return ""


def keyring_status(
    member_keys: MemberKeys, nodes: Sequence[NodeId], keys: Authkeys
) -> dict[str, object]:
    """Return the key fingerprints of every node as a JSON-compatible dict."""
    listed = sorted({*nodes, *member_keys.members})
    return {
        **_format_report(keys.held(0)),
        "is_settled": member_keys.is_complete
        and len({held.active for held in member_keys.reports.values()}) == 1
        and (member_keys.wanted is None or not member_keys.missing_key(member_keys.wanted)),
        "nodes": [
            {
                "node": node,
                "is_present": node in member_keys.members,
                **(_format_report(member_keys.known[node]) if node in member_keys.known else {}),
            }
            for node in listed
        ],
    }


def _format_report(held: KeyState) -> dict[str, object]:
    return {
        "active": held.active.hex(),
        "next": held.next.hex() if held.next else None,
        "previous": held.previous.hex() if held.previous else None,
        "retired": [kid.hex() for kid in held.retired],
    }


def _parse_fingerprint(command: KeyringRequested) -> bytes | None:
    """Return the fingerprint given with the command, if any, after checking its length."""
    if command.argument and len(command.argument) != KID_BYTES:
        raise CommandRejected(
            CsError.INVALID_PARAM,
            f"invalid fingerprint of {2 * len(command.argument)} digits: expected 8 "
            "hexadecimal digits",
        )
    return command.argument or None


# -- Requests and effects of the rotation ----------------------------------------------------------


@event
class Stored:
    """The result of a `StoreKeys`; `problem` is empty on success, or describes the failure."""

    keys: Authkeys
    problem: str = ""


Request: TypeAlias = KeyringRequested | Stored | SessionEstablished | KeyReceived
Event: TypeAlias = KeyringView | KeyringDelivered


@event
class StoreKeys:
    """Request to store the keys in the background, and then to reply with `Stored`."""

    keys: Authkeys


@event
class Progress:
    """A progress report for a keyring command."""

    client: ClientId
    request: int
    body: dict[str, object]


@event
class CommandResult:
    """The final response to a keyring command; on error, `body["text"]` explains the remedy."""

    client: ClientId
    request: int
    error: CsError
    body: dict[str, object]


Effect: TypeAlias = (
    Multicast | StoreKeys | KeysChanged | SendRecord | Progress | CommandResult | Log
)
