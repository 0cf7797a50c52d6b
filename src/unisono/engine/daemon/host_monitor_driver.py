"""The driver that connects the host monitor to a timer, /proc and the watchdog device.

The watchdog is fed from the event loop that serves the ring, so it fires if that loop hangs. No
timer runs unless a device or a resource limit is configured.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import struct
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, TypeAlias

import psutil

from unisono._base.ids import SECOND, Nanos
from unisono._base.log_events import Log, LogEvent
from unisono._os.trusted_path import errno_hint
from unisono.engine.config.settings import WatchdogSettings
from unisono.engine.daemon.host_monitor import (
    Arm,
    Armed,
    Feed,
    HostMonitor,
    Joined,
    Measure,
    Measured,
    Request,
)

if TYPE_CHECKING:
    from unisono.engine.status import WatchdogStatus

WDIOC_GETSUPPORT: Final = 0x8028_5700
WDIOC_SETOPTIONS: Final = 0x8004_5704
WDIOC_SETTIMEOUT: Final = 0xC004_5706
WDIOC_GETTIMEOUT: Final = 0x8004_5707
WDIOS_DISABLECARD: Final = 1
MAGIC_CLOSE: Final = b"V"
SHORTEST_TIMEOUT_SECONDS: Final = 1
"""What is assumed of a driver that does not reveal its timeout."""
_INFO_BYTES: Final = 40
_NUMBER: Final = struct.Struct("i")
Ioctl: TypeAlias = Callable[[int, int, bytes], bytes]


def _ioctl(descriptor: int, request: int, argument: bytes) -> bytes:
    return fcntl.ioctl(descriptor, request, argument)


class Watchdog:
    """An armed kernel watchdog device, which resets the host unless it is fed in time.

    A process that exits without calling `disarm` leaves the watchdog armed. See
    Documentation/watchdog/watchdog-api.rst in the Linux source.
    """

    __slots__ = ("_descriptor", "_ioctl", "timeout_seconds")

    def __init__(self, path: str, timeout_seconds: int, ioctl: Ioctl = _ioctl) -> None:
        """Open and arm the device. If this raises OSError, the watchdog is not armed."""
        self._ioctl = ioctl
        self._descriptor = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
        try:
            self.timeout_seconds = self._set_timeout(timeout_seconds)
            """The timeout in effect, which the driver may have chosen, or 0 if it is unknown."""
        except OSError:
            self.disarm()
            raise

    def _set_timeout(self, seconds: int) -> int:
        """Return the resulting timeout. The driver's own protects better than no watchdog."""
        for request in (WDIOC_SETTIMEOUT, WDIOC_GETTIMEOUT):
            with suppress(OSError):
                answer = self._ioctl(self._descriptor, request, _NUMBER.pack(seconds))
                return int(_NUMBER.unpack(answer)[0])
        # Every driver supports this one, so a file that is no watchdog does not pass for armed.
        self._ioctl(self._descriptor, WDIOC_GETSUPPORT, bytes(_INFO_BYTES))
        return 0

    def feed(self) -> None:
        """Restart the timeout. Raise OSError on failure."""
        os.write(self._descriptor, b"\0")

    def disarm(self) -> None:
        """Stop the watchdog and close the device. A driver that cannot stop logs that itself."""
        with suppress(OSError):  # not every driver supports this ioctl
            self._ioctl(self._descriptor, WDIOC_SETOPTIONS, _NUMBER.pack(WDIOS_DISABLECARD))
        with suppress(OSError):
            os.write(self._descriptor, MAGIC_CLOSE)
        os.close(self._descriptor)

    def abandon(self) -> None:
        """Close the device and leave it armed, so that the host will be reset."""
        os.close(self._descriptor)


def load_15min() -> float:
    """Return the system's 15-minute load average."""
    return round(os.getloadavg()[2], 2)


def memory_used() -> float:
    """Return the percentage of memory that is not available to applications."""
    return round(psutil.virtual_memory().percent)


SENSORS: Final[dict[str, Callable[[], float]]] = {
    "load_15min": load_15min,
    "memory_used": memory_used,
}


