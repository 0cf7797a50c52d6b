"""The lock service (LCK): shared and exclusive locks, granted in FIFO order.

A request never overtakes a waiting one, except when a connection that holds a shared lock requests
another. A lock is released with its connection, or becomes an orphan that only a purge removes.

Locks are covered by their connection's lease (see `unisono._base.holds`). If a lock's handle is
closed without its holder, it is *delayed*: it stays in force until the holder lets go or the
lease expires, and the lease cannot be renewed meanwhile.

Timeouts and grants are totally ordered. The requests are defined in `unisono.ais.wire.lck`.
"""

from collections.abc import ValuesView
from itertools import takewhile
from typing import Final, NamedTuple

from unisono._base.errors import CsError
from unisono.ais.limits import AIS_DEADLOCK_STEPS_MAX
from unisono.ais.services.arguments import check_lock_flags, check_timeout
from unisono.ais.services.collection import Collection, Handlers, Object
from unisono.ais.services.context import Context, Key, Pending, RequestError
from unisono.ais.services.policy import is_same
from unisono.ais.wire import lck as wire
from unisono.ais.wire.lck import Locked, LockFlag, LockMode, LockStatus
from unisono.ais.wire.messages import DONE
from unisono.ais.wire.objects import (
    END,
    ConnectionId,
    Done,
    Kind,
    Opened,
    Principal,
    Quota,
    Right,
    Unlink,
    add_duration,
)
from unisono.ais.wire.records import Record

_TIMEOUT: Final = 0
_DELAYED: Final = 1 << 16
"""The flag of a delayed lock. Clients cannot set it."""
_RIGHTS: Final = Right.OPEN | Right.LOCK
FORGOTTEN: Final = ConnectionId(0, 0, 0)
"""Stands for the holders in lost operations. Nothing is granted while it has a lease."""


class Lease(NamedTuple):
    """The last renewal of a connection's lease."""

    renewal: int
    duration: int
    """The length in nanoseconds, or 0 if the client never renewed and relies on its daemon."""


class Lock(Record):
    """A held, orphaned or waiting lock."""

    connection: ConnectionId
    principal: Principal
    handle: int
    """The handle through which the lock was requested, or 0 for an orphan or a delayed lock."""
    mode: LockMode
    flags: int
    signal: int
    sequence: int
    """The sequence number of the lock request."""
    deadline: int


class Resource(Object):
    """A lock resource with its holders and waiters."""

    held: dict[int, Lock]
    waiting: dict[int, Lock]
    """The waiting locks, in the order in which they will be granted."""


