"""A pretended hypervisor: machines that exist only in this process, for tests and first steps."""

from collections.abc import Callable
from uuid import NAMESPACE_URL, uuid5

from unisono._fencing.core.backend import Inventory, Machine
from unisono._fencing.daemon.hypervisors.hypervisor import Stopped


class PretendedHypervisor:
    """Machines that are on at the beginning and do what they are told."""

    problem = ""

    def __init__(self, place: str) -> None:
        """`place` has the names, with commas."""
        self.place = place
        names = filter(None, (name.strip() for name in place.split(",")))
        self._machines = {
            name: Machine(name, str(uuid5(NAMESPACE_URL, name)), is_on=True) for name in names
        }
        self._changed: Callable[[], None] = lambda: None

    async def inventory(self) -> Inventory:
        """All of them."""
        return Inventory(tuple(self._machines.values()))

    async def stop(self, machine: Machine) -> Stopped:
        """It is off."""
        was_on = self._machines[machine.name].is_on
        self._set(machine, is_on=False)
        return Stopped(was_on)

    async def has_left(self, machine: Machine) -> bool:
        """There is no other place."""
        return False

    async def start(self, machine: Machine, stopped: Stopped | None = None) -> None:
        """It is on."""
        self._set(machine, is_on=True)

    async def reset(self, machine: Machine) -> bool:
        """Not possible."""
        return False

    def watch(self, changed: Callable[[], None]) -> None:
        """Call `changed` after each switching."""
        self._changed = changed

    async def close(self) -> None:
        """Nothing is open."""

    def _set(self, machine: Machine, *, is_on: bool) -> None:
        self._machines[machine.name] = machine._replace(is_on=is_on)
        self._changed()
