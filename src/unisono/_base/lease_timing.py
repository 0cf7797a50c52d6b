"""The default length of a lease, which the store, AIS and SAM derive from the ring's timeouts."""

from typing import Final

FAILURE_DETECTION_SECONDS: Final = 8.0
"""The failure detection time to assume if the daemon does not report it."""
CLOCK_RATE_RATIO_MAX: Final = 1.1
"""How much faster one process's clock may run than another's. Mutual exclusion depends on this."""
PAIR_DECISION_SECONDS: Final = 20.0
"""How long a log with two voters is expected to pause until a quorum device or fencing decides."""


def default_lease(failure_detection_seconds: float) -> float:
    """Return a lease that outlasts the failure of another member.

    The ring may have to detect a second failure while it re-forms, and a view change follows.
    """
    return 2 * failure_detection_seconds + 2
