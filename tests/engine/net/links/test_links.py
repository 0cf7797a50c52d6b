"""Tests for link monitoring, link selection and peer failure detection."""

from dataclasses import replace
from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from tests.engine.net.links.paths import LinksToPeer, Path, plan
from tests.support.cases import examples, in_one_test, one_in
from unisono._base.errors import UsageError
from unisono._base.ids import MS, SECOND, Nanos
from unisono.engine.limits import (
    LINK_CHANGES_MAX,
    PAYLOAD_BYTES_BASE,
    PAYLOAD_BYTES_MIN,
    PINGS_OUTSTANDING_MAX,
    QUEUED_PROBES_MAX,
)
from unisono.engine.net.links.links import Links


def two_links(mode: str = "passive", priorities: tuple[int, int] = (1, 1)) -> LinksToPeer:
    plans = [plan(number, priority) for number, priority in enumerate(priorities)]
    return LinksToPeer(plans, mode)


# -- up and down -----------------------------------------------------------------------------------


def test_new_links_start_down() -> None:
    world = two_links()
    assert world.links.deadline is None and world.links.take_probes() == []
    assert world.links.chosen() == (0,) and not world.links.any_up
    assert world.links.numbers == (0, 1)


def test_session_link_is_up_at_once_and_others_after_two_pongs() -> None:
    world = two_links().adopt(0)
    assert world.links.is_up(0) and not world.links.is_up(1)
    world.run(1)
    assert [(link, up) for _, link, up in world.changes] == [(0, True), (1, True)]
    assert 0.1 < world.changes[1][0] < 0.11


def test_session_on_unknown_link_starts_all_links() -> None:
    world = two_links()
    world.links.on_session(7, world.now)
    world.settle()
    world.run(1)
    assert world.links.is_up(0) and world.links.is_up(1)


@in_one_test(("there", "back"), [(False, True), (True, False), (False, False)])
def test_link_goes_down_within_ping_timeout(there: bool, back: bool) -> None:
    world = two_links().adopt()
    world.run(2.05)
    world.paths[0].there, world.paths[0].back = there, back
    world.run(0.51)
    assert not world.links.is_up(0) and world.links.is_up(1)
    assert world.links.chosen() == (1,)
    assert 2.3 < world.changes[-1][0] <= 2.45


def test_link_with_data_but_no_pongs_is_one_way() -> None:
    world = two_links().adopt()
    world.run(2.05)
    world.paths[0].there = False
    for _ in range(20):
        world.links.on_received(0, world.now)
        world.run(0.05)
    assert not world.links.is_up(0)
    assert (
        world.links.status()[0]["one_way"] is True and world.links.status()[1]["one_way"] is False
    )
    world.paths[0].there = True
    world.run(1)
    assert world.links.is_up(0) and world.links.status()[0]["one_way"] is False


def test_healed_link_is_up_after_two_pongs() -> None:
    world = two_links().adopt()
    world.run(62)
    world.paths[0].there = False
    world.run(5)
    world.paths[0].there = True
    world.run(0.21)
    assert world.links.is_up(0)


def test_down_link_is_pinged_every_interval() -> None:
    world = two_links().adopt()
    world.run(2)
    world.paths[0].there = False
    world.run(1)
    world.sizes.clear()
    world.run(10)
    sizes = [size for _, link, size in world.sizes if link == 0]
    assert len(sizes) == 100 and set(sizes) == {53}


def test_half_loss_neither_raises_nor_drops_link() -> None:
    world = two_links()
    world.paths[1].lose = lambda count, _size: count % 2 == 0
    world.adopt(0)
    world.run(10)
    assert not world.links.is_up(1)
    world.links.on_session(1, world.now)
    world.run(10)
    assert world.links.is_up(1)


def test_process_pause_does_not_take_link_down() -> None:
    world = two_links().adopt()
    world.run(2.05)
    world.pause_process(5)
    world.run(1)
    assert world.links.is_up(0) and world.links.is_up(1) and len(world.changes) == 2


def test_peer_exit_during_pause_is_detected_afterwards() -> None:
    world = two_links().adopt()
    world.run(2.05)
    world.alive = False
    world.pause_process(5)
    world.run(0.45)
    assert not world.links.any_up


def test_pause_is_not_compensated_twice() -> None:
    world = two_links()
    world.paths[1].delay_ns = 10_000
    world.adopt()
    world.run(2.0001)
    world.alive = False
    world.pause_process(5, reads_first=True)
    world.run(0.45)
    assert not world.links.any_up


