"""Tests for path MTU discovery and black hole detection."""

from dataclasses import replace
from random import Random

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.engine.net.links.paths import LinksToPeer, Path, plan
from tests.support.cases import examples, in_one_test
from unisono._base.ids import MS, SECOND
from unisono._base.limits import UDP_PAYLOAD_BYTES_MAX
from unisono._base.log_events import LogEvent
from unisono.engine.limits import PAYLOAD_BYTES_BASE, PAYLOAD_BYTES_MIN
from unisono.engine.net.links.path_mtu import PROBE_ATTEMPTS, STEP_BYTES


def make_world(path: Path, mtu_bytes: int = 0) -> LinksToPeer:
    return LinksToPeer([plan(0)], mtu_bytes=mtu_bytes, paths={0: path}).adopt()


@in_one_test("limit", [1_472, 1_452, 8_972, 1_232, UDP_PAYLOAD_BYTES_MAX])
def test_interface_limit_is_found_in_one_round_trip(
    limit: int,
) -> None:
    world = make_world(Path(carries=limit, limit=limit))
    assert world.payloads() == (PAYLOAD_BYTES_MIN,)
    world.run(0.001)
    assert world.payloads() == (limit,)


@in_one_test("carries", [1_472, 1_232, 1_096, 548, 512, 4_000, 8_971])
def test_narrower_path_is_found_by_bisection(
    carries: int,
) -> None:
    world = make_world(Path(carries=carries, limit=8_972))
    world.run(8)
    assert carries - STEP_BYTES < world.payloads()[0] <= carries
    assert world.links.is_up(0) and world.changes == [(0.0, 0, True)]


def test_growth_is_probed_once_per_interval() -> None:
    world = make_world(Path(carries=1_472, limit=8_972))
    world.run(20)
    world.sizes.clear()
    world.run(30)
    larger = [size for _, _, size in world.sizes if size > 1_472]
    assert len(larger) == 6 and set(larger) == {8_972, world.payloads()[0] + STEP_BYTES}


def test_path_growth_is_found_at_next_interval() -> None:
    path = Path(carries=1_472, limit=8_972)
    world = make_world(path)
    world.run(20)
    path.carries = 5_000
    world.run(40)
    assert 5_000 - STEP_BYTES < world.payloads()[0] <= 5_000


def test_black_hole_falls_back_to_minimum_and_searches_again() -> None:
    path = Path(carries=8_972, limit=8_972)
    world = make_world(path)
    world.run(5)
    assert world.payloads() == (8_972,)
    path.carries = 1_472
    world.run(0.7)
    assert world.payloads()[0] <= 1_472
    world.run(8)
    assert 1_472 - STEP_BYTES < world.payloads()[0] <= 1_472
    assert world.changes == [(0.0, 0, True)]


def test_unconfirmed_size_is_rechecked_on_idle_link() -> None:
    path = Path(carries=8_972, limit=8_972)
    world = LinksToPeer([plan(0)], paths={0: path}, is_idle=True).adopt()
    world.run(0.001)
    assert world.payloads() == (8_972,)
    path.carries = 1_472
    world.run(1)
    assert world.payloads()[0] <= 1_472


def test_black_hole_is_found_soon_after_idle_link_becomes_busy() -> None:
    """knet pings a peer only every five seconds in a cluster of 30 nodes."""
    rare = replace(plan(0), ping_interval_ns=5 * SECOND, ping_timeout_ns=10 * SECOND)
    world = LinksToPeer([rare], is_idle=True).adopt()
    world.run(10.1)
    world.paths[0].carries = 1_000
    world.is_idle = False
    world.run(1.5)
    assert world.payloads()[0] <= 1_000


def test_previous_size_is_retried_first_after_lost_checks() -> None:
    path = Path(carries=1_472, limit=8_972)
    world = make_world(path)
    world.run(20)
    (found,) = world.payloads()
    lost: list[int] = []

    def lose(count: int, size: int) -> bool:
        if size == found and len(lost) < PROBE_ATTEMPTS:
            lost.append(count)
        return count in lost

    path.lose = lose
    world.payloads_seen.clear()
    world.run(1)
    assert world.payloads_seen == {(found,), (PAYLOAD_BYTES_MIN,)} and len(world.logs) == 1
    assert world.payloads() == (found,)


def test_occasional_lost_check_keeps_size() -> None:
    path = Path()
    world = make_world(path)
    world.run(1)
    validator: list[int] = []

    def lose(count: int, size: int) -> bool:
        if size > 53:
            validator.append(count)
        return size > 53 and len(validator) % 2 == 0

    path.lose = lose
    world.payloads_seen.clear()
    world.run(10)
    assert world.payloads_seen == {(1_472,)} and 80 < len(validator) < 120


@in_one_test("carries", [1_472, 1_232, 1_096, 548])
def test_black_hole_is_found_quickly_despite_slow_heartbeats(carries: int) -> None:
    path = Path(carries=8_972, limit=8_972)
    slow = replace(plan(0), ping_interval_ns=5 * SECOND, ping_timeout_ns=10 * SECOND)
    world = LinksToPeer([slow], paths={0: path}).adopt()

    def send_for(seconds: float) -> None:
        for _ in range(round(seconds * 20)):
            world.links.frames_sent += 10
            world.run(0.05)

    send_for(6)
    path.carries = carries
    send_for(0.6)
    assert 0.85 * carries < world.payloads()[0] <= carries
    send_for(3)
    assert world.events() == [(LogEvent.PATH_MTU_LOWERED, 0)]
    path.carries = 8_972
    send_for(31)
    assert world.payloads() == (8_972,) and world.events()[1:] == [(LogEvent.PATH_MTU_RAISED, 0)]


