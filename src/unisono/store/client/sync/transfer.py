# Generated from ../aio/transfer.py by tools/generate_blocking.py.
"""Exports from a running store, and imports into one. `Admin` documents both.

An import reads its file twice. The first pass checks every line and has the objects compare the
rows with what they hold, so that a bad or conflicting file changes nothing. The second one writes.

With asyncio, several requests are in flight while a thread converts the next lines.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import islice
from typing import TYPE_CHECKING, Final, TypeAlias, cast

from unisono._base.errors import CommitUnknown, Unavailable, UnisonoError, UsageError
from unisono.store.client.import_progress import (
    ImportConflict,
    ImportReport,
    QueueProgress,
    Tally,
    summarize,
)
from unisono.store.client.sync.dictionary import Dict
from unisono.store.client.sync.job_queue import Queue
from unisono.store.client.sync.primitives import run_blocking
from unisono.store.wire.calls import (
    Columns,
    CounterCalls,
    DictCalls,
    DumpPage,
    QueryType,
    QueueCalls,
    SetCalls,
)
from unisono.store.wire.export_files import ExportFile, File, ImportFile
from unisono.store.wire.export_format import ImportBatch, ObjectLimits
from unisono.store.wire.import_rows import (
    DIFFERENT,
    NEW,
    POLICIES,
    SAME,
    JobImport,
    KeyImport,
    select_rows,
    split_value,
)
from unisono.store.wire.keys import StoredKey

if TYPE_CHECKING:
    from unisono.store.client.sync.session import Session

Progress: TypeAlias = Callable[[int, int], None]
REQUESTS_IN_FLIGHT_MAX: Final = 16
_KINDS: Final = DictCalls, SetCalls, CounterCalls, QueueCalls
_DUMPS: Final = {
    each.kind: cast("QueryType[tuple[StoredKey | int | None], DumpPage]", each.dump)
    for each in _KINDS
}
"""Each kind has its own type of start, which the client only passes on from the previous page."""
_COMPARISONS: Final = {each.kind: each.compare for each in _KINDS}
_RESTORES: Final = {each.kind: each.restore for each in (DictCalls, SetCalls, CounterCalls)}


# -- Exports ---------------------------------------------------------------------------------------


def export_objects(
    session: Session,
    objects: Iterator[Sequence[tuple[str, str, int]]],
    total: int,
    file: File,
    progress: Progress,
) -> int:
    """Write objects whose sizes add up to about `total`, and return the number of records."""

    def dump(name: str, kind: str, start: StoredKey | int | None = None) -> DumpPage:
        return session.read(_DUMPS[kind], name, (start,))

    target, pages, done = run_blocking(ExportFile, file), deque[DumpPage](), 0
    try:
        for listed in objects:
            firsts = (dump(name, kind) for name, kind, _ in listed)
            for name, kind, size in listed:
                pages += islice(firsts, REQUESTS_IN_FLIGHT_MAX - len(pages))
                count, has_more = 0, True
                while has_more:
                    rows, following, length, _ = page = pages.popleft()
                    has_more = following is not None
                    if following is not None:
                        pages.appendleft(dump(name, kind, following))
                    run_blocking(target.write, name, kind, page)
                    count += len(rows)
                    share = size * count // max(length, count) if has_more else size
                    progress(min(done + share, total), total)
                done += size
        run_blocking(target.finish)
    finally:
        run_blocking(target.close)
    return target.count


# -- Imports ---------------------------------------------------------------------------------------


def import_objects(
    session: Session, file: File, policy: str, progress: Progress, *, is_dry_run: bool
) -> ImportReport:
    """Check a file, and then write it unless this is a dry run."""
    if policy not in POLICIES:
        raise UsageError(f"on_conflict must be one of {', '.join(POLICIES)}, got {policy!r}")
    source = run_blocking(ImportFile, file)
    try:
        work = _Import(session, source, policy, progress)
        report = work.run(is_writing=False)
        if is_dry_run:
            return report
        if report.different and policy == "fail":
            raise ImportConflict(report)
        return work.run(is_writing=True)
    finally:
        run_blocking(source.close)


class _Import:
    def __init__(
        self, session: Session, source: ImportFile, policy: str, progress: Progress
    ) -> None:
        self._session, self._source = session, source
        self._policy, self._progress = policy, progress
        self._is_writing = False
        self._tally = Tally()
        self._queues: dict[str, QueueProgress] = {}
        self._pending: deque[tuple[ImportBatch, Tally, bytes]] = deque()

    def run(self, *, is_writing: bool) -> ImportReport:
        """Make the next pass."""
        self._is_writing, self._tally = is_writing, Tally()
        for queue in self._queues.values():
            queue.rewind()
        self._send_all()
        for name, queue in self._queues.items():
            if queue.is_ambiguous:
                self._tally.counts[DIFFERENT] += 1
                text = f"Queue {name!r} has part of another file, whose jobs may be added again"
                self._tally.conflicts.append((queue.first_line, text))
        return summarize([self._tally, *(each.tally for each in self._queues.values())])

    def _send_all(self) -> None:
        source = self._source
        run_blocking(source.rewind)
        try:
            while (read := run_blocking(source.read))[0]:
                for batch in read[0]:
                    self._collect(REQUESTS_IN_FLIGHT_MAX if batch.rows else 0)
                    with self._locating(batch):
                        (self._send(batch) if batch.rows else self._apply_limits(batch))
                self._progress(self._is_writing * source.size + read[1], 2 * source.size)
            self._collect(0)
        finally:
            self._pending.clear()

    def _send(self, batch: ImportBatch) -> None:
        session, name, tally, queue = self._session, batch.name, self._tally, None
        if batch.kind == QueueCalls.kind:
            if (queue := self._queues.get(name)) is None:
                found = session.read(QueueCalls.imports, name, ())
                queue = self._queues[name] = QueueProgress(batch.lines[0], *found)
            batch, tally = queue.advance(batch), queue.tally
        if not batch.rows:
            return
        rows, head = batch.rows, b""
        if len(rows) == 1 and isinstance(rows[0], KeyImport | JobImport):  # a large value is alone
            head, row = split_value(rows[0])
            rows = [row]
        columns: Columns = [*map(list, zip(*rows, strict=True))]
        if self._is_writing:
            if head:
                stage = QueueCalls.stage if queue else DictCalls.stage
                session.command(stage, name, (head,), alone=True)
            arguments = columns, self._policy
            if queue:
                marked = *arguments, *queue.move_mark()
                call = session.command(QueueCalls.restore, name, marked, alone=True)
            else:
                call = session.command(_RESTORES[batch.kind], name, arguments, alone=True)
        else:
            call = session.read(_COMPARISONS[batch.kind], name, (columns,))
        self._pending.append((batch, tally, call))

    def _collect(self, remaining: int) -> None:
        while len(self._pending) > remaining:
            batch, tally, call = self._pending.popleft()
            with self._locating(batch):
                self._count(batch, tally, call)

    def _count(self, batch: ImportBatch, tally: Tally, verdicts: bytes) -> None:
        tally.add(batch, verdicts)
        if self._is_writing and self._policy == "fail" and DIFFERENT in verdicts:
            raise UsageError(
                f"line {batch.lines[verdicts.index(DIFFERENT)]} would overwrite what an earlier "
                "line or another client has just written: choose whether to overwrite or keep that"
            )

    def _apply_limits(self, batch: ImportBatch) -> None:
        *_, current = self._session.read(_DUMPS[batch.kind], batch.name, (None,))
        verdict = SAME if current == batch.limits else DIFFERENT if current else NEW
        self._count(batch, self._tally, verdicts := bytes([verdict]))
        for limits in select_rows([batch.limits or ObjectLimits()], verdicts, self._policy):
            if self._is_writing:
                handle = Dict if batch.kind == DictCalls.kind else Queue
                handle(self._session, batch.name).set_limits(**limits)

    @contextmanager
    def _locating(self, batch: ImportBatch) -> Iterator[None]:
        """Add the lines and the object to an error, and whether anything has been written."""
        try:
            yield
        except UnisonoError as error:
            first, last = batch.lines[0], batch.lines[-1]
            lines = f"line {first}" if first == last else f"lines {first} to {last}"
            text = f"{lines}, for {batch.kind} {batch.name!r}: {error}"
            if self._is_writing:
                text += "; the import is incomplete, and continues if you repeat it"
                if isinstance(error, Unavailable):  # that would promise that nothing has changed
                    raise CommitUnknown(text) from error
            error.args = (text,)
            raise