def test_link_recovers_after_latency_jump() -> None:
    world = LinksToPeer([plan(0)]).adopt()
    world.run(70.05)
    world.paths[0].delay_ns = 190 * MS
    world.run(5)
    assert [up for _, _, up in world.changes] == [True, False, True]


@in_one_test("is_gradual", [False, True])
def test_link_is_down_while_round_trips_exceed_timeout(is_gradual: bool) -> None:
    world = LinksToPeer([plan(0)]).adopt()
    world.run(2)
    for delay in range(10, 1_500, 10) if is_gradual else ():
        world.paths[0].delay_ns = delay * MS
        world.run(0.1)
    world.paths[0].delay_ns = 1_500 * MS
    world.run_with_extra_pings(30)
    assert [up for _, _, up in world.changes] == [True, False]
    assert world.links.status()[0]["latency_us"] > 2_900_000
    world.paths[0].delay_ns = MS
    world.run(1)
    assert world.links.is_up(0)


def test_late_link_is_used_rather_than_a_dead_one() -> None:
    world = two_links().adopt()
    world.run(2)
    world.paths[0].there = False
    world.paths[1].delay_ns = 300 * MS
    world.run(10)
    assert not world.links.any_up and world.links.chosen() == (1,)
    assert world.links.max_payload([1]) == 1_472


def test_late_link_is_not_used_if_it_is_too_narrow() -> None:
    world = two_links().adopt()
    world.paths[0].carries = 400
    world.run(3)
    world.paths[0].delay_ns = world.paths[1].delay_ns = 300 * MS
    world.run(3)
    assert not world.links.any_up and world.links.chosen() == (1,)


@pytest.mark.long
@in_one_test("seconds", [0.3, 5])
def test_late_pongs_after_pause_of_peer_leave_links_healthy(seconds: float) -> None:
    world = two_links().adopt()
    world.run(62.05)
    world.pause_peer(seconds)
    world.run(0.01)
    assert world.links.is_up(0) and world.links.is_up(1)
    world.run(20)
    assert world.logs == [] and world.links.chosen() == (0,)
    assert [row["loss_percent"] for row in world.links.status()] == [0, 0]


def test_pongs_that_are_ten_seconds_late_reach_the_hook() -> None:
    world = LinksToPeer([plan(0)], paths={0: Path(delay_ns=5 * SECOND)}).adopt()
    round_trips: list[int] = []
    world.links.on_answer = lambda _link, sent, now: round_trips.append(now - sent)
    world.run_with_extra_pings(12, interval=0.025)
    assert len(round_trips) >= 100 and set(round_trips) == {10 * SECOND}
    assert world.links.unsolicited_pongs == 0


def test_extra_pings_do_not_bring_link_up() -> None:
    world = LinksToPeer([replace(plan(0), ping_interval_ns=SECOND, ping_timeout_ns=2 * SECOND)])
    world.links.resume(world.now)
    world.run_with_extra_pings(0.9, interval=0.025)
    assert not world.links.any_up


# -- link selection --------------------------------------------------------------------------------


@in_one_test(
    ("priorities", "best"), [((1, 1), 0), ((1, 2), 1), ((0, 1), 0), ((255, 0), 0), ((0, 2), 1)]
)
def test_passive_mode_prefers_priority_then_lowest_number(
    priorities: tuple[int, int], best: int
) -> None:
    world = two_links("passive", priorities)
    assert world.links.chosen() == (best,)
    world.adopt(1 - best)
    assert world.links.chosen() == (1 - best,)
    world.run(1)
    assert world.links.chosen() == (best,)


def test_active_mode_uses_all_up_links() -> None:
    world = two_links("active").adopt()
    assert world.links.chosen() == (0,)
    world.run(1)
    assert sorted(world.links.chosen()) == [0, 1]
    world.paths[0].back = False
    world.run(1)
    assert world.links.chosen() == (1,)


def test_round_robin_alternates_between_up_links() -> None:
    world = LinksToPeer([plan(number) for number in range(3)], "rr").adopt()
    world.run(1)
    turn = [world.links.chosen() for _ in range(6)]
    assert turn[:3] == turn[3:] and sorted(turn[:3]) == [(0,), (1,), (2,)]
    world.paths[1].there = False
    world.run(1)
    assert {world.links.chosen() for _ in range(6)} == {(0,), (2,)}


@in_one_test("mode", ["passive", "active", "rr"])
def test_best_link_is_used_if_none_is_up(mode: str) -> None:
    world = two_links(mode, (1, 9)).adopt()
    world.run(1)
    world.alive = False
    world.run(1)
    assert [world.links.chosen() for _ in range(2)] == [(1,)] * 2


