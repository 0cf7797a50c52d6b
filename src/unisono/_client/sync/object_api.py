"""The blocking methods for objects and locks, which members and remote clients have in common."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, TypedDict, TypeVar, Unpack, overload

from unisono._base.limits import GRACE_SECONDS
from unisono._client.sync.binding import Binding

if TYPE_CHECKING:
    from unisono._client.sync import object_types, user_classes
    from unisono._client.sync.locks import Barrier, Lock
    from unisono._client.sync.loop_thread import LoopThread
    from unisono._client.sync.objects import ObjectProxy, S
    from unisono.replicated._client.elections import Leadership
    from unisono.replicated._client.lock_admin import LockInfo
    from unisono.replicated._client.object_api import ObjectApi as AsyncioObjectApi
    from unisono.replicated._client.objects import Writes
    from unisono.replicated._log.events import Watch
    from unisono.replicated._state.collection_types import Counter, Queue, Set
    from unisono.replicated._state.keys.dictionary import Dict
    from unisono.replicated._state.replicated_object import Replicated
    from unisono.replicated._state.values import K, V


class _Options(TypedDict, total=False):
    writes: Writes
    watch: Watch | None
    verify_replay: bool


T = TypeVar("T")
B = TypeVar("B", bound="user_classes.Replicated")


class ObjectApi(ABC):
    """The base class of the blocking `Node` and `Client`."""

    __slots__ = ()

    @overload
    def replicated(  # type: ignore[overload-overlap]  # the same proxy, in more detail
        self, name: str | bytes, kind: type[Dict[K, V]], **options: Unpack[_Options]
    ) -> object_types.Dict[K, V]: ...
    @overload
    def replicated(  # type: ignore[overload-overlap]  # the same proxy, in more detail
        self, name: str | bytes, kind: type[Set[K]], **options: Unpack[_Options]
    ) -> object_types.Set[K]: ...
    @overload
    def replicated(  # type: ignore[overload-overlap]  # the same proxy, in more detail
        self, name: str | bytes, kind: type[Queue[V]], **options: Unpack[_Options]
    ) -> object_types.Queue[V]: ...
    @overload
    def replicated(  # type: ignore[overload-overlap]  # the same proxy, in more detail
        self, name: str | bytes, kind: type[Counter], **options: Unpack[_Options]
    ) -> object_types.Counter: ...
    @overload
    def replicated(  # type: ignore[overload-overlap]  # the same proxy, in more detail
        self, name: str | bytes, kind: type[B], **options: Unpack[_Options]
    ) -> B: ...
    @overload
    def replicated(
        self, name: str | bytes, kind: type[S], **options: Unpack[_Options]
    ) -> ObjectProxy[S]: ...
    def replicated(
        self,
        name: str | bytes,
        kind: type[Replicated],
        *,
        writes: Writes = "majority",
        watch: Watch | None = None,
        verify_replay: bool = True,
    ) -> Any:
        """Open a replicated object, creating it if it does not exist.

        This blocks until the local replica is in sync. The object stays open until the node is
        closed or, if it is used as a context manager, until the end of the `with` block.

        Args:
            name: The name of the object. A string is encoded as UTF-8.
            kind: A class from `unisono.replicated`, with or without type arguments as in
                `Dict[str, Session]`, or your own subclass of `Replicated`.
            writes: With "majority", committed writes survive as long as a majority of the voters
                does. With "always", every partition accepts writes, and the class must define a
                `merge` method. The two modes have separate objects, even under the same name.
            watch: Called with each `View`, `Ring`, `Gap`, `Synced` and `Waiting` event. It runs in
                the node's background thread and must return quickly.
            verify_replay: Whether to raise `Diverged` if replaying stored commands has other
                effects than they had originally. Pass False once to accept the new effects.

        Returns:
            A thread-safe proxy with the methods and attributes of the class. Commands block until
            they are committed, and reads return copies.

        Raises:
            ClusterTimeout: If an enclosing `timeout` block expires.
            UsageError: If an argument is invalid, the node is not open, the object is already open
                here with another class, `writes` or `watch`, or the class is incompatible with it.
            Diverged: If the replay fails as described above.
            StorageError: If the data directory cannot be used.
        """
        from unisono._client.sync.objects import open_proxy

        return open_proxy(
            self._open_async_node,
            name,
            kind,
            writes=writes,
            watch=watch,
            verify_replay=verify_replay,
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
        """Create a cluster-wide lock, to be acquired with `with`.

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
            UsageError: If a duration is out of range, or the node is not open.
        """
        from unisono._client.sync.locks import Lock

        return Lock(
            self._bind(
                lambda node: node.lock(name, shared=shared, ttl=ttl, lease=lease, grace=grace)
            )
        )

    def semaphore(
        self,
        name: str,
        permits: int,
        *,
        ttl: float | None = None,
        lease: float | None = None,
        grace: float = GRACE_SECONDS,
    ) -> Lock:
        """Create a cluster-wide semaphore, of which `with` acquires one permit.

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
            UsageError: If an argument is out of range, or the node is not open.
        """
        from unisono._client.sync.locks import Lock

        return Lock(
            self._bind(
                lambda node: node.semaphore(name, permits, ttl=ttl, lease=lease, grace=grace)
            )
        )

    def locks(self, prefix: str = "") -> list[LockInfo]:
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
        loop, node = self._open_async_node()
        return loop.run(node.locks, prefix)

    def break_lock(self, name: str, *, force: bool = False) -> bool:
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
        loop, node = self._open_async_node()
        return loop.run(lambda: node.break_lock(name, force=force))

    def leader(
        self,
        name: str,
        value: object = None,
        *,
        lease: float | None = None,
        grace: float = GRACE_SECONDS,
    ) -> Iterator[Leadership]:
        """Create a leader election, to be entered with a `for` loop.

        Args:
            name: The name of the election.
            value: What the others see as `Leadership.value` while the caller leads, such as its
                address. It can be any value that a `Dict` accepts, up to 2 KiB.
            lease: How long the leader continues without a committed renewal, in seconds. The
                default, derived from the ring's timeouts, outlasts the failure of another member.
            grace: The time that a leader has to stop after it has lost the lease, in seconds.

        Returns:
            An iterator that yields the current leader and then blocks until each change.

        Raises:
            UsageError: If a duration is out of range, or the node is not open.
        """
        loop, node = self._open_async_node()
        return loop.iterate(aiter(node.leader(name, value, lease=lease, grace=grace)))

    def observe_leader(self, name: str) -> Iterator[Leadership]:
        """Follow a leader election with `for`, without being a candidate.

        Args:
            name: The name of the election.

        Returns:
            An iterator that yields the leader once there is one, and then each change.
        """
        loop, node = self._open_async_node()
        return loop.iterate(aiter(node.observe_leader(name)))

    def current_leader(self, name: str) -> Leadership:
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
        loop, node = self._open_async_node()
        return loop.run(node.current_leader, name)

    def barrier(self, name: str, parties: int) -> Barrier:
        """Create a cluster-wide barrier.

        Args:
            name: The name of the barrier.
            parties: The number of callers that must be waiting before all of them proceed.

        Returns:
            The barrier. Call its `wait` method to wait for the other parties.

        Raises:
            UsageError: If the node is not open.
        """
        from unisono._client.sync.locks import Barrier

        return Barrier(self._bind(lambda node: node.barrier(name, parties)))

    def _bind(self, create: Callable[[AsyncioObjectApi], T]) -> Binding[T]:
        return Binding(self._open_async_node, lambda _, node: create(node))

    @abstractmethod
    def _open_async_node(self) -> tuple[LoopThread, AsyncioObjectApi]:
        """Return the background loop and the asyncio object that does the work."""
