"""Tests of the warnings about delays and failed members, on a virtual clock."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

from unisono._base.ids import MS, SECOND
from unisono._base.log_events import Log, LogEvent
from unisono.engine.config.settings import RingSettings
from unisono.engine.daemon.ring_warnings import RingWarnings
from unisono.engine.totem import State

SETTINGS = RingSettings(token_timeout_ns=3000 * MS, token_warning_percent=75)


class Host:
    """A stand-in for the ring, the event loop and its only timer."""

    def __init__(self: Any, settings: RingSettings = SETTINGS) -> None:
        self.now = self.visited_at = self.due = 1000 * SECOND
        self.state = State.OPERATIONAL
        self.callback: Callable[[], None] | None = None
        self.logged: list[Log] = []
        self.warnings = RingWarnings(
            lambda: self, on_log=self.logged.append, clock=lambda: self.now, loop=self
        )
        self.warnings.watch(settings)

    def statistics(self, now: int) -> dict[str, int]:
        return {"token_silence_ns": now - self.visited_at}

    def call_later(self, seconds: float, callback: Callable[..., None], *args: object) -> "Host":
        self.due, self.callback = self.now + round(seconds * SECOND), partial(callback, *args)
        return self

    def cancel(self) -> None:
        self.callback = None

    def run(self, ms: int, *, rotation_ms: int = 0) -> list[tuple[str, int]]:
        """Let time pass, by default without a token, and return the new warnings."""
        for elapsed in range(1, ms + 1):
            self.now += MS
            if rotation_ms and elapsed % rotation_ms == 0:
                self.visited_at = self.now
            if self.callback and self.now >= self.due:
                self.callback()
        warnings = [(entry.event.name, entry.a) for entry in self.logged]
        self.logged.clear()
        return warnings


def test_token_is_late_at_the_threshold() -> None:
    host = Host()
    assert host.run(9000, rotation_ms=2249) == []
    assert host.run(2900) == [("TOKEN_LATE", 2250)]


def test_warning_is_repeated_only_while_the_ring_waits_for_the_token() -> None:
    host = Host(replace(SETTINGS, token_warning_percent=30))
    assert host.run(2900) == [("TOKEN_LATE", 900), ("TOKEN_LATE", 1800), ("TOKEN_LATE", 2700)]
    host.state = State.GATHER
    assert host.run(9000) == []


def test_held_token_is_not_late_at_any_percentage() -> None:
    host = Host(replace(SETTINGS, token_warning_percent=1))
    assert host.run(9000, rotation_ms=SETTINGS.hold_ns // MS + 50) == []


def test_reload_enables_and_disables_the_warning() -> None:
    host = Host(replace(SETTINGS, token_timeout_ns=60 * SECOND, token_warning_percent=0))
    host.warnings.watch(SETTINGS)
    assert host.run(2900) == [("TOKEN_LATE", 2250)]
    host.warnings.watch(replace(SETTINGS, token_warning_percent=0))
    assert host.run(9000) == []


def test_gap_above_80_percent_of_the_token_timeout_is_reported() -> None:
    for gap_ms, expected in (2400, []), (2401, [("NOT_SCHEDULED", 2401)]):
        host = Host(replace(SETTINGS, token_warning_percent=0))
        host.now += (gap_ms - 1) * MS
        assert host.run(9000) == expected


def test_only_members_that_did_not_announce_their_departure_have_failed() -> None:
    host = Host()
    left = Log(LogEvent.VIEW_INSTALLED, text="A new membership (1.9) was formed. Members left: 2 3")
    for entry in Log(LogEvent.NODE_LEAVING, 2), left, left:
        host.warnings.on_log(entry)
    assert [entry.text for entry in host.logged] == ["3", "2 3"]
