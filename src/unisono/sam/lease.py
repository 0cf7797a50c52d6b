"""A time-limited permission to run a program, which another thread keeps renewing."""

import threading
from collections.abc import Callable
from typing import NamedTuple


class LeaseState(NamedTuple):
    """A consistent reading of a `Lease`."""

    end: int
    """The time, on the clock of `guardian.now`, at which the permission ends."""
    revocations: int
    """How often it has been revoked, so that a slow reader does not miss a brief loss."""
    is_final: bool = False
    """Whether it will never be renewed."""


class Lease:
    """A thread-safe lease. Silence lets it run out, so a stalled renewer needs no detection."""

    def __init__(self, on_change: Callable[[], None]) -> None:
        self._on_change = on_change
        self._lock = threading.Lock()
        self._state = LeaseState(0, 0)
        self._error: Exception | None = None

    def read(self) -> LeaseState:
        """Return the current state, or raise the error that was passed to `fail`."""
        if self._error is not None:
            raise self._error
        return self._state

    def extend(self, end: int) -> None:
        """Permit the program to run until `end`."""
        with self._lock:
            if end <= self._state.end:
                return
            self._state = self._state._replace(end=end)
        self._on_change()

    def revoke(self) -> None:
        """End the permission now."""
        with self._lock:
            if not self._state.end:
                return
            self._state = LeaseState(0, self._state.revocations + 1)
        self._on_change()

    def revoke_for_good(self) -> None:
        """End the permission, and with it the supervision."""
        with self._lock:
            self._state = LeaseState(0, self._state.revocations + 1, is_final=True)
        self._on_change()

    def fail(self, error: Exception) -> None:
        """End supervision with an error, because the lease can never be renewed."""
        self._error = error
        self._on_change()
