"""Tests for link monitoring, link selection and peer failure detection."""

from dataclasses import replace
from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from tests.engine.net.links.paths import Path, World, plan
from tests.support.cases import examples
from unisono._base.errors import UsageError
from unisono._base.ids import MS, SECOND, Nanos
from unisono._engine.limits import (
    LINK_CHANGES_MAX,
    PINGS_OUTSTANDING_MAX,
    PONGS_NEEDED_MAX,
    PROBES_WAITING_MAX,
    SECURE_PAYLOAD_BYTES_MIN,
)
from unisono._engine.net.links.links import (
    SUSPECT_INTERVAL_NS,
    SUSPECT_PINGS,
    SUSPECT_STEP_NS,
    Links,
)


def two(mode: str = "passive", priorities: tuple[int, int] = (1, 1)) -> World:
    plans = [plan(number, priority) for number, priority in enumerate(priorities)]
    return World(plans, mode)


# -- up and down -----------------------------------------------------------------------------------


def test_new_links_are_idle_and_prefer_best_link() -> None:
    one = two()
    assert one.links.deadline is None and one.links.take_probes() == []
    assert one.links.chosen() == (0,) and not one.links.any_up
    assert one.links.numbers == (0, 1)


def test_session_link_is_up_at_once_and_others_after_two_pongs() -> None:
    one = two().adopt(0)
    assert one.links.is_up(0) and not one.links.is_up(1)
    one.run(1)
    assert [(link, up) for _, link, up in one.changes] == [(0, True), (1, True)]
    assert 0.1 < one.changes[1][0] < 0.11


def test_session_on_unknown_link_starts_all_links() -> None:
    one = two()
    one.links.on_session(7, one.now)
    one.settle()
    one.run(1)
    assert one.links.is_up(0) and one.links.is_up(1)


@pytest.mark.parametrize(("there", "back"), [(False, True), (True, False), (False, False)])
def test_link_goes_down_within_ping_timeout(there: bool, back: bool) -> None:
    one = two().adopt()
    one.run(2.05)
    one.paths[0].there, one.paths[0].back = there, back
    one.run(0.51)
    assert not one.links.is_up(0) and one.links.is_up(1)
    assert one.links.chosen() == (1,)
    assert 2.3 < one.changes[-1][0] <= 2.45


def test_link_with_data_but_no_pongs_is_one_way() -> None:
    one = two().adopt()
    one.run(2.05)
    one.paths[0].there = False
    for _ in range(20):
        one.links.heard(0, one.now)
        one.run(0.05)
    assert not one.links.is_up(0)
    assert one.links.status()[0]["one_way"] is True and one.links.status()[1]["one_way"] is False
    one.paths[0].there = True
    one.run(1)
    assert one.links.is_up(0) and one.links.status()[0]["one_way"] is False


def test_healed_link_is_reused_after_two_pongs() -> None:
    one = two().adopt()
    one.run(70)
    one.paths[0].there = False
    one.run(5)
    one.paths[0].there = True
    one.run(0.21)
    assert one.links.is_up(0) and one.links.chosen() == (0,)


def test_down_link_is_pinged_every_interval() -> None:
    one = two().adopt()
    one.run(70)
    one.paths[0].there = False
    one.run(1)
    one.sizes.clear()
    one.run(10)
    sizes = [size for _, link, size in one.sizes if link == 0]
    assert len(sizes) == 100 and set(sizes) == {53}


def test_half_loss_neither_raises_nor_drops_link() -> None:
    one = two()
    one.paths[1].lose = lambda count, _size: count % 2 == 0
    one.adopt(0)
    one.run(10)
    assert not one.links.is_up(1)
    one.links.on_session(1, one.now)
    one.run(10)
    assert one.links.is_up(1)


