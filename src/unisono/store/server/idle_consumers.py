"""The consumers of one `Queue` that wait for a job at this member.

Every consumer that is woken writes to the log, so each ready job wakes only one: the one that has
waited longest. That consumer may have frozen. While the job stays ready, each further offer
therefore goes to twice as many.

A consumer of several queues waits in the list of each, and the first offer ends its wait.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from unisono._base.errors import UsageError
from unisono.store.state.job_queue import READY, JobIndexes, QueueState

OFFER_SECONDS: Final = 0.1
"""How long other consumers stay asleep while those that were woken have not reserved the job."""


class _Offer(NamedTuple):
    """When a job is offered next, and to how many consumers."""

    due: float = 0.0
    width: int = 1


class IdleConsumers:
    """A first-in, first-out list, and one task that follows the queue on behalf of all of it."""

    def __init__(
        self,
        find: Callable[[], QueueState],
        changed: Callable[[float | None], Awaitable[object]],
        on_empty: Callable[[], object],
    ) -> None:
        self._find, self._changed, self._on_empty = find, changed, on_empty
        self._loop = asyncio.get_running_loop()
        self._waiters: OrderedDict[asyncio.Future[int], int] = OrderedDict()
        self._offers: dict[int, _Offer] = {}
        self._task = self._loop.create_task(self._follow())

    def add(self, waiter: asyncio.Future[int], result: int) -> None:
        """Complete `waiter` with `result` once a job is offered to it."""
        self._waiters[waiter] = result

    def remove(self, waiter: asyncio.Future[int]) -> None:
        """Undo `add`. This is idempotent."""
        if self._waiters.pop(waiter, None) is not None and not self._waiters:
            self._task.cancel()
            self._on_empty()

    def _wake(self, count: int) -> None:
        while count and self._waiters:
            waiter, result = next(iter(self._waiters.items()))
            if not waiter.done():  # the offer would be lost on one that another queue has woken
                waiter.set_result(result)
                count -= 1
            self.remove(waiter)

    async def _follow(self) -> None:
        try:
            while True:
                self._offer_jobs(self._find().indexes)
                await self._changed(OFFER_SECONDS if self._offers else None)
        except UsageError:  # the name now has another type, which each consumer's write reports
            self._wake(len(self._waiters))

    def _offer_jobs(self, indexes: JobIndexes) -> None:
        earlier, self._offers, now = self._offers, {}, self._loop.time()
        for job in indexes.list_jobs(READY):
            if not self._waiters:
                break
            offer = self._offers[job] = earlier.get(job, _Offer())
            if offer.due <= now:
                self._offers[job] = _Offer(now + OFFER_SECONDS, 2 * offer.width)
                self._wake(offer.width)