class Resources(Collection[Resource]):
    """The collection of all lock resources. A resource exists while it is open or locked."""

    kind = Kind.RESOURCE
    record = Resource

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self._by_lock: dict[int, Resource] = {}
        """The resource of each held or waiting lock."""
        self._waits: dict[ConnectionId, dict[int, Resource]] = {}
        """The locks that each connection is waiting for, with their resources."""
        self._charged: set[int] = set()
        """The IDs of the resources that count against their owners' quotas."""
        self.leases: dict[ConnectionId, Lease] = {}
        self._holdings: dict[ConnectionId, dict[int, Lock]] = {}
        """The held and delayed locks of each connection."""
        self._unlinked: dict[int, bytes] = {}
        """The names of unlinked resources, whose delayed locks hold up their successors."""

    def handlers(self) -> Handlers:
        return {
            wire.OpenResource: self.open_resource,
            wire.Lock: self.lock,
            wire.Unlock: self.unlock,
            wire.Purge: self.purge,
            wire.EndLease: self.relinquish,
        }

    # -- Requests ----------------------------------------------------------------------------------

    def open_resource(self, connection: ConnectionId, request: wire.OpenResource) -> Opened:
        """Open or create a resource. Opening requires the LOCK permission as well."""
        name, creates, policy, _, timeout, _ = request
        check_timeout(timeout)
        resource = self.find_to_open(connection, request, _RIGHTS, creates=creates)
        if resource is None:
            self.check_create(connection, name, policy)
        self.context.begin_mutation()
        resource = resource or self.add(connection, name, policy, {}, {})
        opened = self.open(connection, resource, 0, _RIGHTS, policy)
        self.count(resource, 1)
        return opened

    def lock(self, connection: ConnectionId, request: wire.Lock) -> object:
        """Grant, refuse or enqueue a lock request."""
        resource, _ = self.resolve_handle(connection, request.handle)
        handle, mode, flags, signal, timeout = request
        check_lock_flags(flags)
        check_timeout(timeout)
        principal, context = self.principal_of(connection), self.context
        deadline = add_duration(context.now, timeout)
        sequence = context.connections[connection].last
        lock = Lock(connection, principal, handle, mode, flags, signal, sequence, deadline)
        held_by = resource.held.items() if context.lost_connections else ()
        if unacknowledged := [
            ident for ident, held in held_by if self._is_unacknowledged_orphan(held, principal)
        ]:
            context.begin_mutation()
            for ident in unacknowledged:
                if resource.held[ident].connection in self.leases:  # another session may use it
                    resource.held[ident].flags &= ~int(LockFlag.ORPHAN)
                else:
                    self._drop(resource, ident)
            self._grant(resource)
        is_blocked = self._is_blocked(resource, lock)
        if refusal := self._refusal(resource, lock, is_blocked=is_blocked):
            return Locked(0, refusal)
        context.begin_mutation()
        ident = context.new_id()
        if not is_blocked:
            resource.held[ident] = lock
            self._index_lock(resource, ident, lock)
            return Locked(ident, LockStatus.GRANTED)
        resource.waiting[ident] = lock
        self._index_lock(resource, ident, lock)
        for number, held in resource.held.items() if _conflicts(resource, lock) else ():
            if held.handle and context.is_local(held.connection):
                redacted = self.redact(principal, held.principal, resource)
                notification = wire.LockWanted(number, held.mode, mode, signal, redacted)
                context.notify(held.connection, notification)
        return Pending(self.kind, resource.ident)

    def unlock(self, connection: ConnectionId, request: wire.Unlock) -> Done:
        """Release a lock and grant it to the next waiters."""
        lock = self._holdings.get(connection, {}).get(request.lock)
        if lock is None:
            raise RequestError(CsError.BAD_HANDLE, "lock is not held by this connection")
        check_timeout(request.timeout)
        self.context.begin_mutation()
        resource = self._by_lock[request.lock]
        if lock.handle:
            self._drop(resource, request.lock)
            self._grant(resource)
        else:
            self._end_delay(resource, request.lock)
        return DONE

    def purge(self, connection: ConnectionId, request: wire.Purge) -> Done:
        """Remove all orphan locks. MANAGE is needed if any has another user or group."""
        resource, _ = self.resolve_handle(connection, request.handle)
        principal = self.principal_of(connection)
        orphans = {ident: lock for ident, lock in resource.held.items() if _is_orphan(lock)}
        own = [ident for ident, lock in orphans.items() if is_same(principal, lock.principal)]
        if len(own) < len(orphans):
            self.check(connection, resource, Right.MANAGE, as_admin=request.as_admin)
        self.context.begin_mutation()
        for ident, lock in orphans.items():
            if lock.flags & _DELAYED:
                lock.flags &= ~int(LockFlag.ORPHAN)  # it is released when the delay ends
            else:
                self._drop(resource, ident)
        self.context.audit(principal, self.kind, "purge", resource.name, resource.ident)
        self._grant(resource)
        return Done(len(orphans))

    def relinquish(self, connection: ConnectionId, request: wire.EndLease) -> Done:
        """End the lease of a lost connection, if it belonged to the caller's process."""
        lost = request.connection
        if lost in self.leases and lost not in self.context.connections:
            principal = self.principal_of(connection)
            if any(lock.principal == principal for lock in self._holdings.get(lost, {}).values()):
                self.context.begin_mutation()
                self.end_lease(lost)
        return DONE

    # -- Leases ------------------------------------------------------------------------------------

    def renew(self, connection: ConnectionId, lease: Lease) -> None:
        """Record a renewal. A lease never shrinks, since its holder might miss the answer."""
        previous = self.leases.get(connection, Lease(0, 0))
        if lease.renewal > previous.renewal and self.is_renewable(connection):
            self.leases[connection] = Lease(lease.renewal, max(lease.duration, previous.duration))

    def is_renewable(self, connection: ConnectionId) -> bool:
        """Return True if the connection exists and none of its locks has been taken away."""
        locks = self._holdings.get(connection, {}).values()
        return connection in self.context.connections and all(lock.handle for lock in locks)

    def is_holder(self, connection: ConnectionId) -> bool:
        """Return True if other clients may have to wait for this connection's lease."""
        return connection in self._holdings or connection == FORGOTTEN

    def find_holder_pid(self, connection: ConnectionId) -> int:
        """Return the process ID of a connection that has locks, or 0 if it is unknown."""
        return next((each.principal.pid for each in self._holdings.get(connection, {}).values()), 0)

    def list_leases_in_use(self) -> dict[ConnectionId, Lease]:
        """Return the leases that can expire."""
        leases = self.leases
        return {each: leases[each] for each in (*self._holdings, FORGOTTEN) if each in leases}

    def await_lease(self, connection: ConnectionId, handle: int = 0) -> None:
        """Delay a connection's locks, or those of one handle, until its lease ends."""
        for lock in self._holdings.get(connection, {}).values():
            if lock.handle and handle in (0, lock.handle):
                lock.handle, lock.flags, lock.deadline = 0, lock.flags | _DELAYED, END
                self.leases.setdefault(connection, Lease(0, 0))

    def await_forgotten_leases(self) -> None:
        """Grant nothing until the leases that lost operations may have renewed are over."""
        longest = max((each.duration for each in self.leases.values()), default=0)
        self.leases[FORGOTTEN] = Lease(self.context.new_id(), longest)

    def end_lease(self, connection: ConnectionId) -> None:
        """Discard the lease of a connection that is gone, and end the delay of its locks."""
        if self.leases.pop(connection, None) is None:
            return
        for ident in sorted(self._holdings.get(connection, ())):
            self._end_delay(self._by_lock[ident], ident)
        if connection == FORGOTTEN:
            for resource in self.objects.values():
                self._grant(resource)

    # -- Implicit release and cancellation ---------------------------------------------------------

    def _end_delay(self, resource: Resource, ident: int) -> None:
        lock = resource.held[ident]
        if lock.flags & LockFlag.ORPHAN:
            lock.flags &= ~_DELAYED
            self._remove_holding(ident, lock)
        else:
            self._drop(resource, ident)
            self._grant(resource)
            self.settle(resource)

    def revoke(self, resource: Resource, handle: int, reason: str) -> None:
        """Close a handle whose client may still be using its locks."""
        if (connection := resource.handles[handle].connection) in self.leases:
            self.await_lease(connection, handle)
        super().revoke(resource, handle, reason)

    def on_close(self, resource: Resource, handle: int) -> None:
        """Abort the handle's waiting requests and release or orphan its locks."""
        for ident, lock in list(resource.waiting.items()):
            if lock.handle == handle:
                self.cancel(resource, ident, CsError.BAD_HANDLE)
        for ident, lock in list(resource.held.items()):
            if lock.handle == handle:
                if lock.flags & LockFlag.ORPHAN:
                    lock.handle = 0
                    self._remove_holding(ident, lock)
                else:
                    self._drop(resource, ident)
        self._grant(resource)

    def unlink(self, connection: ConnectionId, request: Unlink) -> Done:
        """Let root reclaim a name. Otherwise a resource exists for as long as it is in use."""
        resource = self.find(request.name)
        is_root = not self.principal_of(connection).uid
        if not (
            request.as_admin and (self.is_admin(connection, resource) if resource else is_root)
        ):
            raise RequestError(
                CsError.NOT_SUPPORTED,
                "only root can unlink a lock resource, with as_admin: it is deleted when no "
                "longer open or locked",
            )
        return super().unlink(connection, request)

    def on_unlink(self, resource: Resource) -> None:
        """Revoke all locks, so that none coexists with a lock on a new resource of this name."""
        for ident in list(resource.waiting):
            self.cancel(resource, ident, CsError.BAD_HANDLE)
        self._unlinked[resource.ident] = resource.name
        for ident, lock in list(resource.held.items()):
            if lock.connection in self.leases and ident in self._holdings.get(lock.connection, ()):
                lock.flags &= ~int(LockFlag.ORPHAN)
            else:
                self._drop(resource, ident)
        for handle in list(resource.handles):
            self.revoke(resource, handle, "root has deleted the lock resource")

    def settle(self, resource: Resource) -> None:
        """Delete the resource once it has no handles and no held locks."""
        self.count(resource, 1)
        is_needed = resource.handles if resource.is_unlinked else self.is_in_use(resource)
        if not (is_needed or resource.held) and resource.ident in self.objects:
            self.remove(resource)
            name = self._unlinked.pop(resource.ident, None)
            if name in self.names:
                self._grant(self.names[name])

    def expire(self, resource: Resource, deadline_type: int, name: bytes) -> None:
        """Fail a waiting request whose timeout has expired."""
        self.cancel(resource, int(name), CsError.TIMEOUT)
        self._grant(resource)

    def cancel_request(self, resource: Resource, connection: ConnectionId, sequence: int) -> None:
        """Fail a waiting request with INTERRUPT."""
        for ident, waited_on in list(self._waits.get(connection, {}).items()):
            if waited_on is resource and resource.waiting[ident].sequence == sequence:
                self.cancel(resource, ident, CsError.INTERRUPT)
        self._grant(resource)

    def cancel(self, resource: Resource, ident: int, code: CsError) -> None:
        """Remove a waiting lock and fail its request with `code`."""
        lock = resource.waiting[ident]
        self._drop(resource, ident)
        self.context.respond(lock.connection, lock.sequence, RequestError(code))

    # -- Granting ----------------------------------------------------------------------------------

    def _is_barred(self, resource: Resource) -> bool:
        """Return True if the resource may have holders besides those that it lists."""
        return FORGOTTEN in self.leases or resource.name in self._unlinked.values()

    def _is_blocked(self, resource: Resource, lock: Lock) -> bool:
        if _conflicts(resource, lock) or self._is_barred(resource):
            return True
        # A current holder must not queue behind requests that are waiting for it.
        return bool(resource.waiting) and all(
            held.connection != lock.connection for held in resource.held.values()
        )

    def _is_unacknowledged_orphan(self, held: Lock, principal: Principal) -> bool:
        """Return True if `held` is this process's orphan and the grant was never acknowledged.

        This happens when a client retries because its daemon was lost before it received the
        response.
        """
        lost = None if held.handle else self.context.lost_connections.get(held.connection)
        if lost is None or not principal.process or lost.connection.principal != principal:
            return False
        return held.sequence in lost.connection.responses

    def _refusal(self, resource: Resource, lock: Lock, *, is_blocked: bool) -> LockStatus | None:
        conflicts = _conflicts(resource, lock)
        own = [held for held in conflicts if held.handle and held.connection == lock.connection]
        if own:
            is_same_mode = lock.mode == own[0].mode
            return LockStatus.DUPLICATE_EXCLUSIVE if is_same_mode else LockStatus.DEADLOCK
        if lock.flags & LockFlag.ORPHAN and any(map(_is_orphan, conflicts)):
            return LockStatus.ORPHANED
        if is_blocked and lock.flags & LockFlag.NO_QUEUE:
            return LockStatus.NOT_QUEUED
        if (
            is_blocked
            and self.context.settings.finds_deadlocks
            and self._has_deadlock(resource, lock)
        ):
            return LockStatus.DEADLOCK
        try:
            self.context.check_quota(lock.principal, Quota.LOCKS)
        except RequestError:
            return LockStatus.NO_MORE
        return None

    def _has_deadlock(self, resource: Resource, lock: Lock) -> bool:
        """Return True if queueing `lock` would create a cycle in the wait-for graph."""
        steps = 0
        visited = {lock.connection}  # its other waits belong to other tasks
        stack = [(resource, lock)]
        while stack:
            waited_on, waiter = stack.pop()
            holders = {held.connection for held in _conflicts(waited_on, waiter) if held.handle}
            if lock.connection in holders:
                return True
            for other in sorted((holders | _waiters_ahead(waited_on, waiter)) - visited):
                waits = self._waits.get(other, {})
                stack += [(waits[ident], waits[ident].waiting[ident]) for ident in sorted(waits)]
                visited.add(other)
            steps += len(waited_on.held) + len(waited_on.waiting)
            if steps > AIS_DEADLOCK_STEPS_MAX:
                return False
        return False

    def _grant(self, resource: Resource) -> None:
        """Grant waiting locks in order until one conflicts with the holders."""
        for ident, lock in list(resource.waiting.items()):
            if _conflicts(resource, lock) or self._is_barred(resource):
                return
            self._drop(resource, ident)
            if lock.sequence not in self.context.connections[lock.connection].pending:
                continue  # the client has disconnected, and must not leave an orphan behind
            lock.deadline = END
            resource.held[ident] = lock
            self._index_lock(resource, ident, lock)
            self.context.respond(lock.connection, lock.sequence, Locked(ident, LockStatus.GRANTED))

    def count_contenders(self, handle: int) -> int:
        """Return the number of waiters or holders that a new request may be compared with."""
        resource = self.by_handle.get(handle)
        return max(sum(map(len, self._waits.values())), len(resource.held) if resource else 0)

    # -- Derived indexes ---------------------------------------------------------------------------

    def _index_lock(self, resource: Resource, ident: int, lock: Lock) -> None:
        self._by_lock[ident] = resource
        self.context.use(lock.principal, Quota.LOCKS)
        if ident in resource.waiting:
            self._waits.setdefault(lock.connection, {})[ident] = resource
            self.context.deadlines.set(self._deadline_key(resource, ident), lock.deadline)
        elif lock.handle or lock.flags & _DELAYED:
            self._holdings.setdefault(lock.connection, {})[ident] = lock

    def _remove_holding(self, ident: int, lock: Lock) -> None:
        holdings = self._holdings.get(lock.connection, {})
        if holdings.pop(ident, None) and not holdings:
            del self._holdings[lock.connection]

    def _deadline_key(self, resource: Resource, ident: int) -> Key:
        return self.kind, resource.ident, _TIMEOUT, b"%d" % ident

    def _drop(self, resource: Resource, ident: int) -> None:
        """Remove a held or waiting lock and release its quota."""
        self.context.deadlines.cancel(self._deadline_key(resource, ident))
        lock = resource.held.pop(ident, None) or resource.waiting.pop(ident)
        del self._by_lock[ident]
        self._remove_holding(ident, lock)
        self.context.use(lock.principal, Quota.LOCKS, -1)
        waits = self._waits.get(lock.connection, {})
        waits.pop(ident, None)
        if not waits:
            self._waits.pop(lock.connection, None)

    def count(self, resource: Resource, sign: int) -> None:
        """Charge the resource to its owner for as long as the owner has it open.

        The owner cannot unlink a resource that others keep alive. Their handles and locks are
        charged to them, which bounds the number of such resources.
        """
        is_charged = sign > 0 and self.is_open_by_owner(resource)
        if is_charged != (resource.ident in self._charged):
            self._charged ^= {resource.ident}
            super().count(resource, 1 if is_charged else -1)

    def index(self, resource: Resource) -> None:
        """Register the resource and its locks."""
        super().index(resource)
        if resource.is_unlinked:
            self._unlinked[resource.ident] = resource.name
        for locks in (resource.held, resource.waiting):
            for ident, lock in locks.items():
                self._index_lock(resource, ident, lock)


def _is_orphan(lock: Lock) -> bool:
    return not lock.handle and bool(lock.flags & LockFlag.ORPHAN)


def _waiters_ahead(waited_on: Resource, waiter: Lock) -> set[ConnectionId]:
    """Return the connections that are queued ahead of `waiter`."""
    earlier = takewhile(lambda other: other is not waiter, waited_on.waiting.values())
    return {other.connection for other in earlier}


def _conflicts(resource: Resource, lock: Lock) -> ValuesView[Lock] | tuple[()]:
    """Return the held locks that conflict with `lock`: all of them, or none if all are shared."""
    held = resource.held.values()
    first = next(iter(held), None)
    if first is None or LockMode.EXCLUSIVE not in (first.mode, lock.mode):
        return ()
    return held
