"""A watchdog device, played by a file that keeps what is written and a function for ioctl(2)."""

import errno
import struct
from pathlib import Path

import pytest

from unisono._linux.watchdog import (
    WDIOC_SETOPTIONS,
    WDIOC_SETTIMEOUT,
    WDIOS_DISABLECARD,
    Watchdog,
)


class Driver:
    """What the kernel's side of the device is asked."""

    def __init__(self, *, step: int = 1, fails: int = 0) -> None:
        self.asked: list[tuple[int, int]] = []
        self._step = step
        self._fails = fails

    def ioctl(self, descriptor: int, request: int, argument: bytes) -> bytes:
        assert descriptor > 2
        (number,) = struct.unpack("i", argument)
        self.asked.append((request, number))
        if request == self._fails:
            raise OSError(errno.ENOTTY, "not this driver")
        return struct.pack("i", -(-number // self._step) * self._step)


@pytest.fixture
def device(tmp_path: Path) -> Path:
    path = tmp_path / "watchdog"
    path.touch()
    return path


def test_watchdog_when_armed_fed_and_disarmed_then_the_driver_hears_it(device: Path) -> None:
    driver = Driver(step=4)
    watchdog = Watchdog(str(device), 6, driver.ioctl)
    assert watchdog.timeout_seconds == 8, "the driver rounds"
    watchdog.feed()
    watchdog.feed()
    assert device.read_bytes() == b"\0\0"
    watchdog.disarm()
    assert device.read_bytes() == b"\0\0V"
    assert driver.asked == [(WDIOC_SETTIMEOUT, 6), (WDIOC_SETOPTIONS, WDIOS_DISABLECARD)]


def test_watchdog_when_abandoned_then_it_stays_armed(device: Path) -> None:
    driver = Driver()
    watchdog = Watchdog(str(device), 6, driver.ioctl)
    watchdog.abandon()
    assert device.read_bytes() == b""
    assert driver.asked == [(WDIOC_SETTIMEOUT, 6)]


def test_watchdog_when_its_timeout_cannot_be_set_then_it_is_not_left_armed(device: Path) -> None:
    driver = Driver(fails=WDIOC_SETTIMEOUT)
    with pytest.raises(OSError, match="not this driver"):
        Watchdog(str(device), 6, driver.ioctl)
    assert device.read_bytes() == b"V"
    with pytest.raises(FileNotFoundError):
        Watchdog(str(device.with_name("none")), 6, driver.ioctl)
