"""What leases need from the operating system: a clock, and proof that a process has exited.

The simulator substitutes its own `lease_host`.
"""

import os
import select
import time
from contextvars import ContextVar
from pathlib import Path
from typing import Final, NamedTuple

from unisono._linux import syscalls
from unisono._linux.process_identity import boot_id, start_ticks


class ProcessIdentity(NamedTuple):
    """A process, in terms that other processes on its host can verify."""

    scope: str
    """The boot and PID namespace in which `pid` is valid, or empty if they are unknown."""
    pid: int
    start_ticks: int


class LeaseHost:
    """The local Linux host."""

    def now(self) -> float:
        """Return monotonic seconds. Unlike the event loop's clock, they include suspension."""
        return time.clock_gettime(time.CLOCK_BOOTTIME)

    def identify(self) -> ProcessIdentity:
        """Return the identity of the calling process."""
        boot, pid = boot_id(), os.getpid()
        try:
            namespace = Path("/proc/self/ns/pid").readlink()
        except OSError:
            return ProcessIdentity("", pid, 0)
        scope = f"{boot.hex()}/{namespace}" if any(boot) else ""
        return ProcessIdentity(scope, pid, start_ticks(pid))

    def is_running(self, process: ProcessIdentity) -> bool:
        """Return True if a process in the caller's scope is certain to be running."""
        return 0 < process.start_ticks == start_ticks(process.pid)

    def has_exited(self, process: ProcessIdentity) -> bool:
        """Return True if a process in the caller's scope is certain to have exited."""
        try:
            descriptor = syscalls.pidfd_open(process.pid)
        except (OSError, OverflowError) as error:
            return isinstance(error, ProcessLookupError)
        try:
            poller = select.poll()
            poller.register(descriptor, select.POLLIN)
            return bool(poller.poll(0))
        finally:
            os.close(descriptor)


lease_host: Final = ContextVar("unisono_lease_host", default=LeaseHost())  # noqa: B039  # stateless
