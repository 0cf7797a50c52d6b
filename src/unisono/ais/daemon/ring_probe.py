"""Detection of a ring daemon that hangs."""

import asyncio
from collections.abc import Callable
from typing import Final

CHECKS_PER_TIMEOUT: Final = 4
"""The number of times that `RingProbe` checks for progress within the stall timeout."""


class RingProbe:
    """Detects a ring daemon that hangs without closing its connection.

    The other nodes soon exclude such a daemon and release the locks of its node's clients. It
    reports nothing itself, so the only evidence that it works is a write that commits. The probe
    therefore requests a write whenever there has been none for a while, and reports one that
    stalls. Lock holders cannot wait that long, and count down a lease.
    """

    def __init__(self, request_write: Callable[[], None], on_stall: Callable[[], None]) -> None:
        self._request_write = request_write
        self._on_stall = on_stall
        self._pending_checks: int | None = None
        """The number of checks that the pending write has outlasted, or None without one."""
        self._has_written = False

    def begin_write(self) -> None:
        """Start timing a write."""
        self._pending_checks = 0

    def end_write(self) -> None:
        """Record that the write has finished."""
        self._pending_checks, self._has_written = None, True

    async def run(self, timeout: float) -> None:
        """Check until cancelled. A hang is reported within about twice `timeout` seconds.

        Counting checks instead of seconds keeps a pause of this process from looking like a stall.
        """
        while True:
            await asyncio.sleep(timeout / CHECKS_PER_TIMEOUT)
            if self._pending_checks is not None:
                self._pending_checks += 1
                if self._pending_checks == CHECKS_PER_TIMEOUT + 1:
                    self._on_stall()
            elif not self._has_written:
                self._pending_checks = 0  # a replica that is out of sync never starts the write
                self._request_write()
            self._has_written = False
