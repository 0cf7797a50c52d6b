"""Tests of the measurements that decide whether a peer is degraded."""

from unisono._base.ids import MS, SECOND, Nanos
from unisono.engine.net.health.peer import LOSS_WINDOW_PINGS, PINGS_MIN, Quality
from unisono.engine.net.health.reports import Verdict
from unisono.engine.net.health.timing import Timing

TIMING = Timing.derive(400 * MS, SECOND, SECOND)
ROUND_TRIPS_NS = {".": MS, "s": SECOND}


def measured(pings: str, timing: Timing = TIMING) -> Quality:
    """Replay one ping per heartbeat: `x` is lost, and the others are keys of `ROUND_TRIPS_NS`."""
    quality = Quality()
    for number, fate in enumerate(pings):
        now = Nanos(number * timing.heartbeat_ns)
        quality.on_ping(now)
        if fate != "x":
            quality.on_pong(now, ROUND_TRIPS_NS[fate])
            quality.update(timing, now)
    return quality


def test_continuing_loss_degrades_a_peer() -> None:
    assert measured("x." * 10).degradation is Verdict.LOSSY


def test_mild_loss_is_noticed_but_does_not_degrade_a_peer() -> None:
    quality = measured("...x" * 30 + ".")
    assert quality.is_losing_packets and quality.degradation is None


def test_stray_loss_after_an_outage_does_not_degrade_a_peer() -> None:
    for length in range(1, 10):
        assert measured("..." + "x" * length + "." * 10 + "x.").degradation is None, length


def test_series_of_brief_outages_is_not_loss() -> None:
    assert measured("...xxx...xxxx" * 5 + ".").severity[Verdict.LOSSY] == 0


def test_degradation_outlasts_the_loss() -> None:
    assert measured("x." * 10 + "." * 10).degradation is Verdict.LOSSY


def test_long_run_of_answers_ends_the_degradation() -> None:
    assert measured("x." * 20 + "." * PINGS_MIN).degradation is None


def test_rare_answers_are_loss_rather_than_a_series_of_outages() -> None:
    assert measured("..." + ("x" * 20 + ".") * 3).degradation is Verdict.LOSSY


def test_outage_does_not_count_as_loss_while_it_leaves_the_window() -> None:
    for answers in range(1, LOSS_WINDOW_PINGS + 1):
        assert measured("..." + "x" * 10 + "." * answers).severity[Verdict.LOSSY] == 0


def test_first_quick_answer_ends_slowness() -> None:
    assert measured("s" * 10).degradation is Verdict.SLOW
    assert measured("s" * 10 + ".").degradation is None


def test_late_answers_do_not_end_another_degradation() -> None:
    """The loss has fallen below its threshold by then, but not below half of it."""
    assert measured("x." * 8 + "x..." * 4 + "s" * 8 + ".").degradation is Verdict.LOSSY


def test_one_long_pause_is_not_stuttering_but_two_are() -> None:
    quality, now = Quality(), Nanos(100 * SECOND)
    for expected in (None, Verdict.STUTTERING):
        quality.on_pause(60 * SECOND, now)
        quality.update(TIMING, now)
        assert quality.degradation is expected
    quality.update(TIMING, Nanos(now + (PINGS_MIN + 1) * TIMING.heartbeat_ns))
    assert quality.degradation is None
