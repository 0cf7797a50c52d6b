"""The session of a member, which runs a replica of the log."""

from __future__ import annotations

import asyncio
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import TypeAlias

from unisono._os import forks
from unisono.replicated._client.session import LOG, Session
from unisono.replicated._log.driver import ReplicaDriver
from unisono.replicated._log.interfaces import GroupProvider, Store
from unisono.replicated._log.protocol.settings import ReplicaSettings
from unisono.replicated._state.catalog import Catalog

Service: TypeAlias = AbstractAsyncContextManager[None]


class MemberSession(Session):
    """Runs the replica of one log in a background task."""

    def __init__(self, settings: ReplicaSettings, catalog: Catalog, store: Store | None) -> None:
        self.driver = ReplicaDriver(settings, catalog, store=store, watch=self._on_event)
        super().__init__(catalog, self.driver.core.client.id, self.driver.submit)
        self.driver.on_status = self._on_status
        self._task: asyncio.Task[None] | None = None
        self._closing = asyncio.Event()

    @property
    def is_synced(self) -> bool:
        """Whether operations can be committed."""
        return self.driver.is_synced and self.error is None

    @property
    def is_stopping(self) -> bool:
        """Whether `submit` would raise. The reason follows with `has_ended`."""
        return self.driver.stopped.is_set()

    @property
    def lacks_majority(self) -> bool:
        """Whether no view can start."""
        return self.driver.core.blocked is not None

    @property
    def node_id(self) -> int:
        """The ID of this member's node."""
        return self.driver.me[0]

    @property
    def error(self) -> Exception | None:
        """The reason why the replica has stopped, or is suspended until its disk recovers."""
        return self._end_reason or self.driver.storage_error

    def explain_unavailability(self) -> str:
        """Return why the replica cannot commit operations, or an empty string if it can."""
        return self.driver.explain_unavailability()

    def _on_status(self) -> None:
        if self.is_stopping:
            self._closing.set()
        super()._on_status()

    # -- lifecycle ---------------------------------------------------------------------------------

    async def start(
        self, node: GroupProvider, log_name: bytes, service: Service | None = None
    ) -> None:
        """Load the store and join the group, without waiting for the other members.

        `service` is kept open for as long as the replica runs and has its store locked.
        """
        self._label = f"the replicas of {_printable(log_name)}"
        started = asyncio.get_running_loop().create_future()
        self._task = asyncio.create_task(self._run(node, log_name, service, started))
        forks.watch(self)
        try:
            await asyncio.wait([started, self._task], return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            self._task.cancel()
            await asyncio.wait([self._task])
            raise
        if self._end_reason is not None:
            raise self._end_reason

    async def _run(
        self,
        node: GroupProvider,
        log_name: bytes,
        service: Service | None,
        started: asyncio.Future[None],
    ) -> None:
        try:
            async with self.driver.run(node, log_name), service or nullcontext():
                started.set_result(None)
                await self._closing.wait()
        except Exception as error:  # noqa: BLE001  # re-raised in the callers of the objects
            if started.done() and self._task is not None:  # not in a forked child
                LOG.error("The replica of %s has stopped: %s", _printable(log_name), error)
            self._end(error)
        finally:
            self._end(self._closed)

    async def close(self) -> None:
        """Leave the group and close the store. This is idempotent."""
        if self._task is not None:
            self._closing.set()
            await asyncio.wait([self._task])

    def disown(self) -> None:
        """Leave the replica to the parent in a forked child."""
        self._task = None


def _printable(name: bytes) -> str:
    return name.decode(errors="backslashreplace")
