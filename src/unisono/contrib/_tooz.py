"""The parts of the tooz driver."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from math import inf
from typing import Any, Final, Literal, NamedTuple
from urllib.parse import SplitResult, quote, unquote, unquote_to_bytes

from tooz import coordination, hashring, locking, partitioner, utils

import unisono
from unisono import blocking
from unisono._os import forks
from unisono.contrib._common import read_snapshot, to_url

# -- Errors ----------------------------------------------------------------------------------------
# Translation of Unisono's exceptions into those that tooz's callers expect.


@contextmanager
def translated() -> Iterator[None]:
    """Raise a `ToozError` in place of any `UnisonoError` from the block."""
    try:
        yield
    except (blocking.Unavailable, blocking.CommitUnknown) as error:
        raise coordination.OperationTimedOut(str(error), cause=error) from error
    except (blocking.ConnectionLost, blocking.PermissionDenied) as error:
        raise coordination.ToozConnectionError(str(error), cause=error) from error
    except blocking.UnisonoError as error:
        raise coordination.ToozError(str(error), cause=error) from error


# -- Names -----------------------------------------------------------------------------------------
# The mapping between tooz's IDs and the keys of the dict.
#
# IDs are percent-encoded, so no two share a key and none is in the prefix of another.


def to_bytes(name: str | bytes) -> bytes:
    """Return an ID as bytes. tooz's callers pass strings as well."""
    return name.encode() if isinstance(name, str) else name


def key_of(kind: str, *ids: str | bytes) -> str:
    """Return the key for a kind of record. If the last ID is empty, this is a prefix."""
    return "/".join([kind, *(quote(each, safe="") for each in ids)])


def last_id(key: str) -> bytes:
    """Return the last of the IDs that were passed to `key_of`."""
    return unquote_to_bytes(key.rpartition("/")[2])


# -- Partitioner -----------------------------------------------------------------------------------
# A partitioner whose ring also follows changes of weight.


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


# -- Settings --------------------------------------------------------------------------------------
# The settings in a `unisono://` URL.


MEMBERSHIP_SECONDS: Final = 30.0
REQUEST_SECONDS: Final = 15.0


class Settings(NamedTuple):
    """The settings of a coordinator, as described in docs/how-to/tooz.md."""

    url: str | None
    credentials: str | None
    name: str
    membership_seconds: float
    request_seconds: float


def read_settings(url: SplitResult, options: Mapping[str, Any]) -> Settings:
    """Return the settings. Unknown options are ignored, as applications pass them to any driver."""
    last = utils.collapse(dict(options))
    timeout = _read_seconds(last, "timeout", MEMBERSHIP_SECONDS)
    return Settings(
        url=to_url([*url.netloc.split(","), *options.get("member", ())]),
        credentials=last.get("credentials"),
        name=unquote(url.path.strip("/")) or "tooz",
        membership_seconds=_read_seconds(last, "membership_timeout", timeout),
        request_seconds=_read_seconds(last, "request_timeout", REQUEST_SECONDS),
    )


def _read_seconds(options: Mapping[str, Any], name: str, default: float) -> float:
    value = options.get(name, default)
    with suppress(TypeError, ValueError):
        if 0 < float(value) < inf:
            return float(value)
    raise coordination.ToozError(f"{name} must be a positive number of seconds, got {value!r}")


# -- Watch -----------------------------------------------------------------------------------------
# Turns the ordered changes of a group's keys into joins, leaves and updates.


class Change(NamedTuple):
    """A change in the membership of a group."""

    kind: Literal["join", "leave", "update"]
    key: str
    value: Any
    revision: int


