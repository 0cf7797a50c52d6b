"""Tests of what links cost and how quickly they recover, in virtual time."""

from typing import Any

import pytest

from tests.replication.links.world import PID, LinkedProcesses
from unisono._base.errors import UsageError
from unisono._base.ids import MS, SECOND, NodeId
from unisono._base.limits import KIB, MIB
from unisono.replication import links
from unisono.replication.link_protocol import (
    BACKLOG_BYTES_MAX,
    DATA,
    EARLY_SEGMENTS_MAX,
    HEADER,
    HEADER_BYTES,
    MESSAGE_BYTES_MAX,
    Inbound,
)

ONE, TWO = NodeId(1), NodeId(2)
SMALL = ((2,), 100)
CHUNK = ((2,), 512 * KIB)


def lose_next(world: LinkedProcesses, *, is_report: bool = False) -> None:
    world.network.cut_one_way(ONE, TWO)
    world.send(1, SMALL, is_report=is_report)
    world.network.heal()


def test_messages_of_one_call_share_a_datagram() -> None:
    world = LinkedProcesses()
    world.send(1, SMALL, ((2, 3), 10_000), SMALL)
    world.settle(2 * MS)
    assert [target for _, target, _ in world.datagrams] == [2, 3]
    world.run(60 * SECOND)
    assert (len(world.datagrams), world.multicasts, world.scheduler.waiting) == (4, [], 0)


