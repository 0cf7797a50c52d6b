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
    AIS_HANDLES_PER_CONNECTION_MAX,
    AIS_LIST_PAGE_SIZE,
    AIS_NAME_BYTES_MAX,
    AIS_SECTION_BYTES_MAX,
)
from unisono.ais._services.context import Context, RequestError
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
    Closed,
    Done,
    Kind,
    ListObjects,
    Notification,
    ObjectInfo,
    Objects,
    Opened,
    Quota,
    Response,
    SetPolicy,
    Unlink,
)
from unisono.ais._wire.records import decode, encode


@event
class Handle:
    """A connection's reference to an open object."""

    connection: ConnectionId
    flags: int
    """The service-specific open flags."""
    rights: int
    """The required permissions. The handle is closed if the policy stops granting them."""


@event
class Object:
    """The fields common to all kinds of named objects."""

    ident: int
    name: bytes
    owner: Principal
    policy: tuple[Entry, ...]
    created: int
    is_unlinked: bool
    handles: dict[int, Handle]


O = TypeVar("O", bound=Object)  # noqa: E741  one letter, as usual
Handlers: TypeAlias = dict[type[Any], Callable[[ConnectionId, Any], Any]]
"""Handlers by request type. Each takes a connection and a request and returns a result or
`Pending`.
"""
SeriesHandlers: TypeAlias = dict[
    type[Any], Callable[[ConnectionId, Any, list[bytes]], list[Response]]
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
        self.listener_counts: dict[int, int] = {}
        """The number of subscribers or trackers, by object ID."""

    # -- Helpers for services ----------------------------------------------------------------------

    def principal_of(self, connection: ConnectionId) -> Principal:
        return self.context.connections[connection].principal

    def find(self, name: bytes) -> O | None:
        """Return the named object or None. Raise `RequestError` if the name is invalid."""
        if not 0 < len(name) <= AIS_NAME_BYTES_MAX or b"\0" in name:
            raise RequestError(
                CsError.INVALID_PARAM,
                f"invalid name of {len(name)} bytes: expected 1 to {AIS_NAME_BYTES_MAX} bytes "
                "without NUL",
            )
        return self.names.get(name)

    def get(
        self, connection: ConnectionId, name: bytes, right: int, *, as_admin: bool = False
    ) -> O:
        """Return the named object after checking that the caller has `right` on it."""
        obj = self.find(name)
        if obj is None:
            raise self.not_found(name)
        self.check(connection, obj, right, as_admin=as_admin)
        return obj

    def not_found(self, name: bytes) -> RequestError:
        """Return the NOT_EXIST error, which is identical for hidden and missing objects."""
        text = name.decode(errors="backslashreplace")
        return RequestError(CsError.NOT_EXIST, f"{self.kind.name.lower()} {text!r} does not exist")

    def check(
        self,
        connection: ConnectionId,
        obj: O,
        rights: int,
        expect: Policy = (),
        *,
        as_admin: bool = False,
        creating: bool = False,
    ) -> None:
        """Raise `RequestError` unless the caller has `rights` and accepts the object's owner."""
        principal, context = self.principal_of(connection), self.context
        is_root = not (principal.uid or principal.flags) and principal.realm == obj.owner.realm
        if as_admin and is_root and not rights & ~(Right.STATUS | Right.MANAGE):
            context.audit(principal, self.kind, "as admin", obj.name, obj.ident)
            return
        decision = decide(principal, rights, obj.owner, obj.policy)
        if not decision.is_allowed:
            context.audit(
                principal,
                self.kind,
                "access",
                obj.name,
                obj.ident,
                denied=True,
                reason=decision.reason,
                own=principal.account == obj.owner.account,
            )
            if not context.settings.is_permissive:
                raise self._denial(principal, obj, decision.reason, creating=creating)
        if not satisfies(obj.owner, expect, principal):
            raise RequestError(
                CsError.ACCESS, "the object's owner does not match the expected principals"
            )

    def _denial(self, principal: Principal, obj: O, reason: str, *, creating: bool) -> RequestError:
        """Return the error for denied access, without revealing that a hidden name is in use."""
        namespaces = self.context.settings.namespaces
        if rule_for(obj.name, namespaces).is_hidden:
            if not creating:
                return self.not_found(obj.name)
            creation = may_create(principal, obj.name, namespaces)
            reason = reason if creation.is_allowed else creation.reason
        return RequestError(CsError.ACCESS, reason)

    def is_visible(self, connection: ConnectionId, obj: O) -> bool:
        """Return True if the caller may know that the object exists."""
        is_hidden = rule_for(obj.name, self.context.settings.namespaces).is_hidden
        principal = self.principal_of(connection)
        return not is_hidden or decide(principal, Right.STATUS, obj.owner, obj.policy).is_allowed

    def check_any(self, connection: ConnectionId, obj: O, *rights: Right) -> None:
        """Raise `RequestError` unless the caller has at least one of `rights`."""
        for right in rights[:-1]:
            if decide(self.principal_of(connection), right, obj.owner, obj.policy).is_allowed:
                return
        self.check(connection, obj, rights[-1])

    def check_create(
        self, connection: ConnectionId, name: bytes, policy: Policy, size: int = 0
    ) -> None:
        """Raise `RequestError` unless the caller may create an object of this name and size."""
        principal = self.principal_of(connection)
        decision = may_create(principal, name, self.context.settings.namespaces)
        if not decision.is_allowed:
            self.context.audit(
                principal, self.kind, "create", name, denied=True, reason=decision.reason
            )
            raise RequestError(CsError.ACCESS, decision.reason)
        self.context.check_quota(principal, Quota.OBJECTS, kind=self.kind)
        self.context.check_quota(principal, Quota.BYTES, size)

    def add(self, connection: ConnectionId, name: bytes, policy: Policy, *fields: Any) -> O:
        """Create an object, passing `fields` as the kind-specific fields of its record."""
        context, principal = self.context, self.principal_of(connection)
        policy = policy or rule_for(name, context.settings.namespaces).policy or SAME_CREDENTIALS
        created: O = self.record(
            context.new_id(), name, principal, policy, context.now, False, {}, *fields
        )
        self.index(created)
        context.audit(principal, self.kind, "create", name, created.ident)
        return created

    def check_open(self, connection: ConnectionId) -> None:
        """Raise `RequestError` if the caller cannot open another handle."""
        if len(self.context.connections[connection].handles) >= AIS_HANDLES_PER_CONNECTION_MAX:
            raise RequestError(
                CsError.NO_RESOURCES,
                "too many open handles on this connection (maximum "
                f"{AIS_HANDLES_PER_CONNECTION_MAX})",
            )
        self.context.check_quota(self.principal_of(connection), Quota.HANDLES)

    def open(self, connection: ConnectionId, obj: O, flags: int, rights: int) -> Opened:
        """Create a handle to the object."""
        handle = self.context.new_id()
        obj.handles[handle] = Handle(connection, flags, rights)
        self.by_handle[handle] = obj
        self.context.connections[connection].handles[handle] = True
        self.context.use(self.principal_of(connection), Quota.HANDLES)
        return Opened(handle)

    def resolve_handle(self, connection: ConnectionId, handle: int) -> tuple[O, Handle]:
        """Resolve one of the caller's handles, or raise `RequestError` with BAD_HANDLE."""
        obj = self.by_handle.get(handle)
        if obj is None or obj.handles[handle].connection != connection:
            raise RequestError(CsError.BAD_HANDLE, "handle is not open on this connection")
        return obj, obj.handles[handle]

    def close(self, handle: int) -> None:
        """Close a handle without checking its owner."""
        obj = self.by_handle.pop(handle)
        self.on_close(obj, handle)
        open_handle = obj.handles.pop(handle)
        self.context.connections[open_handle.connection].handles.pop(handle)
        self.context.use(self.principal_of(open_handle.connection), Quota.HANDLES, -1)
        self.settle(obj)

    def remove(self, obj: O) -> None:
        """Delete the object and release its quota."""
        self.objects.pop(obj.ident)
        self.release_name(obj)
        self.count(obj, -1)

    def release_name(self, obj: O) -> None:
        """Free the object's name."""
        if self.names.get(obj.name) is obj:
            del self.names[obj.name]

    def count_listeners(self, handle: int) -> int:
        """Return the number of subscribers or trackers of the object behind `handle`."""
        obj = self.by_handle.get(handle)
        return self.listener_counts.get(obj.ident, 0) if obj else 0

    def redact(self, principal: Principal, recipient: Principal, obj: O) -> Principal:
        """Return `principal` without the details that `recipient` may not see."""
        sees_pid = decide(recipient, Right.SEE_PID, obj.owner, obj.policy).is_allowed
        return principal._replace(groups=(), group_names=(), pid=principal.pid if sees_pid else 0)

    def close_denied_handles(self, obj: O) -> None:
        """Close the handles that the object's policy no longer permits."""
        if self.context.settings.is_permissive:
            return
        decisions: dict[tuple[Principal, int], Decision] = {}
        for handle, open_handle in list(obj.handles.items()):
            principal = self.principal_of(open_handle.connection)._replace(
                pid=0, process=0
            )  # policies ignore both
            key = principal, open_handle.rights
            if key not in decisions:
                decisions[key] = decide(*key, obj.owner, obj.policy)
            if not decisions[key].is_allowed:
                reason = decisions[key].reason.encode()
                self.context.notify(open_handle.connection, Closed(handle, reason))
                self.close(handle)

    # -- Requests for any kind of object -----------------------------------------------------------

    def unlink(self, connection: ConnectionId, request: Unlink) -> Done:
        """Free the name, and delete the object unless it is open."""
        obj = self.get(connection, request.name, Right.MANAGE, as_admin=request.as_admin)
        self.context.begin_mutation()
        self.context.audit(self.principal_of(connection), self.kind, "unlink", obj.name, obj.ident)
        obj.is_unlinked = True
        self.release_name(obj)
        self.on_unlink(obj)
        self.settle(obj)
        return DONE

    def set_policy(self, connection: ConnectionId, request: SetPolicy) -> Done:
        """Replace the policy and close the handles that it no longer permits."""
        obj = self.get(connection, request.name, Right.MANAGE, as_admin=request.as_admin)
        if not request.policy:
            raise RequestError(CsError.INVALID_PARAM, "a policy must have at least one entry")
        self.context.begin_mutation()
        self.context.audit(
            self.principal_of(connection), self.kind, "set policy", obj.name, obj.ident
        )
        obj.policy = request.policy
        self.close_denied_handles(obj)
        return DONE

    def list_objects(self, connection: ConnectionId, request: ListObjects) -> Objects:
        """Return one page of objects, ordered by ID so that the cursor reveals no name."""
        principal = self.principal_of(connection)
        is_admin = request.as_admin and not (principal.uid or principal.flags)
        if is_admin:
            self.context.audit(principal, self.kind, "list as admin", b"")
        listed: list[ObjectInfo] = []
        size = 0
        named = (obj.ident for obj in self.names.values() if obj.ident > request.after)
        idents = nsmallest(AIS_LIST_PAGE_SIZE, named)
        last = idents[-1] if len(idents) == AIS_LIST_PAGE_SIZE else 0
        for ident in idents:
            obj = self.objects[ident]
            is_visible = decide(principal, Right.STATUS, obj.owner, obj.policy).is_allowed
            if is_visible or (is_admin and principal.realm == obj.owner.realm):
                owner = self.redact(obj.owner, principal, obj)
                listed.append(ObjectInfo(obj.name, owner, obj.policy, len(obj.handles)))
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

    def on_close(self, obj: O, handle: int) -> None:
        """Release a handle's resources just before it is removed."""

    def on_unlink(self, obj: O) -> None:
        """React to the removal of the object's name."""

    def settle(self, obj: O) -> None:
        """Delete the object if it is no longer needed after a close or unlink."""
        if obj.is_unlinked and not obj.handles and obj.ident in self.objects:
            self.remove(obj)

    def expire(self, obj: O, deadline_type: int, name: bytes) -> None:
        """Handle one of the object's deadlines."""

    def cancel_request(self, obj: O, connection: ConnectionId, sequence: int) -> None:
        """Abort a pending request that was cancelled or whose client has disconnected."""

    def catch_up(self, node: int) -> Iterable[Notification]:
        """Return the notifications that clients on `node` may have missed in a state transfer."""
        return ()

    def count(self, obj: O, sign: int) -> None:
        """Charge (`sign` is 1) or refund (-1) the object to its owner's quotas."""
        self.context.use(obj.owner, Quota.OBJECTS, sign, self.kind)

    def index(self, obj: O) -> None:
        """Register a new or restored object and rebuild the data derived from it."""
        self.objects[obj.ident] = obj
        if not obj.is_unlinked:
            self.names[obj.name] = obj
        self.count(obj, 1)
        for handle, open_handle in obj.handles.items():
            self.by_handle[handle] = obj
            self.context.use(self.principal_of(open_handle.connection), Quota.HANDLES)

    # -- State transfer ----------------------------------------------------------------------------

    def snapshot(self) -> Iterator[bytes]:
        """Return an iterator over the encoded objects."""
        return (encode(self.record, obj) for obj in self.objects.values())

    def restore(self, record: bytes) -> None:
        """Add an object from another node's snapshot."""
        self.index(decode(self.record, record))
