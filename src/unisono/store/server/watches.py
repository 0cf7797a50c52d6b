"""The long polls that are waiting for the catalog to change.

`Changes` wakes every request that waits for a topic. Two kinds of request are too numerous for
that, so one task waits on their behalf and wakes only those that a change concerns: `Watches` does
so for `Dict.watch`, and `IdleConsumers` for the consumers of a `Queue`.
"""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Awaitable, Callable, Hashable
from contextlib import suppress
from itertools import filterfalse
from typing import Final, NamedTuple, TypeAlias, TypeVar

from unisono._base.errors import UsageError
from unisono.store.limits import KEY_PAGE_BYTES, KEYS_PER_PAGE_MAX, WATCH_HISTORY_BYTES_MIN
from unisono.store.state.catalog import Catalog
from unisono.store.state.empty_objects import hash_name
from unisono.store.state.job_indexes import JobIndexes
from unisono.store.state.job_queue import QueueState
from unisono.store.state.job_rows import READY
from unisono.store.state.watch_history import WatchHistory
from unisono.store.wire.calls import EventPage, RawEvent, to_wire
from unisono.store.wire.keys import OneKey, Selection, measure_key

PROGRESS_REPORTS_PER_HISTORY: Final = 8
LOOKUPS_PER_TURN: Final = 20_000
_GROUP_LOOKUPS: Final = 50
"""The number of look-ups that take as long as decoding a small group of events."""
FORGOTTEN_DICTS_MAX: Final = 16_384
OFFER_SECONDS: Final = 0.1
"""How long other consumers stay asleep while those that were woken have not reserved the job."""
T = TypeVar("T")
Waiters: TypeAlias = OrderedDict[asyncio.Future[bool], None]
Release: TypeAlias = Callable[[Waiters], object]
"""Completes one client's waiters. It may take its time, since a client can have thousands."""


def complete(waiter: asyncio.Future[T], result: T) -> None:
    """End a wait, unless it has already ended."""
    if not waiter.done():
        waiter.set_result(result)


def release_all(waiters: Waiters) -> None:
    """Complete waiters immediately."""
    for waiter in waiters:
        complete(waiter, True)


class Changes:
    """Waiters by topic. The topic of an object is its name."""

    def __init__(self) -> None:
        self.topics: dict[Hashable, dict[Release, Waiters]] = {}
        """Only the topics that are being waited for."""

    async def wait(
        self, topic: Hashable, seconds: float | None = None, release: Release = release_all
    ) -> bool:
        """Wait until `topic` is woken. Return False if `seconds` pass first."""
        loop = asyncio.get_running_loop()
        waiter: asyncio.Future[bool] = loop.create_future()
        timer = None if seconds is None else loop.call_later(seconds, complete, waiter, False)
        parties = self.topics.setdefault(topic, {})
        waiters = parties.setdefault(release, OrderedDict())
        waiters[waiter] = None
        try:
            return await waiter
        finally:
            if timer is not None:
                timer.cancel()
            waiters.pop(waiter, None)
            if not waiters and self.topics.get(topic) is parties:
                del parties[release]
                if not parties:
                    del self.topics[topic]

    def wake(self, topic: Hashable) -> None:
        """End the waits for `topic`."""
        for release, waiters in self.topics.pop(topic, {}).items():
            release(waiters)


# -- Watches of a Dict -----------------------------------------------------------------------------


class Watches:
    """The waiting requests of one `Dict`. It exists only as long as there are any.

    A watch is only a position in the replicated history, which the client sends with each request.
    Requests that have reached the end wait in a table of keys and prefixes. A change then costs one
    look-up for its key and one per length of prefix, and wakes only the requests that it concerns.

    While other keys change, a waiting request is answered now and then without events, like a
    progress notification of etcd. Its position is thus still in the history if the client has to
    reconnect.
    """

    def __init__(
        self,
        find: Callable[[], WatchHistory],
        changed: Callable[[], Awaitable[object]],
        on_idle: Callable[[], object],
    ) -> None:
        self._find, self._changed, self._on_idle = find, changed, on_idle
        self._revision = find().revision
        """The revision up to which the events have been compared with the selections."""
        self._has_seen_changes = self._revision != find().first_revision
        self._waiting: dict[Selection, dict[asyncio.Future[int], None]] = {}
        self._lengths = Counter[int]()
        self._unreported_bytes = 0
        self._lookups = 0
        self._task = asyncio.create_task(self._follow(), name="unisono key watches")

    async def wait(self, keys: Selection, seconds: float | None) -> int:
        """Return a revision up to which there has been no new event for `keys`, or 0."""
        if keys not in self._waiting and isinstance(keys, str):
            self._lengths[len(keys)] += 1
        future, futures = asyncio.Future[int](), self._waiting.setdefault(keys, {})
        futures[future] = None
        loop = future.get_loop()
        timer = seconds and loop.call_later(seconds, lambda: complete(future, self._revision))
        try:
            return await future
        finally:
            if timer:
                timer.cancel()
            del futures[future]
            if not futures and self._waiting.get(keys) is futures:
                self._wake(keys)

    async def _follow(self) -> None:
        with suppress(UsageError):  # the name has been given to an object of another type
            while self._waiting and not (history := self._find()).is_compacted(self._revision):
                if self._revision != history.revision and not history.size_bytes:
                    self._revision = history.revision  # it is missing, and the turn has changed
                elif self._revision != history.revision:
                    await self._compare_group(history)
                elif self._unreported_bytes and not history.size_bytes:
                    self.wake_all()  # the clients' positions have just left the history
                else:
                    await self._changed()
        self._revision = 0
        self.wake_all()

    def follow_turn(self) -> None:
        """Report progress for a `Dict` that is still missing, before its old revision is void."""
        with suppress(UsageError):
            if not self._has_seen_changes and self._revision < (revision := self._find().revision):
                self._revision = revision
                self.wake_all()

    async def _compare_group(self, history: WatchHistory) -> None:
        group = history.read_group(self._revision)
        self._has_seen_changes = True
        self._lookups += _GROUP_LOOKUPS
        for key in (*group.removed, *group.keys):
            if (selection := OneKey(key)) in self._waiting:
                self._wake(selection)
            text = key if type(key) is str else ""
            for length in [*self._lengths]:
                if text[:length] in self._waiting:
                    self._wake(text[:length])
            self._lookups += 1 + len(self._lengths)
            if self._lookups >= LOOKUPS_PER_TURN:
                self._lookups = 0
                await asyncio.sleep(0)
        self._revision = group.last
        self._unreported_bytes += group.size
        kept = max(history.size_bytes, WATCH_HISTORY_BYTES_MIN)
        if self._unreported_bytes >= kept // PROGRESS_REPORTS_PER_HISTORY:
            self.wake_all()

    def wake_all(self) -> None:
        """Answer all requests with the revision that has been reached."""
        for keys in [*self._waiting]:
            self._wake(keys)

    def _wake(self, keys: Selection) -> None:
        for future in self._waiting.pop(keys):
            complete(future, self._revision)
        if isinstance(keys, str):
            self._lengths[len(keys)] -= 1
            if not self._lengths[len(keys)]:
                del self._lengths[len(keys)]
        if not self._waiting:
            self._on_idle()
            self._task.cancel()


