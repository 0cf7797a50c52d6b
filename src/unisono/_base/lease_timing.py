"""The default length of a lease, which the store, AIS and SAM derive from the ring's timeouts."""

from typing import Final

FAILURE_DETECTION_SECONDS: Final = 8.0
"""The failure detection time to assume if the daemon does not report it."""


def default_lease(failure_detection_seconds: float) -> float:
    """Return a lease that outlasts the failure of another member.

    The ring may have to detect a second failure while it re-forms, and a view change follows.
    """
    return 2 * failure_detection_seconds + 2
