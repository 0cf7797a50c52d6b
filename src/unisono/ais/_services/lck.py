"""The lock service (LCK): shared and exclusive locks, granted in FIFO order.

A request never overtakes a waiting one, except when a connection that holds a shared lock requests
another. A lock is released with its connection, or becomes an orphan that only a purge removes.
Timeouts and grants are totally ordered. The requests are defined in `unisono.ais._wire.lck`.
"""

from collections.abc import ValuesView
from itertools import takewhile
from typing import Final

from unisono._base.errors import CsError
from unisono._base.event import event
from unisono.ais._limits import AIS_DEADLOCK_STEPS_MAX
from unisono.ais._services.collection import Collection, Handlers, Object
from unisono.ais._services.context import Context, Pending, Refused
from unisono.ais._services.policy import is_same
from unisono.ais._wire import lck as wire
from unisono.ais._wire.identity import ConnectionId, Principal, Right
from unisono.ais._wire.lck import Locked, LockFlag, LockMode, LockStatus
from unisono.ais._wire.messages import DONE
from unisono.ais._wire.objects import END, Done, Kind, Opened, Quota, Unlink, later

_TIMEOUT: Final = 0
_RIGHTS: Final = Right.OPEN | Right.LOCK


@event
class Lock:
    """A held, orphaned or waiting lock."""

    connection: ConnectionId
    who: Principal
    handle: int
    """The handle through which the lock was requested, or 0 for an orphan."""
    mode: LockMode
    flags: int
    signal: int
    sequence: int
    """The sequence number of the lock request."""
    deadline: int


