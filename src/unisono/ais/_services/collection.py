"""The base class for named objects of one kind, with access control and handles.

A client reaches an object either by name, which requires a permission, or through a handle of its
own connection. Another connection's handle is indistinguishable from an invalid one. Unlinking
frees the name immediately, but the object exists until its last handle is closed.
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
    """A connection's reference to an open object."""

    connection: ConnectionId
    flags: int
    """The service-specific open flags."""
    rights: int
    """The permissions that the handle needs. It is closed if the policy stops granting them."""


@event
class Object:
    """The fields common to all kinds of named objects."""

    ident: int
    name: bytes
    owner: Principal
    policy: tuple[Entry, ...]
    created: int
    is_unlinked: bool
    openings: dict[int, Opening]


O = TypeVar("O", bound=Object)  # noqa: E741  one letter, as usual
Handlers: TypeAlias = dict[type[Any], Callable[[ConnectionId, Any], Any]]
"""Handlers by request type. Each takes a connection and a request and returns a result or
`Pending`.
"""
SeriesHandlers: TypeAlias = dict[
    type[Any], Callable[[ConnectionId, Any, list[bytes]], list[Answer]]
]
"""Handlers for series of requests, by request type.

Each takes the connection, the first request and the varying strings (see
`unisono.ais._wire.series`). It executes the requests before the first one that would fail, and
returns their responses.
"""


