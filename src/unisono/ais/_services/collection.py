"""Named objects of one kind: who may open, close, unlink and see them.

Interface:   `Collection`; each service derives one for each of its kinds, with its `handlers`.
Invariants:  an object is reached through its name and a right, or through an opening of the same
             connection; a handle of somebody else is as unknown as one that never was. An unlinked
             object lives until its last opening ends; its name is free at once.
"""

from collections.abc import Callable, Iterable, Iterator
from heapq import nsmallest
from typing import Any, ClassVar, Generic, TypeAlias, TypeVar

from unisono._base.errors import CsError
from unisono._base.event import event
from unisono.ais._limits import (
    AIS_LISTED_MAX,
    AIS_NAME_BYTES_MAX,
    AIS_OPENINGS_PER_CONNECTION_MAX,
    AIS_SECTION_BYTES_MAX,
)
from unisono.ais._services.context import Context, Refused
from unisono.ais._services.policy import Decision, decide, may_create, rule_for, satisfies
from unisono.ais._wire.identity import (
    SAME_CREDENTIALS,
    ConnectionId,
    Entry,
    Policy,
    Principal,
    Right,
)
from unisono.ais._wire.messages import DONE
from unisono.ais._wire.objects import (
    Answer,
    AskObjects,
    Closed,
    Done,
    Kind,
    Notice,
    ObjectInfo,
    Objects,
    Opened,
    Quota,
    SetPolicy,
    Unlink,
)
from unisono.ais._wire.records import decode, encode


@event
class Opening:
    """A connection's way to an object."""

    connection: ConnectionId
    flags: int
    """As the service defines them."""
    rights: int
    """That it needs; it ends when the policy grants them no more."""


@event
class Object:
    """What all kinds have."""

    ident: int
    name: bytes
    owner: Principal
    policy: tuple[Entry, ...]
    created: int
    is_unlinked: bool
    openings: dict[int, Opening]


O = TypeVar("O", bound=Object)  # noqa: E741  one letter, as usual
Handlers: TypeAlias = dict[type[Any], Callable[[ConnectionId, Any], Any]]
"""By class of the request: takes who asks and the request; returns the result or `Pending`."""
SeriesHandlers: TypeAlias = dict[
    type[Any], Callable[[ConnectionId, Any, list[bytes]], list[Answer]]
]
"""By class of the requests: takes who asks, the first one, and the strings of the others, as
`unisono.ais._wire.series` has them. Carries out as many as it can, before the first that would be
refused, and returns their answers."""


