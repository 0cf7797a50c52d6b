"""A tooz driver for `unisono://` URLs.

`UnisonoDriver` keeps groups, members and leaders in one `Dict`, and builds tooz's locks on those of
the store.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime
from math import inf
from typing import Any, Final, NamedTuple, TypeVar
from urllib.parse import SplitResult, parse_qs

from unisono import Unavailable, blocking
from unisono._base.optional import importing
from unisono._os import forks
from unisono.contrib._common import read_snapshot
from unisono.contrib._tooz import Change, GroupWatch, key_of, last_id, to_bytes
from unisono.store.client.url import SCHEME, resolve_url

with importing("tooz"):
    from tooz import coordination, hashring, locking, partitioner, utils
    from tooz.coordination import Characteristics, CoordAsyncResult

__all__ = ["UnisonoDriver"]

T = TypeVar("T")
_log: Final = logging.getLogger("unisono.contrib.tooz")
MEMBERSHIP_SECONDS: Final = 30.0
REQUEST_SECONDS: Final = 15.0
_OWN_OPTIONS: Final = ("object=", "membership_timeout=", "request_timeout=", "lock_timeout=")


class _Running(NamedTuple):
    client: blocking.Cluster
    groups: Groups
    executor: ThreadPoolExecutor
    """A single thread, which executes the group operations in the order of their calls."""
    mutex: threading.Lock
    """Guards `groups`, since a heartbeat needs no order and saves the way through that thread."""


class UnisonoDriver(coordination.CoordinationDriver):
    """A tooz coordinator with its own connection, created by `tooz.coordination.get_coordinator`.

    The methods are those of tooz's API. A request that the cluster does not answer within the
    URL's `request_timeout` raises `OperationTimedOut`, and may take effect even so. The driver is
    thread-safe, but only one thread at a time should call `run_watchers`.

    Args:
        member_id: The ID under which the coordinator joins groups.
        parsed_url: The URL, `unisono://HOST:PORT,HOST:PORT?object=NAME`.
        options: The parameters of the URL and the keyword arguments of `get_coordinator`.

    Raises:
        ToozError: If the URL or an option is invalid.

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
        self._settings = _read_settings(parsed_url, options)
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
                # Leadership is a lock, so it is never read under the primary's lease.
                url, credentials = settings.url, settings.credentials
                client = blocking.connect(url, credentials=credentials, reads="linearizable")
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
        return _Running(client, groups, ThreadPoolExecutor(1, "unisono-tooz"), threading.Lock())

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
            self._prepare(Groups.heartbeat)()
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
                return _capabilities_of(joining.value)

        return self._submit(look_up)

    def join_partitioned_group(
        self,
        group_id: bytes,
        weight: int = 1,
        partitions: int = partitioner.Partitioner.DEFAULT_PARTITION_NUMBER,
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
        return _members_of(self._watches[group_id].values)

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
        """Queue `work(groups, *arguments)`."""
        run = self._prepare(work, *arguments)
        return coordination.CoordinatorResult(self._open.executor.submit(run))

    def _prepare(self, work: Callable[..., T], *arguments: object) -> Callable[[], T]:
        """Return a function that calls `work(groups, *arguments)`. Its time limit starts now."""
        running = self._open
        deadline = time.monotonic() + self._settings.request_seconds

        def run() -> T:
            seconds = min(max(deadline - time.monotonic(), 0), threading.TIMEOUT_MAX)
            if not running.mutex.acquire(timeout=seconds):
                raise coordination.OperationTimedOut("another call has not finished in time")
            try:
                with (
                    _translated(),
                    running.client.unfenced(),
                    blocking.timeout(deadline - time.monotonic()),
                ):
                    return work(running.groups, *arguments)
            finally:
                running.mutex.release()

        return run


def _run_hooks(hooks: dict[bytes, Any], event: Any) -> list[Any]:
    """Call the hooks of the event's group. A hook may remove itself."""
    return [hook(event) for hook in [*hooks.get(event.group_id, ())]]


@contextmanager
def _translated() -> Iterator[None]:
    """Raise a `ToozError` in place of any `UnisonoError` from the block."""
    try:
        yield
    except (blocking.Unavailable, blocking.CommitUnknown) as error:
        raise coordination.OperationTimedOut(str(error), cause=error) from error
    except (blocking.ConnectionLost, blocking.PermissionDenied) as error:
        raise coordination.ToozConnectionError(str(error), cause=error) from error
    except blocking.UnisonoError as error:
        raise coordination.ToozError(str(error), cause=error) from error


class Settings(NamedTuple):
    """The settings of a coordinator, as described in docs/how-to/tooz.md."""

    url: str
    credentials: str | None
    name: str
    membership_seconds: float
    request_seconds: float


def _read_settings(url: SplitResult, options: Mapping[str, Any]) -> Settings:
    """Return the settings. Unknown keywords are ignored: applications pass them to any driver."""
    last = utils.collapse(dict(options))
    timeout = _read_seconds(last, "timeout", MEMBERSHIP_SECONDS)
    query = "&".join(each for each in url.query.split("&") if not each.startswith(_OWN_OPTIONS))
    text = SCHEME + url._replace(scheme="", query=query).geturl().removeprefix("//")
    with _translated():
        parsed = resolve_url(text, {})
    # tooz mixes the keywords with the query, in which it has turned `+` into a space.
    is_keyword = options.get("credentials") != parse_qs(query).get("credentials")
    return Settings(
        url=text,
        credentials=last.get("credentials") if is_keyword else None,
        name=last.get("object") or "tooz",
        membership_seconds=_read_seconds(last, "membership_timeout", timeout),
        request_seconds=_read_seconds(last, "request_timeout", parsed.timeout or REQUEST_SECONDS),
    )


def _read_seconds(options: Mapping[str, Any], name: str, default: float) -> float:
    value = options.get(name, default)
    with suppress(TypeError, ValueError):
        if 0 < float(value) < inf:
            return float(value)
    raise coordination.ToozError(f"{name} must be a positive number of seconds, got {value!r}")


# -- Groups ----------------------------------------------------------------------------------------


class _Membership(NamedTuple):
    lease: blocking.Lease | None
    """The lease with which the coordinator joined."""
    capabilities: bytes
    created_at: datetime
    """Tells this join from a later one by another coordinator with the same member ID."""


class Groups:
    """One coordinator's access to the groups, their members and their leaders in a `Dict`.

    * `group/G` exists as long as the group does.
    * `member/G/M` holds a member's capabilities, and `leader/G` holds the leader's ID. Both are
      attached to their coordinator's lease.
    * `joined/G` is written by every join. Deleting a group requires it to be unchanged, so a
      deletion conflicts with a concurrent join, but joins do not conflict with each other.

    The retry loops end with the caller's deadline. The class is not thread-safe.
    """

    def __init__(
        self, client: blocking.Cluster, name: str, member: bytes, lease_seconds: float
    ) -> None:
        self.entries: blocking.Dict[str, Any] = client.open(name, blocking.Dict)
        self._client = client
        self._member = member
        self._lease_seconds = lease_seconds
        self._lease: blocking.Lease | None = None
        self._joined: dict[bytes, _Membership] = {}
        """By group."""
        self._terms: dict[bytes, int] = {}
        """By group: the revision of the last election that `elect` has reported."""
        self.withdrawn: set[bytes] = set()
        """The groups that this coordinator has left, and in which it is therefore no candidate."""

    # -- groups ------------------------------------------------------------------------------------

    def create(self, group: bytes) -> None:
        """Create a group."""
        if not self._try_create(group):
            raise coordination.GroupAlreadyExist(group)

    def delete(self, group: bytes) -> None:
        """Delete a group that has no members."""
        keys = [key_of(kind, group) for kind in ("group", "joined", "leader")]
        while True:
            required = {keys[0]: self.find(group), keys[1]: self._revision_of(keys[1])}
            if self.entries.count(key_of("member", group, "")):
                raise coordination.GroupNotEmpty(group)
            if self.entries.transaction(require=required, delete=keys) is not None:
                return

    def names(self) -> list[bytes]:
        """Return the IDs of all groups."""
        _, found = read_snapshot(self.entries, key_of("group", ""))
        return [*map(last_id, found)]

    def find(self, group: bytes) -> int:
        """Return the revision at which a group was created."""
        if revision := self._revision_of(key_of("group", group)):
            return revision
        raise coordination.GroupNotCreated(group)

    # -- members -----------------------------------------------------------------------------------

    def join(self, group: bytes, capabilities: bytes) -> None:
        """Add this coordinator to a group."""
        key = key_of("member", group, self._member)
        while True:
            self._renew_lease()
            required = {key_of("group", group): self.find(group), key: 0}
            if self.entries.contains(key):
                raise coordination.MemberAlreadyExist(group, self._member)
            now = datetime.now(UTC)
            record = {"capabilities": capabilities, "created_at": now, "updated_at": now}
            puts = {key: blocking.Put(record, lease=self._lease), key_of("joined", group): None}
            if self.entries.transaction(require=required, put=puts) is not None:
                self._joined[group] = _Membership(self._lease, capabilities, now)
                self.withdrawn.discard(group)
                return

    def leave(self, group: bytes) -> None:
        """Remove this coordinator's member ID from a group, and give up its leadership."""
        self._joined.pop(group, None)
        self.find(group)
        if not self.entries.delete(key_of("member", group, self._member)):
            raise coordination.MemberNotJoined(group, self._member)
        self.stand_down(group)
        self.withdrawn.add(group)

    def update(self, group: bytes, capabilities: bytes) -> None:
        """Replace the capabilities of this coordinator's member ID."""
        while True:
            entry = self._find_member(group, self._member)
            record = {**entry.value, "capabilities": capabilities, "updated_at": datetime.now(UTC)}
            if self.entries.set(entry.key, record, if_revision=entry.revision):
                break
        if group in self._joined:
            self._joined[group] = self._joined[group]._replace(capabilities=capabilities)

    def members(self, group: bytes) -> dict[bytes, Any]:
        """Return the members of a group and their capabilities."""
        self.find(group)
        _, found = read_snapshot(self.entries, key_of("member", group, ""))
        return _members_of({key: entry.value for key, entry in found.items()})

    def info(self, group: bytes, member: bytes) -> dict[str, Any]:
        """Return a member's capabilities, and the times of its join and its last update."""
        record = self._find_member(group, member).value
        return {**record, "capabilities": _capabilities_of(record)}

    # -- leaders -----------------------------------------------------------------------------------

    def elect(self, group: bytes) -> bool:
        """Become the leader if the group has none. Return True once per term."""
        key, exists = key_of("leader", group), key_of("group", group)
        entry = self.entries.entry(key)
        if entry is None and group not in self.withdrawn and (created := self._revision_of(exists)):
            self._renew_lease()
            put = blocking.Put(self._member, lease=self._lease)
            self.entries.transaction(require={exists: created, key: 0}, put={key: put})
            entry = self.entries.entry(key)
        term = self._own_revision(entry)
        if not term or self._terms.get(group) == term:
            return False
        self._terms[group] = term
        return True

    def stand_down(self, group: bytes) -> bool:
        """Give up the leadership of a group, and return whether this coordinator had it."""
        key = key_of("leader", group)
        self._terms.pop(group, None)
        term = self._own_revision(self.entries.entry(key))
        return bool(term and self.entries.delete(key, if_revision=term))

    def leader(self, group: bytes) -> bytes | None:
        """Return the ID of a group's leader, if it has one."""
        self.find(group)
        leader: bytes | None = self.entries.get(key_of("leader", group))
        return leader

    # -- the lease ---------------------------------------------------------------------------------

    def heartbeat(self) -> None:
        """Renew the lease, and rejoin the groups that were joined with an expired one."""
        if self._lease:
            self._renew_lease()
        keys = {group: key_of("member", group, self._member) for group in self._joined}
        records = self.entries.get_many(keys.values())
        for group, key in keys.items():
            lease, capabilities, created_at = self._joined[group]
            if lease is self._lease and key in records and records[key]["created_at"] == created_at:
                continue
            if (entry := self.entries.entry(key)) and self._own_revision(entry):
                created_at = entry.value["created_at"]
                self._joined[group] = _Membership(self._lease, capabilities, created_at)
            elif lease is self._renew_lease():  # it outlived the key, which was removed on purpose
                del self._joined[group]
            else:
                self._rejoin(group, capabilities)

    def close(self) -> None:
        """Leave all groups and give up all leaderships."""
        if self._lease:
            self._lease.revoke()

    def _rejoin(self, group: bytes, capabilities: bytes) -> None:
        self._try_create(group)
        try:
            self.join(group, capabilities)
        except (coordination.GroupNotCreated, coordination.MemberAlreadyExist) as error:
            _log.warning("Failed to rejoin group %r; the next heartbeat retries: %s", group, error)
        else:
            _log.warning("Rejoined group %r after missed heartbeats", group)

    def _renew_lease(self) -> blocking.Lease:
        if self._lease is not None:
            with suppress(blocking.LeaseLost):
                self._lease.renew()
                return self._lease
        self._lease = self._client.grant_lease(self._lease_seconds)
        return self._lease

    def _try_create(self, group: bytes) -> bool:
        return self.entries.set(key_of("group", group), None, if_revision=0) is not None

    def _find_member(self, group: bytes, member: bytes) -> Any:
        self.find(group)
        entry = self.entries.entry(key_of("member", group, member))
        if entry is None:
            raise coordination.MemberNotJoined(group, member)
        return entry

    def _revision_of(self, key: str) -> int:
        entry = self.entries.entry(key)
        return 0 if entry is None else entry.revision

    def _own_revision(self, entry: blocking.Entry[str, Any] | None) -> int:
        """Return the revision of a key if it is attached to this coordinator's lease, or else 0."""
        return entry.revision if entry and self._lease and entry.lease == self._lease.id else 0


def _members_of(records: dict[str, Any]) -> dict[bytes, Any]:
    """Decode members' keys and values into their IDs and capabilities."""
    return {last_id(key): _capabilities_of(record) for key, record in records.items()}


def _capabilities_of(record: dict[str, Any]) -> Any:
    """Decode the capabilities in the value of a member's key."""
    return utils.loads(record["capabilities"])


class Partitioner(partitioner.Partitioner):
    """A partitioner that copies the group's members and weights into its ring after each change.

    tooz's own class reads a weight only when a member joins, and lists the members before it starts
    to watch them, so two processes can end up with different rings.
    """

    def __init__(
        self,
        coordinator: coordination.CoordinationDriver,
        group_id: bytes,
        partitions: int,
        read_members: Callable[[], dict[bytes, Any]],
        update_hooks: list[Callable[[], None]],
    ) -> None:
        self.partitions = partitions
        self.group_id = group_id
        self.ring = hashring.HashRing([], partitions=partitions)
        self._coord = coordinator
        self._read_members = read_members
        self._update_hooks = update_hooks
        coordinator.watch_join_group(group_id, self._refresh)
        coordinator.watch_leave_group(group_id, self._refresh)
        update_hooks.append(self._refresh)
        self._set_members(coordinator.get_members_with_capabilities(group_id).get())

    def stop(self) -> None:
        """Stop following the group."""
        self._coord.unwatch_join_group(self.group_id, self._refresh)
        self._coord.unwatch_leave_group(self.group_id, self._refresh)
        self._update_hooks.remove(self._refresh)

    def _refresh(self, event: object = None) -> None:
        self._set_members(self._read_members())

    def _set_members(self, members: dict[bytes, Any]) -> None:
        weights = {
            member: capabilities.get("weight", 1) if isinstance(capabilities, dict) else 1
            for member, capabilities in members.items()
        }
        for member, weight in [*self.ring.nodes.items()]:
            if weights.get(member) != weight:  # adding it again would keep its old points
                self.ring.remove_node(member)
        for member in sorted(weights.keys() - self.ring.nodes.keys()):
            self.ring.add_node(member, weights[member])


# -- Locks -----------------------------------------------------------------------------------------


class Lock(locking.Lock):
    """A cluster-wide lock, which the client renews in the background. It is thread-safe.

    As with `threading.Lock`, an exclusive `acquire` waits even if this object holds the lock.

    It fences no writes, because it belongs to no thread and tooz's callers expect no `LeaseLost`.
    The fence is therefore created in a context that is then discarded.
    """

    def __init__(
        self, name: bytes, key: str, client: Callable[[], blocking.Cluster], request_seconds: float
    ) -> None:
        super().__init__(name)
        self._key = key
        self._client = client
        self._request_seconds = request_seconds
        self._mutex = threading.Lock()
        self._holds: list[_Hold] = []
        forks.watch(self, is_lasting=True)

    def disown(self) -> None:
        """Leave the holds to the parent in a forked child."""
        self._mutex, self._holds = threading.Lock(), []

    def acquire(
        self, blocking: bool | float = True, shared: bool = False, timeout: float | None = None
    ) -> bool:
        """Acquire the lock, and return False if that is not possible within the wait.

        Args:
            blocking: Whether to wait for other holders, or for how many seconds.
            shared: Whether other shared holders are admitted.
            timeout: Maximum time to wait, in seconds. It does not limit how long the lock is held.
        """
        forks.check()
        waits, seconds = utils.convert_blocking(blocking, timeout)
        if not waits or (seconds is not None and seconds <= 0):
            seconds = 0
        if shared and self._share_again():
            return True
        with _translated():
            held = self._request(shared, seconds)
        if held is not None:
            with self._mutex:
                self._holds.append(_Hold(held, shared, threading.get_ident()))
        return held is not None

    def _request(self, shared: bool, seconds: float | None) -> blocking.Acquisition | None:
        lock = self._client().lock(self._key, shared=shared)
        limit = None if seconds is None else max(seconds, self._request_seconds)
        with suppress(Unavailable), blocking.timeout(limit):
            return lock.acquire(timeout=seconds)
        return None

    def release(self) -> bool:
        """Undo one `acquire`. Return False if the lock was not held, or was lost or broken."""
        forks.check()
        with self._mutex:
            hold = self._find_hold()
            if hold is None:
                return False
            self._holds.remove(hold)
            is_last = all(other.lock is not hold.lock for other in self._holds)
        with blocking.timeout(self._request_seconds):
            was_held = _confirm(hold)
            if is_last:
                hold.lock.release()
        return was_held

    def is_still_owner(self) -> bool:
        """Return True if the cluster confirms in time that the lock is held."""
        forks.check()
        with self._mutex:
            hold = self._find_hold()
        with blocking.timeout(self._request_seconds):
            return hold is not None and _confirm(hold)

    def heartbeat(self) -> bool:
        """Return the result of `is_still_owner`. The lock is renewed without this call."""
        return self.is_still_owner()

    def break_(self) -> bool:
        """Take the lock from all its holders immediately, and return whether there were any."""
        client = self._client()
        with _translated(), client.unfenced(), blocking.timeout(self._request_seconds):
            return client.admin.break_lock(self._key, force=True)

    def _share_again(self) -> bool:
        """Count another use of a shared hold, since a new request would queue behind writers."""
        with self._mutex:
            hold = self._find_hold()
            if hold is None or not (hold.is_shared and hold.lock.is_held):
                return False
            self._holds.append(hold._replace(thread=threading.get_ident()))
            return True

    def _find_hold(self) -> _Hold | None:
        """Return the calling thread's latest hold or, if it has none, that of any thread."""
        own = [hold for hold in self._holds if hold.thread == threading.get_ident()]
        return next(reversed(own or self._holds), None)


class _Hold(NamedTuple):
    """One successful call of `acquire`. Nested shared holds have the same `lock`."""

    lock: blocking.Acquisition
    is_shared: bool
    thread: int


def _confirm(hold: _Hold) -> bool:
    try:
        hold.lock.check()
    except blocking.UnisonoError:
        return False
    return True
