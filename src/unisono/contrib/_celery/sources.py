"""The threads that wait for messages, so that Celery's event loop never does.

A source fetches only on request, and is asked only when all of its messages have been delivered.
It therefore never holds more than the prefetch limit allows.
"""

import threading
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from unisono import blocking
from unisono.contrib._celery.routing import Broadcasts
from unisono.contrib._celery.store import CeleryStore, persist
from unisono.contrib._chunks import is_reference
from unisono.store.client.sync.primitives import Event

FETCH_MAX: Final = 256
"""The most that `Queue.take` returns."""
_STOP_SECONDS: Final = 1.0
"""How long the thread of a subscription may outlast it."""


class Fetched(NamedTuple):
    """An encoded message. Unless it is a broadcast, it is reserved under a lease."""

    queue: str
    data: bytes
    job: blocking.Job[Any] | None = None
    lease: int = 0


def acknowledge(store: CeleryStore, message: Fetched) -> None:
    """Delete a message. Its chunks go first, because nothing would refer to them afterwards."""
    if (job := message.job) is not None:
        if is_reference(job.value):
            persist(partial(store.open_values("messages").discard, job.value))
        store.open_queue(message.queue).acknowledge(job, wait=False)


def release(store: CeleryStore, message: Fetched, delay: float = 0, error: str = "") -> None:
    """Return a message to its place in its own queue."""
    if message.job is not None:
        store.open_queue(message.queue).release(message.job, delay=delay, error=error, wait=False)


def load_jobs(store: CeleryStore, jobs: Iterable[blocking.Job[Any]]) -> list[Fetched]:
    """Return the messages of jobs that have just been reserved."""
    messages, lease = [], store.cluster.lease.id
    for job in jobs:
        if is_reference(data := job.value):
            data = persist(partial(store.open_values("messages").load, data))
        message = Fetched(job.queue.removeprefix(f"{store.prefix}queue/"), data, job, lease)
        if data is None:  # a process has died while it was publishing or acknowledging this
            acknowledge(store, message)
        else:
            messages.append(message)
    return messages


class MessageSource(ABC):
    """A thread, or under gevent a greenlet, and the messages that it has fetched."""

    def __init__(self, store: CeleryStore, notify: Callable[[], None]) -> None:
        self.ready: deque[Fetched] = deque()
        self.error: Exception | None = None
        self._store, self._notify = store, notify
        self._requested, self._stopped = Event(), Event()
        self._count = 0

    def request(self, count: int) -> None:
        """Start fetching up to `count` messages, unless some are ready or being fetched."""
        if not (self._requested.is_set() or self.ready):
            if not self._count:
                threading.Thread(target=self._run, name="unisono-celery", daemon=True).start()
            self._count = count
            self._requested.set()

    def stop(self) -> None:
        """End the thread, and release the messages that have not been delivered."""
        self._stopped.set()
        self._requested.set()
        with suppress(IndexError):
            while True:
                release(self._store, self.ready.popleft())

    def _run(self) -> None:
        try:
            while not self._stopped.is_set():
                self._requested.wait()
                if self._requested.is_set() and (messages := self._fetch(self._count)):
                    self.ready.extend(messages)
                    self._requested.clear()
                    self._notify()
        except Exception as error:  # noqa: BLE001  # the consumer raises it
            self.error = error
            self._notify()
        else:
            self.stop()

    @abstractmethod
    def _fetch(self, count: int) -> list[Fetched]:
        """Wait for up to `count` messages. This may return none."""


class QueueSource(MessageSource):
    """The lasting queues of one channel."""

    def __init__(
        self, store: CeleryStore, notify: Callable[[], None], names: list[str], *, rotates: bool
    ) -> None:
        super().__init__(store, notify)
        self._queues = deque(map(store.open_queue, names))
        self._rotates = rotates

    def _fetch(self, count: int) -> list[Fetched]:
        first, *others = self._queues
        if self._rotates:
            self._queues.rotate(-1)
        return load_jobs(self._store, first.take(count, also=others, stop=self._stopped))


class BroadcastSource(MessageSource):
    """One binding of a temporary queue."""

    def __init__(
        self, store: CeleryStore, notify: Callable[[], None], queue: str, broadcasts: Broadcasts
    ) -> None:
        super().__init__(store, notify)
        self._queue, self._broadcasts = queue, broadcasts

    def _fetch(self, count: int) -> list[Fetched]:
        with suppress(blocking.Unavailable):
            if not self._stopped.is_set() and (data := self._broadcasts.receive(_STOP_SECONDS)):
                return [Fetched(self._queue, data)]
        return []
