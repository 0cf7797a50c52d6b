"""Tests for moving traffic off a degraded link."""

from dataclasses import replace
from random import Random

import pytest

from tests.engine.net.links.paths import LinksToPeer, Path, plan
from tests.support.cases import in_one_test
from unisono._base.ids import MS, SECOND, NodeId
from unisono._base.log_events import LogEvent
from unisono.engine.diagnosis.history import History, Subject
from unisono.engine.diagnosis.observer import LinkWatch
from unisono.engine.incidents import Kind
from unisono.engine.net.links.events import Transmit

MODES = ["passive", "active", "rr"]


def two_links(mode: str = "passive") -> LinksToPeer:
    """Return two links that are up, with knet's slow heartbeats."""
    slow = [
        replace(plan(number), ping_interval_ns=750 * MS, ping_timeout_ns=1_500 * MS)
        for number in range(2)
    ]
    world = LinksToPeer(slow, mode).adopt()
    world.run_with_extra_pings(2)
    return world


def in_use(world: LinksToPeer) -> set[int]:
    return {link for _ in range(2) for link in world.links.chosen()}


def drop(path: Path, share: float, seed: int = 0) -> None:
    random = Random(seed)
    path.lose = lambda _count, _size: random.random() < share


@in_one_test("mode", MODES)
def test_traffic_leaves_dead_link_long_before_its_timeout(mode: str) -> None:
    world = two_links(mode)
    world.paths[0].there = False
    world.run_with_extra_pings(0.1)
    assert world.links.is_up(0) and in_use(world) == {1}
    assert [(row["degraded"], row["is_active"]) for row in world.links.status()] == [
        (True, False),
        (False, True),
    ]


@in_one_test("was_delivered", [False, True])
def test_last_unicast_is_resent_if_it_may_be_lost(was_delivered: bool) -> None:
    world = two_links()
    world.links.last_unicast = world.now, [b"token"]
    world.run_with_extra_pings(0.2 if was_delivered else 0)
    world.paths[0].there = False
    world.run_with_extra_pings(3)
    assert world.resent == ([] if was_delivered else [Transmit(((2, 1),), [b"token"])])
    assert world.events() == [(LogEvent.LINK_DEGRADED, 0), (LogEvent.LINK_SWITCHED, 1)]


def test_hold_down_time_doubles_after_each_relapse() -> None:
    world = two_links()
    waits = []
    for _ in range(3):
        world.paths[0].there = False
        world.run_with_extra_pings(2)
        world.paths[0].there = True
        healed = world.seconds
        while in_use(world) != {0}:
            world.run_with_extra_pings(0.1)
        waits.append(world.seconds - healed)
    assert 5 < waits[0] < 10 < waits[1] < 20 < waits[2] < 40


@pytest.mark.long
@in_one_test("mode", MODES)
def test_lossy_link_is_avoided_until_it_heals(mode: str) -> None:
    world = two_links(mode)
    usual = in_use(world)
    drop(world.paths[0], 0.15)
    world.run_with_extra_pings(30)
    assert in_use(world) == {1} and 8 <= world.links.status()[0]["loss_percent"] <= 25
    drop(world.paths[0], 0)
    world.run_with_extra_pings(20)
    assert in_use(world) == usual
    verdicts = [event for event, _ in world.events() if event is not LogEvent.LINK_SWITCHED]
    assert verdicts == [LogEvent.LINK_DEGRADED, LogEvent.LINK_RECOVERED]


@in_one_test(("delay_ms", "expected"), [(5, 0), (15, 1), (80, 1), (1_000, 1)])
def test_only_much_higher_latency_overrides_priority(delay_ms: int, expected: int) -> None:
    world = two_links()
    world.paths[0].delay_ns = delay_ms * MS
    world.run_with_extra_pings(20)
    assert in_use(world) == {expected}
    assert world.events().count((LogEvent.LINK_SWITCHED, 0)) == 0


def test_equally_slow_links_are_not_degraded() -> None:
    world = two_links()
    world.paths[0].delay_ns = world.paths[1].delay_ns = 100 * MS
    world.run_with_extra_pings(10)
    assert world.logs == []


def test_slight_loss_moves_no_traffic() -> None:
    world = two_links()
    for number, path in world.paths.items():
        drop(path, 0.01, seed=number)
    world.run_with_extra_pings(60)
    assert world.logs == []


