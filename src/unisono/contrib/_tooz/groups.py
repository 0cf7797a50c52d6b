"""Groups, their members and their leaders, stored in a `Dict`.

* `group/G` exists as long as the group does.
* `member/G/M` holds a member's capabilities, and `leader/G` holds the leader's ID. Both are
  attached to their coordinator's lease.
* `joined/G` is written by every join. Deleting a group requires it to be unchanged, so a deletion
  conflicts with a concurrent join, but joins do not conflict with each other.

The retry loops end with the caller's deadline.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, Final

from tooz import coordination, utils

from unisono import blocking
from unisono.contrib._common import read_snapshot
from unisono.contrib._tooz.names import key_of, last_id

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
