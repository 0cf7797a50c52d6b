"""The processes that had objects open when they lost their daemon.

Such a process has not closed its objects, and may reopen them. For a grace period they are
therefore kept as if they were still open. Their locks do not wait for it. A daemon
renews the period for the processes on its node that are still running, because an idle client
reconnects only when it next needs to.
"""

from collections import Counter
from collections.abc import Iterator
from typing import Final

from unisono._base.event import event
from unisono.ais.services.deadlines import Deadlines, Key
from unisono.ais.wire.identity import Principal
from unisono.ais.wire.messages import ClientProcess
from unisono.ais.wire.records import decode, encode

GRACE_DEADLINE: Final = 0
"""The value that takes the place of an object kind in the key of a grace period's deadline."""


@event
class Absence:
    """One process's claim on the objects that it has not reopened yet."""

    process: ClientProcess
    until: int
    """The cluster time at which the grace period ends."""
    handles: dict[int, int]
    """The number of lost handles, by object ID."""


def process_of(principal: Principal) -> ClientProcess:
    """Return the process that a principal stands for."""
    return ClientProcess(principal.node, principal.pid, principal.process)


class AbsentHolders:
    """All absences, with their deadlines."""

    def __init__(self, deadlines: Deadlines) -> None:
        self._deadlines = deadlines
        self._absences: dict[ClientProcess, Absence] = {}
        self._holders: Counter[int] = Counter()
        """The number of absent processes, by object ID."""

    def __iter__(self) -> Iterator[Absence]:
        return iter(self._absences.values())

    def hold(self, ident: int) -> bool:
        """Return True if an absent process had the object open."""
        return ident in self._holders

    def add(self, process: ClientProcess, ident: int, until: int) -> None:
        """Record a lost handle, and restart the process's grace period."""
        handles = self._absences.setdefault(process, Absence(process, until, {})).handles
        self._holders[ident] += ident not in handles
        handles[ident] = handles.get(ident, 0) + 1
        self.renew(process, until)

    def restore(self, absence: Absence) -> None:
        """Add an absence from a snapshot."""
        self._absences[absence.process] = absence
        self._holders.update(absence.handles.keys())
        self.renew(absence.process, absence.until)

    def renew(self, process: ClientProcess, until: int) -> None:
        """Move the end of a process's grace period, if it has one."""
        if absence := self._absences.get(process):
            absence.until = until
            self._deadlines.set(_key(process), until)

    def on_open(self, principal: Principal, ident: int) -> None:
        """Let a new handle take the place of one that the same process has lost."""
        absence = self._absences.get(process_of(principal)) if self.hold(ident) else None
        if absence is None or ident not in absence.handles:
            return
        absence.handles[ident] -= 1
        if not absence.handles[ident]:
            del absence.handles[ident]
            self._release(ident)
        if not absence.handles:
            del self._absences[absence.process]
            self._deadlines.cancel(_key(absence.process))

    def expire(self, name: bytes) -> list[int]:
        """End the grace period with this name in its deadline's key, and return its objects."""
        idents = [*self._absences.pop(decode(ClientProcess, name)).handles]
        for ident in idents:
            self._release(ident)
        return idents

    def _release(self, ident: int) -> None:
        self._holders[ident] -= 1
        if not self._holders[ident]:
            del self._holders[ident]


def _key(process: ClientProcess) -> Key:
    return GRACE_DEADLINE, 0, 0, encode(ClientProcess, process)
