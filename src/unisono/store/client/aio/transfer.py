"""Exports from a running store, and imports into one. `Admin` documents both.

An import makes two passes over the same batches. In the first, which is all of a dry run, the
objects compare the rows with what they hold, and `import_limits` predicts what the limits and the
quota would do. A bad, conflicting or oversized file therefore changes nothing. The second writes.

With asyncio, several requests are in flight while a thread converts the next lines.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice, takewhile
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias, cast

from unisono._base.errors import (
    CommitUnknown,
    PermissionDenied,
    QuotaExceeded,
    Unavailable,
    UnisonoError,
    UsageError,
)
from unisono.replication.levels import RAISE_ADVICE
from unisono.store.client.aio.dictionary import Dict
from unisono.store.client.aio.job_queue import Queue
from unisono.store.client.aio.primitives import Call, run_blocking, sleep
from unisono.store.client.import_limits import (
    LimitPlan,
    Quota,
    StoredObject,
    Usage,
    measure_key,
    measure_page,
    plan_limits,
)
from unisono.store.client.import_progress import (
    EXPIRED,
    ImportConflict,
    ImportReport,
    QueueProgress,
    Tally,
)
from unisono.store.wire.calls import (
    Columns,
    CounterCalls,
    DictCalls,
    DumpPage,
    LockCalls,
    QueryType,
    QueueCalls,
    SetCalls,
    Wire,
    from_wire,
)
from unisono.store.wire.export_files import ExportFile, File, NothingToExport
from unisono.store.wire.export_format import ImportRow, ObjectLimits
from unisono.store.wire.import_files import ImportBatch, ImportFile, ImportLine, ImportObject
from unisono.store.wire.import_rows import (
    DIFFERENT,
    IMPORT_LEVEL,
    JOB_COLUMNS_BELOW_LEVEL_7,
    NEW,
    POLICIES,
    SAME,
    JobImport,
    KeyImport,
    age_row,
    is_large,
    select_rows,
    split_value,
)
from unisono.store.wire.keys import EXCLUSIVE_TTL, StoredKey
from unisono.store.wire.large_tasks import Chunks, find_chunks, holds_tasks

if TYPE_CHECKING:
    from unisono.store.client.aio.route import Route
    from unisono.store.client.aio.session import Session

Progress: TypeAlias = Callable[[int, int], None]
_DatedPage: TypeAlias = tuple[DumpPage, float]
REQUESTS_IN_FLIGHT_MAX: Final = 16
_PROGRESS_STEPS: Final = 1_000
"""The work of each of the three phases of an import: loading, comparing and writing."""
_ROOM_POLL_SECONDS: Final = 0.02
_ROOM_POLLS_MAX: Final = 250
_KINDS: Final = DictCalls, SetCalls, CounterCalls, QueueCalls
_DUMPS: Final = {
    each.kind: cast("QueryType[tuple[StoredKey | int | None], Wire[DumpPage]]", each.dump)
    for each in _KINDS
}
"""Each kind has its own type of start, which the client only passes on from the previous page."""
_COMPARISONS: Final = {each.kind: each.compare for each in _KINDS}
_RESTORES: Final = {each.kind: each.restore for each in (DictCalls, SetCalls, CounterCalls)}


def _date_page(page: Wire[DumpPage]) -> _DatedPage:
    return from_wire(DumpPage, page), time.time()


class _Administrator(Protocol):
    """What this module needs of `admin.Admin`, which imports it."""

    _route: Route

    def _list_objects(
        self, name: str, timeout: float | None, *, is_prefix: bool
    ) -> AsyncIterator[list[Any]]: ...

    async def quota(self, *, timeout: float | None) -> Any:
        """Return a `MemoryQuota`."""

    async def store_status(self) -> Any:
        """Return a `StoreStatus`."""


# -- only with an event loop -----------------------------------------------------------------------


def _cancel(*calls: Call[object]) -> None:
    for call in calls:
        call.close()


# -- Exports ---------------------------------------------------------------------------------------


async def export_objects(
    admin: _Administrator, file: File, name: str, progress: Progress, *, is_prefix: bool
) -> int:
    """Write the selected objects, and return the number of records."""
    session = admin._route.session
    if is_prefix and name:
        await _require_whole_prefix(session, name)
    list_objects = partial(admin._list_objects, name, session.timeout, is_prefix=is_prefix)
    if not (total := sum([sum(x.size for x in page) async for page in list_objects()])):
        raise NothingToExport(name, is_prefix=is_prefix)

    def dump(name: str, kind: str, start: StoredKey | int | None = None) -> Call[_DatedPage]:
        return session.read(_DUMPS[kind], name, (start,), _date_page)

    target = await run_blocking(ExportFile, file)
    pages = deque[Call[_DatedPage]]()
    done = 0
    try:
        async for listed in list_objects():
            firsts = (dump(each.name, each.type_name) for each in listed)
            for each in listed:
                pages += islice(firsts, REQUESTS_IN_FLIGHT_MAX - len(pages))
                count = 0
                has_more = True
                while has_more:
                    page, as_of = await pages.popleft()
                    has_more = page.following is not None
                    if has_more:
                        pages.appendleft(dump(each.name, each.type_name, page.following))
                    for chunks in target.list_chunks(each.name, each.type_name, page):
                        get = partial(session.read, DictCalls.get, chunks.name)
                        values = [await get((key,)) for key in chunks.keys]
                        await run_blocking(target.write_chunks, chunks, values)
                    await run_blocking(target.write, each.name, each.type_name, page, as_of)
                    count += len(page.rows)
                    share = each.size * count // max(page.length, count) if has_more else each.size
                    progress(min(done + share, total), total)
                done += each.size
        await run_blocking(target.finish)
    finally:
        _cancel(*pages)  # only with an event loop
        await run_blocking(target.close)
    return target.count


async def _require_whole_prefix(session: Session, prefix: str) -> None:
    """Refuse a prefix of which the listing would hide a part.

    Permissions are prefixes, so a client that may read a lock of that name may read all below it.
    """
    try:
        await session.read(LockCalls.holders, prefix, ())
    except PermissionDenied as error:
        raise PermissionDenied(
            f"the export could be incomplete, since the client may not read all objects that start "
            f"with {prefix!r}: name a prefix that its permissions cover, or none"
        ) from error


# -- Imports ---------------------------------------------------------------------------------------


async def import_objects(
    admin: _Administrator,
    file: File,
    policy: str,
    progress: Progress,
    *,
    is_dry_run: bool,
    keeps_ttls: bool,
) -> ImportReport:
    """Check a file, and then write it unless this is a dry run."""
    if policy not in POLICIES:
        raise UsageError(f"on_conflict must be one of {', '.join(POLICIES)}, got {policy!r}")
    source = await run_blocking(ImportFile, file)
    try:
        while await run_blocking(source.load):
            progress(int(source.share_loaded * _PROGRESS_STEPS), 3 * _PROGRESS_STEPS)
        await run_blocking(source.sort, policy)
        work = _Import(admin, source, policy, progress, keeps_ttls=keeps_ttls)
        report = await work.check()
        if is_dry_run:
            return report
        if report.different and policy == "fail":
            raise ImportConflict(report)
        return await work.write()
    finally:
        await run_blocking(source.close)


class _ObjectPass:
    """One object during a pass."""

    def __init__(self, source: ImportObject, queue: QueueProgress | None) -> None:
        self.source = source
        self.queue = queue
        self._tally = Tally()
        self.first_page = DumpPage((), following=None, length=0, limits={})
        """The beginning of what the store has."""

    @property
    def tally(self) -> Tally:
        """The verdicts so far. A queue discards them when it recognises an earlier import."""
        return self.queue.tally if self.queue else self._tally


_Step: TypeAlias = Callable[[Any], Awaitable[None]]


class _Import:
    def __init__(
        self,
        admin: _Administrator,
        source: ImportFile,
        policy: str,
        progress: Progress,
        *,
        keeps_ttls: bool,
    ) -> None:
        self._admin = admin
        self._session = admin._route.session
        self._source = source
        self._policy = policy
        self._progress = progress
        self._keeps_ttls = keeps_ttls
        self._is_writing = False
        self._total = Tally()
        self._queues: dict[str, QueueProgress] = {}
        self._plans: dict[str, LimitPlan] = {}
        self._pending: deque[tuple[Call[Any] | None, _Step, ImportBatch]] = deque()
        """Each request with what takes its result. Without one, the step just waits its turn."""
        self._level = 0
        self._quota = Quota(0, 0, 0)
        self._is_ample = False
        self._settled_bytes = 0
        """A use of memory that waiting has not lowered. Later batches may still need no room."""

    async def check(self) -> ImportReport:
        """Make the first pass. Raises QuotaExceeded, unless there are conflicts to settle first."""
        source = self._source
        used = await self._admin.quota(timeout=self._session.timeout)
        status = await self._admin.store_status()
        self._level = status.level
        self._quota = Quota(used.used_bytes, status.budget_bytes or used.bytes_max, status.level)
        self._is_ample = self._quota.is_ample(
            source.size_bytes, source.count, source.objects.values()
        )
        await self._check_permissions()
        report = await self._run()
        if not (report.different and self._policy == "fail"):
            for plan in self._plans.values():
                if plan.refusal:
                    raise QuotaExceeded(f"nothing has been written, since {plan.refusal}")
            self._quota.check()
        return report

    async def write(self) -> ImportReport:
        """Make the second pass."""
        self._is_writing = True
        for queue in self._queues.values():
            queue.rewind()
        return await self._run()

    async def _check_permissions(self) -> None:
        """Find an object that the client may only read, which the comparisons would not."""
        names = [each.name for each in self._source.objects.values()]
        if names and not await self._may_write(_common_prefix(names)):
            for each in self._source.objects.values():
                if not await self._may_write(each.name):
                    problem = f"the client may not write {each.kind} {each.name!r}"
                    raise PermissionDenied(f"line {each.first_line}: {problem}")

    async def _may_write(self, prefix: str) -> bool:
        try:
            with suppress(UsageError):  # it has passed the permissions, and met another type
                await self._session.read(QueueCalls.find_ready, prefix, ())
        except PermissionDenied:
            return False
        return True

    # -- a pass ------------------------------------------------------------------------------------

    async def _run(self) -> ImportReport:
        source = self._source
        self._total = Tally()
        source.rewind()
        target = None
        done = source.count * (2 if self._is_writing else 1)
        try:
            while batches := await run_blocking(source.read):
                for batch in batches:
                    # A queue waits for all earlier writes, since its jobs may run at once.
                    must_wait = self._is_writing and target is None and batch.target.kind == "Queue"
                    await self._collect(0 if must_wait else REQUESTS_IN_FLIGHT_MAX)
                    target = target or await self._begin(batch)
                    await self._send(target, batch)
                    if batch.is_last:
                        self._pending.append((None, partial(self._end, target), batch))
                        target = None
                    done += len(batch.lines)
                self._progress(done * _PROGRESS_STEPS // source.count, 3 * _PROGRESS_STEPS)
            await self._collect(0)
        finally:
            _cancel(*(call for call, _, _ in self._pending if call))  # only with an event loop
            self._pending.clear()
        return self._total.report()

    async def _collect(self, remaining: int) -> None:
        while len(self._pending) > remaining:
            call, step, batch = self._pending.popleft()
            with self._locating(batch):
                await step(None if call is None else await call)

    async def _begin(self, batch: ImportBatch) -> _ObjectPass:
        source = batch.target
        with self._locating(batch):
            if self._is_writing:
                if (plan := self._plans.get(source.name)) and plan.before is not None:
                    await self._set_limits(source, plan.before, evicts=False)
                return _ObjectPass(source, self._queues.get(source.name))
            if "retention" in (source.limits or ()):
                self._require_level("the retention of dead letters")
            if source.kind == QueueCalls.kind:
                marks = await self._session.read(QueueCalls.imports, source.name, ())
                self._queues[source.name] = QueueProgress(*marks)
            target = _ObjectPass(source, self._queues.get(source.name))
            call = self._session.read(_DUMPS[source.kind], source.name, (None,))
        self._pending.append((call, partial(self._note_first_page, target), batch))
        return target

    async def _note_first_page(self, target: _ObjectPass, page: Wire[DumpPage]) -> None:
        target.first_page = from_wire(DumpPage, page)

    async def _send(self, target: _ObjectPass, batch: ImportBatch) -> None:
        lines = []
        for line in batch.lines:
            if isinstance(line.content, tuple):
                lines.append(line)
            elif line.repeat:
                self._total.add_repeat(target.source, line)
        if target.queue:
            lines = target.queue.advance(lines)
        moves_mark = bool(lines and target.queue and self._is_writing)
        if self._is_writing and self._quota.is_tight:
            await self._collect(0)
            await self._wait_for_room(batch)
        with self._locating(batch):
            lines = self._choose(target, lines)
            if not (lines or moves_mark):
                return
            rows = [cast("ImportRow", line.content) for line in lines]
            if self._is_writing:
                call = await self._restore(target, rows)
            else:
                await self._check_jobs(target.source, lines)
                call = self._compare(target.source, rows)
        self._pending.append((call, partial(self._count, target, target.tally, lines), batch))

    def _choose(self, target: _ObjectPass, lines: Sequence[ImportLine]) -> list[ImportLine]:
        """Count the lines that need no answer from the store, and return the others as of now."""
        chosen = []
        now = time.time()
        for line in lines:
            row = cast("ImportRow | None", line.content)
            if line.repeat:
                target.tally.add_repeat(target.source, line)
                continue
            if line.as_of is not None and not self._keeps_ttls:
                row = age_row(cast("KeyImport | JobImport", row), now - line.as_of)
            elif self._level < IMPORT_LEVEL and isinstance(row, KeyImport) and row.ttl_ms:
                row = row._replace(ttl_ms=row.ttl_ms % EXCLUSIVE_TTL)  # no wall clock counts there
            if row is None:
                target.tally.counts[EXPIRED] += 1
            else:
                chosen.append(line if row is line.content else line._replace(content=row))
        return chosen

    async def _count(
        self, target: _ObjectPass, tally: Tally, lines: list[ImportLine], verdicts: bytes
    ) -> None:
        tally.add(target.source, lines, verdicts)
        if not self._is_writing:
            await self._predict_growth(target, tally, lines, verdicts)
        elif self._policy == "fail" and DIFFERENT in verdicts:
            raise UsageError(
                f"line {lines[verdicts.index(DIFFERENT)].number} would overwrite what another "
                "client has just written: choose whether to overwrite or keep that"
            )

    async def _end(self, target: _ObjectPass, _result: None) -> None:
        source = target.source
        if not self._is_writing:
            await self._plan(target)
        plan = self._plans.get(source.name) or LimitPlan()
        if self._is_writing and plan.after is not None:
            await self._set_limits(source, plan.after, evicts=plan.evicts)
        self._total.absorb(target.tally)
        if plan.conflict:
            self._total.add_conflict(source.limits_line, plan.conflict)
        elif plan.verdict is not None:
            self._total.counts[plan.verdict] += 1
        if plan.eviction:
            self._total.add_conflict(source.first_line, plan.eviction)
        if target.queue and target.queue.is_ambiguous:
            text = f"Queue {source.name!r} has part of another file, whose jobs may be added again"
            self._total.add_conflict(source.first_line, text)

    @contextmanager
    def _locating(self, batch: ImportBatch) -> Iterator[None]:
        """Add the lines and the object to an error, and whether anything has been written."""
        try:
            yield
        except UnisonoError as error:
            first = batch.lines[0].number
            last = batch.lines[-1].number
            lines = f"line {first}" if first == last else f"lines {first} to {last}"
            text = f"{lines}, for {batch.target.kind} {batch.target.name!r}: {error}"
            if self._is_writing:
                text += "; the import is incomplete, and continues if you repeat it"
                if isinstance(error, Unavailable):  # that would promise that nothing has changed
                    raise CommitUnknown(text) from error
            error.args = (text,)
            raise

    # -- comparing ---------------------------------------------------------------------------------

    def _compare(self, source: ImportObject, rows: list[ImportRow]) -> Call[bytes]:
        if element := _find_large_element(source, rows):
            return self._session.read(
                SetCalls.contains, source.name, (element,), lambda x: bytes([SAME if x else NEW])
            )
        _, columns = self._to_columns(source, rows)
        return self._session.read(_COMPARISONS[source.kind], source.name, (columns,))

    def _to_columns(self, source: ImportObject, rows: list[ImportRow]) -> tuple[bytes, Columns]:
        """Return the head of a value that has to be staged, and the rows for a request."""
        head = b""
        if len(rows) == 1 and isinstance(rows[0], KeyImport | JobImport):  # a large value is alone
            head, row = split_value(rows[0])
            rows = [row]
        columns: Columns = [*map(list, zip(*rows, strict=True))] or [[]]
        if source.kind == QueueCalls.kind and self._level < IMPORT_LEVEL:
            del columns[JOB_COLUMNS_BELOW_LEVEL_7:]
        return head, columns

    def _require_level(self, feature: str) -> None:
        if self._level < IMPORT_LEVEL:
            raise UsageError(f"{feature} needs format level {IMPORT_LEVEL}: {RAISE_ADVICE}")

    async def _check_jobs(self, source: ImportObject, lines: Sequence[ImportLine]) -> None:
        if source.kind == QueueCalls.kind and self._source.has_idempotency_keys:
            self._require_level("a job's idempotency_key")
        for line in lines if source.kind == QueueCalls.kind and holds_tasks(source.name) else ():
            chunks = find_chunks(source.name, cast("JobImport", line.content).value)
            if chunks and not await self._has_chunks(chunks):
                raise UsageError(
                    f"the task in line {line.number} would be lost, since its message is in "
                    f"Dict {chunks.name!r}: import that first, or export the queue again"
                )

    async def _has_chunks(self, chunks: Chunks) -> bool:
        for key in chunks.keys:
            if await run_blocking(self._source.has_key, chunks.name, key):
                continue
            if not await self._session.read(DictCalls.contains, chunks.name, (key,)):
                return False
        return True

    async def _predict_growth(
        self, target: _ObjectPass, tally: Tally, lines: list[ImportLine], verdicts: bytes
    ) -> None:
        source = target.source
        rows = [cast("ImportRow", line.content) for line in lines]
        overwrites = self._policy == "overwrite"
        keys = []
        if overwrites and source.kind == DictCalls.kind:
            keys = [
                cast("StoredKey", x[0])
                for x, y in zip(rows, verdicts, strict=True)
                if y == DIFFERENT
            ]
        sizes = []
        if keys and (source.limits or target.first_page.limits or not self._is_ample):
            await Dict(self._session, source.name)._read_pages(
                DictCalls.get_many, keys, lambda key, x: sizes.append(measure_key(key, x or b""))
            )
        written = select_rows(rows, verdicts, "overwrite" if overwrites else "keep")
        tally.growth.add_batch(source.kind, written, Usage(len(keys), sum(sizes)))

    async def _plan(self, target: _ObjectPass) -> None:
        source = target.source
        tally = target.tally
        length = target.first_page.length
        limits = cast("ObjectLimits", target.first_page.limits)
        plan = LimitPlan()
        if limits or source.limits is not None:
            has_changes = tally.growth.written.rows > 0 or limits != source.limits
            usage = await self._measure(target) if has_changes else Usage()
            stored = StoredObject(limits, usage, has_other_rows=length > tally.matched)
            plan = plan_limits(source, stored, tally.growth, self._policy)
            self._plans[source.name] = plan
        exists = tally.matched > 0 if source.kind == CounterCalls.kind else bool(length or limits)
        is_written = tally.growth.written.rows > 0 or plan.after is not None
        self._quota.add(source, tally.growth, is_created=is_written and not exists)

    async def _measure(self, target: _ObjectPass) -> Usage:
        """Return what an object holds. Only its bytes and its leased keys take a scan."""
        source = target.source
        page = target.first_page
        limits = page.limits
        evicts = bool(limits.get("evict"))
        if not (evicts or "bytes_max" in limits or "bytes_max" in (source.limits or ())):
            return Usage(page.length)
        usage = measure_page(source.kind, page.rows, evicts=evicts)
        while page.following is not None:
            answer = await self._session.read(_DUMPS[source.kind], source.name, (page.following,))
            page = from_wire(DumpPage, answer)
            usage = usage.plus(measure_page(source.kind, page.rows, evicts=evicts))
        return usage

    # -- writing -----------------------------------------------------------------------------------

    async def _restore(self, target: _ObjectPass, rows: list[ImportRow]) -> Call[bytes]:
        """Send a batch, and return the call without waiting for it."""
        source = target.source
        if element := _find_large_element(source, rows):
            return self._add_element(source.name, element)
        head, columns = self._to_columns(source, rows)
        if head:
            stage = QueueCalls.stage if target.queue else DictCalls.stage
            await self._session.command(stage, source.name, (head,), alone=True)
        if target.queue:
            arguments = columns, self._policy, *target.queue.move_mark()
            return self._session.command(QueueCalls.restore, source.name, arguments, alone=True)
        restore = _RESTORES[source.kind]
        return self._session.command(restore, source.name, (columns, self._policy), alone=True)

    async def _add_element(self, name: str, element: StoredKey) -> bytes:
        is_new = await self._session.command(SetCalls.add, name, (element,), alone=True)
        return bytes([NEW if is_new else SAME])

    async def _set_limits(
        self, source: ImportObject, limits: ObjectLimits, *, evicts: bool
    ) -> None:
        options = cast("dict[str, Any]", limits)
        if source.kind == QueueCalls.kind:
            await Queue(self._session, source.name).set_limits(**options)
        elif evicts:
            await Dict(self._session, source.name).set_limits(**options)
        else:  # the keys of a busy cache's export can exceed its limits, and must all arrive
            arguments = limits.get("keys_max"), limits.get("bytes_max"), limits.get("evict", False)
            await self._session.command(DictCalls.set_limits, source.name, arguments)

    async def _wait_for_room(self, batch: ImportBatch) -> None:
        """Let the store's clock start the timers of earlier batches, which frees some memory."""
        with self._locating(batch):
            used = 0
            for _ in range(_ROOM_POLLS_MAX):
                used = (await self._admin.quota(timeout=self._session.timeout)).used_bytes
                is_settled = used <= self._settled_bytes
                if used < self._quota.find_ceiling(batch.target.kind) or is_settled:
                    return
                await sleep(_ROOM_POLL_SECONDS)
            self._settled_bytes = used


def _find_large_element(source: ImportObject, rows: list[ImportRow]) -> StoredKey | None:
    """Return an element of a `Set` that fits into a request only without the columns around it."""
    if source.kind == SetCalls.kind and is_large(element := cast("StoredKey", rows[0][0])):
        return element
    return None


def _common_prefix(names: Sequence[str]) -> str:
    columns = zip(min(names), max(names), strict=False)
    return "".join(first for first, _ in takewhile(lambda pair: pair[0] == pair[1], columns))