@pytest.mark.parametrize("round_trip_ms", [0, 20, 100])
def test_steady_requests_carry_all_acknowledgements(round_trip_ms: int) -> None:
    world = LinkedProcesses(delay_min_ns=round_trip_ms * MS // 2)
    world.processes[2].on_message = lambda sender: world.send(2, ((sender,), 20))
    for _ in range(50):
        world.send(1, SMALL)
        world.run((5 + 3 * round_trip_ms) * MS)
    assert (len(world.datagrams), world.multicasts) == (100, [])


def test_report_needs_no_acknowledgement() -> None:
    world = LinkedProcesses()
    world.processes[2].on_message = lambda sender: world.send(2, ((sender,), 20), is_report=True)
    for _ in range(20):
        world.send(1, SMALL)
        world.run(5 * SECOND)
    assert (len(world.datagrams), world.multicasts, world.scheduler.waiting) == (40, [], 0)


def test_next_message_reveals_a_lost_report_and_later_ones_are_acknowledged() -> None:
    world = LinkedProcesses()
    lose_next(world, is_report=True)
    world.run(SECOND)
    world.send(1, SMALL)
    world.settle(3 * MS)
    world.run(SECOND)
    lose_next(world, is_report=True)
    world.settle(30 * MS)


def test_lost_report_is_repaired_if_it_carried_an_acknowledgement() -> None:
    world = LinkedProcesses()
    world.send(2, ((1,), 100))
    world.settle(2 * MS)
    lose_next(world, is_report=True)
    world.settle(30 * MS)


def test_reports_alone_do_not_close_the_window() -> None:
    world = LinkedProcesses()
    for _ in range(600):
        world.send(1, SMALL, is_report=True)
    world.settle(30 * MS)


def test_loss_is_repaired_as_soon_as_a_later_datagram_arrives() -> None:
    world = LinkedProcesses()
    lose_next(world)
    world.send(1, SMALL)
    world.settle(3 * MS)
    assert world.count("lost_datagrams") == 1


def test_lost_tail_is_probed_and_sooner_on_a_lossy_path() -> None:
    world = LinkedProcesses()
    for limit_ms in (30, 8):
        lose_next(world)
        world.settle(limit_ms * MS)
        world.run(100 * MS)
    assert not world.multicasts


def test_without_a_channel_each_message_is_multicast_once() -> None:
    world = LinkedProcesses(without_channel=(1,))
    world.send(1, ((3,), 100), ((2, 3), 50_000), SMALL)
    world.settle(world.group_ns)
    assert (len(world.multicasts), world.datagrams) == (3, [])


@pytest.mark.parametrize("cut", [[(1, 2)], [(2, 1)], [(1, 2), (2, 1)]])
def test_failed_path_falls_back_to_the_group_and_returns(cut: Any) -> None:
    world = LinkedProcesses()
    world.network.cut(cut)
    world.send(1, SMALL, CHUNK)
    world.settle(300 * MS)
    for _ in range(2):
        for _ in range(20):
            world.send(1, SMALL)
            world.settle(world.group_ns)
            world.run(100 * MS)
        world.network.heal()
    world.multicasts.clear()
    world.send(1, CHUNK)
    world.settle(20 * MS)
    assert (world.multicasts, world.count("link_fallbacks")) == ([], 1)


def test_fallback_does_not_flood_the_group() -> None:
    """The path may only be congested, and the ring shares it."""
    world = LinkedProcesses()
    world.network.cut([(1, 2)])
    world.send(1, CHUNK)
    while not world.count("link_fallbacks"):
        world.run(MS)
    world.run(MS)
    assert 0 < sum(map(len, world.multicasts)) < 40_000


def test_hung_peer_costs_little_traffic_and_loses_nothing() -> None:
    world = LinkedProcesses()
    world.processes[2].is_hung = True
    for _ in range(200):
        world.send(1, ((2,), 10_000))
        world.run(300 * MS)
    assert len(world.datagrams) < 80
    assert sum(len(data) for *_, data in world.datagrams) < 64 * KIB
    assert sum(map(len, world.multicasts)) < 2 * KIB
    world.processes[2].resume()
    world.settle(100 * MS)
    assert not world.count("link_fallbacks")


@pytest.mark.parametrize("without_channel", [(), (2,)])
@pytest.mark.parametrize(("count", "size"), [(20, MIB), (1_000, 4)])
def test_backlog_for_a_hung_peer_is_bounded(
    without_channel: tuple[int, ...], count: int, size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(links, "BACKLOG_MESSAGES_MAX", 500)
    world = LinkedProcesses(without_channel=without_channel)
    world.processes[2].is_hung = True
    for _ in range(count):
        world.send(1, ((2,), size))
    assert world.count("link_restarts") == 1
    world.forgive(1, 2)
    world.send(1, SMALL)
    world.processes[2].resume()
    world.settle(20 * MS)


def test_packets_that_overflow_the_relay_are_sent_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(links, "RELAY_MULTICASTS_MAX", 10)
    world = LinkedProcesses(without_channel=(1,))
    world.send(1, *[SMALL] * 15)
    world.run(10 * MS)
    assert len(world.multicasts) == 10
    world.settle(2 * SECOND)


@pytest.mark.parametrize(("rate", "round_trip_ms"), [(MIB // 4, 1), (2 * MIB, 1), (8 * MIB, 40)])
def test_bulk_data_fills_a_slow_link_but_not_its_queue(rate: int, round_trip_ms: int) -> None:
    """The token would wait in that queue."""
    delay_ns = round_trip_ms * MS // 2
    world = LinkedProcesses(capacity_bytes_s=rate, backlog_bytes=8 * MIB, delay_min_ns=delay_ns)
    for second in range(6 * MIB // rate + 2):
        world.send(1, *[((2,), rate // 4)] * 4)
        for _ in range(10):
            world.run(105 * MS)
            assert not second or world.network.last_arrival - world.scheduler.now < 80 * MS
    world.settle(500 * MS)
    assert not world.count("link_fallbacks")


@pytest.mark.parametrize("node", [1, 2])
def test_busy_event_loop_is_not_mistaken_for_congestion(node: int) -> None:
    world = LinkedProcesses()
    world.send(1, *[CHUNK] * 10)
    for _ in range(40):
        world.processes[node].is_hung = True
        world.run(60 * MS)
        world.processes[node].resume()
    world.settle(0)


def test_datagrams_shrink_until_they_get_through() -> None:
    world = LinkedProcesses(datagram_bytes_max=1_200)
    world.send(1, ((2,), 10_000))
    world.settle(100 * MS)
    assert not world.multicasts


def test_longest_message_arrives_and_a_longer_one_is_refused() -> None:
    world = LinkedProcesses()
    world.send(1, ((2,), MESSAGE_BYTES_MAX))
    world.settle(50 * MS)
    with pytest.raises(UsageError, match="message too long"):
        world.send(1, ((2,), MESSAGE_BYTES_MAX + 1))


def test_corrupt_stream_restarts_the_link() -> None:
    world = LinkedProcesses()
    lose_next(world)
    world.forgive(1, 2)
    world.network.send(ONE, TWO, world.datagrams[0][2][:HEADER_BYTES] + b"\xff" * 4)
    world.run(10 * MS)
    assert (world.count("malformed_messages"), world.count("link_restarts")) == (1, 1)
    world.send(1, SMALL)
    world.settle(10 * MS)


def test_arbitrary_fields_in_a_valid_session_raise_nothing() -> None:
    for seed in range(10):
        world = LinkedProcesses(seed)
        random, links = world.random, world.processes[2].links
        links._deliver = lambda *_: None
        world.processes[1].links._deliver = lambda *_: None
        for _ in range(100):
            world.send(2, ((1,), 100))
            link = links._links[1, PID]
            values = [0, 0, 1, 50, link.outbound.sent, link._stamp, (1 << 64) - 1]
            kind, session = random.choice([DATA, *range(6)]), max(0, link._peer_session)
            header = HEADER.pack(
                kind, session, *random.choices(values, k=5), random.getrandbits(32)
            )
            body = random.choice([bytes, random.randbytes])(random.choice([0, 3, 16, 40]))
            if random.random() < 0.7:
                world.network.send(ONE, TWO, header + body)
            else:
                world.processes[1].links._add_multicast((2, PID), header, body)
            world.run(5 * MS)
        assert world.count("malformed_messages")


def test_segments_after_a_gap_are_bounded() -> None:
    inbound = Inbound()
    inbound.add(BACKLOG_BYTES_MAX, b"x")
    assert not inbound.early
    for offset in range(1, 2 * EARLY_SEGMENTS_MAX):
        inbound.add(offset, b"x")
    assert len(inbound.early) == EARLY_SEGMENTS_MAX


def test_closed_links_send_nothing() -> None:
    world = LinkedProcesses()
    lose_next(world)
    world.processes[1].stack.close()
    world.send(1, SMALL)
    world.run(60 * SECOND)
    assert (len(world.datagrams), world.multicasts) == (1, [])