class HostMonitorDriver:
    """The event-loop driver of a daemon's `HostMonitor`."""

    def __init__(
        self,
        settings: WatchdogSettings,
        *,
        on_log: Callable[[Log], None],
        on_measured: Callable[[], None],
        clock: Callable[[], int],
        loop: asyncio.AbstractEventLoop,
        arm: Callable[[str, int], Watchdog] = Watchdog,
    ) -> None:
        self.monitor = HostMonitor(settings)
        self._device = settings.device
        self._configured_seconds = settings.timeout_ns // SECOND
        self._error = ""
        self._on_log = on_log
        self._on_measured = on_measured
        self._clock = clock
        self._loop = loop
        self._arm = arm
        self._watchdog: Watchdog | None = None
        self._unmeasurable: set[str] = set()
        """Resources whose last measurement failed. Repeated failures are not logged."""
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Start measuring the resources that have limits."""
        self._run()

    def joined(self) -> None:
        """Arm the watchdog, if one is configured, now that the node is a member."""
        self._submit(Joined())

    def status(self) -> WatchdogStatus | None:
        """Return the state of the watchdog, or None if none is configured."""
        if not self._device:
            return None
        return {
            "device": self._device,
            "armed": self._watchdog is not None,
            "timeout_seconds": (self._watchdog.timeout_seconds or None) if self._watchdog else None,
            "configured_seconds": self._configured_seconds,
            "error": self._error,
        }

    def close(self, *, clean: bool) -> None:
        """Stop monitoring. Unless `clean` is set, the watchdog stays armed and resets the node."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        watchdog, self._watchdog = self._watchdog, None
        if watchdog is not None and clean:
            watchdog.disarm()
            self._on_log(Log(LogEvent.WATCHDOG_DISARMED, text=self._device))
        elif watchdog is not None:
            watchdog.abandon()

    # -- internals ---------------------------------------------------------------------------------

    def _submit(self, request: Request) -> None:
        self.monitor.submit(request, Nanos(self._clock()))
        self._run()

    def _run(self) -> None:
        """Execute the monitor's pending effects and rearm the timer."""
        monitor = self.monitor
        now = Nanos(self._clock())
        monitor.expire(now)
        while effects := monitor.drain():
            for effect in effects:
                match effect:
                    case Arm():
                        self._open(effect.timeout_seconds, now)
                    case Feed():
                        self._feed()
                    case Measure():
                        self._measure(effect.resource, now)
                    case Log():
                        self._on_log(effect)
        due = monitor.deadline()
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None if due is None else self._loop.call_at(due / SECOND, self._run)

    def _measure(self, resource: str, now: Nanos) -> None:
        """Measure a resource. A failure, such as EMFILE or a restricted /proc, is only logged."""
        try:
            value = SENSORS[resource]()
        except OSError as error:
            if resource not in self._unmeasurable:
                self._unmeasurable.add(resource)
                text = f"cannot measure {resource}: {errno_hint(error)}"
                self._on_log(Log(LogEvent.RESOURCE_FAILED, text=text))
            return
        self._unmeasurable.discard(resource)
        self.monitor.submit(Measured(resource, value), now)
        self._on_measured()

    def _open(self, timeout_seconds: int, now: Nanos) -> None:
        try:
            watchdog = self._watchdog = self._arm(self._device, timeout_seconds)
        except OSError as error:
            self._fail(error)
            return
        actual = watchdog.timeout_seconds
        self.monitor.submit(Armed(actual or SHORTEST_TIMEOUT_SECONDS), now)
        if actual == timeout_seconds:
            self._on_log(Log(LogEvent.WATCHDOG_ARMED, actual, text=self._device))
        else:
            own = f"of {actual} s" if actual else "that it does not reveal"
            text = f"{self._device} is armed, but its driver uses a timeout {own}"
            self._on_log(Log(LogEvent.WATCHDOG_TIMEOUT_DIFFERS, timeout_seconds, actual, text))

    def _feed(self) -> None:
        assert self._watchdog is not None, "the watchdog must be armed before it is fed"
        try:
            self._watchdog.feed()
        except OSError as error:
            self._fail(error)
        else:
            self._error = ""

    def _fail(self, error: OSError) -> None:
        self._error = errno_hint(error)
        self._on_log(Log(LogEvent.WATCHDOG_FAILED, text=f"{self._device}: {self._error}"))
