"""The consumers of one `Queue` that wait for a job at this member.

Every consumer that is woken writes to the log, so each ready job wakes only one: the one that has
waited longest. That consumer may have frozen. While the job stays ready, each further offer
therefore goes to twice as many.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from itertools import islice
from typing import Final, NamedTuple

from unisono._base.errors import UsageError
from unisono.replicated._server.changes import complete
from unisono.replicated._state.job_queue import READY, READY_SUSPECT, JobIndexes, QueueState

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
        self._leases: OrderedDict[asyncio.Future[bool], int] = OrderedDict()
        self._offers: dict[int, _Offer] = {}
        self._task = self._loop.create_task(self._follow())

    async def wait(self, lease: int) -> None:
        """Wait until a job is offered to the consumer with this lease."""
        waiter: asyncio.Future[bool] = self._loop.create_future()
        self._leases[waiter] = lease
        try:
            await waiter
        finally:
            self._release(waiter)

    def _release(self, waiter: asyncio.Future[bool]) -> None:
        complete(waiter)
        if self._leases.pop(waiter, None) is not None and not self._leases:
            self._task.cancel()
            self._on_empty()

    async def _follow(self) -> None:
        try:
            while True:
                self._offer_jobs(self._find().indexes)
                await self._changed(OFFER_SECONDS if self._offers else None)
        except UsageError:  # the name now has another type, which each consumer's write reports
            for waiter in [*self._leases]:
                self._release(waiter)

    def _offer_jobs(self, indexes: JobIndexes) -> None:
        earlier, self._offers, now = self._offers, {}, self._loop.time()
        for state, barred in (READY_SUSPECT, indexes.suspects), (READY, {}):
            for job in indexes.by_state[state].starting_at(0):
                offer = self._offers[job] = earlier.get(job, _Offer())
                if offer.due > now:
                    continue
                able = (waiter for waiter, lease in self._leases.items() if lease not in barred)
                if not (chosen := [*islice(able, offer.width)]):
                    break
                self._offers[job] = _Offer(now + OFFER_SECONDS, 2 * len(chosen))
                for waiter in chosen:
                    self._release(waiter)
