"""Judges the QEMU processes that appear although no step was meant to start them. No I/O.

libvirt tries to start a host's autostart guests once in each boot. If the hook refuses that, the
fencing daemon has to make up for it, once. Nothing else may start a guest.
"""

from collections.abc import Iterable, Iterator
from math import inf
from typing import Final

from tests.interop.fencing.chaos.evidence import TICKS_PER_SECOND, Evidence, Process
from tests.interop.fencing.chaos.knowledge import REPORT_SECONDS, Hosts
from tests.interop.fencing.chaos.oracle import DUPLICATED, UNREQUESTED_START, Violation

GRACE_SECONDS: Final = 30
"""How long a refused autostart may take once it is safe."""


class Autostart:
    """Follows one guest."""

    def __init__(self) -> None:
        self.owed: set[int] = set()
        """The hosts that must start the guest as soon as the hook would admit it."""
        self._deadlines: dict[int, float] = {}
        self._started: set[tuple[int, int, int]] = set()
        self._guest = Evidence()

    @property
    def pending(self) -> Hosts:
        """The hosts that may start the guest at any moment."""
        return frozenset(self._deadlines)

    def note_refusal(self, host: int) -> None:
        self.owed.add(host)
        self._deadlines[host] = inf

    def waive(self) -> None:
        """Note that an administrator or an agent has had other plans for the guest."""
        self.owed.clear()

    def cancel(self, hosts: Iterable[int]) -> None:
        """Note that these hosts have lost power, or know that the guest has been fenced."""
        for host in hosts:
            self._deadlines.pop(host, None)
            self.owed.discard(host)

    def expire(self, now: float) -> None:
        """Note that the site is healthy, so that no host has a reason to wait any longer."""
        self._deadlines = {
            host: min(deadline, now + GRACE_SECONDS)
            for host, deadline in self._deadlines.items()
            if deadline > now
        }

    def update(self, guest: Evidence, *, is_subject: bool) -> list[Violation]:
        """Take in the evidence. `is_subject` tells whether the last step may start the guest."""
        known = {process.identity for process in self._guest.processes}
        new = [process for process in guest.processes if process.identity not in known]
        self._guest = guest
        if guest.processes or len({image.host for image in guest.images} | self.owed) > 1:
            self.waive()
        return [] if is_subject else [each for process in new for each in self._judge(process)]

    def _judge(self, process: Process) -> Iterator[Violation]:
        if process.host not in self._deadlines:
            yield Violation(UNREQUESTED_START)
            return
        self.cancel([process.host])
        reported = process.started - REPORT_SECONDS * TICKS_PER_SECOND
        if any(p.started < reported or p.identity in self._started for p in self._guest.processes):
            yield Violation(DUPLICATED, "autostart")
        self._started.add(process.identity)
