"""A catalog and the means of keeping it up to date."""

from __future__ import annotations

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from typing import Final, Protocol, TypeAlias

from unisono._base.errors import CommitUnknown, UsageError
from unisono._base.values import Gap, Ring, View
from unisono.replicated._log.events import Synced, Waiting
from unisono.replicated._log.protocol.client import CommitCallback
from unisono.replicated._state.catalog import Catalog

LOG: Final = logging.getLogger("unisono")
STALL_WARNING_SECONDS: Final = 5.0
"""How long a member waits for a view before the reason is logged."""
CLOSED: Final = "the object or its cluster was closed"

Submit: TypeAlias = Callable[[tuple[bytes, ...], CommitCallback], None]


class Subscriber(Protocol):
    """A user of a session."""

    def on_event(self, event: View | Ring | Gap | Synced | Waiting) -> None:
        """Handle an event of the group or the replica."""

    def on_status(self) -> None:
        """Handle a change of the session's `is_synced`, `error` or `has_ended`."""


class Session(ABC):
    """One process's access to one log."""

    def __init__(self, catalog: Catalog, client: bytes, submit: Submit) -> None:
        self.catalog = catalog
        self.client = client
        """The ID under which this process appears in the log."""
        self.submit = submit
        """Submits operations, and calls back right after the last one has been executed here."""
        self.on_synced: list[Callable[[], object]] = []
        """Called whenever the session has caught up, even if there are no subscribers."""
        self.on_ended: list[Callable[[], object]] = []
        self._closed = UsageError(CLOSED)
        self._end_reason: Exception | None = None
        self._subscribers: dict[Subscriber, None] = {}
        self._view: View | None = None
        self._progress: Synced | Waiting | None = None
        self._label = ""
        """What the session is waiting for while it is out of sync, for the log."""
        self._warning_timer: asyncio.TimerHandle | None = None
        self._last_warning = ""

    @property
    @abstractmethod
    def is_synced(self) -> bool:
        """Whether operations can be committed."""

    @property
    @abstractmethod
    def lacks_majority(self) -> bool:
        """Whether it is known that no operation can be committed for the time being."""

    @property
    @abstractmethod
    def is_stopping(self) -> bool:
        """Whether `submit` would raise. The reason follows with `has_ended`."""

    @abstractmethod
    def explain_unavailability(self) -> str:
        """Return why operations cannot be committed, or an empty string if they can."""

    @abstractmethod
    async def close(self) -> None:
        """End the session. This is idempotent."""

    @property
    def has_ended(self) -> bool:
        """Whether the session has stopped for good."""
        return self._end_reason is not None

    @property
    def error(self) -> Exception | None:
        """The reason why the session has stopped or is suspended."""
        return self._end_reason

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

    def _end(self, reason: Exception) -> None:
        if self._end_reason is None:
            self._end_reason = reason
            for callback in self.on_ended:
                callback()
            self._on_status()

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
        self._notify(lambda subscriber: subscriber.on_event(event))
        if isinstance(event, Synced):
            for callback in self.on_synced:
                callback()
        self._schedule_warning()

    def _on_status(self) -> None:
        self._notify(lambda subscriber: subscriber.on_status())
        self._schedule_warning()

    def _notify(self, call: Callable[[Subscriber], object]) -> None:
        for subscriber in [*self._subscribers]:
            if subscriber in self._subscribers:
                call(subscriber)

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
        reason = self.explain_unavailability()
        if self._subscribers and reason != self._last_warning:
            self._last_warning = reason
            LOG.warning("Waiting for %s: %s", self._label, reason)
