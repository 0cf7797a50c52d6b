"""The methods for objects and locks, which members and remote clients have in common."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from typing import TYPE_CHECKING

from unisono._base.limits import GRACE_SECONDS

if TYPE_CHECKING:
    from unisono.replicated._client.barriers import Barrier
    from unisono.replicated._client.elections import Leader, Leadership
    from unisono.replicated._client.lock_admin import LockInfo
    from unisono.replicated._client.lock_client import LockClient
    from unisono.replicated._client.locks import Lock
    from unisono.replicated._client.objects import ReplicatedContextManager, S, Writes
    from unisono.replicated._client.session import Session
    from unisono.replicated._log.events import Watch
    from unisono.replicated._log.interfaces import OpenObject
    from unisono.replicated._state.replicated_object import Replicated


class ObjectApi(ABC):
    """The base class of `Node` and `Client`."""

    __slots__ = ("_objects",)

    def __init__(self) -> None:
        self._objects: set[OpenObject] = set()

    def replicated(
        self,
        name: str | bytes,
        kind: type[S],
        *,
        writes: Writes = "majority",
        watch: Watch | None = None,
        verify_replay: bool = True,
    ) -> ReplicatedContextManager[S]:
        """Open a replicated object, creating it if it does not exist.

        `await node.replicated(...)` keeps the object open until the node is closed, whereas `async
        with` closes it at the end of the block. Both wait until the local replica is in sync.
        Connect with `reconnect=True` for the object to survive a restart of the daemon.

        Args:
            name: The name of the object. A string is encoded as UTF-8.
            kind: A class from `unisono.replicated`, with or without type arguments as in
                `Dict[str, Session]`, or your own subclass of `Replicated`.
            writes: With "majority", committed writes survive as long as a majority of the voters
                does. With "always", every partition accepts writes, and the class must define a
                `merge` method. The two modes have separate objects, even under the same name.
            watch: Called with each `View`, `Ring`, `Gap`, `Synced` and `Waiting` event.
            verify_replay: Whether to raise `Diverged` if replaying stored commands has other
                effects than they had originally. Pass False once to accept the new effects.

        Returns:
            An awaitable and asynchronous context manager that produces the object.

        Raises:
            UsageError: If an argument is invalid. Awaiting the result raises it if the object is
                already open here with another class, `writes` or `watch`, or if the class is
                incompatible with the object.
            Diverged: On awaiting the result, if the replay fails as described above.
            StorageError: On awaiting the result, if the data directory cannot be used.
        """
        from unisono.replicated._client.objects import ReplicatedContextManager

        return ReplicatedContextManager(
            self, name, kind, writes=writes, watch=watch, verify_replay=verify_replay
        )

    def lock(
        self,
        name: str,
        *,
        shared: bool = False,
        ttl: float | None = None,
        lease: float | None = None,
        grace: float = GRACE_SECONDS,
    ) -> Lock:
        """Create a cluster-wide lock, to be acquired with `async with`.

        The lock is a lease, which the node renews until the block ends or the node is closed.

        Args:
            name: The name of the lock.
            shared: Whether to hold the lock together with other shared holders. Requests are
                granted in FIFO order, so a waiting exclusive request holds up later shared ones.
            ttl: Maximum time for which the lock may be held, in seconds. None means no limit.
            lease: How long the holder continues without a committed renewal, in seconds. The
                default, derived from the ring's timeouts, outlasts the failure of another member.
            grace: The time that a holder has to stop after it has lost the lock, in seconds.

        Returns:
            The lock, not yet acquired.

        Raises:
            UsageError: If a duration is out of range.
        """
        from unisono.replicated._client.locks import Lock

        return Lock(self._lock_client, name, ttl=ttl, lease=lease, grace=grace, shared=shared)

    def semaphore(
        self,
        name: str,
        permits: int,
        *,
        ttl: float | None = None,
        lease: float | None = None,
        grace: float = GRACE_SECONDS,
    ) -> Lock:
        """Create a cluster-wide semaphore, of which `async with` acquires one permit.

        Semaphores and locks share their names, and a lock counts as a semaphore with one permit.
        Acquiring raises `UsageError` while the name is held or awaited with another number.

        Args:
            name: The name of the semaphore.
            permits: The maximum number of simultaneous holders.
            ttl: Maximum time for which a permit may be held, in seconds. None means no limit.
            lease: How long a holder continues without a committed renewal, as for `lock`.
            grace: The time that a holder has to stop after it has lost its permit, in seconds.

        Returns:
            A `Lock` that stands for one permit, not yet acquired.

        Raises:
            UsageError: If an argument is out of range.
        """
        from unisono.replicated._client.locks import Lock

        return Lock(self._lock_client, name, ttl=ttl, lease=lease, grace=grace, permits=permits)

    async def locks(self, prefix: str = "") -> list[LockInfo]:
        """List the locks and semaphores that are held or awaited, sorted by name.

        The read is linearizable for each lock, but a long list is not an atomic snapshot.

        Args:
            prefix: The beginning of the names to list.

        Returns:
            The mode, the holders and the number of waiters of each lock.

        Raises:
            ClusterTimeout: If the cluster does not answer within the default lease.
            UsageError: If the node is not open.
        """
        from unisono.replicated._client.lock_admin import list_locks

        return await list_locks(self._lock_client, prefix)

    async def break_lock(self, name: str, *, force: bool = False) -> bool:
        """Take a lock or semaphore away from all of its current holders.

        Each holder is told that it has lost the lock. The next one starts only when the holder has
        released the lock or used up its grace period or, if it cannot be reached, when its lease
        and grace period are over. The call does not wait for that. Waiters keep their places.

        Args:
            name: The name of the lock or semaphore.
            force: Whether to pass the lock on immediately. The old holder may then still be running
                beside the next, and only their fencing tokens tell them apart.

        Returns:
            False if the lock had no holder.

        Raises:
            ClusterTimeout: If the cluster does not answer within the default lease. The lock may
                still be broken later.
            UsageError: If the node is not open.
        """
        from unisono.replicated._client.lock_admin import break_lock

        return await break_lock(self._lock_client, name, force=force)

    def leader(
        self,
        name: str,
        value: object = None,
        *,
        lease: float | None = None,
        grace: float = GRACE_SECONDS,
    ) -> Leader:
        """Create a leader election, to be entered with `async for`.

        Args:
            name: The name of the election.
            value: What the others see as `Leadership.value` while the caller leads, such as its
                address. It can be any value that a `Dict` accepts, up to 2 KiB.
            lease: How long the leader continues without a committed renewal, in seconds. The
                default, derived from the ring's timeouts, outlasts the failure of another member.
            grace: The time that a leader has to stop after it has lost the lease, in seconds.

        Returns:
            An asynchronous iterable that yields the current leader and then each change.

        Raises:
            UsageError: If a duration is out of range.
        """
        from unisono.replicated._client.elections import Leader

        return Leader(self._lock_client, name, lease=lease, grace=grace, value=value)

    def observe_leader(self, name: str) -> Leader:
        """Follow a leader election with `async for`, without being a candidate.

        Args:
            name: The name of the election.

        Returns:
            An asynchronous iterable that yields the leader once there is one, and then each change.
        """
        from unisono.replicated._client.elections import Leader

        return Leader(self._lock_client, name, lease=None, grace=GRACE_SECONDS, is_candidate=False)

    async def current_leader(self, name: str) -> Leadership:
        """Look up the leader of an election, with a linearizable read.

        A leader that has failed is returned until its lease and grace period are over.

        Args:
            name: The name of the election.

        Returns:
            The result, whose `member` is None if there is no leader. Its `is_me` is always False.

        Raises:
            ClusterTimeout: If the cluster does not answer within the default lease.
            UsageError: If the node is not open.
        """
        from unisono.replicated._client.elections import read_leader

        return await read_leader(self._lock_client, name)

    def barrier(self, name: str, parties: int) -> Barrier:
        """Create a cluster-wide barrier.

        Args:
            name: The name of the barrier.
            parties: The number of callers that must be waiting before all of them proceed.

        Returns:
            The barrier. Call its `wait` method to wait for the other parties.
        """
        from unisono.replicated._client.barriers import Barrier

        return Barrier(self._lock_client, name, parties)

    async def _close_each_object(self) -> None:
        if objects := sorted(self._objects, key=lambda each: each.name):
            await asyncio.gather(*(each.close() for each in objects))

    @abstractmethod
    async def _shared_session(self) -> Session:
        """Return the session of the shared log, which is running but not necessarily in sync."""

    @abstractmethod
    async def _mergeable_session(
        self, name: bytes, cls: type[Replicated], *, verify_replay: bool
    ) -> Session:
        """Start the session of a `writes="always"` object. The caller must close it."""

    @abstractmethod
    async def _lock_client(self) -> LockClient:
        """Return this process's access to the lock table."""
