"""A catalog and the replica that keeps it up to date: everything that an object handle needs."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from itertools import chain, count
from typing import Final, Protocol, TypeAlias

from unisono._base.errors import CommitUnknown, UnisonoError, UsageError
from unisono._base.limits import KIB
from unisono._base.values import Gap, Ring, View
from unisono._os import forks
from unisono.replicated._aio.driver import LOG, ReplicaDriver
from unisono.replicated._aio.events import Synced, Waiting
from unisono.replicated._aio.interfaces import GroupProvider, Store
from unisono.replicated._core.catalog import Catalog
from unisono.replicated._core.history import History
from unisono.replicated._core.operations import ImageChunk, encode_operation
from unisono.replicated._protocol.settings import ReplicaSettings
from unisono.replicated._protocol.snapshot import cut_into_chunks

STALL_WARNING_SECONDS: Final = 5.0
"""How long open objects wait for a view before the reason is logged."""
IMAGE_CHUNK_BYTES: Final = 256 * KIB
CLOSED: Final = "the object or its node was closed"

Service: TypeAlias = AbstractAsyncContextManager[None]


class Subscriber(Protocol):
    """A user of a session."""

    def on_event(self, event: View | Ring | Gap | Synced | Waiting) -> None:
        """Handle an event of the group or the replica."""

    def on_status(self) -> None:
        """Handle a change of the session's `is_synced`, `error` or `has_ended`."""


class Session:
    """Runs the replica of one log in a background task."""

    def __init__(self, settings: ReplicaSettings, catalog: Catalog, store: Store | None) -> None:
        self.catalog = catalog
        catalog.on_image_request = self._offer_image
        self.driver = ReplicaDriver(settings, catalog, store=store, watch=self._on_event)
        self.driver.on_status = self._on_status
        self.client = self.driver.core.client.id
        """The ID under which this process appears in the log."""
        self.is_mergeable = settings.is_mergeable
        self.submit = self.driver.submit
        self.on_synced: Callable[[], object] = lambda: None
        """Called whenever the replica has joined a view, even if there are no subscribers."""
        self.batch_numbers = count(1)
        self._closed = UsageError(CLOSED)
        self._end_reason: Exception | None = None
        self._subscribers: dict[Subscriber, None] = {}
        self._view: View | None = None
        self._progress: Synced | Waiting | None = None
        self._task: asyncio.Task[None] | None = None
        self._closing = asyncio.Event()
        self._offers: dict[bytes, asyncio.Task[None]] = {}
        self._publishing: defaultdict[bytes, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._label = ""
        self._warning_timer: asyncio.TimerHandle | None = None
        self._last_warning = ""

    @property
    def is_synced(self) -> bool:
        """Whether operations can be committed."""
        return self.driver.is_synced and self.error is None

    @property
    def is_full(self) -> bool:
        """Whether the caller should hold back further operations."""
        return self.driver.core.client.is_full

    @property
    def is_stopping(self) -> bool:
        """Whether `submit` would raise. The reason follows with `has_ended`."""
        return self.driver.stopped.is_set()

    @property
    def has_ended(self) -> bool:
        """Whether the replica has stopped for good."""
        return self._end_reason is not None

    @property
    def has_failed(self) -> bool:
        """Whether there is an `error` other than that the replica was closed."""
        return self.error is not None and self.error is not self._closed

    @property
    def error(self) -> Exception | None:
        """The reason why the replica has stopped, or is suspended until its disk recovers."""
        return self._end_reason or self.driver.storage_error

    async def commit(self, operation: bytes) -> None:
        """Submit an operation and wait until it has been executed here. It may be empty."""
        unknown = None
        if not self.is_stopping:
            done: asyncio.Future[CommitUnknown | None] = asyncio.Future()
            self.submit(
                (operation,), lambda outcome: None if done.done() else done.set_result(outcome)
            )
            unknown = await done
        if self.is_stopping:
            await self.close()
            raise self._end_reason or self._closed
        if unknown is not None:
            raise unknown

    async def publish(self, name: bytes, position: int, records: Iterator[bytes]) -> None:
        """Send an object's image through the log, one chunk at a time."""
        chunks = chain(cut_into_chunks(records, IMAGE_CHUNK_BYTES), [b""])
        async with self._publishing[name]:  # receivers collect one image per client at a time
            for number, data in enumerate(chunks):
                await self.commit(encode_operation(ImageChunk(name, position, number, data)))

    def _offer_image(self, name: bytes, history: History) -> None:
        async def offer() -> None:
            with suppress(UnisonoError):  # the requester times out
                await self.publish(name, history.position, history.read_image())
            del self._offers[name]

        if self.is_synced and name not in self._offers:
            self._offers[name] = asyncio.create_task(offer())

    # -- lifecycle ---------------------------------------------------------------------------------

    async def start(
        self, node: GroupProvider, log_name: bytes, service: Service | None = None
    ) -> None:
        """Load the store and join the group, without waiting for the other members.

        `service` is kept open for as long as the replica runs and has its store locked.
        """
        self._label = log_name.decode(errors="backslashreplace")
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
                LOG.error("The replica of %s has stopped: %s", self._label, error)
            self._end(error)
        finally:
            self._end(self._closed)
            for offer in self._offers.values():
                offer.cancel()

    def _end(self, reason: Exception) -> None:
        if self._end_reason is None:
            self._end_reason = reason
            self._on_status()

    async def close(self) -> None:
        """Leave the group and close the store. This is idempotent."""
        if self._task is not None:
            self._closing.set()
            await asyncio.wait([self._task])

    def disown(self) -> None:
        """Leave the replica to the parent in a forked child."""
        self._task = None

    # -- events ------------------------------------------------------------------------------------

    def subscribe(self, subscriber: Subscriber) -> None:
        """Pass events to `subscriber`, starting with the current view and replica status."""
        self._subscribers[subscriber] = None
        for event in (self._view, self._progress):
            if event is not None:
                subscriber.on_event(event)
        self._schedule_warning()

    def unsubscribe(self, subscriber: Subscriber) -> None:
        """Stop passing events to `subscriber`."""
        with suppress(KeyError):
            del self._subscribers[subscriber]

    def _on_event(self, event: View | Ring | Gap | Synced | Waiting) -> None:
        if isinstance(event, Synced | Waiting):
            self._progress = event
        elif isinstance(event, View | Gap):
            self._view, self._progress = event if isinstance(event, View) else None, None
        for subscriber in [*self._subscribers]:
            subscriber.on_event(event)
        if isinstance(event, Synced):
            self.on_synced()
        self._schedule_warning()

    def _on_status(self) -> None:
        if self.is_stopping:
            self._closing.set()
        for subscriber in [*self._subscribers]:
            subscriber.on_status()
        self._schedule_warning()

    def _schedule_warning(self) -> None:
        if self.is_synced or self.is_stopping or self.error is not None:
            if self._warning_timer is not None:
                self._warning_timer.cancel()
            self._warning_timer, self._last_warning = None, ""
        elif self._subscribers and self._warning_timer is None:
            loop = asyncio.get_running_loop()
            self._warning_timer = loop.call_later(STALL_WARNING_SECONDS, self._warn)

    def _warn(self) -> None:
        self._warning_timer = None
        reason = self.driver.explain_unavailability()
        if self._subscribers and reason != self._last_warning:
            self._last_warning = reason
            LOG.warning("Waiting for the replicas of %s: %s", self._label, reason)
