"""Ties a process's `Coordinator` to the life of its session."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from unisono._base.errors import UnisonoError, UsageError
from unisono._base.lease_timing import FAILURE_DETECTION_SECONDS, default_lease
from unisono._os import forks
from unisono._os.lease_host import lease_host
from unisono.replicated._client.coordinator import Coordinator
from unisono.replicated._client.session import Session

_CLOSED: Final = "the node was closed"
_FORKED: Final = "the locks belong to the parent process: open a new node after fork()"


class LockClient:
    """The access of a member or a remote client to the lock table."""

    def __init__(self, session: Session, query_timeout: Callable[[], Awaitable[float]]) -> None:
        """Create the client. `query_timeout` returns the ring's failure detection time."""
        self._session = session
        self._query_timeout = query_timeout
        self._loop = asyncio.get_running_loop()
        self._started_at = self._loop.time()
        self._has_synced = False
        self._opening = asyncio.Lock()
        self._coordinator = Coordinator(session, lease_host.get(), lambda: self.lacks_majority)
        session.listen_to_locks(self._coordinator.on_notification)
        session.on_synced.append(self._on_synced)
        forks.watch(self)

    def on_started(self) -> None:
        """Start the time in which to find the other members, now that the store has been loaded."""
        self._started_at = self._loop.time()

    async def query_lease(self) -> float:
        """Return the ring's default lease, or a fixed one if the daemon cannot be queried."""
        seconds = FAILURE_DETECTION_SECONDS
        # Over libqb, the query needs a new connection and may need a new thread (RuntimeError).
        with suppress(UnisonoError, OSError, RuntimeError):
            async with asyncio.timeout(FAILURE_DETECTION_SECONDS):
                seconds = await self._query_timeout() or seconds
        return default_lease(seconds)

    async def open(self) -> Coordinator:
        """Return the coordinator. This does not wait for a majority."""
        coordinator = self._coordinator
        coordinator.raise_if_stopped()
        if not coordinator.lease:
            async with self._opening:  # keeps the first requests in order
                coordinator.lease = coordinator.lease or await self.query_lease()
            coordinator.raise_if_stopped()
            self._session.subscribe(self)
        return coordinator

    async def try_open(self) -> Coordinator | None:
        """Return the coordinator, or None if it is known that there is no majority."""
        self._coordinator.raise_if_stopped()
        return None if self.lacks_majority else await self.open()

    @property
    def lacks_majority(self) -> bool:
        """Whether no view can start. A new member first gets some time to find the others."""
        if self._has_synced or not self._session.lacks_majority:
            return self._session.lacks_majority
        seconds = self._coordinator.lease or default_lease(FAILURE_DETECTION_SECONDS)
        return self._loop.time() - self._started_at >= seconds

    async def close(self) -> None:
        """Release all locks. This is idempotent."""
        if self._coordinator.is_forked:
            return
        error = UsageError(_CLOSED)
        try:
            await self._coordinator.close(error)
        finally:
            self._session.unsubscribe(self)
            self._coordinator.fail(error)

    def disown(self) -> None:
        """Leave the locks to the parent in a forked child."""
        self._coordinator.is_forked, self._coordinator.error = True, UsageError(_FORKED)

    def _on_synced(self) -> None:
        self._has_synced = True

    def on_event(self, event: object) -> None:
        """Ignore an event of the session."""

    def on_status(self) -> None:
        """End all requests if the session has failed. New ones are accepted if it recovers."""
        if self._session.error is not None:
            self._coordinator.fail(self._session.error)
