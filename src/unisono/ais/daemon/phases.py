"""The phases of an AIS daemon's service, and the transitions between them.

A phase answers two questions. Is the replica *in sync*, so that it submits operations and delivers
outputs? Is the daemon *available*, so that it accepts requests instead of answering TRY_AGAIN? Only
a phase that is not available has an *outage*, which says why.

============= ======= ========= ============== ============= ============= ==========
Phase         In sync Available `gain_sync`    `lose_sync`   `suspend`     `serve`
============= ======= ========= ============== ============= ============= ==========
`CatchingUp`  no      no        `Withholding`  (stays)       (stays)       impossible
`Withholding` yes     no        (stays)        `CatchingUp`  (stays)       `Serving`
`Serving`     yes     yes       (stays)        `Queueing`    `Withholding` impossible
`Queueing`    no      yes       `Serving`      (stays)       `CatchingUp`  impossible
============= ======= ========= ============== ============= ============= ==========

The functions here only choose the next phase. `SharedState` does what each transition entails.
"""

from dataclasses import dataclass
from typing import ClassVar, TypeAlias

from unisono._base.conditions import Code


@dataclass(frozen=True, slots=True)
class CatchingUp:
    """The replica lacks the current state, and requests are refused. A daemon starts here."""

    is_in_sync: ClassVar = False
    outage: Code = Code.NO_STATE


@dataclass(frozen=True, slots=True)
class Withholding:
    """The replica is in sync, but requests are refused.

    Too few daemons may have announced their clocks, or the state may be the wrong one. The daemon
    may also have noticed an outage before its replica has.
    """

    is_in_sync: ClassVar = True
    outage: Code = Code.NO_STATE


@dataclass(frozen=True, slots=True)
class Serving:
    """Requests are accepted and submitted."""

    is_in_sync: ClassVar = True
    outage: ClassVar[None] = None


@dataclass(frozen=True, slots=True)
class Queueing:
    """Requests are accepted, and wait for the replica. It is mostly in a brief view change."""

    is_in_sync: ClassVar = False
    outage: ClassVar[None] = None


Phase: TypeAlias = CatchingUp | Withholding | Serving | Queueing


def gain_sync(phase: Phase) -> Withholding | Serving:
    """Return the phase once the replica is in sync, which outdates the reason for any outage."""
    return Serving() if phase.outage is None else Withholding()


def lose_sync(phase: Phase) -> CatchingUp | Queueing:
    """Return the phase once the replica is out of sync, which is no outage by itself."""
    return Queueing() if phase.outage is None else CatchingUp(phase.outage)


def suspend(phase: Phase, outage: Code) -> CatchingUp | Withholding:
    """Return the phase once an outage has begun, or has got another reason."""
    return Withholding(outage) if phase.is_in_sync else CatchingUp(outage)


def serve(phase: Phase) -> Serving:
    """Return the phase once an outage has ended."""
    assert isinstance(phase, Withholding), "a stale replica would answer, or an outage end twice"
    return Serving()
