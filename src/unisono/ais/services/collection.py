"""The base class for named objects of one kind, with access control and handles.

A client reaches an object either by name or through a handle of its own connection. Access by name
is checked in both directions: the object's policy must admit the caller, and the caller must accept
the object's owner. Another connection's handle is indistinguishable from an invalid one. Unlinking
frees the name immediately, but the object exists until its last handle is closed.
"""

from collections.abc import Callable, Iterable, Iterator
from hashlib import sha256
from heapq import nsmallest
from typing import Any, ClassVar, Generic, TypeAlias, TypeVar

from unisono._base.errors import CsError
from unisono.ais.limits import (
    AIS_HANDLES_PER_CONNECTION_MAX,
    AIS_LIST_PAGE_SIZE,
    AIS_SECTION_BYTES_MAX,
)
from unisono.ais.services.arguments import check_name
from unisono.ais.services.context import Context, RequestError
from unisono.ais.services.policy import (
    Decision,
    accepts_owner,
    admits,
    decide,
    is_same,
    may_create,
    rule_for,
)
from unisono.ais.wire import ckpt, evt, lck, msg
from unisono.ais.wire.messages import DONE
from unisono.ais.wire.objects import (
    SAME_CREDENTIALS,
    Closed,
    ConnectionId,
    Done,
    Entry,
    Kind,
    ListObjects,
    Notification,
    ObjectInfo,
    Objects,
    Opened,
    Policy,
    Principal,
    Quota,
    Response,
    Right,
    SetPolicy,
    Unlink,
)
from unisono.ais.wire.records import Record, decode, encode


class Handle(Record):
    """A connection's reference to an open object."""

    connection: ConnectionId
    flags: int
    """The service-specific open flags."""
    rights: int
    """The required permissions. The handle is closed if the policy stops granting them."""
    requires_policy: bool
    """Whether the client stated the policy. The handle is closed if another user replaces it."""


class Object(Record):
    """The fields common to all kinds of named objects."""

    ident: int
    name: bytes
    owner: Principal
    policy: tuple[Entry, ...]
    created: int
    is_unlinked: bool
    handles: dict[int, Handle]
    incarnation: bytes
    policy_author: Principal
    """The client that last set the policy."""


OpenRequest: TypeAlias = ckpt.OpenCheckpoint | evt.OpenChannel | msg.OpenQueue | lck.OpenResource


