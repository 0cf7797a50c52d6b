"""Tests of the host monitor's resource checks and watchdog decisions, in virtual time."""

from typing import Any

import pytest

from unisono._base.ids import SECOND, Nanos
from unisono._base.log_events import Log, LogEvent
from unisono.engine.config.settings import WatchdogSettings
from unisono.engine.daemon.host_monitor import (
    Arm,
    Armed,
    Feed,
    HostMonitor,
    Joined,
    Measure,
    Measured,
)

DEVICE = "/dev/watchdog"


class FakeDriver:
    """A driver for the monitor, with resource values set by the test."""

    def __init__(self, **settings: Any) -> None:
        self.monitor = HostMonitor(WatchdogSettings(**settings))
        self.now = Nanos(5 * SECOND)
        self.values = {"memory_used": 50.0, "load_15min": 1.0}
        self.done: list[tuple[float, object]] = []

    def run(self, seconds: float) -> list[object]:
        """Advance time and return all effects other than measurements."""
        end = self.now + int(seconds * SECOND)
        self.done.clear()
        self._execute_effects()
        while (due := self.monitor.deadline()) is not None and due <= end:
            self.now = max(self.now, due)
            self.monitor.expire(self.now)
            self._execute_effects()
        self.now = Nanos(end)
        return [effect for _, effect in self.done]

    def _execute_effects(self) -> None:
        while effects := self.monitor.drain():
            for effect in effects:
                if isinstance(effect, Measure):
                    measured = Measured(effect.resource, self.values[effect.resource])
                    self.monitor.submit(measured, self.now)
                    continue
                self.done.append((self.now / SECOND, effect))
                if isinstance(effect, Arm):
                    self.monitor.submit(Armed(effect.timeout_seconds), self.now)

    def state(self, resource: str) -> object:
        keys = {name: value for name, _, value in self.monitor.cmap_keys()}
        return keys[f"resources.system.{resource}.state"]


def test_watchdog_is_armed_on_first_join_only() -> None:
    host = FakeDriver(device=DEVICE)
    assert host.run(60) == []
    host.monitor.submit(Joined(), host.now)
    assert host.run(9) == [Arm(6), Feed(), Feed(), Feed()]
    assert [time for time, _ in host.done] == [65, 68, 71, 74]
    host.monitor.submit(Joined(), host.now)
    assert Arm(6) not in host.run(9)


def test_monitor_is_idle_without_watchdog_or_limits() -> None:
    host = FakeDriver()
    host.monitor.submit(Joined(), host.now)
    assert host.run(60) == []
    assert host.monitor.deadline() is None
    assert host.state("memory_used") == host.state("load_15min") == "stopped"


@pytest.mark.parametrize("recovery", ["none", "watchdog"])
def test_failed_resource_stops_feeding_only_with_watchdog_recovery(
    recovery: str,
) -> None:
    host = FakeDriver(device=DEVICE, memory_max_percent=90, memory_recovery=recovery)
    host.monitor.submit(Joined(), host.now)
    host.run(10)
    assert host.state("memory_used") == "running"
    host.values["memory_used"] = 91
    host.run(3)
    assert host.state("memory_used") == "failed"
    assert (Feed() in host.run(12)) is (recovery == "none")
    host.values["memory_used"] = 90
    events = [effect.event for effect in host.run(12) if isinstance(effect, Log)]
    assert events == [LogEvent.RESOURCE_RECOVERED]
    assert host.state("memory_used") == "running"
    assert Feed() in host.run(4)


def test_cmap_keys_show_the_last_measurement() -> None:
    host = FakeDriver(load_max=12.5)
    host.values["load_15min"] = 12.75
    (log,) = host.run(0)
    assert isinstance(log, Log)
    assert log.text == "load_15min is 12.75 (limit 12.5)"
    keys = {
        name.split(".", 3)[3]: value
        for name, _, value in host.monitor.cmap_keys()
        if "load" in name
    }
    assert keys == {
        "current": 12.75,
        "last_updated": 5 * SECOND,
        "poll_period": 3000,
        "state": "failed",
    }
