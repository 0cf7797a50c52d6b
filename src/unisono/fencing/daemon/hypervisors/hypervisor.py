"""The interface that all hypervisor drivers implement."""

from collections.abc import Callable
from enum import Enum, auto
from typing import NamedTuple, Protocol

from unisono._base.errors import UnisonoError
from unisono.fencing.core.backend import Inventory, Machine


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

    @property
    def error_message(self) -> str:
        """The reason why the hypervisor is unavailable, or "" if it is available."""

    async def inventory(self) -> Inventory:
        """Return the current state of all VMs; raise HypervisorError on failure."""

    async def stop(self, machine: Machine) -> Stopped:
        """Power a VM off immediately; raise HypervisorError on failure."""

    async def find_ending(self, machine: Machine) -> Ending:
        """Return how the VM's last run ended; raise HypervisorError on failure."""

    def mark_running_elsewhere(self, uuid: str) -> None:
        """Note that another host runs the VM, so a file to which it was saved here is obsolete."""

    async def start(self, machine: Machine, stopped: Stopped | None = None) -> None:
        """Power a VM on; raise HypervisorError on failure."""

    async def reset(self, machine: Machine) -> bool:
        """Reset a VM in place and wait for it; return False if it must be stopped and started."""

    def watch(self, changed: Callable[[], None]) -> None:
        """Register a callback for when a VM is added, removed, started or stopped."""

    async def close(self) -> None:
        """Release the driver's resources without affecting any VM."""
