"""Tests for the timer service: error codes, scenarios and known OpenAIS defects."""

from collections.abc import Callable
from typing import Any

import pytest

from unisono._base.errors import ClusterError, CsError
from unisono.ais.limits import AIS_TIMERS_MAX
from unisono.ais.services.tmr import Clocks, Expired, Timers, Timing


def at(time: int) -> Clocks:
    """Return clock readings with the wall clock 1,000,000 ns ahead."""
    return Clocks(time, 1_000_000 + time)


def code(call: Callable[..., Any], *arguments: Any) -> CsError:
    with pytest.raises(ClusterError) as refused:
        call(*arguments)
    return refused.value.code


def test_tmr_1_timers_expire_in_order() -> None:
    timers = Timers()
    single = timers.start(Timing(30), "single", at(0))
    periodic = timers.start(Timing(10, 10), "periodic", at(0))
    absolute = timers.start(Timing(1_000_020, is_absolute=True), "absolute", at(0))
    assert timers.deadline(at(0)) == 10
    assert list(timers.expire(at(9))) == []
    assert list(timers.expire(at(10))) == [Expired(periodic, "periodic", 1, 0)]
    assert timers.remaining(periodic, at(12)) == 8
    assert list(timers.expire(at(20))) == [
        Expired(periodic, "periodic", 2, 0), Expired(absolute, "absolute", 1, 0),
    ]  # fmt: skip
    timers.skip(periodic)
    assert list(timers.expire(at(30))) == [Expired(single, "single", 1, 0)]
    assert code(timers.remaining, single, at(30)) == CsError.NOT_EXIST
    assert list(timers.expire(at(40))) == [Expired(periodic, "periodic", 4, 0)]
    assert timers.cancel(periodic) == "periodic"
    assert timers.deadline(at(40)) is None


def test_d_tmr_1_timers_are_private_to_their_process() -> None:
    one, two = Timers(), Timers()
    timer = one.start(Timing(1), None, at(0))
    for call in (two.cancel, two.skip, two.timing):
        assert code(call, timer) == CsError.NOT_EXIST
    assert code(two.remaining, timer, at(0)) == CsError.NOT_EXIST
    assert code(two.reschedule, timer, Timing(1), at(0)) == CsError.NOT_EXIST


def test_d_tmr_2_rescheduled_timer_expires_at_new_time() -> None:
    timers = Timers()
    timer = timers.start(Timing(10), None, at(0))
    timers.reschedule(timer, Timing(50), at(5))
    assert timers.timing(timer) == Timing(50)
    assert timers.deadline(at(5)) == 55
    assert list(timers.expire(at(54))) == []
    assert len(list(timers.expire(at(55)))) == 1


def test_d_tmr_3_missed_expirations_are_counted() -> None:
    timers = Timers()
    timer = timers.start(Timing(10, 10), None, at(0))
    assert list(timers.expire(at(10**9 + 5))) == [Expired(timer, None, 10**8, 10**8 - 1)]
    assert timers.deadline(at(10**9 + 5)) == 10**9 + 10


def test_d_tmr_4_rejected_skip_has_no_effect() -> None:
    timers = Timers()
    single = timers.start(Timing(10), None, at(0))
    assert code(timers.skip, single) == CsError.NOT_EXIST
    assert code(timers.skip, 99) == CsError.NOT_EXIST
    assert len(list(timers.expire(at(10)))) == 1
    periodic = timers.start(Timing(10, 10), None, at(10))
    timers.skip(periodic)
    timers.skip(periodic)
    assert [len(list(timers.expire(at(time)))) for time in (20, 30, 40)] == [0, 0, 1]


def test_invalid_timing_is_rejected() -> None:
    timers = Timers()
    timer = timers.start(Timing(10), None, at(0))
    for timing in (Timing(-1), Timing(1, -1)):
        assert code(timers.start, timing, None, at(0)) == CsError.INVALID_PARAM
        assert code(timers.reschedule, timer, timing, at(0)) == CsError.INVALID_PARAM
    assert code(timers.reschedule, timer, Timing(1, 1), at(0)) == CsError.INVALID_PARAM
    past = Timing(1_000_004, is_absolute=True)
    assert code(timers.reschedule, timer, past, at(5)) == CsError.INVALID_PARAM
    for _ in range(AIS_TIMERS_MAX - 1):
        timers.start(Timing(1), None, at(0))
    assert code(timers.start, Timing(1), None, at(0)) == CsError.NO_RESOURCES


def test_absolute_timer_follows_wall_clock() -> None:
    timers = Timers()
    timers.start(Timing(1_000_100, is_absolute=True), None, at(0))
    assert timers.deadline(Clocks(10, 1_000_090)) == 20
    assert len(list(timers.expire(Clocks(11, 2_000_000)))) == 1
