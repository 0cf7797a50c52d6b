"""Sans-I/O state machine of one host daemon in cluster mode.

Group events enter through `on_view`, `on_ring` and `on_gap`, and log entries through `start_view`
and `apply`. Work for the local
hypervisors is appended to `jobs`, and `find_losses` yields what must be announced. Responses to
agents are sent by `unisono._fencing.daemon.cluster`, after one more commit.

A power command is executed only if this host received the preceding status query recently and in
the current view. A delayed command could otherwise hit a VM that has since been restarted. The
arrival time of a query bounds the age of the command only because the command follows this daemon's
reply. Queries from views without this daemon, which it replays to catch up, are therefore ignored.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import count
from typing import Final, NamedTuple, TypeAlias

from unisono._base.errors import WireError
from unisono._base.ids import SECOND, Nanos
from unisono._fencing.core.heartbeats import Heartbeats
from unisono._fencing.core.inquiry import Inquiry
from unisono._fencing.core.operations import (
    CommandResult,
    HostFenced,
    HostInventory,
    HostLeaving,
    HostLost,
    PowerCommand,
    StatusQuery,
    StatusReply,
    decode_operation,
)
from unisono._fencing.core.records import HostRecord, Records
from unisono._fencing.limits import FENCING_PENDING_QUERIES_MAX

COMMAND_AGE_NS_MAX: Final = 5 * SECOND
"""Maximum time between a status query and the power command based on it."""


class QueryJob(NamedTuple):
    """A job to report the local state of a VM."""

    node: int
    """Node ID of the querying host."""
    query_id: int
    target: str


class PowerJob(NamedTuple):
    """A job to change the power state of a local VM."""

    node: int
    """Node ID of the host that issued the command."""
    query_id: int
    action: int
    target: str


Job: TypeAlias = QueryJob | PowerJob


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
        self.members: frozenset[int] = frozenset()
        """Nodes whose daemon is currently in the group."""
        self.ring = 0
        self.ring_nodes: frozenset[int] = frozenset()
        self._rejoined: dict[int, int] = {}
        """For each node that has rejoined the ring, the sequence number of that ring."""
        self._queries: dict[tuple[int, int], Nanos] = {}
        """Arrival times of the queries that may still be followed by a command."""
        self._is_participant = False
        """Whether this daemon took part in the view whose entries are being applied."""
        self._departures: dict[int, Nanos] = {}
        """The times at which daemons left the group since the replica was last in sync."""
        self._query_ids = count(incarnation)

    # -- Group events ------------------------------------------------------------------------------

    def on_view(self, members: Iterable[int], failed: Iterable[int], wall: Nanos) -> None:
        """Install a new view. `failed` lists the daemons that left because their node went down."""
        previous, self.members = self.members, frozenset(members)
        self._departures |= dict.fromkeys(previous - self.members, wall)
        self.heartbeats.on_view(self.members, failed, wall)
        self._queries.clear()

    def on_ring(self, ring: int, nodes: Iterable[int], wall: Nanos) -> None:
        """Record a new ring and the nodes that have rejoined with it."""
        previous, self.ring, self.ring_nodes = self.ring_nodes, ring, frozenset(nodes)
        self.heartbeats.on_ring(self.ring_nodes, wall)
        if previous:  # the first ring that we see does not show which nodes are new
            self._rejoined |= dict.fromkeys(self.ring_nodes - previous, ring)

    def on_gap(self, wall: Nanos) -> None:
        """Record that the connection to the cluster was lost and events may have been missed."""
        self.on_view((), (), wall)
        self.heartbeats.on_gap(wall)

    def on_synced(self) -> None:
        """Record that the replica has caught up, so that no heartbeat is missing."""
        self._departures.clear()

    def on_snapshot(self, wall: Nanos) -> None:
        """Record that log entries were skipped, which may have included heartbeats."""
        self._is_participant = False
        self._queries.clear()
        for node, last_seen in (self._departures | dict.fromkeys(self.members, wall)).items():
            self.heartbeats.record(node, last_seen)

    # -- Log entries -------------------------------------------------------------------------------

    def start_view(self, replicas: Iterable[tuple[int, str]], *, is_participant: bool) -> None:
        """Apply a view record. See `Records.start_view`."""
        self.records.start_view(replicas)
        self._is_participant = is_participant
        if not is_participant:
            self._queries.clear()

    def apply(self, data: bytes, node: int, now: Nanos, wall: Nanos) -> bool:
        """Apply a message from `node`; return True if it concerns host state or inventories."""
        try:
            operation = decode_operation(data)
        except WireError:
            self.malformed += 1
            return False
        self.records.apply(operation, node)
        self.heartbeats.record(node, wall)
        match operation:
            case HostInventory() | HostLeaving() | HostLost() | HostFenced():
                return True
            case StatusQuery(query_id, key, target) if self._is_participant:
                self._on_query(query_id, key, target, node, now)
            case PowerCommand(query_id, other, action, target) if other == self.node:
                received_at = self._queries.pop((node, query_id), None)
                if received_at is not None and now - received_at <= COMMAND_AGE_NS_MAX:
                    self.jobs.append(PowerJob(node, query_id, action, target))
            case StatusReply(other, query_id) | CommandResult(other, query_id) if (
                other == self.node
            ):
                host = self.records.hosts.get(node)
                inquiry = self.inquiries.get(query_id)
                if inquiry is not None and host is not None:
                    inquiry.on_reply(node, host.incarnation, operation)
        return False

    def _on_query(self, query_id: int, key: str, target: str, node: int, now: Nanos) -> None:
        if not self.records.is_coordinator(key, node):
            return  # another host coordinates this request
        if len(self._queries) >= FENCING_PENDING_QUERIES_MAX:
            del self._queries[next(iter(self._queries))]
        self._queries[node, query_id] = now
        self.jobs.append(QueryJob(node, query_id, target))

    # -- Lost hosts --------------------------------------------------------------------------------

    def find_losses(self) -> Iterator[HostLost]:
        """Yield a report for each lost daemon and each node that rejoined without one."""
        for node, host in self.records.hosts.items():
            has_rejoined = self._rejoined.get(node, 0) > host.ring
            is_change = host.is_present and self.ring >= host.ring
            if node not in self.members and (is_change or has_rejoined):
                yield HostLost(node, host.incarnation, self.ring)

    @property
    def is_recorded(self) -> bool:
        """Whether the records list this incarnation of the daemon as present."""
        host = self.records.hosts.get(self.node)
        return host is not None and host.is_present and host.incarnation == self.incarnation

    def find_lost(self) -> Iterator[HostRecord]:
        """Yield the lost hosts outside the ring that still need a fencing confirmation."""
        for node, host in self.records.hosts.items():
            if not (host.is_present or host.is_clear or node in self.members | self.ring_nodes):
                yield host

    # -- Requests ----------------------------------------------------------------------------------

    def start_query(self, inquiry: Inquiry) -> StatusQuery:
        """Start the next round of a request that this host coordinates, and return its query."""
        self.forget(inquiry)
        query_id = next(self._query_ids)
        self.inquiries[query_id] = inquiry
        return inquiry.start_query(query_id)

    def forget(self, inquiry: Inquiry) -> None:
        """Stop tracking a request that has been answered or abandoned."""
        self.inquiries.pop(inquiry.query_id, None)