def test_max_payload_is_minimum_over_links() -> None:
    paths = {0: Path(8_972, 8_972), 1: Path(1_472, 1_472)}
    world = LinksToPeer([plan(0), plan(1)], "active", paths=paths).adopt()
    world.run(1)
    assert world.links.max_payload([0]) == 8_972
    assert world.links.max_payload(world.links.chosen()) == 1_472
    assert world.links.max_payload([]) == world.links.max_payload([9]) == PAYLOAD_BYTES_BASE


def test_no_links_yield_empty_choice() -> None:
    links = Links([], "passive", mtu_bytes=0, mtu_interval_ns=30 * SECOND, now=Nanos(0))
    links.on_session(0, Nanos(1))
    links.ping_all(Nanos(1))
    assert links.chosen() == () and links.max_payload(links.chosen()) == PAYLOAD_BYTES_BASE


def test_invalid_mode_or_link_count_is_rejected() -> None:
    with pytest.raises(UsageError):
        two_links("fastest")
    with pytest.raises(UsageError):
        LinksToPeer([plan(number) for number in range(9)])


# -- pings and pongs -------------------------------------------------------------------------------


def test_latency_is_smoothed_round_trip_time() -> None:
    world = two_links()
    world.paths[1].delay_ns = 3 * MS
    world.adopt()
    world.run(10)
    assert [row["latency_us"] for row in world.links.status()] == [200, 6_000]
    world.paths[0].delay_ns = 1 * MS
    world.run(0.3)
    first = world.links.status()[0]["latency_us"]
    assert isinstance(first, int) and 200 < first < 1_000
    world.run(20)
    assert world.links.status()[0]["latency_us"] in range(1_900, 2_001)


def test_unsolicited_pongs_are_only_counted() -> None:
    world = two_links().adopt(0)
    world.paths[0].there = world.paths[1].there = False
    world.run(0.1)
    probes = {}
    world.links.ping_all(world.now)
    for probe in world.links.take_probes():
        probes[probe.link] = probe.time_ns
    world.links.on_pong(0, probes[1], world.now)
    world.links.on_pong(1, probes[0], world.now)
    world.links.on_pong(0, 12_345, world.now)
    world.links.on_pong(200, probes[0], world.now)
    assert world.links.unsolicited_pongs == 4
    world.links.on_pong(0, probes[0], world.now)
    world.links.on_pong(0, probes[0], world.now)
    assert world.links.unsolicited_pongs == 5
    world.links.on_received(200, world.now)
    world.links.limit(200, 9_000, world.now)


def test_ping_timestamps_are_unique() -> None:
    world = LinksToPeer([plan(number) for number in range(8)])
    world.links.on_session(0, world.now)
    world.links.ping_all(world.now)
    times = [probe.time_ns for probe in world.links.take_probes()]
    assert len(times) == 17 and times == sorted(set(times))


def test_outstanding_pings_are_bounded() -> None:
    world = two_links().adopt()
    world.alive = False
    world.run(100)
    losses = world.links.status()[0]["losses"]
    assert isinstance(losses, int) and 1_000 - PINGS_OUTSTANDING_MAX - 5 < losses <= 1_000


def test_undrained_probes_and_changes_are_bounded() -> None:
    world = two_links()
    for turn in range(500):
        world.links.on_session(turn % 2, world.now)
        world.links.stop(world.now)
        world.links.on_session(turn % 2, world.now)
    for _ in range(QUEUED_PROBES_MAX):
        world.now = Nanos(world.now + 100 * MS)
        world.links.expire(world.now)
    assert len(world.links.take_probes()) <= QUEUED_PROBES_MAX
    assert len(world.links.take_changes()) <= LINK_CHANGES_MAX


def test_mtu_check_accompanies_every_second_heartbeat() -> None:
    world = LinksToPeer([plan(0)], paths={0: Path(8_972, 8_972)}).adopt()
    world.run(1)
    world.sizes.clear()
    world.run(2.05)
    sizes = [size for _, _, size in world.sizes]
    assert sizes.count(53) == 20 and sizes.count(8_972) == 10 and len(sizes) == 30


def idle(paths: dict[int, Path] | None = None, *, pings_second: bool = False) -> LinksToPeer:
    """Return a link that has been idle for two seconds."""
    world = LinksToPeer([plan(0)], paths=paths, is_idle=True, pings_second=pings_second).adopt()
    world.run(2.05)
    world.sizes.clear()
    return world


