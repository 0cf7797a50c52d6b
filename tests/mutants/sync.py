"""Mutants of service synchronisation: barriers, phases, aborts and join lists."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono.engine.services.cpg import Joinlists
from unisono.engine.services.sync import Sync

SYNC: Final = (
    Mutant(
        "first-barrier-is-enough",
        "A phase ends at the first member's barrier.",
        Sync,
        "_is_complete",
        "return len(self._arrived) == len(self._context.members)",
        "return bool(self._arrived)",
    ),
    Mutant(
        "own-barrier-counts-twice",
        "A phase ends one barrier early.",
        Sync,
        "_is_complete",
        "len(self._arrived) ==",
        "len(self._arrived) + (self._context.node_id in self._arrived) >=",
    ),
    Mutant(
        "barriers-of-last-phase",
        "Barriers from the previous phase count towards the next one.",
        Sync,
        "_next_phase",
        "self._arrived.clear()",
        "pass",
    ),
    Mutant(
        "barrier-of-other-ring",
        "Barriers and service lists from an earlier ring are accepted.",
        Sync,
        "receive",
        "message.ring != self._context.ring or origin",
        "origin",
    ),
    Mutant(
        "abort-not-told",
        "A configuration change during synchronisation does not abort the services.",
        Sync,
        "_abort",
        "service.sync_abort()",
        "pass",
    ),
    Mutant(
        "barrier-before-its-messages",
        "A phase's barrier is sent before the phase's messages.",
        Sync,
        "_next_phase",
        "    if participant is not None:\n"
        "        participant.sync_process()\n"
        "    if participant is None or not participant.holds_phase:\n"
        "        self.end_phase()\n",
        "    if participant is None or not participant.holds_phase:\n"
        "        self.end_phase()\n"
        "    if participant is not None:\n"
        "        participant.sync_process()\n",
    ),
    Mutant(
        "joinlists-of-the-past",
        "Join lists from an aborted phase carry over into the next one.",
        Joinlists,
        "close",
        "self._lists = {}",
        "pass",
    ),
)
