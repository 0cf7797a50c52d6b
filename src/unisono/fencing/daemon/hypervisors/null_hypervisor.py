"""The null hypervisor, whose VMs exist only in memory. It is meant for tests and trials."""

from collections.abc import Callable
from uuid import NAMESPACE_URL, uuid5

from unisono.fencing.core.backend import Inventory, Machine
from unisono.fencing.daemon.hypervisors.hypervisor import Ending, Stopped


class NullHypervisor:
    """Simulates VMs that are initially on and change state instantly."""

    error_message = ""

    def __init__(self, location: str) -> None:
        """Create one VM for each comma-separated name in `location`."""
        self.location = location
        names = filter(None, (name.strip() for name in location.split(",")))
        self._machines = {
            name: Machine(name, str(uuid5(NAMESPACE_URL, name)), is_on=True) for name in names
        }
        self._changed: Callable[[], None] = lambda: None

    async def inventory(self) -> Inventory:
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