class Collection(Generic[O]):
    """All objects of one kind."""

    kind: ClassVar[Kind]
    record: ClassVar[type[Any]]
    """Class of the objects."""

    def __init__(self, context: Context) -> None:
        self.context = context
        self.objects: dict[int, O] = {}
        self.names: dict[bytes, O] = {}
        self.by_handle: dict[int, O] = {}
        self.crowds: dict[int, int] = {}
        """How many want to hear what happens to an object, by its number."""

    # -- for services ------------------------------------------------------------------------------

    def who(self, connection: ConnectionId) -> Principal:
        """The caller."""
        return self.context.connections[connection].principal

    def find(self, name: bytes) -> O | None:
        """The object of this name. Refused INVALID_PARAM if it cannot be a name."""
        if not 0 < len(name) <= AIS_NAME_BYTES_MAX or b"\0" in name:
            raise Refused(
                CsError.INVALID_PARAM,
                f"a name has 1 to {AIS_NAME_BYTES_MAX} bytes, none of them zero",
            )
        return self.names.get(name)

    def get(
        self, connection: ConnectionId, name: bytes, right: int, *, as_admin: bool = False
    ) -> O:
        """The object of this name, if the caller has this right to it."""
        found = self.find(name)
        if found is None:
            raise self.no_such(name)
        self.check(connection, found, right, as_admin=as_admin)
        return found

    def no_such(self, name: bytes) -> Refused:
        """The same for all names, whether hidden or not there."""
        text = name.decode(errors="backslashreplace")
        return Refused(CsError.NOT_EXIST, f"there is no {self.kind.name.lower()} {text!r}")

    def check(
        self,
        connection: ConnectionId,
        found: O,
        rights: int,
        expect: Policy = (),
        *,
        as_admin: bool = False,
        creating: bool = False,
    ) -> None:
        """Refused unless the caller has the rights, and accepts the owner."""
        who, context = self.who(connection), self.context
        is_root = not (who.uid or who.doubts) and who.realm == found.owner.realm
        if as_admin and is_root and not rights & ~(Right.STATUS | Right.MANAGE):
            context.audit(who, self.kind, "as admin", found.name, found.ident)
            return
        decision = decide(who, rights, found.owner, found.policy)
        if not decision.is_allowed:
            context.audit(
                who,
                self.kind,
                "access",
                found.name,
                found.ident,
                denied=True,
                reason=decision.reason,
                own=who.account == found.owner.account,
            )
            if not context.settings.is_permissive:
                raise self._denial(who, found, decision.reason, creating=creating)
        if not satisfies(found.owner, expect, who):
            raise Refused(CsError.ACCESS, "its owner is not who the caller expects")

    def _denial(self, who: Principal, found: O, reason: str, *, creating: bool) -> Refused:
        """What somebody without a right is told: of a hidden name the same as if it were free."""
        namespaces = self.context.settings.namespaces
        if rule_for(found.name, namespaces).is_hidden:
            if not creating:
                return self.no_such(found.name)
            creation = may_create(who, found.name, namespaces)
            reason = reason if creation.is_allowed else creation.reason
        return Refused(CsError.ACCESS, reason)

    def is_shown(self, connection: ConnectionId, found: O) -> bool:
        """Whether the caller may know that there is such an object."""
        is_hidden = rule_for(found.name, self.context.settings.namespaces).is_hidden
        who = self.who(connection)
        return not is_hidden or decide(who, Right.STATUS, found.owner, found.policy).is_allowed

    def check_any(self, connection: ConnectionId, found: O, *rights: Right) -> None:
        """Refused unless the caller has one of these rights."""
        for right in rights[:-1]:
            if decide(self.who(connection), right, found.owner, found.policy).is_allowed:
                return
        self.check(connection, found, rights[-1])

    def check_new(
        self, connection: ConnectionId, name: bytes, policy: Policy, size: int = 0
    ) -> None:
        """Refused unless the caller may create an object of this name and size."""
        who = self.who(connection)
        decision = may_create(who, name, self.context.settings.namespaces)
        if not decision.is_allowed:
            self.context.audit(who, self.kind, "create", name, denied=True, reason=decision.reason)
            raise Refused(CsError.ACCESS, decision.reason)
        self.context.check_quota(who, Quota.OBJECTS, kind=self.kind)
        self.context.check_quota(who, Quota.BYTES, size)

    def add(self, connection: ConnectionId, name: bytes, policy: Policy, *fields: Any) -> O:
        """A new object with the record's further fields."""
        context, who = self.context, self.who(connection)
        policy = policy or rule_for(name, context.settings.namespaces).policy or SAME_CREDENTIALS
        new: O = self.record(context.new_id(), name, who, policy, context.now, False, {}, *fields)
        self.index(new)
        context.audit(who, self.kind, "create", name, new.ident)
        return new

    def check_open(self, connection: ConnectionId) -> None:
        """Refused if the caller has too many openings."""
        if len(self.context.connections[connection].handles) >= AIS_OPENINGS_PER_CONNECTION_MAX:
            raise Refused(
                CsError.NO_RESOURCES,
                f"a connection has {AIS_OPENINGS_PER_CONNECTION_MAX} openings at most: close some",
            )
        self.context.check_quota(self.who(connection), Quota.OPENINGS)

    def open(self, connection: ConnectionId, found: O, flags: int, rights: int) -> Opened:
        """A new opening."""
        handle = self.context.new_id()
        found.openings[handle] = Opening(connection, flags, rights)
        self.by_handle[handle] = found
        self.context.connections[connection].handles[handle] = True
        self.context.use(self.who(connection), Quota.OPENINGS)
        return Opened(handle)

    def opening(self, connection: ConnectionId, handle: int) -> tuple[O, Opening]:
        """What the caller has opened; Refused BAD_HANDLE for all others."""
        found = self.by_handle.get(handle)
        if found is None or found.openings[handle].connection != connection:
            raise Refused(CsError.BAD_HANDLE, "this connection has no such opening")
        return found, found.openings[handle]

    def close(self, handle: int) -> None:
        """End an opening, whoever wants it."""
        found = self.by_handle.pop(handle)
        self.on_close(found, handle)
        opening = found.openings.pop(handle)
        self.context.connections[opening.connection].handles.pop(handle)
        self.context.use(self.who(opening.connection), Quota.OPENINGS, -1)
        self.settle(found)

    def remove(self, found: O) -> None:
        """There is no such object any more."""
        self.objects.pop(found.ident)
        self.unname(found)
        self.count(found, -1)

    def unname(self, found: O) -> None:
        """Its name is free."""
        if self.names.get(found.name) is found:
            del self.names[found.name]

    def count_listeners(self, handle: int) -> int:
        """Who may have to be told of what is done through this opening."""
        found = self.by_handle.get(handle)
        return self.crowds.get(found.ident, 0) if found else 0

    def introduce(self, who: Principal, to: Principal, found: O) -> Principal:
        """What `to` may know of somebody who did something with the object."""
        sees_pid = decide(to, Right.SEE_PID, found.owner, found.policy).is_allowed
        return who._replace(groups=(), group_names=(), pid=who.pid if sees_pid else 0)

    def end_denied(self, found: O) -> None:
        """End openings that the policy does not allow any more."""
        if self.context.settings.is_permissive:
            return
        decisions: dict[tuple[Principal, int], Decision] = {}
        for handle, opening in list(found.openings.items()):
            who = self.who(opening.connection)._replace(pid=0, process=0)  # no entry is about them
            case = who, opening.rights
            if case not in decisions:
                decisions[case] = decide(*case, found.owner, found.policy)
            if not decisions[case].is_allowed:
                reason = decisions[case].reason.encode()
                self.context.notify(opening.connection, Closed(handle, reason))
                self.close(handle)

    # -- requests about any object -----------------------------------------------------------------

    def unlink(self, connection: ConnectionId, request: Unlink) -> Done:
        """The name is free from here on."""
        found = self.get(connection, request.name, Right.MANAGE, as_admin=request.as_admin)
        self.context.begin()
        self.context.audit(self.who(connection), self.kind, "unlink", found.name, found.ident)
        found.is_unlinked = True
        self.unname(found)
        self.on_unlink(found)
        self.settle(found)
        return DONE

    def set_policy(self, connection: ConnectionId, request: SetPolicy) -> Done:
        """Openings that are not allowed any more end."""
        found = self.get(connection, request.name, Right.MANAGE, as_admin=request.as_admin)
        if not request.policy:
            raise Refused(CsError.INVALID_PARAM, "a policy needs an entry")
        self.context.begin()
        self.context.audit(self.who(connection), self.kind, "set policy", found.name, found.ident)
        found.policy = request.policy
        self.end_denied(found)
        return DONE

    def list_objects(self, connection: ConnectionId, request: AskObjects) -> Objects:
        """In the order in which they were made: names may not be told to everybody."""
        who = self.who(connection)
        is_admin = request.as_admin and not (who.uid or who.doubts)
        if is_admin:
            self.context.audit(who, self.kind, "list as admin", b"")
        listed: list[ObjectInfo] = []
        size = 0
        named = (each.ident for each in self.names.values() if each.ident > request.after)
        idents = nsmallest(AIS_LISTED_MAX, named)
        last = idents[-1] if len(idents) == AIS_LISTED_MAX else 0
        for ident in idents:
            found = self.objects[ident]
            sees = decide(who, Right.STATUS, found.owner, found.policy).is_allowed
            if sees or (is_admin and who.realm == found.owner.realm):
                owner = self.introduce(found.owner, who, found)
                listed.append(ObjectInfo(found.name, owner, found.policy, len(found.openings)))
                size += len(encode(ObjectInfo, listed[-1]))
                if size > AIS_SECTION_BYTES_MAX:  # policies can be long
                    last = ident
                    break
        return Objects(tuple(listed), last)

    # -- what a kind defines -----------------------------------------------------------------------

    def handlers(self) -> Handlers:
        """Of its requests."""
        return {}

    def series_handlers(self) -> SeriesHandlers:
        """Of requests that programs send by the thousand."""
        return {}

    def on_close(self, found: O, handle: int) -> None:
        """An opening ends; it is still there."""

    def on_unlink(self, found: O) -> None:
        """The object has lost its name."""

    def settle(self, found: O) -> None:
        """An opening has ended, or the name is gone: whether the object stays."""
        if found.is_unlinked and not found.openings and found.ident in self.objects:
            self.remove(found)

    def expire(self, found: O, what: int, name: bytes) -> None:
        """A deadline of the object has come."""

    def cancel_request(self, found: O, connection: ConnectionId, sequence: int) -> None:
        """A program does not wait any more, or is gone; the request gets its answer."""

    def catch_up(self, node: int) -> Iterable[Notice]:
        """After a state transfer: what the programs of this node may have missed."""
        return ()

    def count(self, found: O, sign: int) -> None:
        """Count in (1) or out (-1) what the object takes of its owner's quotas."""
        self.context.use(found.owner, Quota.OBJECTS, sign, self.kind)

    def index(self, found: O) -> None:
        """An object is there, new or from another node: derive what follows from it."""
        self.objects[found.ident] = found
        if not found.is_unlinked:
            self.names[found.name] = found
        self.count(found, 1)
        for handle, opening in found.openings.items():
            self.by_handle[handle] = found
            self.context.use(self.who(opening.connection), Quota.OPENINGS)

    # -- state transfer ----------------------------------------------------------------------------

    def snapshot(self) -> Iterator[bytes]:
        """A record for each object."""
        return (encode(self.record, found) for found in self.objects.values())

    def restore(self, record: bytes) -> None:
        """One of another node's records."""
        self.index(decode(self.record, record))