def test_flapping_doubles_required_pongs_up_to_limit() -> None:
    one = two()
    one.paths[0].there = False
    one.adopt(1)
    needed = []
    for _ in range(8):
        one.run(1)
        assert not one.links.is_up(0)
        one.paths[0].there = True
        one.sizes.clear()
        while not one.links.is_up(0):
            one.run(0.001)
        needed.append(len([size for _, link, size in one.sizes if link == 0 and size == 53]))
        one.paths[0].there = False
    assert needed == [2, 4, 8, 16, 32, PONGS_NEEDED_MAX, PONGS_NEEDED_MAX, PONGS_NEEDED_MAX]


def test_stable_minute_resets_flap_penalty() -> None:
    one = two().adopt(1)
    for _ in range(3):
        one.paths[0].there = True
        one.run(4)
        one.paths[0].there = False
        one.run(1)
    one.paths[0].there = True
    one.run(70)
    one.paths[0].there = False
    one.run(1)
    one.paths[0].there = True
    one.run(0.25)
    assert one.links.is_up(0)


def test_medium_uptime_keeps_flap_penalty() -> None:
    one = two().adopt(1)
    for seconds in (1, 30, 30):
        one.paths[0].there = True
        one.run(seconds)
        one.paths[0].there = False
        one.run(1)
    one.paths[0].there = True
    one.run(0.25)
    assert not one.links.is_up(0)
    one.run(0.25)
    assert one.links.is_up(0)


def test_process_pause_does_not_take_link_down() -> None:
    one = two().adopt()
    one.run(2.05)
    one.stand_still(5)
    one.run(1)
    assert one.links.is_up(0) and one.links.is_up(1) and len(one.changes) == 2


def test_peer_exit_during_pause_is_detected_afterwards() -> None:
    one = two().adopt()
    one.run(2.05)
    one.alive = False
    one.stand_still(5)
    one.run(0.45)
    assert not one.links.any_up


def test_pause_is_not_compensated_twice() -> None:
    one = two()
    one.paths[1].delay_ns = 10_000
    one.adopt()
    one.run(2.0001)
    one.alive = False
    one.stand_still(5, reads_first=True)
    one.run(0.45)
    assert not one.links.any_up


def test_link_recovers_after_latency_jump() -> None:
    one = two().adopt(1)
    one.run(70.05)
    one.paths[0].delay_ns = 250 * MS
    one.run(5)
    (down_at, _, _), (up_at, _, _) = one.changes[2:]
    assert 0.35 < down_at - 70.05 < 0.41 and 0.64 < up_at - 70.05 < 0.7


# -- link selection --------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("priorities", "best"), [((1, 1), 0), ((1, 2), 1), ((0, 1), 0), ((255, 0), 0), ((0, 2), 1)]
)
def test_passive_mode_prefers_priority_then_lowest_number(
    priorities: tuple[int, int], best: int
) -> None:
    one = two("passive", priorities)
    assert one.links.chosen() == (best,)
    one.adopt(1 - best)
    assert one.links.chosen() == (1 - best,)
    one.run(1)
    assert one.links.chosen() == (best,)


def test_active_mode_uses_all_up_links() -> None:
    one = two("active").adopt()
    assert one.links.chosen() == (0,)
    one.run(1)
    assert sorted(one.links.chosen()) == [0, 1]
    one.paths[0].back = False
    one.run(1)
    assert one.links.chosen() == (1,)


def test_round_robin_alternates_between_up_links() -> None:
    one = World([plan(number) for number in range(3)], "rr").adopt()
    one.run(1)
    turn = [one.links.chosen() for _ in range(6)]
    assert turn[:3] == turn[3:] and sorted(turn[:3]) == [(0,), (1,), (2,)]
    one.paths[1].there = False
    one.run(1)
    assert {one.links.chosen() for _ in range(6)} == {(0,), (2,)}


@pytest.mark.parametrize("mode", ["passive", "active", "rr"])
def test_best_link_is_used_if_none_is_up(mode: str) -> None:
    one = two(mode, (1, 9)).adopt()
    one.run(1)
    one.alive = False
    one.run(1)
    assert [one.links.chosen() for _ in range(2)] == [(1,)] * 2