def test_idle_link_pings_rarely_and_skips_mtu_checks() -> None:
    world = idle({0: Path(8_972, 8_972)})
    world.run(4)
    assert [size for _, _, size in world.sizes] == [53] * 10
    world.is_idle = False
    world.run(0.4)
    world.sizes.clear()
    world.run(1)
    sizes = [size for _, _, size in world.sizes]
    assert sizes.count(53) == 10 and sizes.count(8_972) == 5


@in_one_test(("there", "back"), [(False, True), (True, False), (False, False)])
def test_idle_link_failure_is_detected_after_next_heartbeat(there: bool, back: bool) -> None:
    world = idle()
    world.paths[0].there, world.paths[0].back = there, back
    world.run(0.71)
    assert not world.links.is_up(0) and len(world.changes) == 2


def test_lost_heartbeat_speeds_up_idle_pings() -> None:
    world = idle()
    stop = world.paths[0].pings + 1
    world.paths[0].lose = lambda count, _size: count in (stop, stop + 1)
    world.run(1.5)
    times = [time for time, _, _ in world.sizes]
    pauses = [round(1000 * (after - before)) for before, after in pairwise(times)]
    assert pauses[:2] == [100, 100] and max(pauses[2:]) == 400
    assert world.links.is_up(0) and len(world.changes) == 1


def test_second_end_only_piggybacks_pings() -> None:
    world = idle(pings_second=True)
    world.run(0.2)
    for _ in range(10):
        ping = world.links.piggyback_ping(0, world.now)
        assert ping is not None
        assert world.links.piggyback_ping(0, world.now) is None  # still unanswered
        world.links.on_pong(0, ping.time_ns, world.now)
        assert world.links.piggyback_ping(0, world.now) is None  # the next ping is not due yet
        world.run(0.4)
    assert world.sizes == []
    world.run(0.1)
    assert len(world.sizes) == 1


def test_busy_down_or_unknown_link_does_not_piggyback() -> None:
    world = two_links()
    assert (
        world.links.piggyback_ping(0, world.now) is world.links.piggyback_ping(7, world.now) is None
    )
    world.adopt()
    world.run(2.05)
    assert world.links.piggyback_ping(0, world.now) is None


@pytest.mark.parametrize("seconds", one_in(2, [5, 60]))
def test_timer_wakeups_do_not_exceed_ping_count(seconds: int) -> None:
    world = LinksToPeer([plan(number) for number in range(8)]).adopt()
    world.run(seconds)
    assert world.expired <= seconds * 10 * 8 + 8 * 4


def test_early_expire_does_nothing() -> None:
    world = two_links().adopt()
    deadline = world.links.deadline
    assert deadline is not None
    world.links.expire(Nanos(deadline - 1))
    assert world.links.take_probes() == [] and world.links.deadline == deadline


# -- stopping --------------------------------------------------------------------------------------


def test_stop_takes_links_down_until_next_session() -> None:
    world = two_links().adopt()
    world.run(2.05)
    world.alive = False
    world.run(0.05)
    world.links.stop(world.now)
    world.settle()
    assert world.links.deadline is None and not world.links.any_up
    assert [(link, up) for _, link, up in world.changes[2:]] == [(0, False), (1, False)]
    world.sizes.clear()
    world.run(10)
    assert world.sizes == []
    world.alive = True
    world.adopt(1)
    world.run(0.25)
    assert world.links.is_up(0) and world.links.is_up(1)


def test_pongs_after_stop_are_ignored() -> None:
    world = two_links()
    world.links.on_session(0, world.now)
    probes = world.links.take_probes()
    world.links.ping_all(world.now)
    world.links.stop(world.now)
    assert world.links.take_probes() == []
    for probe in probes:
        world.links.on_pong(probe.link, probe.time_ns, world.now)
    assert not world.links.any_up and world.links.deadline is None


# -- features used by knet -------------------------------------------------------------------------


def test_incoming_packets_speed_up_pings_on_down_link() -> None:
    world = LinksToPeer([replace(plan(0), ping_interval_ns=SECOND, pong_count=3)])
    world.links.resume(world.now)
    world.settle()
    world.run(0.01)
    for _ in range(50):
        world.links.ping_soon(0, world.now)
        world.links.ping_soon(7, world.now)
        world.run(0.01)
    assert world.changes == [(0.1002, 0, True)]
    assert [seconds for seconds, _, _ in world.sizes if seconds < 0.1001] == [0, 0.05, 0.1]


def test_ping_all_sends_one_heartbeat_per_link() -> None:
    world = two_links().adopt()
    world.run(0.5)
    world.links.ping_all(world.now)
    assert [(probe.link, probe.size) for probe in world.links.take_probes()] == [(0, 0), (1, 0)]


