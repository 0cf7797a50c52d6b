"""A common schedule for periodic checks, since a wake-up costs more than most of them do."""

import asyncio
from typing import Final

_EARLY_SHARE: Final = 0.1
"""A timer can fire slightly early, and must not be set for the same tick again."""


def until_tick(period_seconds: float) -> float:
    """Return the seconds until the running loop's clock next reaches a multiple of the period."""
    early = _EARLY_SHARE * period_seconds
    return period_seconds + early - (asyncio.get_running_loop().time() + early) % period_seconds