def test_max_payload_is_minimum_over_links() -> None:
    paths = {0: Path(8_972, 8_972), 1: Path(1_472, 1_472)}
    one = World([plan(0), plan(1)], "active", paths=paths).adopt()
    one.run(1)
    assert one.links.max_payload([0]) == 8_972
    assert one.links.max_payload(one.links.chosen()) == 1_472
    assert one.links.max_payload([]) == one.links.max_payload([9]) == SECURE_PAYLOAD_BYTES_MIN


def test_no_links_yield_empty_choice() -> None:
    links = Links([], "passive", mtu_bytes=0, mtu_interval_ns=30 * SECOND, now=Nanos(0))
    links.on_session(0, Nanos(1))
    links.suspect(Nanos(1))
    assert links.chosen() == () and links.max_payload(links.chosen()) == SECURE_PAYLOAD_BYTES_MIN


def test_invalid_mode_or_link_count_is_rejected() -> None:
    with pytest.raises(UsageError):
        two("fastest")
    with pytest.raises(UsageError):
        World([plan(number) for number in range(9)])


# -- pings and pongs -------------------------------------------------------------------------------


def test_latency_is_smoothed_round_trip_time() -> None:
    one = two()
    one.paths[1].delay_ns = 3 * MS
    one.adopt()
    one.run(10)
    assert [row["latency_us"] for row in one.links.status()] == [200, 6_000]
    one.paths[0].delay_ns = 1 * MS
    one.run(0.3)
    first = one.links.status()[0]["latency_us"]
    assert isinstance(first, int) and 200 < first < 1_000
    one.run(20)
    assert one.links.status()[0]["latency_us"] in range(1_900, 2_001)


def test_unsolicited_pongs_are_only_counted() -> None:
    one = two().adopt(0)
    one.paths[0].there = one.paths[1].there = False
    one.run(0.1)
    probes = {}
    one.links.suspect(one.now)
    for probe in one.links.take_probes():
        probes[probe.link] = probe.time_ns
    one.links.on_pong(0, probes[1], one.now)
    one.links.on_pong(1, probes[0], one.now)
    one.links.on_pong(0, 12_345, one.now)
    one.links.on_pong(200, probes[0], one.now)
    assert one.links.unsolicited_pongs == 4
    one.links.on_pong(0, probes[0], one.now)
    one.links.on_pong(0, probes[0], one.now)
    assert one.links.unsolicited_pongs == 5
    one.links.heard(200, one.now)
    one.links.limit(200, 9_000, one.now)


def test_ping_timestamps_are_unique() -> None:
    one = World([plan(number) for number in range(8)])
    one.links.on_session(0, one.now)
    one.links.suspect(one.now)
    times = [probe.time_ns for probe in one.links.take_probes()]
    assert len(times) == 17 and times == sorted(set(times))


def test_outstanding_pings_are_bounded() -> None:
    one = two().adopt()
    one.alive = False
    one.run(100)
    losses = one.links.status()[0]["losses"]
    assert isinstance(losses, int) and 1_000 - PINGS_OUTSTANDING_MAX - 5 < losses <= 1_000


def test_undrained_probes_and_changes_are_bounded() -> None:
    one = two()
    for turn in range(500):
        one.links.on_session(turn % 2, one.now)
        one.links.stop(one.now)
        one.links.on_session(turn % 2, one.now)
        for _ in range(50):
            one.now = Nanos(one.now + 100 * MS)
            one.links.expire(one.now)
    assert len(one.links.take_probes()) <= PROBES_WAITING_MAX
    assert len(one.links.take_changes()) <= LINK_CHANGES_MAX


def test_mtu_check_accompanies_every_second_heartbeat() -> None:
    one = World([plan(0)], paths={0: Path(8_972, 8_972)}).adopt()
    one.run(1)
    one.sizes.clear()
    one.run(2.05)
    sizes = [size for _, _, size in one.sizes]
    assert sizes.count(53) == 20 and sizes.count(8_972) == 10 and len(sizes) == 30


