"""Tests for path MTU discovery and black hole detection."""

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.engine.net.links.paths import Path, World, plan
from tests.support.cases import examples, in_one_test
from unisono._base.ids import MS, SECOND, Nanos
from unisono._base.limits import UDP_PAYLOAD_BYTES_MAX
from unisono._engine.limits import SECURE_PAYLOAD_BYTES_FLOOR, SECURE_PAYLOAD_BYTES_MIN
from unisono._engine.net.links.path_mtu import STEP_BYTES, PathMtu


def make_world(path: Path, mtu_bytes: int = 0) -> World:
    return World([plan(0)], mtu_bytes=mtu_bytes, paths={0: path}).adopt()


@in_one_test("limit", [1_472, 1_452, 8_972, 1_232, UDP_PAYLOAD_BYTES_MAX])
def test_interface_limit_is_found_in_one_round_trip(
    limit: int,
) -> None:
    world = make_world(Path(carries=limit, limit=limit))
    assert world.payloads() == (SECURE_PAYLOAD_BYTES_MIN,)
    world.run(0.001)
    assert world.payloads() == (limit,)


@in_one_test("carries", [1_472, 1_452, 1_232, 1_200, 4_000, 8_971])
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
    world = World([plan(0)], paths={0: path}, is_idle=True).adopt()
    world.run(0.001)
    assert world.payloads() == (8_972,)
    path.carries = 1_472
    world.run(1)
    assert world.payloads()[0] <= 1_472


def test_previous_size_is_retried_first_after_lost_checks() -> None:
    path = Path(carries=1_472, limit=8_972)
    world = make_world(path)
    world.run(20)
    (found,) = world.payloads()
    lost: list[int] = []

    def lose(count: int, size: int) -> bool:
        if size == found and len(lost) < 2:
            lost.append(count)
        return count in lost

    path.lose = lose
    world.payloads_seen.clear()
    world.run(1)
    assert len(lost) == 2 and world.payloads_seen == {(found,), (SECURE_PAYLOAD_BYTES_MIN,)}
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
    assert world.payloads_seen == {(1_472,)} and 40 < len(validator) < 60


def test_path_below_minimum_keeps_link_up() -> None:
    world = make_world(Path(carries=1_100, limit=1_472))
    world.run(90)
    assert world.payloads() == (SECURE_PAYLOAD_BYTES_MIN,) and world.links.is_up(0)
    assert len([size for _, _, size in world.sizes if size > 100]) < 60


def test_fixed_mtu_is_never_probed() -> None:
    world = make_world(Path(carries=1_472, limit=1_472), mtu_bytes=1_400)
    world.run(60)
    assert world.payloads() == (1_352,)
    assert {size for _, _, size in world.sizes} == {53}


def test_fixed_mtu_is_capped_by_interface() -> None:
    world = make_world(Path(limit=1_452), mtu_bytes=9_000)
    assert world.payloads() == (1_452,)


def test_small_interface_limit_is_clamped() -> None:
    max_payload = PathMtu(mtu_bytes=0, interval_ns=30 * SECOND, wait_ns=100 * MS)
    max_payload.limit(700, Nanos(0))
    assert max_payload.max_payload == 700
    max_payload.limit(5, Nanos(0))
    assert max_payload.max_payload == SECURE_PAYLOAD_BYTES_FLOOR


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


def test_link_down_resets_payload_to_minimum() -> None:
    path = Path()
    world = make_world(path)
    world.run(1)
    path.there = False
    world.run(1)
    assert world.payloads() == (SECURE_PAYLOAD_BYTES_MIN,)
    path.there = True
    world.run(1)
    assert world.payloads() == (1_472,)


def test_no_probe_without_interface_limit() -> None:
    max_payload = PathMtu(mtu_bytes=0, interval_ns=30 * SECOND, wait_ns=100 * MS)
    max_payload.start(Nanos(5))
    assert max_payload.deadline is None and max_payload.probe(Nanos(5)) == 0


def test_size_is_not_ruled_out_while_heartbeats_fail_too() -> None:
    max_payload = PathMtu(mtu_bytes=0, interval_ns=30 * SECOND, wait_ns=100 * MS)
    max_payload.limit(8_972, Nanos(0))
    max_payload.start(Nanos(0))
    sent = [max_payload.probe(Nanos(step * 100 * MS)) for step in range(10)]
    assert sent == [8_972] * 3 + [0] * 7
    max_payload.answered(8_972, Nanos(2 * SECOND))
    assert max_payload.max_payload == 8_972


def test_size_is_not_ruled_out_by_reordered_heartbeat() -> None:
    max_payload = PathMtu(mtu_bytes=0, interval_ns=30 * SECOND, wait_ns=100 * MS)
    max_payload.limit(8_972, Nanos(0))
    max_payload.start(Nanos(0))
    for step in range(3):
        max_payload.probe(Nanos(step * 100 * MS))
    max_payload.on_heartbeat_answered(Nanos(201 * MS), Nanos(202 * MS))
    assert max_payload.probe(Nanos(202 * MS)) == 0
    max_payload.on_heartbeat_answered(Nanos(251 * MS), Nanos(252 * MS))
    assert SECURE_PAYLOAD_BYTES_MIN < max_payload.probe(Nanos(252 * MS)) < 8_972


def test_size_is_not_ruled_out_by_long_round_trip() -> None:
    world = make_world(Path(carries=8_972, limit=8_972, delay_ns=150 * MS))
    world.run(1)
    assert world.payloads() == (8_972,)
    world.run(60)
    assert world.payloads() == (8_972,) and world.changes == [(0.0, 0, True)]


@settings(max_examples=examples(24))
@given(
    carries=st.integers(SECURE_PAYLOAD_BYTES_MIN, 9_000),
    limit=st.integers(SECURE_PAYLOAD_BYTES_MIN, 9_000),
    loss=st.integers(0, 12),
)
def test_payload_never_exceeds_path_under_loss(carries: int, limit: int, loss: int) -> None:
    path = Path(carries=carries, limit=limit, lose=lambda count, _size: count * 7 % 97 < loss)
    world = make_world(path)
    for _ in range(7):
        world.run(5)
        assert SECURE_PAYLOAD_BYTES_MIN <= world.payloads()[0] <= min(carries, limit)
    if not loss:
        assert world.payloads()[0] > min(carries, limit) - STEP_BYTES
