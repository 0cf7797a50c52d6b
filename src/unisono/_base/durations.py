"""Durations in the public API, which are seconds or a `timedelta`.

This is not part of `ids`, because the daemons and tools do not load `datetime`.
"""

from datetime import timedelta
from typing import TypeVar

T = TypeVar("T")


def to_seconds(duration: T | timedelta) -> T | float:
    """Convert a `timedelta`. Return anything else unchanged, for the caller to validate."""
    return duration.total_seconds() if isinstance(duration, timedelta) else duration
