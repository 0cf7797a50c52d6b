"""Opens the lock table for a member, and ties its `Coordinator` to the life of the replica."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import count
from typing import Final

from unisono._base.errors import UnisonoError, UsageError
from unisono._linux.lease_host import lease_host
from unisono._os import forks
from unisono.replicated._aio.handle import Handle
from unisono.replicated._aio.leases import MAJORITY_POLL_SECONDS, Coordinator, default_lease
from unisono.replicated._aio.session import Session
from unisono.replicated._core.coordination import LOCK_TABLE, Coordination
from unisono.replicated._core.replicated_object import set_failure

FAILURE_DETECTION_SECONDS: Final = 8.0
"""The failure detection time to assume if the daemon does not report it."""
_CLOSED: Final = "the node was closed"


class LockClient:
    """A member's access to the lock table, which it opens only when there is a use for it."""

    def __init__(self, session: Session, query_timeout: Callable[[], Awaitable[float]]) -> None:
        """Create the client. `query_timeout` returns the ring's failure detection time."""
        self._session = session
        self._query_timeout = query_timeout
        self._host = lease_host.get()
        self._loop = asyncio.get_running_loop()
        self._started_at = self._loop.time()
        self._has_synced = False
        self._lease = default_lease(FAILURE_DETECTION_SECONDS)
        self._numbers = count(1)
        self._opening: asyncio.Task[Coordinator] | None = None
        self._handle: Handle[Coordination] | None = None
        self._coordinator: Coordinator | None = None
        self._is_closed = False
        session.on_synced.append(self._on_synced)

    def on_started(self) -> None:
        """Start the time in which to find the other members, now that the store has been loaded."""
        self._started_at = self._loop.time()

    async def open(self) -> Coordinator:
        """Return the coordinator, waiting for a majority if the table is not open yet."""
        opening = self._start()
        if not opening.done():
            await asyncio.wait([opening])
        if opening.cancelled():
            raise self._session.error or UsageError(_CLOSED)
        return opening.result()

    def watch_leases(self) -> None:
        """Open the table in the background, in order to expire the leases of remote clients."""
        if not self._is_closed and self._session.error is None:
            self._start()

    async def try_open(self) -> Coordinator | None:
        """Return the coordinator, or None if there is no majority or none forms within a lease."""
        opening, began = self._start(), self._loop.time()
        while not opening.done():
            if self.lacks_majority or self._loop.time() - began > self._lease:
                return None
            await asyncio.wait([opening], timeout=MAJORITY_POLL_SECONDS)
        return await self.open()

    @property
    def lacks_majority(self) -> bool:
        """Whether no view can start. A new member first gets some time to find the others."""
        is_starting = not self._has_synced and self._loop.time() - self._started_at < self._lease
        return self._session.lacks_majority and not is_starting

    async def close(self) -> None:
        """Release all locks and close the table. This is idempotent."""
        self._is_closed = True
        try:
            if self._coordinator is not None:
                await self._coordinator.close(UsageError(_CLOSED))
        finally:
            if self._opening is not None:
                self._opening.cancel()
            if self._handle is not None:
                self._handle.end()

    def disown(self) -> None:
        """Leave the locks to the parent in a forked child."""
        if self._handle is not None:
            self._handle.disown()
        self._opening = self._handle = self._coordinator = None
        self._is_closed = True

    def _start(self) -> asyncio.Task[Coordinator]:
        if self._is_closed:
            raise UsageError(_CLOSED)
        if self._session.error is not None:
            raise self._session.error.with_traceback(None)
        if self._opening is None or (self._opening.done() and self._coordinator is None):
            self._opening = self._loop.create_task(self._open_table())
            self._opening.add_done_callback(lambda done: done.cancelled() or done.exception())
            forks.watch(self)
        return self._opening

    async def _open_table(self) -> Coordinator:
        session = self._session
        with suppress(UnisonoError):
            self._lease = default_lease(await self._query_timeout() or FAILURE_DETECTION_SECONDS)
        self._handle = handle = Handle(session, LOCK_TABLE, Coordination, None)
        assert self._opening is not None
        handle.on_end = self._opening.cancel
        try:
            table = await handle.open(verify_replay=False)
        except BaseException:
            handle.on_end = lambda: None
            handle.end()
            raise
        self._coordinator = Coordinator(
            table,
            self,
            self._host,
            session.client.hex(),
            session.node_id,
            self._lease,
            self._numbers,
        )
        handle.on_end = self._on_end
        session.subscribe(self)
        return self._coordinator

    def is_present(self, client: str) -> bool:
        """Return True if a client takes part in the latest view, or is attached to a member."""
        catalog, key = self._session.catalog, bytes.fromhex(client)
        row = catalog.remote_clients.rows.get(key)
        return key in catalog.participants or bool(row and row.gateway)

    def _on_synced(self) -> None:
        """Help to expire leases even if this process takes no locks.

        A client that tries a lock only once cannot watch a dead holder for long enough by itself.
        """
        self._has_synced = True
        if self._coordinator is not None:
            self._coordinator.on_view()  # a remote client gets a new table without a new view
        target = self._session.catalog.objects.get(LOCK_TABLE)
        table = target.machine.object if target and target.machine else None
        if isinstance(table, Coordination) and not self._is_closed and self._session.error is None:
            set_failure(table, None)  # left over if the disk was full
            if table.delay or any(table.sessions()):
                self._start()

    def on_event(self, event: object) -> None:
        """Ignore an event of the session."""

    def on_status(self) -> None:
        """Close the table if the replica has failed. The next request opens it again."""
        if self._session.error is not None and self._handle is not None:
            self._handle.end(self._session.error)

    def _on_end(self) -> None:
        coordinator, self._coordinator = self._coordinator, None
        self._session.unsubscribe(self)
        if coordinator is not None and self._handle is not None:
            coordinator.fail(self._handle.error or UsageError(_CLOSED))