@event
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

    def handlers(self) -> Handlers:
        return {
            wire.OpenResource: self.open_resource,
            wire.Lock: self.lock,
            wire.Unlock: self.unlock,
            wire.Purge: self.purge,
        }

    # -- Requests ----------------------------------------------------------------------------------

    def open_resource(self, connection: ConnectionId, request: wire.OpenResource) -> Opened:
        """Open or create a resource. Opening requires the LOCK permission as well."""
        name, creates, policy, expect, timeout = request
        found = self.find(name)
        if timeout <= 0:
            raise Refused(CsError.TIMEOUT)
        self.check_open(connection)
        if found is not None:
            self.check(connection, found, _RIGHTS, expect, creating=creates)
        elif not creates:
            raise self.no_such(name)
        else:
            self.check_new(connection, name, policy)
        self.context.begin()
        found = found or self.add(connection, name, policy, {}, {})
        return self.open(connection, found, 0, _RIGHTS)

    def lock(self, connection: ConnectionId, request: wire.Lock) -> object:
        """Grant, refuse or enqueue a lock request."""
        found, _ = self.opening(connection, request.handle)
        handle, mode, flags, signal, timeout = request
        if flags & ~3:
            raise Refused(
                CsError.BAD_FLAGS,
                f"invalid lock flags {flags:#x}: expected a combination of NO_QUEUE and ORPHAN",
            )
        if timeout <= 0:
            raise Refused(CsError.TIMEOUT)
        who, context = self.who(connection), self.context
        deadline = later(context.now, timeout)
        sequence = context.connections[connection].last
        lock = Lock(connection, who, handle, mode, flags, signal, sequence, deadline)
        held_by = found.held.items() if context.former else ()
        if unheard := [ident for ident, held in held_by if self._is_unheard(held, who)]:
            context.begin()
            for ident in unheard:
                self._drop(found, ident)
            self._grant(found)
        is_blocked = self._is_blocked(found, lock)
        if refusal := self._refusal(found, lock, is_blocked=is_blocked):
            return Locked(0, refusal)
        context.begin()
        ident = context.new_id()
        if not is_blocked:
            found.held[ident] = lock
            self._index_lock(found, ident, lock)
            return Locked(ident, LockStatus.GRANTED)
        found.waiting[ident] = lock
        self._index_lock(found, ident, lock)
        for number, held in found.held.items() if _obstacles(found, lock) else ():
            if held.handle and context.is_here(held.connection):
                introduced = self.introduce(who, held.who, found)
                notice = wire.LockWanted(number, held.mode, mode, signal, introduced)
                context.notify(held.connection, notice)
        return Pending(self.kind, found.ident)

    def unlock(self, connection: ConnectionId, request: wire.Unlock) -> Done:
        """Release a lock and grant it to the next waiters."""
        found = self._by_lock.get(request.lock)
        lock = found and found.held.get(request.lock)
        if not found or not lock or not lock.handle or lock.connection != connection:
            raise Refused(CsError.BAD_HANDLE, "lock is not held by this connection")
        if request.timeout <= 0:
            raise Refused(CsError.TIMEOUT)
        self.context.begin()
        self._drop(found, request.lock)
        self._grant(found)
        return DONE

    def purge(self, connection: ConnectionId, request: wire.Purge) -> Done:
        """Remove all orphan locks. MANAGE is needed if any has another user or group."""
        found, _ = self.opening(connection, request.handle)
        who = self.who(connection)
        orphans = {ident: lock for ident, lock in found.held.items() if not lock.handle}
        own = [ident for ident, lock in orphans.items() if is_same(who, lock.who)]
        if len(own) < len(orphans):
            self.check(connection, found, Right.MANAGE, as_admin=request.as_admin)
        self.context.begin()
        for ident in orphans:
            self._drop(found, ident)
        self.context.audit(who, self.kind, "purge", found.name, found.ident)
        self._grant(found)
        return Done(len(orphans))

    # -- Implicit release and cancellation ---------------------------------------------------------

    def on_close(self, found: Resource, handle: int) -> None:
        """Abort the handle's waiting requests and release or orphan its locks."""
        for ident, lock in list(found.waiting.items()):
            if lock.handle == handle:
                self.cancel(found, ident, CsError.BAD_HANDLE)
        for ident, lock in list(found.held.items()):
            if lock.handle == handle:
                if lock.flags & LockFlag.ORPHAN:
                    lock.handle = 0
                else:
                    self._drop(found, ident)
        self._grant(found)

    def unlink(self, connection: ConnectionId, request: Unlink) -> Done:
        """Reject the request, because a resource exists only while it is in use."""
        raise Refused(
            CsError.NOT_SUPPORTED,
            "a lock resource cannot be unlinked: it is deleted when no longer open or locked",
        )

    def settle(self, found: Resource) -> None:
        """Delete the resource once it has no handles and no held locks."""
        if not found.openings and not found.held and found.ident in self.objects:
            self.remove(found)

    def expire(self, found: Resource, what: int, name: bytes) -> None:
        """Fail a waiting request whose timeout has expired."""
        self.cancel(found, int(name), CsError.TIMEOUT)
        self._grant(found)

    def cancel_request(self, found: Resource, connection: ConnectionId, sequence: int) -> None:
        """Fail a waiting request with INTERRUPT."""
        for ident, where in list(self._waits.get(connection, {}).items()):
            if where is found and found.waiting[ident].sequence == sequence:
                self.cancel(found, ident, CsError.INTERRUPT)
        self._grant(found)

    def cancel(self, found: Resource, ident: int, code: CsError) -> None:
        """Remove a waiting lock and fail its request with `code`."""
        lock = found.waiting[ident]
        self._drop(found, ident)
        self.context.answer(lock.connection, lock.sequence, Refused(code))

    # -- Granting ----------------------------------------------------------------------------------

    def _is_blocked(self, found: Resource, lock: Lock) -> bool:
        if _obstacles(found, lock):
            return True
        # A current holder must not queue behind requests that are waiting for it.
        return bool(found.waiting) and all(
            held.connection != lock.connection for held in found.held.values()
        )

    def _is_unheard(self, held: Lock, who: Principal) -> bool:
        """Return True if `held` is this process's orphan and the grant was never acknowledged.

        This happens when a client retries because its daemon was lost before it received the
        response.
        """
        former = None if held.handle else self.context.former.get(held.connection)
        if former is None or not who.process or former.connection.principal != who:
            return False
        return held.sequence in former.connection.answers

    def _refusal(self, found: Resource, lock: Lock, *, is_blocked: bool) -> LockStatus | None:
        conflicts = _obstacles(found, lock)
        own = [held for held in conflicts if held.handle and held.connection == lock.connection]
        if own:
            both = lock.mode == own[0].mode
            return LockStatus.DUPLICATE_EXCLUSIVE if both else LockStatus.DEADLOCK
        if lock.flags & LockFlag.ORPHAN and any(not held.handle for held in conflicts):
            return LockStatus.ORPHANED
        if is_blocked and lock.flags & LockFlag.NO_QUEUE:
            return LockStatus.NOT_QUEUED
        if is_blocked and self.context.settings.finds_deadlocks and self._is_circle(found, lock):
            return LockStatus.DEADLOCK
        try:
            self.context.check_quota(lock.who, Quota.LOCKS)
        except Refused:
            return LockStatus.NO_MORE
        return None

    def _is_circle(self, found: Resource, lock: Lock) -> bool:
        """Return True if queueing `lock` would create a cycle in the wait-for graph."""
        steps = 0
        reached = {lock.connection}  # its other waits belong to other tasks
        ahead = [(found, lock)]
        while ahead:
            where, waiter = ahead.pop()
            holders = {held.connection for held in _obstacles(where, waiter) if held.handle}
            if lock.connection in holders:
                return True
            for other in sorted((holders | _earlier(where, waiter)) - reached):
                waits = self._waits.get(other, {})
                ahead += [(waits[ident], waits[ident].waiting[ident]) for ident in sorted(waits)]
                reached.add(other)
            steps += len(where.held) + len(where.waiting)
            if steps > AIS_DEADLOCK_STEPS_MAX:
                return False
        return False

    def _grant(self, found: Resource) -> None:
        """Grant waiting locks in order until one conflicts with the holders."""
        for ident, lock in list(found.waiting.items()):
            if _obstacles(found, lock):
                return
            self._drop(found, ident)
            if lock.sequence not in self.context.connections[lock.connection].pending:
                continue  # the client has disconnected, and must not leave an orphan behind
            lock.deadline = END
            found.held[ident] = lock
            self._index_lock(found, ident, lock)
            self.context.answer(lock.connection, lock.sequence, Locked(ident, LockStatus.GRANTED))

    def count_others(self, handle: int) -> int:
        """Return the number of waiters or holders that a new request may be compared with."""
        found = self.by_handle.get(handle)
        return max(sum(map(len, self._waits.values())), len(found.held) if found else 0)

    # -- Derived indexes ---------------------------------------------------------------------------

    def _index_lock(self, found: Resource, ident: int, lock: Lock) -> None:
        self._by_lock[ident] = found
        self.context.use(lock.who, Quota.LOCKS)
        if ident in found.waiting:
            self._waits.setdefault(lock.connection, {})[ident] = found
            key = self.kind, found.ident, _TIMEOUT, b"%d" % ident
            self.context.deadlines.set(key, lock.deadline)

    def _drop(self, found: Resource, ident: int) -> None:
        """Remove a held or waiting lock and release its quota."""
        self.context.deadlines.cancel((self.kind, found.ident, _TIMEOUT, b"%d" % ident))
        lock = found.held.pop(ident, None) or found.waiting.pop(ident)
        del self._by_lock[ident]
        self.context.use(lock.who, Quota.LOCKS, -1)
        waits = self._waits.get(lock.connection, {})
        waits.pop(ident, None)
        if not waits:
            self._waits.pop(lock.connection, None)

    def index(self, found: Resource) -> None:
        """Register the resource and its locks."""
        super().index(found)
        for locks in (found.held, found.waiting):
            for ident, lock in locks.items():
                self._index_lock(found, ident, lock)


def _earlier(where: Resource, waiter: Lock) -> set[ConnectionId]:
    """Return the connections that are queued ahead of `waiter`."""
    earlier = takewhile(lambda other: other is not waiter, where.waiting.values())
    return {other.connection for other in earlier}


def _obstacles(found: Resource, lock: Lock) -> ValuesView[Lock] | tuple[()]:
    """Return the held locks that conflict with `lock`: all of them, or none if all are shared."""
    held = found.held.values()
    first = next(iter(held), None)
    if first is None or LockMode.EXCLUSIVE not in (first.mode, lock.mode):
        return ()
    return held