class ForgottenDicts:
    """Lets the watches that have seen all of a `Dict` go on after its history has been evicted.

    Their position becomes a turn, which `unisono.store.state.empty_objects` explains.
    """

    def __init__(self, catalog: Catalog, watches: dict[bytes, Watches]) -> None:
        self._catalog = catalog
        self._watches = watches
        self._turns: OrderedDict[tuple[bytes, int], int] = OrderedDict()
        """When the latest ones were forgotten, by name and last revision."""
        self._reported_turn = 0
        """No waiting watch has an earlier position, unless it is of a name that was never used."""

    def add(self, name: bytes, revision: int) -> None:
        """Record that a `Dict` has just been forgotten."""
        vacancies = self._catalog.objects.vacancies
        self._turns[name, revision] = vacancies.turn
        if len(self._turns) > FORGOTTEN_DICTS_MAX:
            self._turns.popitem(last=False)
        if name in self._watches:
            self._watches[name].wake_all()
        if vacancies.horizon > self._reported_turn:
            self._reported_turn = vacancies.turn
            self._follow_turn([*self._watches])

    def on_deleted(self, name: bytes) -> None:
        """Keep the deletion of a `Dict` from ending the watches of names with the same hash."""
        if name in self._watches:
            self._watches[name].wake_all()
        if self._catalog.objects.vacancies.names:
            place = hash_name(name)
            self._follow_turn([each for each in self._watches if hash_name(each) == place])

    def _follow_turn(self, names: list[bytes]) -> None:
        for name in filterfalse(self._catalog.objects.__contains__, names):
            self._watches[name].follow_turn()

    def on_restored(self) -> None:
        """Vouch for no waiting watch, since a state transfer may have skipped a `Dict`'s life."""
        self._reported_turn = self._catalog.objects.vacancies.turn

    def translate(self, name: bytes, after: int) -> int:
        """Return the position from which a watch continues."""
        return self._turns.get((name, after), after)


def read_changes(history: WatchHistory, keys: Selection, after: int, skip: int) -> EventPage:
    """Return the events that follow a position. Raises Compacted."""
    history.require(after)
    after = max(after, history.first_revision)
    events: list[RawEvent] = []
    size = 0
    while after < history.revision and size < KEY_PAGE_BYTES and len(events) < KEYS_PER_PAGE_MAX:
        group = history.read_group(after)
        selected = group.select(keys, after)[skip:]
        if group.first == group.last and (count := _count_fitting(selected)) < len(selected):
            if not events:
                events, after, skip = selected[:count], group.first - 1, skip + count
            break
        events += selected
        after, skip, size = group.last, 0, size + group.size
    return EventPage([*map(to_wire, events)], after, skip, after == history.revision)


def _count_fitting(events: list[RawEvent]) -> int:
    size = 0
    for count, event in enumerate(events, 1):
        if (size := size + measure_key(event.key) + len(event.value or b"")) >= KEY_PAGE_BYTES:
            return count
    return len(events)


# -- Consumers of a Queue --------------------------------------------------------------------------


class IdleConsumers:
    """The consumers of one `Queue` that wait for a job at this member, first in, first out.

    One task follows the queue on behalf of all of them. Every consumer that is woken writes to the
    log, so each ready job wakes only one: the one that has waited longest. That consumer may have
    frozen. While the job stays ready, each further offer therefore goes to twice as many.

    A consumer of several queues waits in the list of each, and the first offer ends its wait.
    """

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


class _Offer(NamedTuple):
    """When a job is offered next, and to how many consumers."""

    due: float = 0.0
    width: int = 1
