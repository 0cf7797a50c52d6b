"""Tests for the scheduler and the simulated network."""

from random import Random

import pytest

from unisono._base.ids import MS, SECOND, NodeId, RingId, RingSeq
from unisono.engine.totem import wire
from unisono.testing.simulator.network import (
    REPLAYS_MAX,
    DatagramKind,
    Inlet,
    LossFilter,
    Network,
    NetworkOptions,
    Rule,
    kind_of,
)
from unisono.testing.simulator.scheduler import Livelock, Scheduler

ONE, TWO, THREE = NodeId(1), NodeId(2), NodeId(3)


def build(**options: float) -> tuple[Scheduler, Network, list[tuple[int, NodeId, bytes]]]:
    scheduler = Scheduler()
    network = Network(scheduler, Random(1), NetworkOptions(**options))  # type: ignore[arg-type]  # The caller supplies the field names.
    received: list[tuple[int, NodeId, bytes]] = []

    def inlet(node: NodeId) -> Inlet:
        return lambda data, source: received.append((scheduler.now, node, data))

    for node in (ONE, TWO, THREE):
        network.attach(node, inlet(node))
    return scheduler, network, received


def test_calls_run_in_time_then_scheduling_order() -> None:
    scheduler = Scheduler()
    order: list[str] = []
    for time, name in ((20, "c"), (10, "a"), (10, "b"), (30, "d")):
        scheduler.at(time, order.append, name)
    scheduler.run_until(25)
    assert order == ["a", "b", "c"]
    assert scheduler.now == 25


def test_call_scheduled_in_the_past_runs_immediately() -> None:
    scheduler = Scheduler()
    times: list[int] = []
    scheduler.run_until(50)
    scheduler.at(10, lambda: times.append(scheduler.now))
    scheduler.run_until(60)
    assert times == [50]


def test_calls_without_time_advancing_raise_livelock() -> None:
    scheduler = Scheduler()

    def again() -> None:
        scheduler.after(0, again)

    again()
    with pytest.raises(Livelock):
        scheduler.run_until(1)


def test_send_all_preserves_order_and_skips_sender() -> None:
    scheduler, network, received = build(delay_min_ns=10, delay_mean_ns=1000)
    network.send_all(ONE, [bytes([number]) for number in range(50)])
    scheduler.run_until(MS)
    for node in (TWO, THREE):
        assert [data[0] for _, target, data in received if target == node] == list(range(50))
    assert not any(target == ONE for _, target, _ in received)
    assert min(time for time, _, _ in received) >= 10


def test_reorder_option_reorders_datagrams() -> None:
    scheduler, network, received = build(reorder=0.5)
    for number in range(50):
        network.send(ONE, TWO, bytes([number]))
    scheduler.run_until(100 * MS)
    numbers = [data[0] for _, _, data in received]
    assert sorted(numbers) == list(range(50))
    assert numbers != sorted(numbers)


def test_loss_and_duplicate_options_drop_and_repeat_datagrams() -> None:
    scheduler, network, received = build(loss=0.5, duplicate=0.5)
    for number in range(200):
        network.send(ONE, TWO, bytes([number]))
    scheduler.run_until(100 * MS)
    numbers = [data[0] for _, _, data in received]
    assert 50 < len(set(numbers)) < 150
    assert len(numbers) > len(set(numbers))


def test_partition_drops_datagrams_in_flight() -> None:
    scheduler, network, received = build()
    network.send(ONE, TWO, b"on its way")
    network.partition([[ONE], [TWO, THREE]])
    network.send(THREE, TWO, b"same side")
    network.send(THREE, ONE, b"other side")
    scheduler.run_until(MS * 100)
    network.heal()
    network.send(ONE, TWO, b"healed")
    scheduler.run_until(MS * 200)
    assert [data for _, _, data in received] == [b"same side", b"healed"]


def test_one_way_cut_leaves_reverse_direction_open() -> None:
    scheduler, network, received = build()
    network.cut_one_way(ONE, TWO)
    network.send(ONE, TWO, b"lost")
    network.send(TWO, ONE, b"heard")
    scheduler.run_until(MS * 100)
    assert [data for _, _, data in received] == [b"heard"]


def test_rule_applies_count_times() -> None:
    scheduler, network, received = build()
    join = wire.encode_join(wire.Join(ONE, [ONE], [], RingSeq(1)))
    token = wire.encode_hold_cancel(wire.HoldCancel(RingId(ONE, RingSeq(1)), ONE))
    network.add_rule(Rule(DatagramKind.JOIN, ONE, None, 2, "drop"))
    for _ in range(3):
        network.send(ONE, TWO, join)
    network.send(ONE, TWO, token)
    scheduler.run_until(MS * 100)
    assert [kind_of(data) for _, _, data in received] == [DatagramKind.JOIN, DatagramKind.CANCEL]


