"""The results of `unisono doctor`."""

from collections.abc import Sequence
from enum import StrEnum
from typing import NamedTuple


class State(StrEnum):
    """The condition of one daemon."""

    HEALTHY = "healthy"
    DEGRADED = "degraded"
    """It serves requests, but something needs attention."""
    NOT_SERVING = "not serving"
    FROZEN = "frozen"
    NOT_RUNNING = "not running"
    NOT_CONFIGURED = "not configured"
    UNKNOWN = "unknown"
    """It could not be checked, for example for lack of permission."""


class Finding(NamedTuple):
    """A problem and its remedy."""

    text: str
    remedy: str
    """The suggested fix, including a command where possible."""


class Report(NamedTuple):
    """The condition of one daemon. Any state but HEALTHY and NOT_CONFIGURED has findings."""

    state: State
    findings: Sequence[Finding] = ()
    notes: Sequence[str] = ()
    """Limitations of a set-up that works as configured."""


def report_running(
    blockers: Sequence[Finding], others: Sequence[Finding], notes: Sequence[str] = ()
) -> Report:
    """Return the report of a responsive daemon, which cannot serve if there are `blockers`."""
    state = State.NOT_SERVING if blockers else State.DEGRADED if others else State.HEALTHY
    return Report(state, [*blockers, *others], notes)
