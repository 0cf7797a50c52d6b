"""The interface that all hypervisor drivers implement, and its simplest implementation.

The VMs of `NullHypervisor` exist only in memory. It is meant for tests and trials.
"""

from collections.abc import Callable
from enum import Enum, auto
from typing import NamedTuple, Protocol
from uuid import NAMESPACE_URL, uuid5

from unisono._base.errors import UnisonoError
from unisono.fencing.core.backend import Focus, Inventory, Machine


class HypervisorError(UnisonoError):
    """A hypervisor is unreachable or rejected an operation."""


class Ending(Enum):
    """How a VM's last run on a hypervisor ended."""

    HERE = auto()
    """Its process exited without handing the VM to another one."""
    MIGRATED = auto()
    UNKNOWN = auto()


class Stopped(NamedTuple):
    """The result of stopping a VM."""

    was_stopped: bool = True
    """True if the call ended the VM's process; False if it had none or the VM had migrated."""
    has_migrated: bool = False
    """True if the VM has migrated to another host and may be running there."""
    description: str | None = None
    """The VM's definition, with which `start` can recreate it."""
    had_image: bool = False
    """True if the call discarded an image from which the VM could have resumed."""


class Hypervisor(Protocol):
    """A connection to a hypervisor, or a directory of QMP sockets."""

    location: str
    """The URI or path from the configuration."""
    can_overlap: bool
    """Whether inventories may run at once, because the last to finish is always the newest."""

    @property
    def error_message(self) -> str:
        """The reason why the hypervisor is unavailable, or "" if it is available."""

    async def inventory(self, focus: Focus | None = None) -> Inventory:
        """Return all VMs, current at least in `focus`; raise HypervisorError on failure."""

    async def stop(self, machine: Machine) -> Stopped:
        """Power a VM off immediately; raise HypervisorError on failure."""

    async def find_ending(self, machine: Machine) -> Ending:
        """Return how the VM's last run ended; raise HypervisorError on failure."""

    def mark_running_elsewhere(self, uuid: str) -> None:
        """Note that another host runs the VM, so a file to which it was saved here is obsolete."""

    def recall(self, machine: Machine) -> None:
        """Note that the VM may have run here unobserved, so the next inventory must look for it."""

    async def start(self, machine: Machine, stopped: Stopped | None = None) -> None:
        """Power a VM on; raise HypervisorError on failure."""

    async def reset(self, machine: Machine) -> bool:
        """Reset a VM in place and wait for it; return False if it must be stopped and started."""

    def watch(self, changed: Callable[[], None]) -> None:
        """Register a callback for when a VM is added, removed, started or stopped."""

    async def close(self) -> None:
        """Release the driver's resources without affecting any VM."""


class NullHypervisor:
    """Simulates VMs that are initially on and change state instantly."""

    error_message = ""
    can_overlap = False

    def __init__(self, location: str) -> None:
        """Create one VM for each comma-separated name in `location`."""
        self.location = location
        names = filter(None, (name.strip() for name in location.split(",")))
        self._machines = {
            name: Machine(name, str(uuid5(NAMESPACE_URL, name)), is_on=True) for name in names
        }
        self._changed: Callable[[], None] = lambda: None

    async def inventory(self, focus: Focus | None = None) -> Inventory:
        """Return all simulated VMs."""
        machines = tuple(self._machines.values())
        return Inventory(machines, ended=frozenset(vm.uuid for vm in machines if not vm.is_on))

    async def stop(self, machine: Machine) -> Stopped:
        """Mark the VM as off."""
        was_on = self._machines[machine.name].is_on
        self._set(machine, is_on=False)
        return Stopped(was_on)

    async def find_ending(self, machine: Machine) -> Ending:
        """Return HERE, because simulated VMs never migrate."""
        return Ending.HERE

    def mark_running_elsewhere(self, uuid: str) -> None:
        """Do nothing, because this driver keeps no record of saved VMs."""

    def recall(self, machine: Machine) -> None:
        """Do nothing, because simulated VMs are always listed."""

    async def start(self, machine: Machine, stopped: Stopped | None = None) -> None:
        """Mark the VM as on."""
        self._set(machine, is_on=True)

    async def reset(self, machine: Machine) -> bool:
        """Return False, so that a reboot stops and starts the VM."""
        return False

    def watch(self, changed: Callable[[], None]) -> None:
        """Register a callback for power state changes."""
        self._changed = changed

    async def close(self) -> None:
        """Do nothing; this driver holds no resources."""

    def _set(self, machine: Machine, *, is_on: bool) -> None:
        self._machines[machine.name] = machine._replace(is_on=is_on)
        self._changed()