def test_heavy_loss_is_not_mistaken_for_a_narrow_path() -> None:
    random = Random(1)
    path = Path(lose=lambda _count, _size: random.random() < 0.4)
    world = LinksToPeer([replace(plan(0), ping_timeout_ns=5 * SECOND)], paths={0: path}).adopt()
    world.run(5)
    world.payloads_seen.clear()
    world.run(60)
    assert world.payloads_seen == {(1_472,)}


def test_new_link_never_exceeds_a_narrow_path() -> None:
    world = make_world(Path(carries=548))
    world.run(40)
    assert max(world.payloads_seen) <= (548,)


@in_one_test("after", [0, 5])
def test_link_below_minimum_is_down_until_repaired(after: int) -> None:
    path = Path()
    world = make_world(path) if after else LinksToPeer([plan(0)], paths={0: path})
    world.run(after)
    path.carries = PAYLOAD_BYTES_MIN - 1
    world.adopt().run(1.5)
    assert world.links.is_too_narrow and not world.links.any_up
    world.adopt().run(30)
    assert [up for _, _, up in world.changes] == [True, False]
    assert world.events() == [(LogEvent.LINK_TOO_NARROW, 0)]
    path.carries = 1_472
    world.run(1.5)
    assert world.links.any_up and not world.links.is_too_narrow and world.payloads() == (1_472,)


def test_peer_is_not_too_narrow_if_another_link_works_or_it_is_silent() -> None:
    world = LinksToPeer([plan(0), plan(1)], paths={0: Path(carries=300), 1: Path()}).adopt()
    world.run(2)
    assert world.links.chosen() == (1,) and not world.links.is_too_narrow
    world.alive = False
    world.run(2)
    assert not world.links.is_too_narrow


@in_one_test(("carries", "expected"), [(1_472, 1_152), (960, 960)])
def test_configured_mtu_is_an_upper_bound(carries: int, expected: int) -> None:
    world = make_world(Path(carries=carries), mtu_bytes=1_200)
    world.run(60)
    assert world.payloads() == (expected,)
    assert max(size for _, _, size in world.sizes) == 1_152


def test_configured_mtu_is_capped_by_interface() -> None:
    world = make_world(Path(limit=1_452), mtu_bytes=9_000)
    world.run(1)
    assert world.payloads() == (1_452,)


@in_one_test(("limit", "expected"), [(700, 700), (5, PAYLOAD_BYTES_MIN)])
def test_small_interface_limit_is_clamped(limit: int, expected: int) -> None:
    world = make_world(Path())
    world.run(1)
    world.links.limit(0, limit, world.now)
    assert world.payloads() == (expected,)


def test_interface_shrink_applies_at_once_and_growth_is_probed() -> None:
    path = Path(carries=8_972, limit=8_972)
    world = make_world(path)
    world.run(1)
    world.links.limit(0, 1_472, world.now)
    assert world.payloads() == (1_472,)
    world.links.limit(0, 8_972, world.now)
    world.settle()
    world.run(0.001)
    assert world.payloads() == (8_972,)


def test_unchanged_limit_triggers_no_probe() -> None:
    world = make_world(Path())
    world.run(1)
    sent = len(world.sizes)
    world.links.limit(0, 1_472, world.now)
    world.settle()
    assert len(world.sizes) == sent


def test_link_down_resets_payload_to_base() -> None:
    path = Path()
    world = make_world(path)
    world.run(1)
    path.there = False
    world.run(1)
    assert world.payloads() == (PAYLOAD_BYTES_BASE,)
    path.there = True
    world.run(1)
    assert world.payloads() == (1_472,)


def test_size_is_not_ruled_out_while_heartbeats_fail_too() -> None:
    patient = replace(plan(0), ping_timeout_ns=5 * SECOND)
    world = LinksToPeer([patient]).adopt()
    world.run(1)
    world.payloads_seen.clear()
    world.alive = False
    world.run(3)
    world.alive = True
    world.run(3)
    assert world.payloads_seen == {(1_472,)}


def test_size_is_not_ruled_out_by_reordered_heartbeat() -> None:
    path = Path()

    def delay_large_packets(_count: int, size: int) -> bool:
        path.delay_ns = 20 * MS if size > 53 else MS
        return False

    path.lose = delay_large_packets
    world = make_world(path)
    world.run(1)
    world.sizes.clear()
    world.run(2)
    assert [size for _, _, size in world.sizes if size > 53] == [1_472] * 10


def test_size_is_not_ruled_out_by_long_round_trip() -> None:
    world = make_world(Path(carries=8_972, limit=8_972, delay_ns=150 * MS))
    world.run(1)
    assert world.payloads() == (8_972,)
    world.run(60)
    assert world.payloads() == (8_972,) and world.changes == [(0.0, 0, True)]


@settings(max_examples=examples(24))
@given(
    carries=st.integers(PAYLOAD_BYTES_MIN, 9_000),
    limit=st.integers(PAYLOAD_BYTES_MIN, 9_000),
    loss=st.integers(0, 12),
)
def test_payload_never_exceeds_path_under_loss(carries: int, limit: int, loss: int) -> None:
    path = Path(carries=carries, limit=limit, lose=lambda count, _size: count * 7 % 97 < loss)
    world = make_world(path)
    for _ in range(7):
        world.run(5)
        assert PAYLOAD_BYTES_MIN <= world.payloads()[0] <= min(carries, limit)
    if not loss:
        assert world.payloads()[0] > min(carries, limit) - STEP_BYTES
