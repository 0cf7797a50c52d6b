"""Checkers for resource use: bounded queues, bounded memory and a quiet idle ring.

The limits correspond to QUEUE_RTR_ITEMS_SIZE_MAX, RETRANSMIT_ENTRIES_MAX, MESSAGE_QUEUE_MAX,
token_hold, seqno_unchanged_const and merge detection in Corosync's exec/totemsrp.c.
"""

from typing import Final

from unisono._base.ids import seq_distance
from unisono.engine.limits import RTR_ENTRIES_MAX, STORED_MESSAGES_MAX
from unisono.testing.simulator.checkers.checker import Checker
from unisono.testing.simulator.trace import (
    Booted,
    Faulted,
    IdleMeasured,
    Installed,
    Measured,
    MemoryMeasured,
    Sent,
    Synced,
    TokenPassed,
)


class BoundedQueues(Checker):
    """Detects a queue that exceeds its limit.

    Compare QUEUE_RTR_ITEMS_SIZE_MAX and MESSAGE_QUEUE_MAX in Corosync's exec/totemsrp.c.
    """

    name = "bounded queues"
    properties = (("P22", "no queue grows beyond its bound"),)

    def on_measured(self, record: Measured) -> None:
        if record.value > record.bound:
            raise self.fail(record.time, str(record))


ROUTES: Final = "cache of routes"
ROUTES_MAX: Final = 256
"""The size of `Groups.routes`. An entry consists of up to seven objects."""
PAYLOAD_PER_ROUTE: Final = 2 * 184
"""Covers the headers of the multicast and of its DELIVER event."""
OBJECTS_BASE: Final = {
    "ring": 250,
    "services": 1_000,
    "clients' requests": 10,
    "transport": 100,
    ROUTES: 7 * ROUTES_MAX,
}
"""The object budget of each idle component, independent of cluster size; about twice actual use."""
OBJECTS_PER_NODE: Final = 20
TRANSPORT: Final = "transport"
TRANSPORT_OBJECTS_PER_NODE: Final = 1_000
"""Covers sessions, keys, links with their recent pings, and partly reassembled frames."""
TRANSPORT_PAYLOAD: Final = 70_000
"""Allows for one large, partly reassembled frame per peer."""
OBJECTS_PER_GROUP: Final = 1_500
OBJECTS_PER_CLIENT: Final = 280
PAYLOAD_BASE: Final = 4_096
PAYLOAD_PER_NODE: Final = 512
PAYLOAD_PER_GROUP: Final = 52_000
PAYLOAD_PER_CLIENT: Final = 13_000
"""Covers the header caches.

They hold 256 entries per group (`DeliverHeaders.CACHE_ENTRIES_MAX`) and 64 per local client
(`McastHeaders.CACHE_ENTRIES_MAX`).
"""


class BoundedMemory(Checker):
    """Detects tokens that imply too many stored messages, and memory leaks in idle processes.

    Every message above the token's aru must be stored. An idle process's memory may depend on the
    size of the cluster, but not on its history. Compare QUEUE_RTR_ITEMS_SIZE_MAX and
    RETRANSMIT_ENTRIES_MAX in Corosync's exec/totemsrp.c.
    """

    name = "bounded memory"
    properties = (
        (
            "P22",
            "stored messages and retransmit requests are bounded, and idle memory does not grow",
        ),
    )

    def on_token_passed(self, fact: TokenPassed) -> None:
        """Check the token's retransmit list and the distance between its aru and seq."""
        if 0 <= fact.seq - fact.aru <= STORED_MESSAGES_MAX and fact.rtr <= RTR_ENTRIES_MAX:
            return
        if fact.rtr > RTR_ENTRIES_MAX:
            raise self.fail(
                fact.time,
                f"{fact.process} requested {fact.rtr} retransmissions (maximum {RTR_ENTRIES_MAX})",
            )
        if seq_distance(fact.aru, fact.seq) > STORED_MESSAGES_MAX:
            raise self.fail(
                fact.time,
                f"{fact.process} sent token {fact.token_seq} of {fact.ring} with aru {fact.aru} "
                f"and seq {fact.seq}, but at most {STORED_MESSAGES_MAX} messages can be stored",
            )

    def on_memory_measured(self, fact: MemoryMeasured) -> None:
        """Check a component's memory against the budget for a cluster of this size."""
        objects = OBJECTS_BASE[fact.part] + OBJECTS_PER_NODE * fact.nodes
        payload = PAYLOAD_BASE + PAYLOAD_PER_NODE * fact.nodes
        if fact.part == TRANSPORT:
            objects += TRANSPORT_OBJECTS_PER_NODE * fact.nodes
            payload += TRANSPORT_PAYLOAD * fact.nodes
        elif fact.part == ROUTES:
            payload = PAYLOAD_PER_ROUTE * ROUTES_MAX
        elif fact.part != "ring":
            objects += OBJECTS_PER_GROUP * fact.groups + OBJECTS_PER_CLIENT * fact.clients
            payload += PAYLOAD_PER_GROUP * fact.groups + PAYLOAD_PER_CLIENT * fact.clients
        if fact.objects > objects or fact.payload > payload:
            raise self.fail(
                fact.time,
                f"{fact.process} is idle, but retains {fact.objects} objects (limit {objects}) and "
                f"{fact.payload} bytes (limit {payload}) in its {fact.part}",
            )


EXTRA_ROTATIONS: Final = 2
"""Allows for the partial rotations at the start and end of the measurement."""
LOG_EVENTS_PER_DATAGRAM_MAX: Final = 1


class Quiescence(Checker):
    """Detects an idle cluster that sends or logs more than the token hold time permits.

    It applies only after the faults have ended, to intervals without sends or view changes. Compare
    token_hold, seqno_unchanged_const and merge detection in Corosync's exec/totemsrp.c. On an
    all-Unisono ring, the last sender holds the token.
    """

    name = "quiescence"
    properties = (
        ("P23", "on an idle ring, the token rotates once per hold period, with one merge detect"),
    )

    def __init__(self) -> None:
        self._last_activity_ns = -1
        self._all_unisono = False

    def on_booted(self, record: Booted) -> None:
        self._last_activity_ns = record.time

    def on_sent(self, record: Sent) -> None:
        self._last_activity_ns = record.time

    def on_installed(self, record: Installed) -> None:
        self._last_activity_ns = record.time

    def on_faulted(self, record: Faulted) -> None:
        self._last_activity_ns = record.time

    def on_synced(self, record: Synced) -> None:
        """Note whether the ring is all-Unisono, in which case any member may hold the token."""
        self._last_activity_ns = record.time
        self._all_unisono = record.all_unisono

    def on_idle_measured(self, fact: IdleMeasured) -> None:
        """Check the traffic against the number of token rotations that fit in the interval."""
        if self._last_activity_ns >= fact.since:
            return
        period = fact.rest_ns if self._all_unisono else fact.hold_ns
        length = fact.time - fact.since
        rotations = length // period + EXTRA_ROTATIONS
        detections = length // max(period, fact.merge_ns) + EXTRA_ROTATIONS
        bound = fact.nodes * rotations + (fact.nodes - 1) * detections if fact.nodes > 1 else 0
        text = f"in {length / 1e6:.0f} ms, an idle cluster of {fact.nodes} nodes"
        if fact.datagrams > bound:
            raise self.fail(fact.time, f"{text} sent {fact.datagrams} datagrams (limit {bound})")
        if fact.log_events > bound * LOG_EVENTS_PER_DATAGRAM_MAX:
            raise self.fail(fact.time, f"{text} logged {fact.log_events} events (limit {bound})")
