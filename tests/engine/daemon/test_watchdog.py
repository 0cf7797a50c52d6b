"""Tests for the watchdog, with a regular file as the device and a fake ioctl."""

import errno
import struct
from pathlib import Path

import pytest

from unisono.engine.daemon.host_monitor_driver import (
    WDIOC_SETOPTIONS,
    WDIOC_SETTIMEOUT,
    WDIOS_DISABLECARD,
    Watchdog,
)


class Driver:
    """A fake watchdog driver that records its ioctl requests."""

    def __init__(self, *, step: int = 1, fails: int = 0) -> None:
        self.requests: list[tuple[int, int]] = []
        self._step = step
        self._fails = fails

    def ioctl(self, descriptor: int, request: int, argument: bytes) -> bytes:
        assert descriptor > 2
        (number,) = struct.unpack("i", argument)
        self.requests.append((request, number))
        if request == self._fails:
            raise OSError(errno.ENOTTY, "not this driver")
        return struct.pack("i", -(-number // self._step) * self._step)


@pytest.fixture
def device(tmp_path: Path) -> Path:
    path = tmp_path / "watchdog"
    path.touch()
    return path


def test_watchdog_is_armed_fed_and_disarmed(device: Path) -> None:
    driver = Driver(step=4)
    watchdog = Watchdog(str(device), 6, driver.ioctl)
    assert watchdog.timeout_seconds == 8, "the driver rounds"
    watchdog.feed()
    watchdog.feed()
    assert device.read_bytes() == b"\0\0"
    watchdog.disarm()
    assert device.read_bytes() == b"\0\0V"
    assert driver.requests == [(WDIOC_SETTIMEOUT, 6), (WDIOC_SETOPTIONS, WDIOS_DISABLECARD)]


def test_abandoned_watchdog_stays_armed(device: Path) -> None:
    driver = Driver()
    watchdog = Watchdog(str(device), 6, driver.ioctl)
    watchdog.abandon()
    assert device.read_bytes() == b""
    assert driver.requests == [(WDIOC_SETTIMEOUT, 6)]


def test_watchdog_is_disarmed_if_timeout_cannot_be_set(device: Path) -> None:
    driver = Driver(fails=WDIOC_SETTIMEOUT)
    with pytest.raises(OSError, match="not this driver"):
        Watchdog(str(device), 6, driver.ioctl)
    assert device.read_bytes() == b"V"
    with pytest.raises(FileNotFoundError):
        Watchdog(str(device.with_name("none")), 6, driver.ioctl)