def idle(paths: dict[int, Path] | None = None, *, yields: bool = False) -> World:
    """Return a link that has been idle for two seconds."""
    one = World([plan(0)], paths=paths, is_idle=True, yields=yields).adopt()
    one.run(2.05)
    one.sizes.clear()
    return one


def test_idle_link_pings_rarely_and_skips_mtu_checks() -> None:
    one = idle({0: Path(8_972, 8_972)})
    one.run(4)
    assert [size for _, _, size in one.sizes] == [53] * 10
    one.is_idle = False
    one.run(0.4)
    one.sizes.clear()
    one.run(1)
    sizes = [size for _, _, size in one.sizes]
    assert sizes.count(53) == 10 and sizes.count(8_972) == 5


@pytest.mark.parametrize(("there", "back"), [(False, True), (True, False), (False, False)])
def test_idle_link_failure_is_detected_after_next_heartbeat(there: bool, back: bool) -> None:
    one = idle()
    one.paths[0].there, one.paths[0].back = there, back
    one.run(0.71)
    assert not one.links.is_up(0) and len(one.changes) == 2


def test_lost_heartbeat_speeds_up_idle_pings() -> None:
    one = idle()
    stop = one.paths[0].pings + 1
    one.paths[0].lose = lambda count, _size: count in (stop, stop + 1)
    one.run(1.5)
    times = [time for time, _, _ in one.sizes]
    pauses = [round(1000 * (after - before)) for before, after in pairwise(times)]
    assert pauses[:2] == [100, 100] and max(pauses[2:]) == 400
    assert one.links.is_up(0) and len(one.changes) == 1


def test_reports_keep_idle_link_at_normal_ping_rate() -> None:
    one = idle()
    one.has_changed_report = True
    one.run(0.4)
    one.sizes.clear()
    one.run(1)
    assert len(one.sizes) == 10


def test_yielding_end_only_piggybacks_pings() -> None:
    one = idle(yields=True)
    one.run(0.2)
    for _ in range(10):
        ping = one.links.piggyback_ping(0, one.now)
        assert ping is not None
        assert one.links.piggyback_ping(0, one.now) is None  # still unanswered
        one.links.on_pong(0, ping.time_ns, one.now)
        assert one.links.piggyback_ping(0, one.now) is None  # the next ping is not due yet
        one.run(0.4)
    assert one.sizes == []
    one.run(0.1)
    assert len(one.sizes) == 1


def test_busy_down_or_unknown_link_does_not_piggyback() -> None:
    one = two()
    assert one.links.piggyback_ping(0, one.now) is one.links.piggyback_ping(7, one.now) is None
    one.adopt()
    one.run(2.05)
    assert one.links.piggyback_ping(0, one.now) is None


def test_timer_wakeups_do_not_exceed_ping_count() -> None:
    one = World([plan(number) for number in range(8)]).adopt()
    one.run(60)
    assert one.expired <= 60 * 10 * 8 + 8 * 4


def test_early_expire_does_nothing() -> None:
    one = two().adopt()
    deadline = one.links.deadline
    assert deadline is not None
    one.links.expire(Nanos(deadline - 1))
    assert one.links.take_probes() == [] and one.links.deadline == deadline


# -- failure detection -----------------------------------------------------------------------------


def is_gone(one: World) -> bool:
    return one.links.gone


def suspect(one: World) -> None:
    one.links.suspect(one.now)
    one.settle()


def test_dead_suspect_is_gone_after_40_ms() -> None:
    one = two().adopt()
    one.run(2.05)
    one.alive = False
    one.sizes.clear()
    suspect(one)
    one.run(0.0399)
    assert not is_gone(one)
    one.run(0.0002)
    assert is_gone(one)
    assert [link for _, link, size in one.sizes if size == 53].count(1) >= SUSPECT_PINGS
    one.run(10)
    assert is_gone(one)


def test_live_suspect_is_cleared_in_one_round() -> None:
    one = two().adopt()
    one.run(2.05)
    one.sizes.clear()
    suspect(one)
    one.run(0.095)
    assert not is_gone(one) and len(one.sizes) <= 6


