"""The long polls that are waiting for the catalog to change."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import TypeAlias

Waiters: TypeAlias = OrderedDict[asyncio.Future[bool], None]
Release: TypeAlias = Callable[[Waiters], object]
"""Completes one client's waiters. It may take its time, since a client can have thousands."""


def complete(waiter: asyncio.Future[bool], has_changed: bool = True) -> None:
    """End a wait, unless it has already ended."""
    if not waiter.done():
        waiter.set_result(has_changed)


def release_all(waiters: Waiters) -> None:
    """Complete waiters immediately."""
    for waiter in waiters:
        complete(waiter)


class Changes:
    """Waiters by topic. The topic of an object is its name."""

    def __init__(self) -> None:
        self._topics: dict[Hashable, dict[Release, Waiters]] = {}

    def has_waiters(self) -> bool:
        """Return True if any topic is being waited for."""
        return bool(self._topics)

    async def wait(
        self, topic: Hashable, seconds: float | None = None, release: Release = release_all
    ) -> bool:
        """Wait until `topic` is woken. Return False if `seconds` pass first."""
        loop = asyncio.get_running_loop()
        waiter: asyncio.Future[bool] = loop.create_future()
        timer = None if seconds is None else loop.call_later(seconds, complete, waiter, False)
        parties = self._topics.setdefault(topic, {})
        waiters = parties.setdefault(release, OrderedDict())
        waiters[waiter] = None
        try:
            return await waiter
        finally:
            if timer is not None:
                timer.cancel()
            waiters.pop(waiter, None)
            if not waiters and self._topics.get(topic) is parties:
                del parties[release]
                if not parties:
                    del self._topics[topic]

    def wake(self, topic: Hashable) -> None:
        """End the waits for `topic`, or all waits if it is None."""
        if topic is None:
            for each in [*self._topics]:
                self.wake(each)
        elif parties := self._topics.pop(topic, None):
            for release, waiters in parties.items():
                release(waiters)
