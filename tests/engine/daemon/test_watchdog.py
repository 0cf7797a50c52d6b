"""Tests for the watchdog, with a regular file as the device and a fake ioctl."""

import errno
import struct
from pathlib import Path

import pytest

from unisono.engine.daemon.host_monitor_driver import (
    WDIOC_GETSUPPORT,
    WDIOC_GETTIMEOUT,
    WDIOC_SETOPTIONS,
    WDIOC_SETTIMEOUT,
    WDIOS_DISABLECARD,
    Watchdog,
)


class Driver:
    """A fake watchdog driver that records its ioctl requests."""

    def __init__(self, *, step: int = 1) -> None:
        self.requests: list[tuple[int, int]] = []
        self._step = step

    def ioctl(self, descriptor: int, request: int, argument: bytes) -> bytes:
        assert descriptor > 2
        (number,) = struct.unpack("i", argument)
        self.requests.append((request, number))
        return struct.pack("i", -(-number // self._step) * self._step)


class FixedDriver:
    """A fake driver that refuses every timeout. With 0 `seconds`, it does not reveal its own."""

    def __init__(self, seconds: int) -> None:
        self._seconds = seconds

    def ioctl(self, _descriptor: int, request: int, argument: bytes) -> bytes:
        if request == WDIOC_GETTIMEOUT and self._seconds:
            return struct.pack("i", self._seconds)
        if request == WDIOC_GETSUPPORT:
            return argument
        raise OSError(errno.EOPNOTSUPP, "not this driver")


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


def test_refused_timeout_leaves_the_watchdog_armed_with_the_drivers(device: Path) -> None:
    watchdog = Watchdog(str(device), 6, FixedDriver(15).ioctl)
    assert (watchdog.timeout_seconds, device.read_bytes()) == (15, b"")
    watchdog.abandon()


def test_file_that_is_no_watchdog_does_not_count_as_armed(device: Path) -> None:
    with pytest.raises(OSError, match="Inappropriate ioctl"):
        Watchdog(str(device), 6)
    assert device.read_bytes() == b"V"
    with pytest.raises(FileNotFoundError):
        Watchdog(str(device.with_name("none")), 6)