O = TypeVar("O", bound=Object)  # noqa: E741  one letter, as usual
Handlers: TypeAlias = dict[type[Any], Callable[[ConnectionId, Any], Any]]
"""Handlers by request type. Each takes a connection and a request and returns a result or
`Pending`.
"""
SeriesHandlers: TypeAlias = dict[type[Any], Callable[[ConnectionId, Any, Any], list[Response]]]
"""Handlers for series of requests, by request type.

Each takes the connection, the first request and `Series.later`. It executes the requests before the
first one that would fail, and returns their responses.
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
        check_name(name)
        return self.names.get(name)

    def get(
        self,
        connection: ConnectionId,
        name: bytes,
        right: int,
        expect: Policy,
        *,
        as_admin: bool = False,
    ) -> O:
        """Return the named object, if the caller has `right` on it and accepts its owner."""
        obj = self.find(name)
        if obj is None:
            raise self.not_found(name)
        self.check(connection, obj, right, as_admin=as_admin)
        if expect or not (as_admin and self.is_admin(connection, obj)):
            self.check_owner(connection, obj, expect)
        return obj

    def find_to_open(
        self, connection: ConnectionId, request: OpenRequest, rights: int, *, creates: bool
    ) -> O | None:
        """Return the object that the caller may open, or None if it is to be created."""
        self.check_open(connection)
        self.check_incarnation(request.name, request.incarnation)
        obj, caller = self.find(request.name), self.principal_of(connection)
        if obj is None:
            if not creates:
                raise self.not_found(request.name)
            if request.expect and not admits(request.expect, caller, caller):
                raise RequestError(
                    CsError.NOT_EXIST,
                    f"{self._describe(request.name)} does not exist, and was not created because "
                    "the caller is not one of the expected owners",
                )
            return None
        self.check(connection, obj, rights, creating=creates)
        self.check_owner(connection, obj, request.expect)
        is_own_change = request.incarnation and is_same(caller, obj.policy_author)
        if request.policy and request.policy != obj.policy and not is_own_change:
            raise RequestError(
                CsError.EXIST,
                f"{self._describe(obj.name)} already exists with a different policy: replace it "
                "with set_policy, or open the object without a policy",
            )
        return obj

    def check_incarnation(self, name: bytes, incarnation: bytes) -> None:
        """Raise `RequestError` unless `incarnation` is empty or is that of the named object."""
        obj = self.find(name)
        if incarnation and (obj is None or obj.incarnation != incarnation):
            raise RequestError(
                CsError.BAD_HANDLE,
                f"the {self._describe(name)} that was opened no longer exists: it was unlinked, "
                "has expired, or the cluster's state was lost or restored from older data",
            )

    def renew_incarnations(self) -> None:
        """Detach all handles, because a restored or forced state may lack their latest writes."""
        for obj in self.objects.values():
            obj.incarnation = sha256(obj.incarnation + self.context.state_id).digest()[:16]

    def _describe(self, name: bytes) -> str:
        return f"{self.kind.name.lower()} {name.decode(errors='backslashreplace')!r}"

    def not_found(self, name: bytes) -> RequestError:
        """Return the NOT_EXIST error, which is identical for hidden and missing objects."""
        return RequestError(CsError.NOT_EXIST, f"{self._describe(name)} does not exist")

    def check(
        self,
        connection: ConnectionId,
        obj: O,
        rights: int,
        *,
        as_admin: bool = False,
        creating: bool = False,
    ) -> None:
        """Raise `RequestError` unless the caller has `rights` on the object."""
        principal, context = self.principal_of(connection), self.context
        may_override = as_admin and not rights & ~(Right.STATUS | Right.MANAGE)
        if may_override and self.is_admin(connection, obj):
            context.audit(principal, self.kind, "as admin", obj.name, obj.ident)
            return
        decision = decide(principal, rights, obj.owner, obj.policy)
        if not decision.is_allowed:
            self._audit_denial(principal, obj, decision.reason)
            if not context.settings.is_permissive:
                raise self._denial(principal, obj, decision.reason, creating=creating)

    def accepts(self, caller: Principal, obj: O, expect: Policy) -> bool:
        """Return True if `caller` accepts the object's owner."""
        return accepts_owner(caller, expect, obj.name, obj.owner, self.context.settings.namespaces)

    def check_owner(self, connection: ConnectionId, obj: O, expect: Policy) -> None:
        """Raise `RequestError` unless the caller accepts the object's owner."""
        caller = self.principal_of(connection)
        if self.accepts(caller, obj, expect):
            return
        self._audit_denial(caller, obj, "the caller does not accept the object's owner")
        if self.context.settings.is_permissive and not expect:
            return
        owner = "another user or group"
        if decide(caller, Right.STATUS, obj.owner, obj.policy).is_allowed:
            owner = f"uid {obj.owner.uid}, gid {obj.owner.gid} in realm {obj.owner.realm}"
        advice = (
            "which is not one of the expected owners"
            if expect
            else "so it is not used by default: list its owner in `expect`, or use a name that is "
            "reserved for that owner (user/UID/..., system/... for root, or a namespace in "
            "unisono-aisd.conf)"
        )
        raise RequestError(
            CsError.ACCESS, f"{self._describe(obj.name)} belongs to {owner}, {advice}"
        )

    def is_admin(self, connection: ConnectionId, obj: O) -> bool:
        """Return True if the caller is root in the realm of the object's owner."""
        principal = self.principal_of(connection)
        return not (principal.uid or principal.flags) and principal.realm == obj.owner.realm

    def audit(self, connection: ConnectionId, obj: O, action: str) -> None:
        """Record that a client has performed `action` on the object."""
        self.context.audit(self.principal_of(connection), self.kind, action, obj.name, obj.ident)

    def _audit_denial(self, caller: Principal, obj: O, reason: str) -> None:
        own = caller.account == obj.owner.account
        self.context.audit(
            caller, self.kind, "access", obj.name, obj.ident, denied=True, reason=reason, own=own
        )

    def _denial(self, principal: Principal, obj: O, reason: str, *, creating: bool) -> RequestError:
        """Return the error for denied access, without revealing that a hidden name is in use."""
        namespaces = self.context.settings.namespaces
        if rule_for(obj.name, namespaces).is_hidden:
            if not creating:
                return self.not_found(obj.name)
            creation = may_create(principal, obj.name, namespaces)
            if not creation.is_allowed:
                return RequestError(CsError.ACCESS, creation.reason)
        whose = "" if is_same(principal, obj.owner) else ", which belongs to another user or group"
        return RequestError(
            CsError.ACCESS, f"cannot use {self._describe(obj.name)}{whose}: {reason}"
        )

    def is_hidden_from(self, connection: ConnectionId, obj: O, right: Right) -> bool:
        """Return True if the caller lacks `right` and must not learn that the object exists."""
        settings = self.context.settings
        if settings.is_permissive or not rule_for(obj.name, settings.namespaces).is_hidden:
            return False
        return not decide(self.principal_of(connection), right, obj.owner, obj.policy).is_allowed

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
        self.make_room(principal, Quota.OBJECTS, 1, self.kind)
        self.make_room(principal, Quota.BYTES, size)

    def make_room(self, principal: Principal, quota: Quota, amount: int, kind: int = 0) -> None:
        """Check a quota, and delete the user's abandoned objects if that is what it takes.

        An unlinked object lasts until its last handle is closed, so other users could otherwise tie
        up its owner's quota for ever.
        """
        while True:
            try:
                return self.context.check_quota(principal, quota, amount, kind)
            except RequestError:
                collections = (self,) if kind else self.context.collections.values()
                if not any(collection.evict_abandoned(principal) for collection in collections):
                    raise

    def evict_abandoned(self, owner: Principal) -> bool:
        """Delete an unlinked object of `owner` that only others have open. Return True if so."""
        for obj in self.objects.values():
            if (
                obj.is_unlinked
                and obj.owner.account == owner.account
                and not self.is_open_by_owner(obj)
            ):
                self.context.begin_mutation()
                for handle in list(obj.handles):
                    self.revoke(
                        obj, handle, "the object was unlinked and its owner needs the quota"
                    )
                return obj.ident not in self.objects
        return False

    def is_open_by_owner(self, obj: O) -> bool:
        """Return True if the owner's user has a handle to the object."""
        owner = obj.owner.account
        return any(
            self.principal_of(handle.connection).account == owner for handle in obj.handles.values()
        )

    def add(self, connection: ConnectionId, name: bytes, policy: Policy, *fields: Any) -> O:
        """Create an object, passing `fields` as the kind-specific fields of its record."""
        context, principal = self.context, self.principal_of(connection)
        policy = policy or rule_for(name, context.settings.namespaces).policy or SAME_CREDENTIALS
        ident = context.new_id()
        incarnation = _incarnation(ident, context.now, connection, principal)
        created: O = self.record(
            ident,
            name,
            principal,
            policy,
            context.timestamp,
            False,
            {},
            incarnation,
            principal,
            *fields,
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

    def open(
        self, connection: ConnectionId, obj: O, flags: int, rights: int, policy: Policy = ()
    ) -> Opened:
        """Create a handle to the object. `policy` is the one that the caller stated, if any."""
        handle = self.context.new_id()
        obj.handles[handle] = Handle(connection, flags, rights, bool(policy))
        self.by_handle[handle] = obj
        self.context.absent_holders.on_open(self.principal_of(connection), obj.ident)
        self.context.connections[connection].handles[handle] = True
        self.context.use(self.principal_of(connection), Quota.HANDLES)
        return Opened(handle, obj.incarnation)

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

    def is_in_use(self, obj: O) -> bool:
        """Return True if the object is open, or its holder has lost its daemon and may return."""
        return bool(obj.handles) or self.context.absent_holders.hold(obj.ident)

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
        return principal if sees_pid else principal._replace(pid=0)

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
                self.revoke(obj, handle, decisions[key].reason)

    def revoke(self, obj: O, handle: int, reason: str) -> None:
        """Close a handle and notify its client."""
        self.context.notify(obj.handles[handle].connection, Closed(handle, reason.encode()))
        self.close(handle)

    # -- Requests for any kind of object -----------------------------------------------------------

    def unlink(self, connection: ConnectionId, request: Unlink) -> Done:
        """Free the name, and delete the object unless it is open."""
        obj = self.get(
            connection, request.name, Right.MANAGE, request.expect, as_admin=request.as_admin
        )
        self.context.begin_mutation()
        self.audit(connection, obj, "unlink")
        obj.is_unlinked = True
        self.release_name(obj)
        self.on_unlink(obj)
        self.settle(obj)
        return DONE

    def set_policy(self, connection: ConnectionId, request: SetPolicy) -> Done:
        """Replace the policy and close the handles that it no longer permits."""
        obj = self.get(
            connection, request.name, Right.MANAGE, request.expect, as_admin=request.as_admin
        )
        if not request.policy:
            raise RequestError(CsError.INVALID_PARAM, "a policy must have at least one entry")
        self.context.begin_mutation()
        self.audit(connection, obj, "set policy")
        if request.policy != obj.policy:
            obj.policy, obj.policy_author = request.policy, self.principal_of(connection)
            self.close_denied_handles(obj)
            self._close_handles_of_old_policy(obj)
        return DONE

    def _close_handles_of_old_policy(self, obj: O) -> None:
        """Close the handles of other users that were opened on condition of the previous policy."""
        for handle, open_handle in list(obj.handles.items()):
            holder = self.principal_of(open_handle.connection)
            if open_handle.requires_policy and not is_same(holder, obj.policy_author):
                reason = f"another user has replaced the policy of {self._describe(obj.name)}"
                self.revoke(obj, handle, reason)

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
                owner = self.redact(obj.owner, principal, obj)._replace(groups=(), group_names=())
                listed.append(ObjectInfo(obj.name, owner, obj.policy, len(obj.handles)))
                size += len(encode(listed[-1]))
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
        return (encode(obj) for obj in self.objects.values())

    def restore(self, record: bytes) -> None:
        """Add an object from another node's snapshot."""
        self.index(decode(self.record, record))


def _incarnation(ident: int, now: int, connection: ConnectionId, creator: Principal) -> bytes:
    """Return a value that identifies a new object for ever.

    After a loss of the state, the ID and the time are new only if the clocks are right. The creator
    is included so that not even a faulty clock lets another user's object match.
    """
    origin = encode((ident, now, *connection)) + encode(creator)
    return sha256(origin).digest()[:16]
