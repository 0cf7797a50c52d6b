"""Path MTU: the largest payload that arrives, found soon, and given up when it arrives no more."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.engine.net.links.paths import Path, World, plan
from tests.support.cases import in_one_test
from unisono._base.ids import MS, SECOND, Nanos
from unisono._base.limits import UDP_PAYLOAD_BYTES_MAX
from unisono._engine.limits import SECURE_PAYLOAD_BYTES_LEAST, SECURE_PAYLOAD_BYTES_MIN
from unisono._engine.net.links.path_mtu import STEP_BYTES, PathMtu


def world(path: Path, mtu_bytes: int = 0) -> World:
    return World([plan(0)], mtu_bytes=mtu_bytes, paths={0: path}).adopt()


@pytest.mark.parametrize("limit", [1_472, 1_452, 8_972, 1_232, UDP_PAYLOAD_BYTES_MAX])
def test_payload_when_the_path_is_as_wide_as_the_interface_then_found_within_one_round_trip(
    limit: int,
) -> None:
    one = world(Path(carries=limit, limit=limit))
    assert one.payloads() == (SECURE_PAYLOAD_BYTES_MIN,)
    one.run(0.001)
    assert one.payloads() == (limit,)


@in_one_test("carries", [1_472, 1_452, 1_232, 1_200, 4_000, 8_971])
def test_payload_when_the_path_is_narrower_than_the_interface_then_found_to_a_step(
    carries: int,
) -> None:
    one = world(Path(carries=carries, limit=8_972))
    one.run(8)
    assert carries - STEP_BYTES < one.payloads()[0] <= carries
    assert one.links.is_up(0) and one.changes == [(0.0, 0, True)]


def test_payload_when_found_then_no_more_large_probes_than_one_try_of_growth_per_interval() -> None:
    one = world(Path(carries=1_472, limit=8_972))
    one.run(20)
    one.sizes.clear()
    one.run(30)
    larger = [size for _, _, size in one.sizes if size > 1_472]
    assert len(larger) == 6 and set(larger) == {8_972, one.payloads()[0] + STEP_BYTES}


def test_payload_when_the_path_grows_then_found_at_the_next_interval() -> None:
    path = Path(carries=1_472, limit=8_972)
    one = world(path)
    one.run(20)
    path.carries = 5_000
    one.run(40)
    assert 5_000 - STEP_BYTES < one.payloads()[0] <= 5_000


def test_payload_when_the_path_shrinks_then_the_minimum_within_a_second_and_found_again() -> None:
    path = Path(carries=8_972, limit=8_972)
    one = world(path)
    one.run(5)
    assert one.payloads() == (8_972,)
    path.carries = 1_472
    one.run(0.7)
    assert one.payloads()[0] <= 1_472
    one.run(8)
    assert 1_472 - STEP_BYTES < one.payloads()[0] <= 1_472
    assert one.changes == [(0.0, 0, True)]


def test_payload_when_only_one_ping_got_through_then_given_up_though_the_link_is_idle() -> None:
    path = Path(carries=8_972, limit=8_972)
    one = World([plan(0)], paths={0: path}, is_idle=True).adopt()
    one.run(0.001)
    assert one.payloads() == (8_972,)
    path.carries = 1_472
    one.run(1)
    assert one.payloads()[0] <= 1_472


def test_payload_when_two_checks_are_lost_by_chance_then_the_former_size_at_once() -> None:
    path = Path(carries=1_472, limit=8_972)
    one = world(path)
    one.run(20)
    (found,) = one.payloads()
    lost: list[int] = []

    def lose(count: int, size: int) -> bool:
        if size == found and len(lost) < 2:
            lost.append(count)
        return count in lost

    path.lose = lose
    one.sizes_seen.clear()
    one.run(1)
    assert len(lost) == 2 and one.sizes_seen == {(found,), (SECURE_PAYLOAD_BYTES_MIN,)}
    assert one.payloads() == (found,)


def test_payload_when_one_check_is_lost_now_and_then_then_kept() -> None:
    path = Path()
    one = world(path)
    one.run(1)
    checks: list[int] = []

    def lose(count: int, size: int) -> bool:
        if size > 53:
            checks.append(count)
        return size > 53 and len(checks) % 2 == 0

    path.lose = lose
    one.sizes_seen.clear()
    one.run(10)
    assert one.sizes_seen == {(1_472,)} and 40 < len(checks) < 60


def test_payload_when_the_path_carries_less_than_the_minimum_then_link_and_probing_stay() -> None:
    one = world(Path(carries=1_100, limit=1_472))
    one.run(90)
    assert one.payloads() == (SECURE_PAYLOAD_BYTES_MIN,) and one.links.is_up(0)
    assert len([size for _, _, size in one.sizes if size > 100]) < 60


def test_payload_when_fixed_then_never_probed() -> None:
    one = world(Path(carries=1_472, limit=1_472), mtu_bytes=1_400)
    one.run(60)
    assert one.payloads() == (1_352,)
    assert {size for _, _, size in one.sizes} == {53}


def test_payload_when_fixed_above_the_interface_then_what_the_interface_takes() -> None:
    one = world(Path(limit=1_452), mtu_bytes=9_000)
    assert one.payloads() == (1_452,)


def test_payload_when_the_interface_takes_less_than_the_minimum_then_that_but_no_nonsense() -> None:
    max_payload = PathMtu(mtu_bytes=0, interval_ns=30 * SECOND, wait_ns=100 * MS)
    max_payload.limit(700, Nanos(0))
    assert max_payload.max_payload == 700
    max_payload.limit(5, Nanos(0))
    assert max_payload.max_payload == SECURE_PAYLOAD_BYTES_LEAST


def test_payload_when_the_interface_shrinks_then_at_once_and_when_it_grows_then_searched() -> None:
    path = Path(carries=8_972, limit=8_972)
    one = world(path)
    one.run(1)
    one.links.limit(0, 1_472, one.now)
    assert one.payloads() == (1_472,)
    one.links.limit(0, 8_972, one.now)
    one.settle()
    one.run(0.001)
    assert one.payloads() == (8_972,)


def test_payload_when_the_limit_is_told_again_then_nothing_is_probed() -> None:
    one = world(Path())
    one.run(1)
    sent = len(one.sizes)
    one.links.limit(0, 1_472, one.now)
    one.settle()
    assert len(one.sizes) == sent


def test_payload_when_the_link_goes_down_then_the_minimum_until_probed_again() -> None:
    path = Path()
    one = world(path)
    one.run(1)
    path.there = False
    one.run(1)
    assert one.payloads() == (SECURE_PAYLOAD_BYTES_MIN,)
    path.there = True
    one.run(1)
    assert one.payloads() == (1_472,)


def test_payload_when_no_limit_is_known_then_no_probe() -> None:
    max_payload = PathMtu(mtu_bytes=0, interval_ns=30 * SECOND, wait_ns=100 * MS)
    max_payload.start(Nanos(5))
    assert max_payload.deadline is None and max_payload.probe(Nanos(5)) == 0


def test_payload_when_small_pings_are_not_answered_either_then_no_size_is_condemned() -> None:
    max_payload = PathMtu(mtu_bytes=0, interval_ns=30 * SECOND, wait_ns=100 * MS)
    max_payload.limit(8_972, Nanos(0))
    max_payload.start(Nanos(0))
    sent = [max_payload.probe(Nanos(step * 100 * MS)) for step in range(10)]
    assert sent == [8_972] * 3 + [0] * 7
    max_payload.answered(8_972, Nanos(2 * SECOND))
    assert max_payload.max_payload == 8_972


def test_payload_when_a_small_ping_overtakes_the_last_try_then_the_size_is_not_condemned() -> None:
    max_payload = PathMtu(mtu_bytes=0, interval_ns=30 * SECOND, wait_ns=100 * MS)
    max_payload.limit(8_972, Nanos(0))
    max_payload.start(Nanos(0))
    for step in range(3):
        max_payload.probe(Nanos(step * 100 * MS))
    max_payload.on_heartbeat_answered(Nanos(201 * MS), Nanos(202 * MS))
    assert max_payload.probe(Nanos(202 * MS)) == 0
    max_payload.on_heartbeat_answered(Nanos(251 * MS), Nanos(252 * MS))
    assert SECURE_PAYLOAD_BYTES_MIN < max_payload.probe(Nanos(252 * MS)) < 8_972


def test_payload_when_the_round_trip_is_longer_than_the_wait_then_no_size_is_condemned() -> None:
    one = world(Path(carries=8_972, limit=8_972, delay_ns=150 * MS))
    one.run(1)
    assert one.payloads() == (8_972,)
    one.run(60)
    assert one.payloads() == (8_972,) and one.changes == [(0.0, 0, True)]


@given(
    carries=st.integers(SECURE_PAYLOAD_BYTES_MIN, 9_000),
    limit=st.integers(SECURE_PAYLOAD_BYTES_MIN, 9_000),
    loss=st.integers(0, 12),
)
def test_payload_when_the_path_loses_pings_then_never_more_than_it_carries(
    carries: int, limit: int, loss: int
) -> None:
    path = Path(carries=carries, limit=limit, lose=lambda count, _size: count * 7 % 97 < loss)
    one = world(path)
    for _ in range(7):
        one.run(5)
        assert SECURE_PAYLOAD_BYTES_MIN <= one.payloads()[0] <= min(carries, limit)
    if not loss:
        assert one.payloads()[0] > min(carries, limit) - STEP_BYTES