@in_one_test(
    ("mode", "loss", "delay_ms"), [("passive", 0.3, 0), ("rr", 0.3, 0), ("passive", 0, 150)]
)
def test_frames_are_duplicated_if_all_links_are_degraded(
    mode: str, loss: float, delay_ms: int
) -> None:
    world = two_links(mode)
    drop(world.paths[0], 0.1)
    drop(world.paths[1], loss, seed=1)
    world.paths[1].delay_ns += delay_ms * MS
    world.run_with_extra_pings(10)
    assert world.links.chosen() == (0, 1)


def test_traffic_leaves_shrunken_path_until_new_size_has_held() -> None:
    world = two_links()
    world.paths[0].carries = 1_000
    world.run_with_extra_pings(1)
    assert world.links.chosen() == (1,)
    world.run_with_extra_pings(8)
    assert world.links.chosen() == (0,)


def test_new_link_is_not_used_before_it_has_carried_a_probe() -> None:
    world = LinksToPeer([plan(0), plan(1)], paths={0: Path(carries=400), 1: Path()}).adopt(1)
    while not world.links.is_up(0):
        world.run(0.01)
    assert world.links.chosen() == (1,)


def test_flapping_link_takes_over_when_the_other_dies() -> None:
    world = LinksToPeer([plan(0), plan(1)]).adopt()
    for _ in range(5):
        world.run(4)
        world.paths[0].there = False
        world.run(1)
        world.paths[0].there = True
    world.paths[1].there = False
    world.run(0.4)
    assert world.links.is_up(0) and world.links.chosen() == (0,)


def test_unusable_link_does_not_vouch_for_the_peer() -> None:
    """Its pongs would hide the loss on the link in use from the health monitor."""
    world = two_links()
    world.paths[0].carries = 400
    world.run_with_extra_pings(3)
    answered: set[int] = set()
    world.links.on_answer = lambda link, _sent, _now: answered.add(link)
    world.run_with_extra_pings(1)
    assert answered == {1}


@in_one_test("mode", MODES)
def test_degraded_link_is_used_when_the_other_dies(mode: str) -> None:
    world = two_links(mode)
    world.paths[0].delay_ns = 20 * MS
    world.run_with_extra_pings(3)
    assert in_use(world) == {1}
    world.paths[1].there = False
    world.run_with_extra_pings(0.3)
    assert 0 in in_use(world)


def test_only_link_is_kept_despite_loss() -> None:
    world = LinksToPeer([replace(plan(0), ping_timeout_ns=2 * SECOND)]).adopt()
    drop(world.paths[0], 0.2)
    world.run(15)
    (row,) = world.links.status()
    assert row["degraded"] and row["is_active"]


def test_outage_counts_as_loss_only_while_it_lasts() -> None:
    world = LinksToPeer([plan(0)]).adopt()
    world.run(2)
    world.alive = False
    world.run(3)
    assert world.links.status()[0]["loss_percent"] == 100
    world.alive = True
    world.run(1)
    assert world.links.status()[0]["loss_percent"] == 0


def test_link_to_an_absent_peer_does_not_look_free_of_loss() -> None:
    assert LinksToPeer([plan(0)]).links.status()[0]["loss_percent"] == 100


def test_outage_shorter_than_the_timeout_does_not_make_a_link_lossy() -> None:
    world = LinksToPeer([replace(plan(0), ping_timeout_ns=2 * SECOND)]).adopt()
    for is_alive in (True, False, True):
        world.alive = is_alive
        world.run_with_extra_pings(1)
    assert world.links.status()[0]["loss_percent"] == 0 and world.logs == []


@in_one_test("kind", [Kind.LOSS, Kind.LATENCY])
def test_diagnosis_records_a_mild_fault_that_moves_the_traffic(kind: Kind) -> None:
    world, history = two_links(), History()
    watch, path = LinkWatch(history), world.paths[0]

    def ongoing_after(seconds: int) -> list[Subject]:
        for _ in range(seconds):
            world.run_with_extra_pings(1)
            links = world.links.status()
            watch.update({"peers": [{"node": NodeId(2), "links": links, "frames": {}}]}, world.now)
        return [incident.subject for incident in history if incident.end is None]

    if kind is Kind.LOSS:
        path.lose = lambda _count, _size: world.now % (1_600 * MS) < 100 * MS
    else:
        path.delay_ns = 15 * MS
    assert Subject(kind, 2, 0) in ongoing_after(12) and in_use(world) == {1}
    drop(path, 0)
    path.delay_ns = world.paths[1].delay_ns
    assert Subject(kind, 2, 0) not in ongoing_after(20) and in_use(world) == {0}
