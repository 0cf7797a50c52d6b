"""Resources: queues and memory have bounds, and an idle cluster does next to nothing.

Corosync:    exec/totemsrp.c (QUEUE_RTR_ITEMS_SIZE_MAX, RETRANSMIT_ENTRIES_MAX, MESSAGE_QUEUE_MAX,
             token_hold, seqno_unchanged_const, merge detect).
"""

from typing import Final

from unisono._base.ids import seq_distance
from unisono._engine.limits import RTR_ENTRIES_MAX, STORED_MESSAGES_MAX
from unisono.testing._simulator.checkers.checker import Checker
from unisono.testing._simulator.trace import (
    Booted,
    Faulted,
    Idled,
    Installed,
    Measured,
    MemoryMeasured,
    Sent,
    Synced,
    TokenPassed,
)


class BoundedQueues(Checker):
    """Fires on a measurement above its bound.

    Corosync: exec/totemsrp.c (QUEUE_RTR_ITEMS_SIZE_MAX, MESSAGE_QUEUE_MAX).
    """

    name = "bounded queues"
    properties = (("P22", "no queue grows beyond its bound"),)

    def on_measured(self, record: Measured) -> None:
        """Compare."""
        if record.value > record.bound:
            raise self.fail(record.time, str(record))


OBJECTS_BASE: Final = {
    "ring": 250,
    "services": 1_000,
    "clients' requests": 10,
    "transport": 100,
}
"""Objects that an idle part needs at most in a cluster of nobody: about twice what it needs."""
OBJECTS_PER_NODE: Final = 20
TRANSPORT: Final = "transport"
TRANSPORT_OBJECTS_PER_NODE: Final = 400
"""Sessions, keys, links with their pings on the way, and frames of which a piece is missing."""
TRANSPORT_PAYLOAD: Final = 70_000
"""A large frame of each peer of which a piece is missing: it may still come."""
OBJECTS_PER_GROUP: Final = 1_500
OBJECTS_PER_CLIENT: Final = 280
PAYLOAD_BASE: Final = 4_096
PAYLOAD_PER_NODE: Final = 512
PAYLOAD_PER_GROUP: Final = 52_000
PAYLOAD_PER_CLIENT: Final = 13_000
"""Each group knows the headers of 256 deliveries, each local client those of 64 messages: in
neither is more kept than DeliverHeaders.KNOWN_MAX and McastHeaders.KNOWN_MAX say."""


class BoundedMemory(Checker):
    """Fires on a token that asks for too much to be kept, and on an idle process that grew.

    A message must be kept while its number is above the token's aru; an idle process holds what
    its cluster's size explains, not what it has been through. Corosync:
    exec/totemsrp.c (QUEUE_RTR_ITEMS_SIZE_MAX, RETRANSMIT_ENTRIES_MAX).
    """

    name = "bounded memory"
    properties = (
        ("P22", "stored messages and requests are bounded; memory is back to base when idle"),
    )

    def on_token_passed(self, fact: TokenPassed) -> None:
        """The token tells what must be kept."""
        if 0 <= fact.seq - fact.aru <= STORED_MESSAGES_MAX and fact.rtr <= RTR_ENTRIES_MAX:
            return
        if fact.rtr > RTR_ENTRIES_MAX:
            raise self.fail(fact.time, f"{fact.who} asks for {fact.rtr} messages at once")
        if seq_distance(fact.aru, fact.seq) > STORED_MESSAGES_MAX:
            raise self.fail(
                fact.time,
                f"{fact.who} passed token {fact.token_seq} of {fact.ring} on with aru {fact.aru}"
                f" and seq {fact.seq}: nobody can keep so many",
            )

    def on_memory_measured(self, fact: MemoryMeasured) -> None:
        """Compare with what a cluster of that size needs."""
        objects = OBJECTS_BASE[fact.part] + OBJECTS_PER_NODE * fact.nodes
        payload = PAYLOAD_BASE + PAYLOAD_PER_NODE * fact.nodes
        if fact.part == TRANSPORT:
            objects += TRANSPORT_OBJECTS_PER_NODE * fact.nodes
            payload += TRANSPORT_PAYLOAD * fact.nodes
        elif fact.part != "ring":
            objects += OBJECTS_PER_GROUP * fact.groups + OBJECTS_PER_CLIENT * fact.clients
            payload += PAYLOAD_PER_GROUP * fact.groups + PAYLOAD_PER_CLIENT * fact.clients
        if fact.objects > objects or fact.payload > payload:
            raise self.fail(
                fact.time,
                f"{fact.who} is idle, but its {fact.part} hold {fact.objects} objects (bound"
                f" {objects}) and {fact.payload} bytes (bound {payload})",
            )


TURNS_SPARE: Final = 2
"""A turn that has begun before, and one that ends after."""
LOG_EVENTS_PER_DATAGRAM_MAX: Final = 1


class Quiescence(Checker):
    """Fires when an idle cluster sends, or tells its log, more than its rest allows.

    Judged after the calm only, when nothing was sent and nothing installed. Corosync:
    exec/totemsrp.c (token_hold, seqno_unchanged_const, merge detect); among Unisono members the
    token rests with its last sender.
    """

    name = "quiescence"
    properties = (
        ("P23", "an idle ring turns once per hold period, with one merge detect per turn"),
    )

    def __init__(self) -> None:
        self._busy = -1
        self._all_unisono = False

    def on_booted(self, record: Booted) -> None:
        """Something happens."""
        self._busy = record.time

    def on_sent(self, record: Sent) -> None:
        """Something happens."""
        self._busy = record.time

    def on_installed(self, record: Installed) -> None:
        """Something happens."""
        self._busy = record.time

    def on_faulted(self, record: Faulted) -> None:
        """Something happens."""
        self._busy = record.time

    def on_synced(self, record: Synced) -> None:
        """Whether the token may rest at any member."""
        self._busy = record.time
        self._all_unisono = record.all_unisono

    def on_idled(self, fact: Idled) -> None:
        """Count the turns for which there was time."""
        if self._busy >= fact.since:
            return
        period = fact.rest_ns if self._all_unisono else fact.hold_ns
        length = fact.time - fact.since
        turns = length // period + TURNS_SPARE
        detections = length // max(period, fact.merge_ns) + TURNS_SPARE
        bound = fact.nodes * turns + (fact.nodes - 1) * detections if fact.nodes > 1 else 0
        text = f"in {length / 1e6:.0f} ms an idle cluster of {fact.nodes}"
        if fact.datagrams > bound:
            raise self.fail(fact.time, f"{text} sent {fact.datagrams} datagrams, bound {bound}")
        if fact.log_events > bound * LOG_EVENTS_PER_DATAGRAM_MAX:
            raise self.fail(fact.time, f"{text} left {fact.log_events} log events, bound {bound}")
