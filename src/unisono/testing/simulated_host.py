"""The simulated counterpart of the clock and the process table that leases use."""

from collections.abc import Callable, Mapping

from unisono._os.lease_host import LeaseHost, ProcessIdentity
from unisono._os.linux.process_table import ProcessTable
from unisono.testing.process import ProcessState


class SimulatedHost(LeaseHost, ProcessTable):
    """A node during one boot, as seen by one of its processes."""

    def __init__(
        self,
        now: Callable[[], float],
        identity: ProcessIdentity,
        processes: Mapping[str, ProcessState],
        node: int,
    ) -> None:
        self._now = now
        self._identity = identity
        self._processes = processes
        self._node = node

    def now(self) -> float:
        """Return the virtual time in seconds."""
        return self._now()

    def identify(self) -> ProcessIdentity:
        """Return the identity of the simulated process."""
        return self._identity

    def is_running(self, process: ProcessIdentity) -> bool:
        """Return True if the process has not been killed."""
        return not self.has_exited(process.pid)

    def has_exited(self, pid: int) -> bool:
        """Return True if the process has been killed."""
        return not any(
            each.is_alive and (each.node, each.pid) == (self._node, pid)
            for each in self._processes.values()
        )