def test_pings_for_removed_link_are_dropped() -> None:
    world = two_links().adopt()
    world.run(1)
    world.links.ping_all(world.now)
    world.links.reconfigure([plan(1)], "passive")
    assert [probe.link for probe in world.links.take_probes()] == [1]


def test_mtu_rediscovery_starts_from_minimum() -> None:
    world = two_links().adopt()
    world.run(0.5)
    assert world.payloads() == (1_472, 1_472)
    world.links.restart_mtu_discovery(world.now)
    assert world.payloads() == (PAYLOAD_BYTES_MIN, PAYLOAD_BYTES_MIN)
    world.settle()
    world.run(0.01)
    assert world.payloads() == (1_472, 1_472)


# -- property tests --------------------------------------------------------------------------------


@settings(max_examples=examples(24))
@given(st.lists(st.tuples(st.integers(0, 2), st.booleans(), st.integers(1, 3_000)), max_size=30))
def test_link_state_converges_to_path_state(
    steps: list[tuple[int, bool, int]],
) -> None:
    world = LinksToPeer([plan(number) for number in range(3)], "active").adopt()
    for link, works, milliseconds in steps:
        world.paths[link].there = works
        world.run(milliseconds / 1_000)
    world.run(1)
    for link, path in world.paths.items():
        assert world.links.is_up(link) is path.there
    assert all(earlier[0] <= later[0] for earlier, later in pairwise(world.changes))


class LinksStateMachine(RuleBasedStateMachine):
    """A state machine that applies arbitrary network, peer and transport events to `Links`."""

    def __init__(self) -> None:
        super().__init__()
        paths = {
            0: Path(1_472, 1_472),
            1: Path(4_000, 8_972, delay_ns=5 * MS),
            2: Path(1_232, 1_232, delay_ns=250 * MS),
        }
        self.world = LinksToPeer([plan(0), plan(1, 3), plan(2, 0, 5)], "rr", paths=paths)
        self.has_session = False

    @rule(link=st.integers(0, 3))
    def adopt(self, link: int) -> None:
        self.world.adopt(link)
        self.has_session = True

    @rule()
    def lose(self) -> None:
        self.world.links.stop(self.world.now)
        self.world.settle()
        self.has_session = False

    @rule(link=st.integers(0, 2), there=st.booleans(), back=st.booleans())
    def change_way(self, link: int, there: bool, back: bool) -> None:
        self.world.paths[link].there, self.world.paths[link].back = there, back

    @rule(link=st.integers(0, 2), carries=st.sampled_from([300, 548, 1_280, 8_972]))
    def change_width(self, link: int, carries: int) -> None:
        self.world.paths[link].carries = carries

    @rule(link=st.integers(0, 2), limit=st.sampled_from([600, 1_232, 1_472, 8_972, 65_507]))
    def change_interface(self, link: int, limit: int) -> None:
        self.world.paths[link].limit = limit
        self.world.links.limit(link, limit, self.world.now)
        self.world.settle()

    @rule(alive=st.booleans())
    def peer(self, alive: bool) -> None:
        self.world.alive = alive

    @rule(link=st.integers(0, 3))
    def data(self, link: int) -> None:
        self.world.links.on_received(link, self.world.now)

    @rule(link=st.integers(0, 3), time_ns=st.integers(0, 2**64 - 1))
    def forge(self, link: int, time_ns: int) -> None:
        # An authenticated peer sends an unsolicited pong.
        before = self.world.links.unsolicited_pongs
        self.world.links.on_pong(link, time_ns, self.world.now)
        assert self.world.links.unsolicited_pongs == before + 1

    @rule(seconds=st.floats(0.001, 8))
    def time(self, seconds: float) -> None:
        self.world.run(seconds)

    @rule(seconds=st.floats(0.001, 20))
    def pause(self, seconds: float) -> None:
        self.world.pause_process(seconds)

    @invariant()
    def choices_are_sound(self) -> None:
        links = self.world.links
        chosen = links.chosen()
        assert chosen and all(links.is_up(link) is links.any_up for link in chosen)
        if len(chosen) > 1:
            assert all(row["degraded"] for row in links.status() if row["up"])
        assert links.any_up <= self.has_session
        if not self.has_session:
            assert links.deadline is None
        for row in links.status():
            latency, max_payload = row["latency_us"], row["max_payload"]
            assert isinstance(latency, int) and latency >= 0
            assert isinstance(max_payload, int) and PAYLOAD_BYTES_MIN <= max_payload <= 65_507


LinksStateMachine.TestCase.settings = settings(
    max_examples=examples(20), stateful_step_count=40, deadline=None
)
test_link_choice_is_valid_under_random_events = LinksStateMachine.TestCase
