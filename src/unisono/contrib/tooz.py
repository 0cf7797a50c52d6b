"""A tooz driver for `unisono://` URLs. Install it with `pip install unisono[tooz]`."""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from typing import Any, NamedTuple, TypeVar
from urllib.parse import SplitResult

from tooz import coordination, utils
from tooz.coordination import Characteristics, CoordAsyncResult

from unisono import blocking
from unisono._os import forks
from unisono.contrib._tooz import (
    Change,
    Groups,
    GroupWatch,
    Lock,
    Partitioner,
    capabilities_of,
    key_of,
    last_id,
    members_of,
    read_settings,
    to_bytes,
    translated,
)

__all__ = ["UnisonoDriver"]

T = TypeVar("T")


class _Running(NamedTuple):
    client: blocking.Cluster
    groups: Groups
    executor: ThreadPoolExecutor
    """A single thread, which executes the group operations in the order of their calls."""


class UnisonoDriver(coordination.CoordinationDriver):
    """A tooz coordinator with its own connection, created by `tooz.coordination.get_coordinator`.

    The methods are those of tooz's API. A request that the cluster does not answer within the
    URL's `request_timeout` raises `OperationTimedOut`, and may take effect even so. The driver is
    thread-safe, but only one thread at a time should call `run_watchers`.

    Args:
        member_id: The ID under which the coordinator joins groups.
        parsed_url: The URL, `unisono://HOST:PORT,HOST:PORT/NAME`.
        options: The parameters of the URL and the keyword arguments of `get_coordinator`.

    Raises:
        ToozError: If an option is invalid.

    Example::

        coordinator = tooz.coordination.get_coordinator("unisono://", b"worker-1")
        coordinator.start(start_heart=True)
        coordinator.join_group_create(b"workers")
        coordinator.stop()
    """

    CHARACTERISTICS = (
        Characteristics.DISTRIBUTED_ACROSS_THREADS,
        Characteristics.DISTRIBUTED_ACROSS_PROCESSES,
        Characteristics.DISTRIBUTED_ACROSS_HOSTS,
        Characteristics.CAUSAL,
        Characteristics.SEQUENTIAL,
        Characteristics.LINEARIZABLE,
    )

    def __init__(self, member_id: bytes, parsed_url: SplitResult, options: dict[str, Any]) -> None:
        super().__init__(member_id, parsed_url, options)
        self._settings = read_settings(parsed_url, options)
        self._running: _Running | None = None
        self._is_stopping = False
        self._watches: dict[bytes, GroupWatch] = {}
        self._undelivered: deque[tuple[bytes, Change]] = deque()
        self._delivering = threading.local()
        self._update_hooks: list[Callable[[], None]] = []
        forks.watch(self, is_lasting=True)

    def disown(self) -> None:
        """Start over in a forked child, without the parent's thread, memberships and leadership."""
        self.heart = coordination.Heart(self)
        if self._running is not None:
            self._running = self._run(self._running.client)

    # -- life cycle --------------------------------------------------------------------------------

    def _start(self) -> None:
        settings, self._is_stopping = self._settings, False
        try:
            with ExitStack() as stack, blocking.timeout(settings.request_seconds):
                client = blocking.connect(settings.url, credentials=settings.credentials)
                stack.enter_context(client)
                client.ready()
                stack.pop_all()
        except blocking.UnisonoError as error:
            message = f"cannot connect to Unisono: {error}"
            raise coordination.ToozConnectionError(message, cause=error) from error
        self._running = self._run(client)

    def _run(self, client: blocking.Cluster) -> _Running:
        settings, member = self._settings, to_bytes(self._member_id)
        groups = Groups(client, settings.name, member, settings.membership_seconds)
        return _Running(client, groups, ThreadPoolExecutor(1, "unisono-tooz"))

    def stop(self) -> None:
        """Leave all groups, release all locks and disconnect. This also works without quorum."""
        forks.check()
        self._is_stopping = True
        super().stop()

    def _stop(self) -> None:
        with suppress(coordination.ToozError):  # the lease then expires
            self._submit(Groups.close).get()
        running, self._running = self._open, None
        running.executor.shutdown()
        running.client.close()
        self._watches.clear()
        self._undelivered.clear()

    def heartbeat(self) -> float:
        """Renew or restore all memberships, and return the seconds until the next call."""
        if not self._is_stopping:  # tooz's heart cannot be stopped while it retries a failed call
            self._submit(Groups.heartbeat).get()
        return self._settings.membership_seconds / 2

    # -- groups ------------------------------------------------------------------------------------

    def create_group(self, group_id: bytes) -> CoordAsyncResult[None]:
        """Create a group."""
        return self._submit(Groups.create, to_bytes(group_id))

    def delete_group(self, group_id: bytes) -> CoordAsyncResult[None]:
        """Delete a group that has no members."""
        return self._submit(Groups.delete, to_bytes(group_id))

    def get_groups(self) -> CoordAsyncResult[list[bytes]]:
        """List the groups."""
        return self._submit(Groups.names)

    def join_group(self, group_id: bytes, capabilities: Any = None) -> CoordAsyncResult[None]:
        """Join a group, for as long as `heartbeat` is called."""
        return self._submit(Groups.join, to_bytes(group_id), utils.dumps(capabilities))

    def leave_group(self, group_id: bytes) -> CoordAsyncResult[None]:
        """Leave a group, stand down as its leader and withdraw from its election."""
        return self._submit(Groups.leave, to_bytes(group_id))

    def update_capabilities(self, group_id: bytes, capabilities: Any) -> CoordAsyncResult[None]:
        """Replace this member's capabilities in a group."""
        return self._submit(Groups.update, to_bytes(group_id), utils.dumps(capabilities))

    def get_members(self, group_id: bytes) -> CoordAsyncResult[set[bytes]]:
        """List the members of a group."""
        return self._submit(lambda groups: set(groups.members(to_bytes(group_id))))

    def get_members_with_capabilities(self, group_id: bytes) -> CoordAsyncResult[dict[bytes, Any]]:
        """List the members of a group with their capabilities."""
        return self._submit(Groups.members, to_bytes(group_id))

    def get_member_info(self, group_id: bytes, member_id: bytes) -> CoordAsyncResult[Any]:
        """Look up a member's `capabilities`, `created_at` and `updated_at`."""
        return self._submit(Groups.info, to_bytes(group_id), to_bytes(member_id))

    def get_member_capabilities(self, group_id: bytes, member_id: bytes) -> CoordAsyncResult[Any]:
        """Look up a member's capabilities.

        A join callback gets those with which its member joined if that member has left since.
        """
        group, member = to_bytes(group_id), to_bytes(member_id)
        joining: Change | None = getattr(self._delivering, "join", None)

        def look_up(groups: Groups) -> Any:
            try:
                return groups.info(group, member)["capabilities"]
            except (coordination.GroupNotCreated, coordination.MemberNotJoined):
                if joining is None or joining.key != key_of("member", group, member):
                    raise
                return capabilities_of(joining.value)

        return self._submit(look_up)

    def join_partitioned_group(
        self,
        group_id: bytes,
        weight: int = 1,
        partitions: int = Partitioner.DEFAULT_PARTITION_NUMBER,
    ) -> Partitioner:
        """Join a group and return a partitioner, which `run_watchers` keeps up to date."""
        self.join_group_create(group_id, capabilities={"weight": weight})
        # A callback that asked the cluster could fail, and leave the ring out of date.
        read_members = lambda: self._submit(self._list_watched, group_id).get()
        return Partitioner(self, group_id, partitions, read_members, self._update_hooks)

    # -- watches -----------------------------------------------------------------------------------

    def watch_join_group(self, group_id: bytes, callback: Any) -> None:
        """Have `run_watchers` call `callback` for every later join."""
        self._submit(self._watch, group_id, self._hooks_join_group, callback).get()

    def watch_leave_group(self, group_id: bytes, callback: Any) -> None:
        """Have `run_watchers` call `callback` whenever a member leaves or expires."""
        self._submit(self._watch, group_id, self._hooks_leave_group, callback).get()

    def run_watchers(self, timeout: float | None = None) -> list[Any]:
        """Deliver, in order, the events committed before this call, and run the elections.

        If a callback raises an exception, the next call continues with the next event.

        Args:
            timeout: Maximum time to wait for each answer from the cluster, in seconds.

        Returns:
            The values that the callbacks have returned.
        """
        if not self._undelivered:
            self._submit(self._poll).get(timeout)
        results = []
        while self._undelivered:
            results += self._deliver(*self._undelivered.popleft())
        return results + self._run_elections(timeout)

    def _watch(self, groups: Groups, group_id: bytes, hooks: Any, callback: Any) -> None:
        groups.find(to_bytes(group_id))
        self._drop_unused_watches()  # an unwatched group must not keep its old position
        if group_id not in self._watches:
            self._watches[group_id] = GroupWatch(groups.entries, key_of("member", group_id, ""))
        hooks[group_id].append(callback)

    def _drop_unused_watches(self) -> None:
        for group_id in self._watches.keys() - {*self._hooks_join_group, *self._hooks_leave_group}:
            del self._watches[group_id]

    def _list_watched(self, _groups: Groups, group_id: bytes) -> dict[bytes, Any]:
        return members_of(self._watches[group_id].values)

    def _poll(self, _groups: Groups) -> None:
        self._drop_unused_watches()
        for group_id, watch in self._watches.items():
            self._undelivered += [(group_id, change) for change in watch.poll()]

    def _deliver(self, group_id: bytes, change: Change) -> list[Any]:
        member = last_id(change.key)
        if change.kind == "update":
            for hook in [*self._update_hooks]:
                hook()
            return []
        if change.kind == "leave":
            left = coordination.MemberLeftGroup(group_id, member)
            return _run_hooks(self._hooks_leave_group, left)
        self._delivering.join = change
        try:
            return _run_hooks(
                self._hooks_join_group, coordination.MemberJoinedGroup(group_id, member)
            )
        finally:
            self._delivering.join = None

    # -- leaders and locks -------------------------------------------------------------------------

    def watch_elected_as_leader(self, group_id: bytes, callback: Any) -> None:
        """Become a candidate. `run_watchers` calls `callback` once per election won."""
        self._open.groups.withdrawn.discard(to_bytes(group_id))
        super().watch_elected_as_leader(group_id, callback)

    def run_elect_coordinator(self) -> None:
        """Become the leader of each group in which this is a candidate and that has no leader."""
        self._run_elections(None)

    def stand_down_group_leader(self, group_id: bytes) -> bool:
        """Give up the leadership of a group, and return whether this coordinator had it."""
        return bool(self._submit(Groups.stand_down, to_bytes(group_id)).get())

    def get_leader(self, group_id: bytes) -> CoordAsyncResult[Any]:
        """Look up the member ID of a group's leader, which is None if there is none."""
        return self._submit(Groups.leader, to_bytes(group_id))

    def get_lock(self, name: bytes) -> Lock:
        """Return a lock that can be acquired exclusively or shared."""
        key = key_of(self._settings.name, name)
        return Lock(name, key, lambda: self._open.client, self._settings.request_seconds)

    def _run_elections(self, timeout: float | None) -> list[Any]:
        results = []
        for group_id in [*self._hooks_elected_leader]:
            if self._submit(Groups.elect, to_bytes(group_id)).get(timeout):
                elected = coordination.LeaderElected(group_id, self._member_id)
                results += _run_hooks(self._hooks_elected_leader, elected)
        return results

    # -- requests ----------------------------------------------------------------------------------

    @property
    def _open(self) -> _Running:
        forks.check()
        if self._running is None:
            raise coordination.ToozError("the coordinator is not running: call start() first")
        return self._running

    def _submit(self, work: Callable[..., T], *arguments: object) -> CoordAsyncResult[T]:
        """Queue `work(groups, *arguments)`. Its time limit includes the time in the queue."""
        running = self._open
        deadline = time.monotonic() + self._settings.request_seconds

        def run() -> T:
            with (
                translated(),
                running.client.unfenced(),
                blocking.timeout(deadline - time.monotonic()),
            ):
                return work(running.groups, *arguments)

        return coordination.CoordinatorResult(running.executor.submit(run))


def _run_hooks(hooks: dict[bytes, Any], event: Any) -> list[Any]:
    """Call the hooks of the event's group. A hook may remove itself."""
    return [hook(event) for hook in [*hooks.get(event.group_id, ())]]
