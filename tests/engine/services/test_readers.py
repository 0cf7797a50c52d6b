"""Tests of the detection of lagging, deadlocked and stalled clients."""

from dataclasses import dataclass

import pytest

from unisono._base.ids import MS, SECOND, ClientId, Nanos, NodeId, Pid
from unisono._base.log_events import Log, LogEvent
from unisono.engine.ipc_interface import Disconnect
from unisono.engine.services.readers import FAILED_HOLD_NS, INCIDENT_END_NS, Bounds, Reader, Readers

BOUNDS = Bounds(slow_bytes=1_000, paced_bytes=16_000, all_bytes=64_000, progress_bytes=10)
STALL_NS = BOUNDS.stall_timeout_ns


@dataclass
class Client:
    client: ClientId
    output_bytes: int = 0
    taken_bytes: int = 0
    has_exited: bool = False
    can_hold_senders: bool = True
    is_blocked: bool = False

    def read(self, size: int) -> None:
        self.output_bytes -= size
        self.taken_bytes += size


class Node:
    """A monitor with one client for each of the given queue sizes."""

    def __init__(self, *sizes: int) -> None:
        self.clients = [Client(ClientId(number), size) for number, size in enumerate(sizes)]
        self.readers = Readers(self._find, lambda _: "worker", BOUNDS)
        self.now = 0
        self.logs: list[Log] = []
        self.evicted: list[Disconnect] = []

    def _find(self, number: ClientId) -> Reader | None:
        client = self.clients[number]
        flags = client.can_hold_senders, client.is_blocked
        return None if client.has_exited else Reader(NodeId(3), Pid(70), b"orders", *flags)

    def poll(self, after_ns: int = 0) -> set[int]:
        """Let time pass, update the monitor and return the lagging clients."""
        self.now += after_ns
        for effect in self.readers.update(self.clients, Nanos(self.now)):
            if isinstance(effect, Log):
                self.logs.append(effect)
            else:
                self.evicted.append(effect)
        return set(self.readers.lagging)


def test_client_lags_until_queue_is_half_drained() -> None:
    node, found = Node(0), []
    for size in (900, 1_200, 900, 500, 900):
        node.clients[0].output_bytes = size
        found.append(node.poll(MS) == {0})
    assert found == [False, True, True, False, False]


def test_repeated_lagging_is_logged_as_one_incident() -> None:
    node = Node(0)
    for size in (1_200, 0) * 5:
        node.clients[0].output_bytes = size
        node.poll(100 * MS)
    node.poll(INCIDENT_END_NS)
    events = (LogEvent.CLIENT_BACKLOG_STARTED, LogEvent.CLIENT_BACKLOG_ENDED)
    assert node.logs == [Log(one, 3, 70, "pid 70, process worker, group orders") for one in events]
    assert not node.readers.has_open_incidents


def test_only_clients_without_real_progress_stall() -> None:
    node = Node(19_000, 19_000)
    node.poll()
    node.clients[0].read(9)
    node.clients[1].read(10)
    assert node.poll(STALL_NS - 1) == {0, 1}
    assert node.poll(1) == {1}
    assert node.readers.stalled == {0}
    assert node.logs[-1].event is LogEvent.CLIENT_ASLEEP


def flood(node: Node, client: Client, seconds: int, read_every_ms: int = 0) -> int:
    """Send to a client whenever its group is not held, and return for how long it was held."""
    held_ns = 0
    for _ in range(100 * seconds):
        if read_every_ms and node.now // MS % read_every_ms == 0:
            client.read(10)
        if node.poll(10 * MS):
            held_ns += 10 * MS
        elif not node.evicted:
            client.output_bytes += 200
    return held_ns


def test_stuck_client_holds_its_group_briefly_and_catches_up_without_holding_it() -> None:
    node = Node(0)
    (client,) = node.clients
    assert 0 < flood(node, client, 2) < SECOND
    client.read(2_000)
    assert not node.poll(MS)
    assert node.logs[-1].event is LogEvent.CLIENT_AWAKE
    assert not node.evicted


def test_client_that_reads_now_and_then_holds_its_group_once() -> None:
    node = Node(0)
    assert flood(node, node.clients[0], 10, read_every_ms=600) < SECOND
    assert node.evicted


def test_slow_reader_is_buffered_for_before_it_sets_the_pace() -> None:
    node = Node(0)
    (client,) = node.clients
    assert flood(node, client, 1, read_every_ms=400) <= STALL_NS
    assert flood(node, client, 100, read_every_ms=400) > 90 * SECOND
    assert not node.evicted
    assert client.output_bytes < BOUNDS.paced_bytes + 2 * BOUNDS.slow_bytes


