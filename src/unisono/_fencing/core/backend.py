"""Backend: what the host daemon asks for machines, be it one hypervisor, several or a cluster.

Interface:   `Backend`; `find` says which machine a request means.
Invariants:  `Outcome.DONE` of OFF, and `Outcome.IS_OFF`, are said of a machine only when that was
             seen; an inventory that may lack machines says so, and nothing follows from its gaps.
"""

from collections.abc import Callable, Sequence
from enum import Enum
from typing import NamedTuple, Protocol


class Machine(NamedTuple):
    """One virtual machine."""

    name: str
    uuid: str
    """Text of 36 characters, in lower case; empty where the hypervisor has none."""
    is_on: bool
    """Paused machines are on, crashed ones are off."""


class Inventory(NamedTuple):
    """The machines that a backend knows."""

    machines: tuple[Machine, ...]
    gaps: tuple[str, ...] = ()
    """Why machines may be missing, a text for each hypervisor that does not answer."""


class Outcome(Enum):
    """What became of a request."""

    DONE = "done"
    """It is as was asked; a machine whose status was asked is on."""
    FAILED = "failed"
    IS_OFF = "off"
    """Only of STATUS: it is off."""
    DENIED = "denied"
    UNKNOWN = "unknown"
    """No such machine here, which is certain."""
    SILENT = "silent"
    """Nobody here may answer: somebody else will, or nothing is certain."""


class Result(NamedTuple):
    """What became of a request, and why, for the log."""

    outcome: Outcome
    reason: str = ""
    has_ended_it: bool = False
    """Of OFF and REBOOT: whether the machine ran here until now. It did not run here if it was off
    before, and it has not ended if it moved to another host meanwhile."""


class Backend(Protocol):
    """Switches machines on and off."""

    async def inventory(self) -> Inventory:
        """All machines, as they are now."""

    async def preview(self, action: int, target: str, request: str = "") -> Result:
        """Whether this host may answer a request that others have got, too: a multicast one.

        `request` is the same on all hosts that have got it; empty where only one can.
        Asked before the host calls back, and nothing is done yet: SILENT, it must not; UNKNOWN, as
        from `act`; all else, it may.
        """

    async def act(self, action: int, target: str, request: str = "") -> Result:
        """Carry out OFF, REBOOT, ON, STATUS or DEVSTATUS of `unisono._fencing.wire.protocol`.

        `target` is a machine's name or UUID as the request has it, empty for DEVSTATUS, which asks
        whether the hypervisors answer. Never raises because of what a hypervisor does. When it is
        cancelled, what has begun goes on; what has not is not done any more.
        """

    async def pass_on(self, request: str) -> None:
        """This host cannot reach who has made the request: another one may answer it."""

    def watch(self, changed: Callable[[], None]) -> None:
        """Call `changed`, in the loop, whenever the inventory may have changed."""

    async def close(self) -> None:
        """Let go of the hypervisors; machines stay as they are."""


def find(inventory: Inventory, target: str) -> Machine | Result:
    """The machine that `target` means: one of exactly this name, else one of this UUID.

    Where both exist and differ, or a name exists twice, the request is refused: the wrong machine
    must not be switched off.
    """
    named = [each for each in inventory.machines if each.name == target]
    uuid = target.lower()
    meant = dict.fromkeys(named + [each for each in inventory.machines if each.uuid == uuid != ""])
    if len(meant) > 1:
        return Result(Outcome.FAILED, f"{_several(list(meant))}; ask with a UUID or rename one")
    for machine in meant:
        return machine
    if inventory.gaps:
        return Result(Outcome.FAILED, f"not found, but {'; '.join(inventory.gaps)}")
    return Result(Outcome.UNKNOWN, "no machine here has this name or UUID")


def _several(machines: Sequence[Machine]) -> str:
    return "it means several machines: " + ", ".join(
        f"{each.name} ({each.uuid})" for each in machines
    )
