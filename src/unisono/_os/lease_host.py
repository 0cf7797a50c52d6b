"""What the holder of a lease needs from the operating system: a clock and an identity.

The simulator substitutes its own `lease_host`.
"""

import os
import time
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from unisono._os.process_identity import boot_id, start_ticks

# On macOS, CLOCK_MONOTONIC includes sleep, and `time.monotonic` does not. Windows has neither name.
_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
_now: Final = time.monotonic if _CLOCK is None else partial(time.clock_gettime, _CLOCK)


class ProcessIdentity(NamedTuple):
    """A process, in terms that other processes on its host can verify."""

    scope: str
    """The boot and PID namespace in which `pid` is valid, or empty if they are unknown."""
    pid: int
    start_ticks: int


class LeaseHost:
    """The local host."""

    def now(self) -> float:
        """Return monotonic seconds. Unlike the event loop's clock, they include suspension."""
        return _now()

    @property
    def clock(self) -> Callable[[], float]:
        """An equivalent of `now`, which runs no Python code unless that has been overridden."""
        return _now if type(self).now is LeaseHost.now else self.now

    def identify(self) -> ProcessIdentity:
        """Return the identity of the calling process. Without `/proc`, its scope is unknown."""
        boot, pid = boot_id(), os.getpid()
        try:
            namespace = Path("/proc/self/ns/pid").readlink()
        except OSError:
            return ProcessIdentity("", pid, 0)
        scope = f"{boot.hex()}/{namespace}" if any(boot) else ""
        return ProcessIdentity(scope, pid, start_ticks(pid))


lease_host: Final = ContextVar("unisono_lease_host", default=LeaseHost())  # noqa: B039  # stateless
