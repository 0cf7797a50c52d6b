"""What an import has found so far, and how it recognises the jobs that it has added before.

Writing a key twice does no harm, but a job must be added only once, even if it has been completed
since. A queue therefore keeps a *mark* for each of its latest imports: how many of the file's jobs
it has taken, and their digest. The command that adds jobs also moves the mark, provided that nobody
else has. A repetition skips the longest run of jobs that matches a mark, so it also continues a
file that has been corrected or extended further down.

A later export of the same queue matches no mark, although it has many of the same jobs. A mark
therefore also has the range of its file's IDs, and a job within it counts as a conflict.
"""

from collections import Counter
from hashlib import blake2b
from typing import Final, NamedTuple

from msgspec import msgpack

from unisono._base.errors import UsageError
from unisono.store.wire.export_format import ImportBatch, describe_row
from unisono.store.wire.import_rows import DIFFERENT, NEW, SAME, JobImport
from unisono.store.wire.plain_values import encode

CONFLICTS_LISTED_MAX: Final = 100
MARKS_MAX: Final = 8


class ImportReport(NamedTuple):
    """What `Admin.import_objects` has done, or would do. It counts the records of the file.

    Example:
        >>> carts = await cluster.open("carts", unisono.Dict)
        >>> await carts.update({"ann": ["tea"], "bob": []})
        >>> await cluster.admin.export_objects("carts.jsonl", "carts")
        2
        >>> _ = await carts.set("bob", ["milk"])
        >>> await cluster.admin.import_objects("carts.jsonl", dry_run=True)
        ImportReport(new=0, unchanged=1, different=1, conflicts=("line 3: key 'bob' of Dict ...",))
    """

    new: int
    """The records for which the store had nothing."""
    unchanged: int
    """Those that it had already, including the jobs that an earlier run has added."""
    different: int
    """Those for which it had something else."""
    conflicts: tuple[str, ...]
    """The line, the key and the object of the first 100 of those."""


class ImportConflict(UsageError):
    """An import has found records that differ from the store, and has changed nothing."""

    def __init__(self, report: ImportReport) -> None:
        super().__init__(
            f"the import would overwrite {report.different:,} records, first "
            f"{report.conflicts[0]}: pass on_conflict='overwrite' or 'keep', or dry_run=True"
        )
        self.report = report


class Tally:
    """The verdicts on some records."""

    def __init__(self, unchanged: int = 0) -> None:
        self.counts = Counter({SAME: unchanged})
        self.conflicts: list[tuple[int, str]] = []

    def add(self, batch: ImportBatch, verdicts: bytes) -> None:
        """Count the verdicts on a batch."""
        self.counts.update(verdicts)
        for at, verdict in enumerate(verdicts if DIFFERENT in verdicts else b""):
            if verdict == DIFFERENT and len(self.conflicts) < CONFLICTS_LISTED_MAX:
                self.conflicts.append((batch.lines[at], _describe_conflict(batch, at)))


def _describe_conflict(batch: ImportBatch, at: int) -> str:
    if not batch.rows:
        return f"limits of {describe_row(batch.name, batch.kind, None)}"
    text = describe_row(batch.name, batch.kind, (row := batch.rows[at])[0])
    if isinstance(row, JobImport) and row.may_be_imported and row.key is None:
        return f"job of {text}, which an earlier import may have added"
    return text


def summarize(tallies: list[Tally]) -> ImportReport:
    """Add up tallies."""
    counts = sum((each.counts for each in tallies), Counter[int]())
    first = sorted(line for each in tallies for line in each.conflicts)[:CONFLICTS_LISTED_MAX]
    conflicts = tuple(f"line {number}: {text}" for number, text in first)
    return ImportReport(counts[NEW], counts[SAME], counts[DIFFERENT], conflicts)


class ImportMark(NamedTuple):
    """How far one file has been imported into a queue."""

    jobs: int
    digest: bytes
    last_id: int
    """The queue's last ID before that import began."""
    is_finished: bool
    old_ids: tuple[int, ...] = ()
    """The lowest and the highest ID that those jobs have in the file, if they have any."""


class QueueProgress:
    """The position of an import in the jobs of one queue, through both of its passes."""

    def __init__(self, first_line: int, stored: bytes, last_id: int) -> None:
        self.first_line, self.tally = first_line, Tally()
        self._stored = stored
        self._marks = msgpack.decode(stored, type=list[ImportMark]) if stored else []
        self._own = ImportMark(0, b"", last_id, is_finished=False)
        self._total: int | None = None
        """The number of the file's jobs, after the first pass."""
        self._count, self._hash = 0, blake2b(digest_size=16)
        self._old_ids: tuple[int, ...] = ()

    @property
    def is_ambiguous(self) -> bool:
        """Whether the import of another file was interrupted. It may be this one, since edited."""
        return bool(self._marks) and not self._marks[0].is_finished and self._own != self._marks[0]

    def rewind(self) -> None:
        """Begin the second pass."""
        self._total, self._count, self._hash = self._count, 0, blake2b(digest_size=16)
        self._marks = [x._replace(is_finished=True) for x in self._marks if x != self._own]
        self.tally, self._old_ids = Tally(self._own.jobs), ()

    def advance(self, batch: ImportBatch) -> ImportBatch:
        """Return the jobs of the next batch that have not been imported before."""
        marks = self._marks if self._total is None else ()
        rows = [row for row in batch.rows if isinstance(row, JobImport)]
        assert len(rows) == len(batch.rows)
        for row in rows:
            self._count += 1
            # What is left of a delay differs between any two exports.
            self._hash.update(encode(row._replace(delay_ms=0) if row.id and row.delay_ms else row))
            for mark in marks:
                if mark.jobs == self._count and mark.digest == self._hash.digest():
                    self._own, self.tally = mark, Tally(mark.jobs)
        start = max(len(batch.rows) - (self._count - self._own.jobs), 0)
        if ids := [*self._old_ids, *(x.id for x in rows if x.id)]:
            self._old_ids = min(ids), max(ids)
        rows = rows[start:]
        for low, high in (x.old_ids for x in self._marks if x.old_ids and x != self._own):
            rows = [x._replace(may_be_imported=True) if low <= x.id <= high else x for x in rows]
        # The queue's newer jobs may be copies from this file whose IDs happen to be in it too.
        rows = [x if x.id <= self._own.last_id else x._replace(id=0) for x in rows]
        return batch._replace(rows=[*rows], lines=batch.lines[start:])

    def move_mark(self) -> tuple[bytes, bytes]:
        """Return the queue's marks before and after the last batch."""
        is_finished, last_id = self._count == self._total, self._own.last_id
        own = ImportMark(self._count, self._hash.digest(), last_id, is_finished, self._old_ids)
        old, self._stored = self._stored, msgpack.encode([own, *self._marks][:MARKS_MAX])
        return old, self._stored
