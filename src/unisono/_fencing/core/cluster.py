"""Sans-I/O state machine of one host daemon in cluster mode.

Group events enter through the `on_` methods, and log entries through `start_view` and `apply`. Work
for the local hypervisors is appended to `jobs`, and `find_losses` yields what must be announced.
Responses to agents are sent by `unisono._fencing.daemon.cluster`, after one more commit.

A power command is executed only if this host received the preceding status query recently and in
the current view. A delayed command could otherwise hit a VM that has since been restarted. The
arrival time of a query bounds the age of the command only because the command follows this daemon's
reply. Queries from views without this daemon, which it replays to catch up, are therefore ignored.
"""

from collections import Counter, deque
from collections.abc import Collection, Iterable, Iterator
from itertools import count
from typing import Final, NamedTuple, TypeAlias

from unisono._base.errors import WireError
from unisono._base.ids import MS, SECOND, Nanos
from unisono._fencing.core.decision import Presence
from unisono._fencing.core.heartbeats import Heartbeats
from unisono._fencing.core.inquiry import Inquiry, KnownHost
from unisono._fencing.core.operations import (
    CommandResult,
    ConfirmationEnded,
    Heartbeat,
    HostFenced,
    HostInventory,
    HostLeaving,
    HostLost,
    HostRetired,
    Operation,
    PlacementClaims,
    PowerCommand,
    StatusQuery,
    StatusReply,
    decode_operation,
)
from unisono._fencing.core.records import HostRecord, Records, unannounced_name
from unisono._fencing.core.versions import HostVersion, Roster
from unisono._fencing.core.witness import Witness
from unisono._fencing.limits import FENCING_PENDING_QUERIES_MAX

COMMAND_AGE_NS_MAX: Final = 5 * SECOND
"""Maximum time between a status query and the power command based on it."""
BARRIER_HEARTBEATS: Final = 2
"""A daemon has at most one heartbeat in flight, so the second to commit after an event is newer."""


class QueryJob(NamedTuple):
    """A job to report the local state of a VM."""

    node: int
    """Node ID of the querying host."""
    query_id: int
    identity: str


class PowerJob(NamedTuple):
    """A job to change the power state of a local VM."""

    node: int
    """Node ID of the host that issued the command."""
    query_id: int
    action: int
    target: str


class RejectJob(NamedTuple):
    """A job to report that a command came too late, so that its sender queries again at once."""

    node: int
    query_id: int


Job: TypeAlias = QueryJob | PowerJob | RejectJob