def test_join_without_node_id_is_classified_as_leave() -> None:
    leave = wire.encode_join(wire.Join(ONE, [TWO], [ONE], RingSeq(1), True))
    assert kind_of(leave) is DatagramKind.LEAVE
    assert kind_of(b"short") is None


def test_exceeding_total_call_limit_raises_livelock() -> None:
    scheduler = Scheduler(calls_max=10)
    for time in range(11):
        scheduler.at(time, int)
    with pytest.raises(Livelock):
        scheduler.run_until(20)


def numbers(received: list[tuple[int, NodeId, bytes]]) -> list[int]:
    return [int.from_bytes(data, "big") for _, _, data in received]


def send_many(scheduler: Scheduler, network: Network, count: int, step_ns: int = 10) -> None:
    for number in range(count):
        network.send(ONE, TWO, number.to_bytes(4, "big"))
        scheduler.run_until(scheduler.now + step_ns)


def test_burst_loss_drops_consecutive_datagrams() -> None:
    scheduler, network, received = build(burst=0.01, burst_length=20, burst_loss=1.0)
    send_many(scheduler, network, 4_000)
    scheduler.run_until(SECOND)
    got = set(numbers(received))
    lost = [number for number in range(4_000) if number not in got]
    begun = sum(1 for number in lost if number - 1 in got)
    assert 200 < len(lost) < 1_500
    assert 10 < len(lost) / begun < 40


