"""Proof that a process on this host is running or has exited.

The simulator substitutes its own `process_table`.
"""

import os
import select
from contextvars import ContextVar
from typing import Final

from unisono._os.lease_host import ProcessIdentity
from unisono._os.linux import syscalls
from unisono._os.process_identity import start_ticks


class ProcessTable:
    """The processes in the caller's PID namespace."""

    def is_running(self, process: ProcessIdentity) -> bool:
        """Return True if a process is certain to be running."""
        return 0 < process.start_ticks == start_ticks(process.pid)

    def has_exited(self, pid: int) -> bool:
        """Return True if a process is certain to have exited."""
        try:
            descriptor = syscalls.pidfd_open(pid)
        except (OSError, OverflowError) as error:
            return isinstance(error, ProcessLookupError)
        try:
            poller = select.poll()
            poller.register(descriptor, select.POLLIN)
            return bool(poller.poll(0))
        finally:
            os.close(descriptor)


process_table: Final = ContextVar("unisono_processes", default=ProcessTable())  # noqa: B039  # stateless