class Collection(Generic[O]):
    """The collection of all objects of one kind. Each service subclasses it."""

    kind: ClassVar[Kind]
    record: ClassVar[type[Any]]
    """The record class of the objects."""

    def __init__(self, context: Context) -> None:
        self.context = context
        self.objects: dict[int, O] = {}
        self.names: dict[bytes, O] = {}
        self.by_handle: dict[int, O] = {}
        self.crowds: dict[int, int] = {}
        """The number of subscribers or trackers, by object ID."""

    # -- Helpers for services ----------------------------------------------------------------------

    def who(self, connection: ConnectionId) -> Principal:
        return self.context.connections[connection].principal

    def find(self, name: bytes) -> O | None:
        """Return the named object or None. Raise `RequestError` if the name is invalid."""
        if not 0 < len(name) <= AIS_NAME_BYTES_MAX or b"\0" in name:
            raise Refused(
                CsError.INVALID_PARAM,
                f"invalid name of {len(name)} bytes: expected 1 to {AIS_NAME_BYTES_MAX} bytes "
                "without NUL",
            )
        return self.names.get(name)

    def get(
        self, connection: ConnectionId, name: bytes, right: int, *, as_admin: bool = False
    ) -> O:
        """Return the named object after checking that the caller has `right` on it."""
        found = self.find(name)
        if found is None:
            raise self.no_such(name)
        self.check(connection, found, right, as_admin=as_admin)
        return found

    def no_such(self, name: bytes) -> Refused:
        """Return the NOT_EXIST error, which is identical for hidden and missing objects."""
        text = name.decode(errors="backslashreplace")
        return Refused(CsError.NOT_EXIST, f"{self.kind.name.lower()} {text!r} does not exist")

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
        """Raise `RequestError` unless the caller has `rights` and accepts the object's owner."""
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
            raise Refused(
                CsError.ACCESS, "the object's owner does not match the expected principals"
            )

    def _denial(self, who: Principal, found: O, reason: str, *, creating: bool) -> Refused:
        """Return the error for denied access, without revealing that a hidden name is in use."""
        namespaces = self.context.settings.namespaces
        if rule_for(found.name, namespaces).is_hidden:
            if not creating:
                return self.no_such(found.name)
            creation = may_create(who, found.name, namespaces)
            reason = reason if creation.is_allowed else creation.reason
        return Refused(CsError.ACCESS, reason)

    def is_shown(self, connection: ConnectionId, found: O) -> bool:
        """Return True if the caller may know that the object exists."""
        is_hidden = rule_for(found.name, self.context.settings.namespaces).is_hidden
        who = self.who(connection)
        return not is_hidden or decide(who, Right.STATUS, found.owner, found.policy).is_allowed

    def check_any(self, connection: ConnectionId, found: O, *rights: Right) -> None:
        """Raise `RequestError` unless the caller has at least one of `rights`."""
        for right in rights[:-1]:
            if decide(self.who(connection), right, found.owner, found.policy).is_allowed:
                return
        self.check(connection, found, rights[-1])

    def check_new(
        self, connection: ConnectionId, name: bytes, policy: Policy, size: int = 0
    ) -> None:
        """Raise `RequestError` unless the caller may create an object of this name and size."""
        who = self.who(connection)
        decision = may_create(who, name, self.context.settings.namespaces)
        if not decision.is_allowed:
            self.context.audit(who, self.kind, "create", name, denied=True, reason=decision.reason)
            raise Refused(CsError.ACCESS, decision.reason)
        self.context.check_quota(who, Quota.OBJECTS, kind=self.kind)
        self.context.check_quota(who, Quota.BYTES, size)

    def add(self, connection: ConnectionId, name: bytes, policy: Policy, *fields: Any) -> O:
        """Create an object, passing `fields` as the kind-specific fields of its record."""
        context, who = self.context, self.who(connection)
        policy = policy or rule_for(name, context.settings.namespaces).policy or SAME_CREDENTIALS
        new: O = self.record(context.new_id(), name, who, policy, context.now, False, {}, *fields)
        self.index(new)
        context.audit(who, self.kind, "create", name, new.ident)
        return new

    def check_open(self, connection: ConnectionId) -> None:
        """Raise `RequestError` if the caller cannot open another handle."""
        if len(self.context.connections[connection].handles) >= AIS_OPENINGS_PER_CONNECTION_MAX:
            raise Refused(
                CsError.NO_RESOURCES,
                "too many open handles on this connection (maximum "
                f"{AIS_OPENINGS_PER_CONNECTION_MAX})",
            )
        self.context.check_quota(self.who(connection), Quota.OPENINGS)

    def open(self, connection: ConnectionId, found: O, flags: int, rights: int) -> Opened:
        """Create a handle to the object."""
        handle = self.context.new_id()
        found.openings[handle] = Opening(connection, flags, rights)
        self.by_handle[handle] = found
        self.context.connections[connection].handles[handle] = True
        self.context.use(self.who(connection), Quota.OPENINGS)
        return Opened(handle)

    def opening(self, connection: ConnectionId, handle: int) -> tuple[O, Opening]:
        """Resolve one of the caller's handles, or raise `RequestError` with BAD_HANDLE."""
        found = self.by_handle.get(handle)
        if found is None or found.openings[handle].connection != connection:
            raise Refused(CsError.BAD_HANDLE, "handle is not open on this connection")
        return found, found.openings[handle]

    def close(self, handle: int) -> None:
        """Close a handle without checking its owner."""
        found = self.by_handle.pop(handle)
        self.on_close(found, handle)
        opening = found.openings.pop(handle)
        self.context.connections[opening.connection].handles.pop(handle)
        self.context.use(self.who(opening.connection), Quota.OPENINGS, -1)
        self.settle(found)

    def remove(self, found: O) -> None:
        """Delete the object and release its quota."""
        self.objects.pop(found.ident)
        self.unname(found)
        self.count(found, -1)

    def unname(self, found: O) -> None:
        """Free the object's name."""
        if self.names.get(found.name) is found:
            del self.names[found.name]

    def count_listeners(self, handle: int) -> int:
        """Return the number of subscribers or trackers of the object behind `handle`."""
        found = self.by_handle.get(handle)
        return self.crowds.get(found.ident, 0) if found else 0

    def introduce(self, who: Principal, to: Principal, found: O) -> Principal:
        """Return `principal` without the details that `recipient` may not see."""
        sees_pid = decide(to, Right.SEE_PID, found.owner, found.policy).is_allowed
        return who._replace(groups=(), group_names=(), pid=who.pid if sees_pid else 0)

    def end_denied(self, found: O) -> None:
        """Close the handles that the object's policy no longer permits."""
        if self.context.settings.is_permissive:
            return
        decisions: dict[tuple[Principal, int], Decision] = {}
        for handle, opening in list(found.openings.items()):
            who = self.who(opening.connection)._replace(pid=0, process=0)  # policies ignore both
            case = who, opening.rights
            if case not in decisions:
                decisions[case] = decide(*case, found.owner, found.policy)
            if not decisions[case].is_allowed:
                reason = decisions[case].reason.encode()
                self.context.notify(opening.connection, Closed(handle, reason))
                self.close(handle)

    # -- Requests for any kind of object -----------------------------------------------------------

    def unlink(self, connection: ConnectionId, request: Unlink) -> Done:
        """Free the name, and delete the object unless it is open."""
        found = self.get(connection, request.name, Right.MANAGE, as_admin=request.as_admin)
        self.context.begin()
        self.context.audit(self.who(connection), self.kind, "unlink", found.name, found.ident)
        found.is_unlinked = True
        self.unname(found)
        self.on_unlink(found)
        self.settle(found)
        return DONE

    def set_policy(self, connection: ConnectionId, request: SetPolicy) -> Done:
        """Replace the policy and close the handles that it no longer permits."""
        found = self.get(connection, request.name, Right.MANAGE, as_admin=request.as_admin)
        if not request.policy:
            raise Refused(CsError.INVALID_PARAM, "a policy must have at least one entry")
        self.context.begin()
        self.context.audit(self.who(connection), self.kind, "set policy", found.name, found.ident)
        found.policy = request.policy
        self.end_denied(found)
        return DONE

    def list_objects(self, connection: ConnectionId, request: AskObjects) -> Objects:
        """Return one page of objects, ordered by ID so that the cursor reveals no name."""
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

    # -- Hooks for subclasses ----------------------------------------------------------------------

    def handlers(self) -> Handlers:
        """Return the handler for each request type of this service."""
        return {}

    def series_handlers(self) -> SeriesHandlers:
        """Return the batch handlers for request types that clients send at high rates."""
        return {}

    def on_close(self, found: O, handle: int) -> None:
        """Release a handle's resources just before it is removed."""

    def on_unlink(self, found: O) -> None:
        """React to the removal of the object's name."""

    def settle(self, found: O) -> None:
        """Delete the object if it is no longer needed after a close or unlink."""
        if found.is_unlinked and not found.openings and found.ident in self.objects:
            self.remove(found)

    def expire(self, found: O, what: int, name: bytes) -> None:
        """Handle one of the object's deadlines."""

    def cancel_request(self, found: O, connection: ConnectionId, sequence: int) -> None:
        """Abort a pending request that was cancelled or whose client has disconnected."""

    def catch_up(self, node: int) -> Iterable[Notice]:
        """Return the notifications that clients on `node` may have missed in a state transfer."""
        return ()

    def count(self, found: O, sign: int) -> None:
        """Charge (`sign` is 1) or refund (-1) the object to its owner's quotas."""
        self.context.use(found.owner, Quota.OBJECTS, sign, self.kind)

    def index(self, found: O) -> None:
        """Register a new or restored object and rebuild the data derived from it."""
        self.objects[found.ident] = found
        if not found.is_unlinked:
            self.names[found.name] = found
        self.count(found, 1)
        for handle, opening in found.openings.items():
            self.by_handle[handle] = found
            self.context.use(self.who(opening.connection), Quota.OPENINGS)

    # -- State transfer ----------------------------------------------------------------------------

    def snapshot(self) -> Iterator[bytes]:
        """Return an iterator over the encoded objects."""
        return (encode(self.record, found) for found in self.objects.values())

    def restore(self, record: bytes) -> None:
        """Add an object from another node's snapshot."""
        self.index(decode(self.record, record))
