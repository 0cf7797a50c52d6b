"""The file that an export writes. Everything here blocks, so asyncio calls it in a thread."""

import io
import json
import os
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import BinaryIO, TypeAlias, cast

from unisono._base.errors import UsageError
from unisono._os.unnamed_file import UnnamedFile
from unisono.store.wire.calls import DictCalls, DumpPage, QueueCalls
from unisono.store.wire.export_format import format_page
from unisono.store.wire.export_frame import FIRST_LINE, SIGNATURE, Checksum
from unisono.store.wire.large_tasks import Chunks, find_chunks, holds_chunks, holds_tasks

File: TypeAlias = str | os.PathLike[str] | BinaryIO


class NothingToExport(UsageError):
    """No object is selected. An empty export would pass for a copy."""

    def __init__(self, name: str, *, is_prefix: bool) -> None:
        super().__init__(
            f"there is no object {'whose name starts with' if is_prefix else 'named'} {name!r}, "
            "or it is empty; `unisono admin objects` lists the others"
        )


def check_binary(file: BinaryIO | io.TextIOBase) -> BinaryIO:
    """Return a file that the caller has opened. Raises UsageError if it is in text mode."""
    if isinstance(file, io.TextIOBase):
        raise UsageError("expected a path or a binary file: open it with the mode 'rb' or 'wb'")
    return file


class ExportFile:
    """A new export. At a path it is private, and appears only when it is complete.

    Before each `write`, pass the results of `list_chunks` to `write_chunks`.
    """

    def __init__(self, file: File) -> None:
        self._checksum = Checksum()
        self._stack = ExitStack()
        self._unnamed: UnnamedFile | None = None
        self._chunks: set[tuple[str, object]] = set()
        """The object and the key of each chunk that has been written."""
        if isinstance(file, str | os.PathLike):
            file = self._create(Path(file))
        self._file = check_binary(file)
        self._file.write(FIRST_LINE)

    @property
    def count(self) -> int:
        """The number of records."""
        return self._checksum.records

    def _create(self, path: Path) -> BinaryIO:
        if path.exists() and not path.is_file():  # a rename would replace the device or pipe
            return self._stack.enter_context(path.open("wb"))
        if path.exists():
            with path.open("rb") as old:
                if old.read(len(SIGNATURE)) not in (b"", SIGNATURE):
                    raise UsageError(f"{path} exists and is not an export: choose another name")
        path = path.resolve(strict=False)
        path.parent.stat()  # otherwise, the error would name a temporary file
        self._unnamed = self._stack.enter_context(closing(UnnamedFile(path)))
        return self._unnamed.file

    def list_chunks(self, name: str, kind: str, page: DumpPage) -> Iterator[Chunks]:
        """Yield the chunks that the jobs of a page need, and that the file lacks."""
        if kind == QueueCalls.kind and holds_tasks(name):
            yield from filter(None, (self._find_missing(name, row) for row in page.rows))

    def _find_missing(self, queue: str, job: Sequence[object]) -> Chunks | None:
        chunks = find_chunks(queue, cast("bytes", job[1]))
        if chunks is None or all((chunks.name, key) in self._chunks for key in chunks.keys):
            return None
        return chunks

    def write_chunks(self, chunks: Chunks, values: Sequence[bytes | None]) -> None:
        """Add the chunks of a task, unless some have been deleted because a worker has taken it."""
        if None not in values:
            for key, value in zip(chunks.keys, values, strict=True):
                page = DumpPage([[key, value, None, 0]], following=None, length=1, limits={})
                self.write(chunks.name, DictCalls.kind, page, None)

    def write(self, name: str, kind: str, page: DumpPage, as_of: float | None) -> None:
        """Add a page of an object. `as_of` is as in `format_page`."""
        rows = page.rows
        if kind == DictCalls.kind and holds_chunks(name):
            # A chunk expires only during its upload. If it has a job, that will ask for it.
            rows = [row for row in rows if row[2] is None and (name, row[0]) not in self._chunks]
            self._chunks.update((name, row[0]) for row in rows)
        elif kind == QueueCalls.kind and holds_tasks(name):
            rows = [row for row in rows if not self._find_missing(name, row)]
        lines = format_page(name, kind, page._replace(rows=rows), as_of)
        self._file.write(lines)
        self._checksum.add(lines)

    def finish(self) -> None:
        """Mark the export as complete."""
        self._file.write(f"{json.dumps(self._checksum.describe())}\n".encode())
        self._file.flush()
        if self._unnamed:
            self._unnamed.publish()

    def close(self) -> None:
        """Discard the export at a path, unless it has been finished."""
        self._stack.close()