def test_heavy_tailed_delay_is_capped() -> None:
    scheduler, network, received = build(
        delay_min_ns=0, delay_mean_ns=MS, tail_shape=1.1, tail_ns_max=50 * MS, reorder=1.0
    )
    for number in range(4_000):
        network.send(ONE, TWO, number.to_bytes(4, "big"))
        if number % 1_000 == 0:
            scheduler.run_until(scheduler.now)
    scheduler.run_until(SECOND)
    delays = sorted(time for time, _, _ in received)
    assert delays[len(delays) // 2] < 4 * MS
    assert 45 * MS < delays[-1] <= 52 * MS


def test_replays_arrive_late_even_after_faults_are_cleared() -> None:
    scheduler, network, received = build(replay=1.0, replay_ns=60 * SECOND)
    send_many(scheduler, network, 100)
    network.clear_faults(NetworkOptions())
    scheduler.run_until(SECOND)
    assert len(received) == 100
    assert network.has_stale_datagrams
    assert SECOND < network.last_arrival <= 61 * SECOND
    scheduler.run_until(61 * SECOND)
    assert sorted(numbers(received)) == sorted([*range(100), *range(100)])
    assert max(time for time, _, _ in received) > 40 * SECOND
    assert not network.has_stale_datagrams


def test_replays_in_flight_are_bounded() -> None:
    scheduler, network, _ = build(replay=1.0)
    send_many(scheduler, network, REPLAYS_MAX + 100, 1_000)
    assert network.replays == REPLAYS_MAX


def test_bandwidth_limit_queues_in_order_and_drops_excess() -> None:
    scheduler, network, received = build(
        delay_min_ns=0, delay_mean_ns=0, capacity_bytes_s=1_000_000, backlog_bytes=10_000
    )
    for number in range(30):
        network.send(ONE, TWO, number.to_bytes(4, "big").ljust(1_000))
    network.send(ONE, THREE, b"a link of its own")
    scheduler.run_until(SECOND)
    to_two = [(time, data) for time, node, data in received if node == TWO]
    assert [time for time, _ in to_two] == [number * MS for number in range(1, 12)]
    assert network.lost == 19


def test_clog_holds_datagrams_and_releases_them_in_order() -> None:
    scheduler, network, received = build()
    network.send(ONE, TWO, b"\0")
    network.clog(network.links_of(TWO))
    network.clog([(ONE, TWO)])
    network.send(ONE, TWO, b"\1")
    network.send(THREE, ONE, b"\7")
    scheduler.run_until(100 * MS)
    assert numbers(received) == [7]
    network.unclog(network.links_of(TWO))
    scheduler.run_until(200 * MS)
    assert numbers(received) == [7]
    assert network.has_stale_datagrams
    network.unclog([(ONE, TWO)])
    scheduler.run_until(300 * MS)
    assert numbers(received) == [7, 0, 1]
    assert received[-1][0] == 200 * MS


def test_clear_faults_ends_all_network_faults() -> None:
    scheduler, network, received = build()
    network.clog(network.links_of(ONE))
    network.clog(network.links_of(TWO))
    network.send(ONE, TWO, b"\1")
    scheduler.run_until(10 * MS)
    network.flap([(ONE, TWO)], 7 * MS)
    network.cut([(ONE, TWO)])
    network.add_loss_filter(LossFilter(None, None, None, 1.0))
    network.change_link((ONE, TWO), loss=1.0)
    network.clear_faults(NetworkOptions())
    network.send(ONE, TWO, b"\2")
    for step in range(20):
        scheduler.run_until((20 + step) * MS)
        network.send(ONE, TWO, b"\3")
    scheduler.run_until(100 * MS)
    assert numbers(received) == [1, 2] + [3] * 20


def test_overlapping_sides_form_a_bridge() -> None:
    scheduler, network, received = build()
    network.partition([[ONE, TWO], [TWO, THREE]])
    for source in (ONE, TWO, THREE):
        network.send_all(source, [bytes([source])])
    scheduler.run_until(100 * MS)
    assert {(node, data[0]) for _, node, data in received} == {(1, 2), (2, 1), (2, 3), (3, 2)}
    network.join(network.links_between([[ONE, TWO], [TWO, THREE]]))
    network.send(ONE, THREE, b"whole")
    scheduler.run_until(200 * MS)
    assert received[-1][2] == b"whole"


def test_link_cut_twice_needs_two_joins() -> None:
    scheduler, network, received = build()
    network.cut([(ONE, TWO)])
    network.partition([[ONE], [TWO, THREE]])
    network.join(network.links_between([[ONE], [TWO, THREE]]))
    network.send(ONE, TWO, b"lost")
    network.send(ONE, THREE, b"heard")
    network.join([(ONE, TWO)])
    network.join([(ONE, TWO)])
    network.send(ONE, TWO, b"heard, too")
    scheduler.run_until(100 * MS)
    assert [data for _, _, data in received] == [b"heard", b"heard, too"]


def test_flapping_link_is_down_half_the_time() -> None:
    scheduler, network, received = build(delay_min_ns=0, delay_mean_ns=0)
    links = network.links_between([[ONE], [TWO, THREE]])
    network.flap(links, 10 * MS)
    send_many(scheduler, network, 100, MS)
    assert numbers(received) == [n for n in range(100) if n // 10 % 2]
    network.unflap(links)
    received.clear()
    send_many(scheduler, network, 100, MS)
    assert len(received) == 100


def test_loss_filter_drops_only_matching_datagrams() -> None:
    scheduler, network, received = build()
    join = wire.encode_join(wire.Join(ONE, [ONE], [], RingSeq(1)))
    cancel = wire.encode_hold_cancel(wire.HoldCancel(RingId(ONE, RingSeq(1)), ONE))
    loss_filter = LossFilter(DatagramKind.JOIN, ONE, None, 1.0)
    network.add_loss_filter(loss_filter)
    for source, target in ((ONE, TWO), (ONE, THREE), (TWO, ONE)):
        network.send(source, target, join)
        network.send(source, target, cancel)
    scheduler.run_until(100 * MS)
    assert sorted((int(node), kind_of(data)) for _, node, data in received) == [
        (1, DatagramKind.JOIN), (1, DatagramKind.CANCEL), (2, DatagramKind.CANCEL),
        (3, DatagramKind.CANCEL),
    ]  # fmt: skip
    network.remove_loss_filter(loss_filter)
    network.send(ONE, TWO, join)
    scheduler.run_until(200 * MS)
    assert kind_of(received[-1][2]) is DatagramKind.JOIN


def test_link_override_affects_only_that_link() -> None:
    scheduler, network, received = build(delay_min_ns=1_000, delay_mean_ns=0)
    network.change_link((ONE, TWO), delay_min_ns=SECOND)
    for pair in ((ONE, TWO), (TWO, ONE)):
        network.send(*pair, b"\1")
    scheduler.run_until(2 * SECOND)
    assert [(time, node) for time, node, _ in received] == [(1_000, ONE), (SECOND, TWO)]
    network.change_link((ONE, TWO))
    network.send(ONE, TWO, b"\1")
    scheduler.run_until(3 * SECOND)
    assert received[-1][0] == 2 * SECOND + 1_000


def test_corrupt_option_flips_bits_or_truncates() -> None:
    scheduler, network, received = build(corrupt=1.0)
    sent = bytes(range(200))
    for _ in range(200):
        network.send(ONE, TWO, sent)
    scheduler.run_until(SECOND)
    assert any(len(data) < 200 for _, _, data in received)
    assert any(len(data) == 200 and data != sent for _, _, data in received)
    assert all(len(data) <= 200 for _, _, data in received)


def test_capture_keeps_most_recent_datagrams() -> None:
    scheduler, network, _ = build()
    network.send(ONE, TWO, b"before")
    network.record()
    send_many(scheduler, network, 600)
    assert network.recorded is not None
    assert len(network.recorded) == 512
    assert network.recorded[-1] == (599).to_bytes(4, "big")
