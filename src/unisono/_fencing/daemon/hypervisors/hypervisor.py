"""Hypervisor: the little that all of them have in common."""

from collections.abc import Callable
from typing import NamedTuple, Protocol

from unisono._base.errors import UnisonoError
from unisono._fencing.core.backend import Inventory, Machine


class HypervisorError(UnisonoError):
    """It does not answer, or refuses; the text says which one, why, and what to do."""


class Stopped(NamedTuple):
    """What became of an order to stop a machine."""

    has_ended: bool = True
    """Whether it ran until then. One that was off, or has moved to another host, has not ended."""
    has_left: bool = False
    """Whether it has moved to another host, and may run there."""
    description: str | None = None
    """What `start` needs to bring back the same."""


class Hypervisor(Protocol):
    """One connection to a hypervisor, or a directory of its machines."""

    place: str
    """As the configuration has it: a URI or a path."""

    @property
    def problem(self) -> str:
        """Why it does not answer at the moment, empty when it does."""

    async def inventory(self) -> Inventory:
        """All machines as they are now, switched off or not. HypervisorError."""

    async def stop(self, machine: Machine) -> Stopped:
        """Order it off at once. HypervisorError."""

    async def has_left(self, machine: Machine) -> bool:
        """Whether a machine that is off here is so because it has moved away. HypervisorError."""

    async def start(self, machine: Machine, stopped: Stopped | None = None) -> None:
        """Order it on. HypervisorError."""

    async def reset(self, machine: Machine) -> bool:
        """Restart it in place and wait for that; False: it has to be stopped and started."""

    def watch(self, changed: Callable[[], None]) -> None:
        """Call `changed` when machines come, go, start or stop."""

    async def close(self) -> None:
        """Let go of it."""