def test_one_working_link_clears_suspect() -> None:
    one = two().adopt()
    one.run(2.05)
    one.paths[0].back = False
    for _ in range(20):
        suspect(one)
        one.run(0.05)
        assert not is_gone(one)


def test_late_packet_triggers_second_probe_round() -> None:
    one = two().adopt()
    one.run(2.05)
    one.alive = False
    suspect(one)
    one.links.heard(0, Nanos(one.now + MS))
    one.run(0.079)
    assert not is_gone(one)
    one.run(0.002)
    assert is_gone(one)


def test_pong_to_earlier_ping_does_not_clear_suspect() -> None:
    one = World([plan(0)], paths={0: Path(delay_ns=20 * MS)}).adopt()
    one.run(2.005)
    one.alive = False
    suspect(one)
    one.run(0.078)
    assert not is_gone(one)
    one.run(0.004)
    assert is_gone(one)


def test_suspect_that_keeps_sending_data_is_not_gone() -> None:
    one = two().adopt()
    one.run(2.05)
    one.paths[0].there = one.paths[1].there = False
    for _ in range(100):
        suspect(one)
        one.links.heard(0, one.now)
        one.run(0.02)
        assert not is_gone(one)


def test_process_pause_triggers_second_probe_round() -> None:
    one = two().adopt()
    one.run(2.05)
    one.alive = False
    suspect(one)
    one.run(0.035)
    one.alive = True
    one.stand_still(0.1)
    assert not is_gone(one)
    one.run(0.001)
    assert not is_gone(one)
    one.run(1)
    assert not is_gone(one)


def test_hints_are_rate_limited() -> None:
    one = two().adopt()
    one.run(2.05)
    one.sizes.clear()
    for _ in range(1_000):
        suspect(one)
        one.run(0.001)
    bursts = 1_000 * MS // SUSPECT_INTERVAL_NS
    assert len(one.sizes) <= 2 * (bursts + 15 + 1)


def test_authentic_packet_clears_gone_flag() -> None:
    one = two().adopt()
    one.run(0.05)
    one.alive = False
    suspect(one)
    one.run((SUSPECT_PINGS * SUSPECT_STEP_NS + MS) / SECOND)
    assert is_gone(one)
    one.links.heard(1, one.now)
    assert not is_gone(one)


def test_hint_without_session_is_ignored() -> None:
    one = two()
    suspect(one)
    assert one.links.deadline is None and one.sizes == []


def test_stop_takes_links_down_until_next_session() -> None:
    one = two().adopt()
    one.run(2.05)
    one.alive = False
    suspect(one)
    one.run(0.05)
    one.links.stop(one.now)
    one.settle()
    assert one.links.deadline is None and not one.links.any_up and not one.links.gone
    assert [(link, up) for _, link, up in one.changes[2:]] == [(0, False), (1, False)]
    one.sizes.clear()
    one.run(10)
    assert one.sizes == []
    one.alive = True
    one.adopt(1)
    one.run(0.25)
    assert one.links.is_up(0) and one.links.is_up(1)


def test_pongs_after_stop_are_ignored() -> None:
    one = two()
    one.links.on_session(0, one.now)
    probes = one.links.take_probes()
    one.links.suspect(one.now)
    one.links.stop(one.now)
    assert one.links.take_probes() == []
    for probe in probes:
        one.links.on_pong(probe.link, probe.time_ns, one.now)
    assert not one.links.any_up and one.links.deadline is None


# -- features used by knet -------------------------------------------------------------------------


def test_incoming_packets_speed_up_pings_on_down_link() -> None:
    one = World([replace(plan(0), ping_interval_ns=SECOND, pong_count=3)])
    one.links.resume(one.now)
    one.settle()
    one.run(0.01)
    for _ in range(50):
        one.links.ping_soon(0, one.now)
        one.links.ping_soon(7, one.now)
        one.run(0.01)
    assert one.changes == [(0.1002, 0, True)]
    assert [seconds for seconds, _, _ in one.sizes if seconds < 0.1001] == [0, 0.05, 0.1]