def test_slow_reader_keeps_flow_control_beside_a_stuck_client() -> None:
    node = Node(0, 9_000)
    node.poll()
    node.poll(STALL_NS)
    flood(node, node.clients[0], 100, read_every_ms=100)
    assert not node.evicted


def test_stuck_clients_in_turn_hold_their_group_once() -> None:
    node = Node(0, 0, 0)
    assert [flood(node, client, 1) for client in node.clients] == [STALL_NS, 0, 0]


def test_reconnecting_does_not_renew_the_hold() -> None:
    node = Node(1_200, 0)
    first, second = node.clients
    assert node.poll() == {0}
    first.has_exited = True
    node.poll(MS)
    second.output_bytes = 1_200
    assert not node.poll(MS)
    second.output_bytes = 0
    node.poll(FAILED_HOLD_NS)
    second.output_bytes = 1_200
    assert node.poll(MS) == {1}


def test_deadlocked_sender_gets_a_larger_queue_ever_more_slowly() -> None:
    node, waits = Node(0), []
    (client,) = node.clients
    client.is_blocked = True
    for _ in range(10):
        client.output_bytes += 1_100
        start = node.now
        while node.poll(10 * MS):
            pass
        waits.append(node.now - start)
    assert waits == sorted(waits)
    assert 20 * MS <= waits[0] <= 30 * MS
    assert 3 * waits[0] < waits[-1] < STALL_NS
    assert not node.readers.stalled


def test_blocked_sender_that_keeps_reading_is_not_taken_for_deadlocked() -> None:
    node = Node(1_500)
    node.clients[0].is_blocked = True
    for _ in range(50):
        node.clients[0].read(10 if node.now else 0)
        assert node.poll(10 * MS) == {0}


def test_enlarged_queue_shrinks_again_under_constant_load() -> None:
    node = Node(9_000)
    (client,) = node.clients
    node.poll()
    node.poll(STALL_NS)
    client.read(100)
    node.poll(FAILED_HOLD_NS)
    for _ in range(500):
        client.read(100)
        if not node.poll(MS):
            client.output_bytes += 300
    assert client.output_bytes < 2 * BOUNDS.slow_bytes


def test_stalled_client_is_disconnected_only_at_the_total_limit() -> None:
    node = Node(55_000, 9_000)
    node.poll()
    node.poll(STALL_NS)
    assert not node.evicted
    node.clients[0].output_bytes += 1
    node.poll(MS)
    (effect,) = node.evicted
    assert (effect.client, effect.event) == (0, LogEvent.CLIENT_TOO_SLOW)
    assert effect.reason.startswith("pid 70, process worker, group orders: 55001 bytes are unread")


def test_largest_stalled_clients_are_evicted_at_total_limit() -> None:
    node = Node(15_000, 14_000, 15_500, 13_000, 12_000, 12_000)
    node.poll()
    node.clients[2].read(10)
    node.poll(STALL_NS)
    assert [effect.client for effect in node.evicted] == [0, 1]


@pytest.mark.parametrize("can_hold_senders", [True, False])
@pytest.mark.parametrize("reading_ns", [MS, 2 * STALL_NS])
def test_paused_client_is_not_evicted_for_the_backlog_of_another(
    can_hold_senders: bool, reading_ns: int
) -> None:
    """The client that has used up the memory happens to be reading when the limit is reached."""
    node = Node(60_000, 2_000)
    large, paused = node.clients
    large.can_hold_senders = can_hold_senders
    node.poll()
    node.poll(STALL_NS)
    for _ in range(2):
        large.read(10)
        node.poll(reading_ns // 2)
    large.read(10)
    paused.output_bytes = 5_000
    node.poll(MS)
    assert [effect.client for effect in node.evicted] == [0]


@pytest.mark.parametrize("can_hold_senders", [True, False])
def test_reading_client_is_evicted_only_if_senders_cannot_be_held(can_hold_senders: bool) -> None:
    node = Node(13_000, 15_000, 13_000, 13_000, 13_000)
    for client in node.clients:
        client.can_hold_senders = can_hold_senders
    node.poll()
    assert [effect.client for effect in node.evicted] == ([] if can_hold_senders else [1])


def test_total_limit_applies_to_queues_that_grow_although_their_groups_are_held() -> None:
    node = Node(2_000, 2_000)
    assert node.poll() == {0, 1}
    node.clients[0].output_bytes, node.clients[1].output_bytes = 20_000, 45_000
    node.poll(MS)
    assert [effect.client for effect in node.evicted] == [1]


def test_many_small_backlogs_hold_their_groups_but_not_a_client_that_keeps_up() -> None:
    assert Node(100, *[999] * 40).poll() == set(range(1, 41))
