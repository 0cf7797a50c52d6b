"""Tests of the measurements that decide whether a peer is degraded."""

from unisono._base.ids import MS, SECOND, Nanos
from unisono._engine.net.health.quality import PINGS, PINGS_MIN, Quality
from unisono._engine.net.health.reports import Verdict
from unisono._engine.net.health.timing import Timing

TIMING = Timing.derive(400 * MS, SECOND, SECOND)
ROUND_TRIPS_NS = {".": MS, "m": 300 * MS, "s": SECOND}


def measured(pings: str, timing: Timing = TIMING) -> Quality:
    """Replay one ping per heartbeat: `x` is lost, and the others are keys of `ROUND_TRIPS_NS`."""
    quality = Quality()
    for number, fate in enumerate(pings):
        now = Nanos(number * timing.heartbeat_ns)
        quality.on_ping(now)
        if fate != "x":
            quality.on_pong(now, ROUND_TRIPS_NS[fate], timing)
            quality.update(timing, now)
    return quality


def test_continuing_loss_degrades_a_peer() -> None:
    assert measured("x." * 10).degradation is Verdict.LOSSY


def test_loss_that_ends_at_the_threshold_does_not_degrade_a_peer() -> None:
    for burst in ("xxxx.x", "x..xxxx", "x." + "x" * 20):
        for answers in range(1, PINGS_MIN):
            quality = measured("..." + burst + "." * answers)
            assert quality.degradation is None, (burst, answers)
        assert measured("..." + burst + ".").severity[Verdict.LOSSY] > 1


def test_stray_loss_after_an_outage_does_not_degrade_a_peer() -> None:
    for length in range(1, 10):
        assert measured("..." + "x" * length + "." * 10 + "x.").degradation is None, length


def test_flapping_peer_is_degraded_as_soon_as_its_second_outage_ends() -> None:
    """Any later, and the ring would readmit the peer only to exclude it again."""
    tolerant = Timing.derive(0, 5 * SECOND, 5 * SECOND)
    flap = "." * 12 + "x" * 14
    assert measured(flap + ".", tolerant).degradation is None
    assert measured(flap * 2 + ".", tolerant).degradation is Verdict.LOSSY


def test_degradation_outlasts_the_loss() -> None:
    assert measured("x." * 10 + "." * 10).degradation is Verdict.LOSSY


def test_long_run_of_answers_ends_the_degradation() -> None:
    assert measured("x." * 20 + "." * PINGS_MIN).degradation is None


def test_rare_answers_are_loss_rather_than_a_series_of_outages() -> None:
    assert measured("..." + ("x" * 20 + ".") * 3).degradation is Verdict.LOSSY


def test_outage_does_not_count_as_loss_while_it_leaves_the_window() -> None:
    for answers in range(1, PINGS + 1):
        assert measured("..." + "x" * 10 + "." * answers).severity[Verdict.LOSSY] == 0


def test_baseline_remembers_a_degradation_that_has_just_ended() -> None:
    quality = measured("s" * 10 + ".")
    assert quality.severity[Verdict.SLOW] < 0.01
    assert quality.baseline(Verdict.SLOW, Nanos(2 * SECOND)) == 2.5
    assert quality.baseline(Verdict.SLOW, Nanos(10 * SECOND)) < 0.01


def test_baseline_forgets_a_peak_although_a_milder_degradation_lasts() -> None:
    quality = measured("s" * 10 + "m" * 2 * PINGS)
    assert quality.degradation is Verdict.SLOW
    assert quality.baseline(Verdict.SLOW, Nanos(2 * PINGS * TIMING.heartbeat_ns)) == 0.75