def test_ping_all_sends_one_heartbeat_per_link() -> None:
    one = two().adopt()
    one.run(0.5)
    one.links.ping_all(one.now)
    assert [(probe.link, probe.size) for probe in one.links.take_probes()] == [(0, 0), (1, 0)]


def test_pings_for_removed_link_are_dropped() -> None:
    one = two().adopt()
    one.run(1)
    one.links.ping_all(one.now)
    one.links.reconfigure([plan(1)], "passive")
    assert [probe.link for probe in one.links.take_probes()] == [1]


def test_mtu_rediscovery_starts_from_minimum() -> None:
    one = two().adopt()
    one.run(0.5)
    assert one.payloads() == (1_472, 1_472)
    one.links.restart_mtu_discovery(one.now)
    assert one.payloads() == (SECURE_PAYLOAD_BYTES_MIN, SECURE_PAYLOAD_BYTES_MIN)
    one.settle()
    one.run(0.01)
    assert one.payloads() == (1_472, 1_472)


# -- property tests --------------------------------------------------------------------------------


@given(st.lists(st.tuples(st.integers(0, 2), st.booleans(), st.integers(1, 3_000)), max_size=30))
def test_link_state_converges_to_path_state(
    steps: list[tuple[int, bool, int]],
) -> None:
    one = World([plan(number) for number in range(3)], "active").adopt()
    for link, works, milliseconds in steps:
        one.paths[link].there = works
        one.run(milliseconds / 1_000)
    normalized = 0.1 * PONGS_NEEDED_MAX + 1
    one.run(normalized)
    for link, path in one.paths.items():
        assert one.links.is_up(link) is path.there
    assert all(earlier[0] <= later[0] for earlier, later in pairwise(one.changes))


class LinksLife(RuleBasedStateMachine):
    """A state machine that applies arbitrary network, peer and transport events to `Links`."""

    def __init__(self) -> None:
        super().__init__()
        paths = {
            0: Path(1_472, 1_472),
            1: Path(4_000, 8_972, delay_ns=5 * MS),
            2: Path(1_232, 1_232, delay_ns=250 * MS),
        }
        self.world = World([plan(0), plan(1, 3), plan(2, 0, 5)], "rr", paths=paths)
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

    @rule(link=st.integers(0, 2), carries=st.sampled_from([1_200, 1_280, 1_472, 8_972]))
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

    @rule()
    def hint(self) -> None:
        suspect(self.world)

    @rule(link=st.integers(0, 3))
    def data(self, link: int) -> None:
        self.world.links.heard(link, self.world.now)

    @rule(link=st.integers(0, 3), time_ns=st.integers(0, 2**64 - 1))
    def forge(self, link: int, time_ns: int) -> None:
        # An authenticated peer sends an unsolicited pong.
        before = self.world.links.unsolicited_pongs
        self.world.links.on_pong(link, time_ns, self.world.now)
        assert self.world.links.unsolicited_pongs == before + 1

    @rule(seconds=st.floats(0.001, 20))
    def time(self, seconds: float) -> None:
        self.world.run(seconds)

    @rule(seconds=st.floats(0.001, 20))
    def pause(self, seconds: float) -> None:
        self.world.stand_still(seconds)

    @invariant()
    def choices_are_sound(self) -> None:
        links = self.world.links
        chosen = links.chosen()
        assert len(chosen) == 1 and links.is_up(chosen[0]) is links.any_up
        assert links.any_up <= self.has_session
        assert not links.gone or self.has_session
        if not self.has_session:
            assert links.deadline is None
        for row in links.status():
            latency, max_payload = row["latency_us"], row["max_payload"]
            assert isinstance(latency, int) and latency >= 0
            assert isinstance(max_payload, int) and 600 <= max_payload <= 65_507


LinksLife.TestCase.settings = settings(
    max_examples=examples(60), stateful_step_count=40, deadline=None
)
test_link_choice_is_valid_under_random_events = LinksLife.TestCase