class Cluster:
    """One host daemon's view of the cluster, and its pending jobs.

    In all methods, `now` is monotonic time and `wall` is wall-clock time.
    """

    def __init__(self, incarnation: int, wall: Nanos) -> None:
        """Initialise the state; `incarnation` must be unique to this run of the daemon."""
        self.node = 0
        """Node ID of this host, or 0 until it is known."""
        self.incarnation = incarnation
        self.records = Records()
        self.heartbeats = Heartbeats(wall)
        self.jobs: deque[Job] = deque()
        self.inquiries: dict[int, Inquiry] = {}
        """Requests coordinated by this host, keyed by the ID of their latest query."""
        self.malformed = 0
        """Number of messages that could not be decoded."""
        self.roster = Roster(HostVersion())
        self.logged_levels: set[int] = set()
        """The levels of the applied entries that the log may still hold."""
        self.has_claimed = False
        """Whether the records include the placements that this daemon has stored."""
        self.witness = Witness()
        self.configured: frozenset[int] = frozenset()
        """The nodes in the ring's node list."""
        self.may_have_quorum_device = False
        self.ignored: frozenset[int] = frozenset()
        """Nodes that run no VMs, according to the configuration."""
        self.members: frozenset[int] = frozenset()
        """Nodes whose daemon is currently in the group."""
        self.ring = 0
        self.ring_nodes: frozenset[int] = frozenset()
        self._rejoined: dict[int, int] = {}
        """For each node that has rejoined the ring, the sequence number of that ring."""
        self._blind_until = 0
        """The first ring after the latest period in which a quorum may have existed unobserved."""
        self._lacked_quorum = False
        """Whether quorum was lost, so that earlier fencings must be discarded when it returns."""
        self._heartbeat_counts: Counter[int] = Counter()
        """The number of heartbeats from each daemon since fencings were last discarded."""
        self._heartbeats_since_join = 0
        """The number of this daemon's heartbeats since a view last added a participant."""
        self._queries: dict[tuple[int, int], Nanos] = {}
        """Arrival times of the queries that may still be followed by a command."""
        self._is_participant = False
        """Whether this daemon took part in the view whose entries are being applied."""
        self._participants: frozenset[int] = frozenset()
        self._failed: frozenset[int] = frozenset()
        """The nodes whose daemons have left the group with their node since the last ring."""
        self._expiry: dict[int, Nanos] = {}
        """The time at which each host's fencing confirmation expires, if it is known."""
        self._departures: dict[int, Nanos] = {}
        """The times at which daemons left the group since the replica was last in sync."""
        self._query_ids = count(incarnation)

    # -- Group events ------------------------------------------------------------------------------

    def on_view(self, members: Iterable[int], failed: Iterable[int], wall: Nanos) -> None:
        """Install a new view. `failed` lists the daemons that left because their node went down."""
        previous, self.members = self.members, frozenset(members)
        self._departures |= dict.fromkeys(previous - self.members, wall)
        failed = frozenset(failed)
        self.heartbeats.on_view(self.members, failed, wall)
        if failed:
            self._failed |= failed
            self.witness.on_partition(self.ring_nodes - self._failed)
        self._queries.clear()

    def on_ring(self, ring: int, nodes: Iterable[int], wall: Nanos) -> None:
        """Record a new ring and the nodes that have rejoined with it."""
        previous, self.ring, self.ring_nodes = self.ring_nodes, ring, frozenset(nodes)
        self.heartbeats.on_ring(self.ring_nodes, wall)
        hosts = self.records.hosts.values()
        stayed = (previous & self.ring_nodes) - self._failed
        if self._failed & self.ring_nodes:
            # This node may be the one that was away. Only nodes with a daemon would show that.
            stayed &= self.members
        if self._failed or any(not (host.is_present or host.has_stopped) for host in hosts):
            self.witness.on_partition(stayed)
        is_merge = bool(previous) and self.ring_nodes != stayed
        # Quorum also lapses while a ring is slow to form. That hides nothing if the ring only
        # shrinks, unless a quorum device was voting for a node that had left earlier.
        had_rival = self.may_have_quorum_device and bool(previous and self.configured - previous)
        was_minority = is_merge and not self.witness.is_majority(stayed)
        if was_minority or (self._lacked_quorum and (is_merge or had_rival)):
            self._discard_fencings(wall)
        self._lacked_quorum = False
        self._failed = frozenset()
        if previous:  # the first ring that we see does not show which nodes are new
            self._rejoined |= dict.fromkeys(self.ring_nodes - previous, ring)

    def on_quorum_loss(self) -> None:
        """Record that the current ring has no quorum, so another partition may have it."""
        self.witness.reset()
        self._lacked_quorum = True

    def on_available(self, wall: Nanos) -> None:
        """Record that this daemon is quorate and in sync, perhaps in a ring that was not before."""
        if self._lacked_quorum:
            self._lacked_quorum = False
            self._discard_fencings(wall)

    def _discard_fencings(self, wall: Nanos) -> None:
        """Assume that every lost host has just been part of a quorum without this daemon."""
        self.heartbeats.on_gap(wall)
        self._expiry.clear()
        self._heartbeat_counts.clear()
        self._blind_until = self.ring

    def accepts_evidence_from(self, node: int) -> bool:
        """Return True if a daemon's further messages were sent after fencings were last discarded.

        A message in flight when quorum is lost commits when it returns, and the ring number does
        not reveal that if a quorum device has only moved its vote. A daemon's messages commit in
        order, however, so its heartbeats serve as a barrier.
        """
        return not self._lacked_quorum and self._heartbeat_counts[node] >= BARRIER_HEARTBEATS

    @property
    def can_confirm(self) -> bool:
        """Whether this daemon and any that have just joined would accept its confirmation."""
        is_known_to_all = self._heartbeats_since_join >= BARRIER_HEARTBEATS
        return is_known_to_all and self.accepts_evidence_from(self.node)

    def has_accepted(self, confirmation: HostFenced) -> bool:
        """Return True if a confirmation that has just been committed was not too late to count."""
        if self._lacked_quorum:  # it overtook the loss of quorum, and will be discarded
            return False
        node = confirmation.node
        return node in self._expiry and self.records.hosts[node].lost_at == confirmation.lost_at

    def on_gap(self, wall: Nanos) -> None:
        """Record that the connection to the cluster was lost and events may have been missed."""
        self.on_view((), (), wall)
        self.witness.reset()
        self._discard_fencings(wall)
        self._blind_until = self.ring + 1  # the period lasts until the next ring is reported

    def on_synced(self) -> None:
        """Record that the replica has caught up, so that no heartbeat is missing."""
        self._departures.clear()

    def on_snapshot(self, wall: Nanos) -> None:
        """Record that log entries were skipped, which may have included heartbeats."""
        self._is_participant = False
        self._queries.clear()
        self._expiry.clear()
        for node, last_seen in (self._departures | dict.fromkeys(self.members, wall)).items():
            self.heartbeats.record(node, last_seen)

    # -- Log entries -------------------------------------------------------------------------------

    def start_view(
        self, participants: Iterable[int], lagging: Iterable[int] = (), *, is_participant: bool
    ) -> None:
        """Apply a view record, given the nodes of its participants and of the lagging daemons."""
        previous, self._participants = self._participants, frozenset(participants)
        if self._participants - previous:
            self._heartbeats_since_join = 0
        self.records.start_view(sorted({*self._participants, *lagging}))
        self._is_participant = is_participant
        if not is_participant:
            self._queries.clear()

    @property
    def lagging(self) -> frozenset[int]:
        """The daemons in the group that do not receive what is being committed."""
        return self.members - self._participants

    def find_rivals(self, nodes: Iterable[int]) -> frozenset[int]:
        """Return the nodes on which a daemon with another key may still rely on this host's hook.

        `nodes` have a process in the group, authenticated or not. If a host has been witnessed,
        its daemon was one of us, and has since restarted or will learn that it was excluded.
        """
        return frozenset(nodes) - self.members - self.ignored - self.witness.nodes

    def apply(self, data: bytes, node: int, now: Nanos, wall: Nanos) -> bool:
        """Apply a message from `node`; return True if it concerns host state or inventories.

        Raises:
            UnsupportedLevel: If this daemon cannot read what other daemons may have applied.
        """
        try:
            level, operation = decode_operation(data, self.roster.own.levels)
        except WireError:
            self.malformed += 1
            return False
        self.logged_levels.add(level)
        self.records.apply(operation, node)
        if self._is_participant:
            self._observe(operation, node, now)
        match operation:
            case Heartbeat():
                self.heartbeats.on_heartbeat(node, wall)
            case ConfirmationEnded(other, _, is_up):
                if is_up:  # the same entry of a fencing history must not confirm it again
                    self.heartbeats.record(other, wall)
                return True
            case PlacementClaims():
                self.has_claimed |= node == self.node and self._is_participant
                return True
            case HostInventory() | HostLeaving() | HostLost() | HostFenced() | HostRetired():
                return True
            case PowerCommand(query_id, other, action, target) if other == self.node:
                received_at = self._queries.pop((node, query_id), None)
                if received_at is not None and now - received_at <= COMMAND_AGE_NS_MAX:
                    self.jobs.append(PowerJob(node, query_id, action, target))
                elif self._is_participant:
                    self.jobs.append(RejectJob(node, query_id))
            case StatusReply(other, query_id) | CommandResult(other, query_id) if (
                other == self.node
            ):
                host = self.records.hosts.get(node)
                inquiry = self.inquiries.get(query_id)
                if inquiry is not None and host is not None:
                    inquiry.on_reply(node, host.incarnation, operation)
        return isinstance(operation, CommandResult)

    def _observe(self, operation: Operation, node: int, now: Nanos) -> None:
        """Draw the conclusions that hold only for an operation that is not being replayed."""
        match operation:
            case StatusQuery(query_id, key, identity):
                self._on_query(query_id, key, identity, node, now)
            case HostInventory(ring=ring) if ring == self.ring and node in self.members:
                self.witness.add([node])
            case Heartbeat(ring, witnessed):
                self._heartbeat_counts[node] += 1
                self._heartbeats_since_join += node == self.node
                if ring == self.ring and node in self.members:
                    others = witnessed if self.accepts_evidence_from(node) else []
                    self.witness.add(self.records.hosts.keys() & {node, *others})
            case HostFenced():
                self._on_confirmation(operation, node, now)

    def _on_confirmation(self, confirmation: HostFenced, sender: int, now: Nanos) -> None:
        host = self.records.hosts.get(confirmation.node)
        if host is None or host.fenced != self.records.index:
            return
        if not self.accepts_evidence_from(sender):
            self._expiry.pop(host.node, None)  # its age is unknown
            return
        self._expiry[host.node] = Nanos(now + confirmation.milliseconds * MS)
        # Only the sender can tell whether a partition delayed the confirmation.
        if sender == self.node and not self._may_have_returned(host):
            self.witness.add([host.node])

    def _on_query(self, query_id: int, key: str, identity: str, node: int, now: Nanos) -> None:
        if not self.records.is_coordinator(key, node):
            return  # another host coordinates this request
        if len(self._queries) >= FENCING_PENDING_QUERIES_MAX:
            del self._queries[next(iter(self._queries))]
        self._queries[node, query_id] = now
        self.jobs.append(QueryJob(node, query_id, identity))

    # -- Lost hosts --------------------------------------------------------------------------------

    def find_losses(self, now: Nanos) -> Iterator[HostLost | ConfirmationEnded]:
        """Yield what the records still lack: nodes without a daemon, and expired confirmations.

        A confirmation of unknown age, which this daemon has not seen being committed, is expired.
        """
        for node in sorted(self.expected_nodes - self.records.hosts.keys()):
            yield HostLost(node, 0, self.ring)
        for node, host in self.records.hosts.items():
            # A daemon that has just started cannot tell when a node joined its first ring.
            is_back = node in self.ring_nodes and host.is_confirmed and self.ring > host.ring
            has_rejoined = (
                is_back or self._rejoined.get(node, 0) > host.ring or self._may_have_returned(host)
            )
            is_change = host.is_present and self.ring >= host.ring
            if node not in self.members and (is_change or has_rejoined):
                yield HostLost(node, host.incarnation, self.ring)
            elif host.is_confirmed and not host.is_retired and now >= self._expiry.get(node, 0):
                yield ConfirmationEnded(node, host.fenced)

    def _may_have_returned(self, host: HostRecord) -> bool:
        """Return True if a lost host may since have been in a ring that this daemon did not see."""
        return host.ring < self._blind_until <= self.ring and not host.is_retired

    @property
    def expected_nodes(self) -> frozenset[int]:
        """The nodes that should run a daemon."""
        return (self.configured | self.ring_nodes) - self.ignored

    @property
    def is_recorded(self) -> bool:
        """Whether the records list this incarnation of the daemon as present."""
        host = self.records.hosts.get(self.node)
        return host is not None and host.is_present and host.incarnation == self.incarnation

    def find_lost(self) -> Iterator[HostRecord]:
        """Yield the hosts outside the ring that block requests until they are confirmed as off."""
        for node, host in self.records.hosts.items():
            is_outside = not host.is_present and node not in self.members | self.ring_nodes
            if is_outside and self.is_blocking(host):
                yield host

    def is_blocking(self, host: HostRecord) -> bool:
        """Return True if a host has no daemon in the group and may be running VMs."""
        if host.is_present or host.is_confirmed:
            return False
        return not self.is_guarded(host) or bool(self.records.machines.list_on(host.node))

    def is_guarded(self, host: HostRecord) -> bool:
        """Return True if the host can run no VMs other than those in the records."""
        is_witnessed = host.node in self.witness.nodes
        return host.is_guarded and is_witnessed and host.node not in self.roster.incompatible

    def known_hosts(self, virtd_nodes: Collection[int] = ()) -> dict[int, KnownHost]:
        """Return every host on which a VM could be. The hosts in `virtd_nodes` run fence_virtd."""
        nodes = {*self.records.hosts, *self.members, *self.expected_nodes, *virtd_nodes}
        return {node: self._describe(node, node in virtd_nodes) for node in sorted(nodes)}

    def _describe(self, node: int, is_virtd: bool) -> KnownHost:
        host = self.records.hosts.get(node) or HostRecord(node, unannounced_name(node), 0)
        if is_virtd:
            return KnownHost(host.name, Presence.MEMBER, False, 0, 0)
        if node in self.members and node not in self.roster.incompatible:
            presence = Presence.MEMBER
        elif node in self.members | self.ring_nodes:
            presence = Presence.NO_DAEMON
        else:
            presence = Presence.CONFIRMED if host.is_confirmed else Presence.LOST
        version = max(host.announced_at, host.lost_at, host.fenced)
        return KnownHost(host.name, presence, self.is_guarded(host), host.incarnation, version)

    # -- Requests ----------------------------------------------------------------------------------

    def start_query(self, inquiry: Inquiry) -> StatusQuery:
        """Start the next round of a request that this host coordinates, and return its query."""
        self.forget(inquiry)
        query_id = next(self._query_ids)
        self.inquiries[query_id] = inquiry
        return inquiry.start_query(query_id, self.records.machines, self.members)

    def forget(self, inquiry: Inquiry) -> None:
        """Stop tracking a request that has been answered or abandoned."""
        self.inquiries.pop(inquiry.query_id, None)
