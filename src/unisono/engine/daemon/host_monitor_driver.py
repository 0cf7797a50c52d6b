"""The driver that connects the host monitor to a timer, /proc and the watchdog device.

The watchdog is fed from the event loop that serves the ring, so it fires if that loop hangs. No
timer runs unless a device or a resource limit is configured.
"""

import asyncio
import re
from collections.abc import Callable
from pathlib import Path
from typing import Final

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
from unisono.engine.daemon.watchdog import Watchdog

_MEMORY: Final = re.compile(rb"^(MemTotal|MemAvailable): +(\d+) kB$", re.MULTILINE)


def load_15min() -> float:
    """Return the system's 15-minute load average."""
    return float(Path("/proc/loadavg").read_text().split()[2])


def memory_used() -> float:
    """Return the percentage of memory that is not available to applications."""
    sizes = {name: int(size) for name, size in _MEMORY.findall(Path("/proc/meminfo").read_bytes())}
    return round(100 * (1 - sizes[b"MemAvailable"] / sizes[b"MemTotal"]))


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
            text = f"{self._device}: {errno_hint(error)}"
            self._on_log(Log(LogEvent.WATCHDOG_FAILED, text=text))
            return
        self.monitor.submit(Armed(watchdog.timeout_seconds), now)
        self._on_log(Log(LogEvent.WATCHDOG_ARMED, watchdog.timeout_seconds, text=self._device))

    def _feed(self) -> None:
        assert self._watchdog is not None, "the watchdog must be armed before it is fed"
        try:
            self._watchdog.feed()
        except OSError as error:
            text = f"{self._device}: {errno_hint(error)}"
            self._on_log(Log(LogEvent.WATCHDOG_FAILED, text=text))
