"""Tests of the back-off for nodes that keep dropping out."""

from unisono._base.ids import SECOND, Nanos
from unisono._engine.net.health.quarantine import MEMORY_PERIODS, Quarantine

BASE_NS = 2 * SECOND


def at(seconds: int) -> Nanos:
    return Nanos(seconds * SECOND)


def fail(quarantine: Quarantine, after: int = 1, *, is_degraded: bool = False) -> int:
    """Let the node join, exclude it `after` seconds later, and return the period in seconds."""
    quarantine.on_joined(at(0))
    quarantine.on_excluded(BASE_NS, at(after), is_degraded=is_degraded)
    return quarantine.period_ns // SECOND


def test_period_doubles_up_to_a_limit() -> None:
    quarantine = Quarantine()
    assert [fail(quarantine) for _ in range(9)] == [0, 2, 4, 8, 16, 32, 64, 120, 120]


def test_long_membership_clears_the_record() -> None:
    quarantine = Quarantine()
    assert [fail(quarantine) for _ in range(3)] == [0, 2, 4]
    assert fail(quarantine, after=2 * MEMORY_PERIODS + 1) == 0


def test_relapse_restarts_the_period() -> None:
    quarantine = Quarantine()
    assert fail(quarantine, is_degraded=True) == 2
    for seconds, is_healthy in ((2, True), (3, False), (4, True), (5, True)):
        quarantine.observe(at(seconds), is_healthy=is_healthy)
    assert not quarantine.try_end(at(5))
    assert quarantine.try_end(at(6))
    assert not quarantine.is_active
