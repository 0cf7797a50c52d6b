"""Tests of the watchdog driver, with a regular file standing in for the device."""

import asyncio
import errno
import time
from functools import partial
from pathlib import Path

import pytest

from tests.engine.daemon.test_watchdog import FixedDriver
from unisono._base.ids import SECOND, Nanos
from unisono._base.log_events import Log, LogEvent
from unisono.engine.config.settings import WatchdogSettings
from unisono.engine.daemon.host_monitor_driver import SENSORS, HostMonitorDriver, Ioctl, Watchdog


def accept(_descriptor: int, _request: int, argument: bytes) -> bytes:
    return argument


class Daemon:
    """The callbacks that a daemon provides to its `HostMonitorDriver`."""

    def __init__(
        self, device: Path, load_max: float = 0, *, ioctl: Ioctl = accept, seconds: int = 1
    ) -> None:
        self.events: list[LogEvent] = []
        self.measured = 0
        self.now_ns = time.monotonic_ns() + 3600 * SECOND  # so that no timer fires by itself
        self.watch = HostMonitorDriver(
            WatchdogSettings(device=str(device), timeout_ns=seconds * SECOND, load_max=load_max),
            on_log=self._on_log,
            on_measured=self._on_measured,
            clock=lambda: self.now_ns,
            loop=asyncio.get_running_loop(),
            arm=partial(Watchdog, ioctl=ioctl),
        )

    def _on_measured(self) -> None:
        self.measured += 1

    def _on_log(self, entry: Log) -> None:
        self.events.append(entry.event)


async def test_watchdog_is_fed_from_join_until_clean_shutdown(tmp_path: Path) -> None:
    device = tmp_path / "watchdog"
    device.touch()
    daemon = Daemon(device)
    daemon.watch.start()
    assert daemon.events == []
    daemon.watch.joined()
    for feeds in (1, 2):
        timer = daemon.watch._timer
        assert timer is not None
        daemon.now_ns += SECOND // 2
        assert timer.when() == daemon.now_ns / SECOND
        timer._run()
        assert len(device.read_bytes()) == feeds
    daemon.watch.close(clean=True)
    assert device.read_bytes().lstrip(b"\0") == b"V"
    assert daemon.events == [LogEvent.WATCHDOG_ARMED, LogEvent.WATCHDOG_DISARMED]


@pytest.mark.parametrize(("own_seconds", "feed_seconds"), [(4, 2), (60, 30), (0, 0.5)])
async def test_drivers_own_timeout_sets_the_pace(
    tmp_path: Path, own_seconds: int, feed_seconds: float
) -> None:
    device = tmp_path / "watchdog"
    device.touch()
    daemon = Daemon(device, ioctl=FixedDriver(own_seconds).ioctl, seconds=6)
    daemon.watch.joined()
    timer = daemon.watch._timer
    assert timer is not None
    daemon.now_ns += int(feed_seconds * SECOND)
    assert timer.when() == daemon.now_ns / SECOND
    timer._run()
    assert device.read_bytes() == b"\0"
    assert daemon.events == [LogEvent.WATCHDOG_TIMEOUT_DIFFERS]
    daemon.watch.close(clean=True)


async def test_watchdog_stays_armed_after_a_failure(tmp_path: Path) -> None:
    device = tmp_path / "watchdog"
    device.touch()
    daemon = Daemon(device)
    daemon.watch.joined()
    daemon.watch.close(clean=False)
    assert device.read_bytes() == b""


async def test_missing_watchdog_device_is_logged(tmp_path: Path) -> None:
    daemon = Daemon(tmp_path / "none")
    daemon.watch.joined()
    daemon.watch.close(clean=True)
    assert daemon.events == [LogEvent.WATCHDOG_FAILED]


async def test_limited_resource_is_measured_at_start(tmp_path: Path) -> None:
    daemon = Daemon(tmp_path / "none", load_max=1e6)
    daemon.watch.start()
    assert daemon.measured == 1
    values = {name: value for name, _, value in daemon.watch.monitor.cmap_keys()}
    assert values["resources.system.load_15min.state"] == "running"
    daemon.watch.close(clean=True)


async def test_sensor_failure_is_logged_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse() -> float:
        raise OSError(errno.ENOTCONN, "Transport endpoint is not connected")

    daemon = Daemon(tmp_path / "none", load_max=1e6)
    with monkeypatch.context() as patch:
        patch.setitem(SENSORS, "load_15min", refuse)
        for _ in range(2):
            daemon.watch._measure("load_15min", Nanos(0))
        daemon.watch.start()
    assert (daemon.events, daemon.measured) == ([LogEvent.RESOURCE_FAILED], 0)
    daemon.watch._measure("load_15min", Nanos(0))
    assert daemon.measured == 1
    daemon.watch.close(clean=True)


def test_sensors_return_plausible_values() -> None:
    assert 0 < SENSORS["memory_used"]() <= 100
    assert SENSORS["load_15min"]() >= 0