class GroupWatch:
    """A cursor over the changes of the keys with a prefix, starting when it is created."""

    def __init__(self, entries: blocking.Dict[str, Any], prefix: str) -> None:
        self._entries = entries
        self._prefix = prefix
        self.values: dict[str, Any] = {}
        """The keys and their values as of the last poll."""
        self._restart()

    def _restart(self) -> list[blocking.Entry[str, Any]]:
        self._revision, present = read_snapshot(self._entries, self._prefix)
        self._events = self._entries.watch(self._prefix, after=self._revision)
        self.values = {key: entry.value for key, entry in present.items()}
        return [*present.values()]

    def poll(self) -> list[Change]:
        """Return the changes since the last call, in order. A call that fails loses none."""
        try:
            events = self._events.poll()
        except blocking.Compacted:
            return self._compare()
        changes = []
        for event in events:
            kind: Literal["join", "leave", "update"]
            if event.kind == "put":
                kind = "update" if event.key in self.values else "join"
                self.values[event.key] = event.value
            else:
                kind = "leave"
                self.values.pop(event.key, None)
            self._revision = event.revision
            changes.append(Change(kind, event.key, event.value, event.revision))
        return changes

    def _compare(self) -> list[Change]:
        """Return the net changes. A key's creation revision reveals that it was gone meanwhile."""
        seen, known = self._revision, self.values.keys()
        present = self._restart()
        stayed = {entry.key for entry in present if entry.created <= seen}
        changes = [Change("leave", key, None, seen) for key in sorted(known - stayed)]
        changes += [
            Change(
                "update" if entry.key in stayed else "join", entry.key, entry.value, entry.revision
            )
            for entry in present
            if entry.revision > seen
        ]
        return changes


# -- Lock ------------------------------------------------------------------------------------------
# tooz's lock interface on top of Unisono's locks.


class _Hold(NamedTuple):
    """One successful call of `acquire`. Nested shared holds have the same `lock`."""

    lock: blocking.Lock
    is_shared: bool
    thread: int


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
            waits, seconds = False, self._request_seconds
        if shared and self._share_again():
            return True
        with translated():
            lock = self._client().lock(self._key, shared=shared)
            try:
                if not lock.acquire(wait=waits, timeout=seconds):
                    return False
            except unisono.Unavailable:
                return False
        with self._mutex:
            self._holds.append(_Hold(lock, shared, threading.get_ident()))
        return True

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
        with translated(), client.unfenced(), blocking.timeout(self._request_seconds):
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


def _confirm(hold: _Hold) -> bool:
    try:
        hold.lock.check()
    except unisono.UnisonoError:
        return False
    return True


# -- Groups ----------------------------------------------------------------------------------------
# Groups, their members and their leaders, stored in a `Dict`.
#
# * `group/G` exists as long as the group does.
# * `member/G/M` holds a member's capabilities, and `leader/G` holds the leader's ID. Both are
#   attached to their coordinator's lease.
# * `joined/G` is written by every join. Deleting a group requires it to be unchanged, so a deletion
#   conflicts with a concurrent join, but joins do not conflict with each other.
#
# The retry loops end with the caller's deadline.


_log: Final = logging.getLogger("unisono.contrib.tooz")


class Groups:
    """One coordinator's access to the groups. It is not thread-safe."""

    def __init__(
        self, client: blocking.Cluster, name: str, member: bytes, lease_seconds: float
    ) -> None:
        self.entries: blocking.Dict[str, Any] = client.open(name, blocking.Dict)
        self._client = client
        self._member = member
        self._lease_seconds = lease_seconds
        self._lease: blocking.Lease | None = None
        self._joined: dict[bytes, tuple[blocking.Lease | None, bytes]] = {}
        """By group: the lease with which this coordinator joined, and its encoded capabilities."""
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
                self._joined[group] = self._lease, capabilities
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
            self._joined[group] = self._joined[group][0], capabilities

    def members(self, group: bytes) -> dict[bytes, Any]:
        """Return the members of a group and their capabilities."""
        self.find(group)
        _, found = read_snapshot(self.entries, key_of("member", group, ""))
        return members_of({key: entry.value for key, entry in found.items()})

    def info(self, group: bytes, member: bytes) -> dict[str, Any]:
        """Return a member's capabilities, and the times of its join and its last update."""
        record = self._find_member(group, member).value
        return {**record, "capabilities": capabilities_of(record)}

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
        for group, (lease, capabilities) in [*self._joined.items()]:
            if self._own_revision(self.entries.entry(key_of("member", group, self._member))):
                self._joined[group] = self._lease, capabilities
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


def members_of(records: dict[str, Any]) -> dict[bytes, Any]:
    """Decode members' keys and values into their IDs and capabilities."""
    return {last_id(key): capabilities_of(record) for key, record in records.items()}


def capabilities_of(record: dict[str, Any]) -> Any:
    """Decode the capabilities in the value of a member's key."""
    return utils.loads(record["capabilities"])
