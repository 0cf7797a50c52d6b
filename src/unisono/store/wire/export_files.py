"""The files of exports and imports. Everything here blocks, so asyncio calls it in a thread."""

import io
import os
import shutil
import tempfile
from contextlib import ExitStack
from functools import partial
from itertools import islice
from pathlib import Path
from typing import BinaryIO, Final, TypeAlias

from unisono._base.errors import UsageError
from unisono.store.wire.calls import DumpPage
from unisono.store.wire.export_format import (
    FIRST_LINE,
    LAST_LINE,
    ImportBatch,
    format_page,
    read_batches,
)
from unisono.store.wire.json_values import JSON_BYTES_MAX

File: TypeAlias = str | os.PathLike[str] | BinaryIO
_BATCHES_PER_READ: Final = 4


class NothingToExport(UsageError):
    """No object is selected. An empty export would pass for a copy."""

    def __init__(self, name: str, *, is_prefix: bool) -> None:
        super().__init__(
            f"there is no object {'whose name starts with' if is_prefix else 'named'} {name!r}; "
            "`unisono admin objects` lists those that exist"
        )


def _check_binary(file: BinaryIO | io.TextIOBase) -> BinaryIO:
    if isinstance(file, io.TextIOBase):
        raise UsageError("expected a path or a binary file: open it with the mode 'rb' or 'wb'")
    return file


class ExportFile:
    """A new export. At a path it is private, and appears only when it is complete."""

    def __init__(self, file: File) -> None:
        self.count = 0
        """The number of records."""
        self._stack = ExitStack()
        self._rename: tuple[Path, Path] | None = None
        if isinstance(file, str | os.PathLike):
            file = self._create(Path(file))
        self._file = _check_binary(file)
        self._file.write(FIRST_LINE)

    def _create(self, path: Path) -> BinaryIO:
        if path.exists() and not path.is_file():  # a rename would replace the device or pipe
            return self._stack.enter_context(path.open("wb"))
        if path.exists():
            with path.open("rb") as old:
                if old.read(len(FIRST_LINE) - 1) not in (b"", FIRST_LINE[:-1]):
                    raise UsageError(f"{path} exists and is not an export: choose another name")
        path = path.resolve(strict=False)
        descriptor, name = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent.resolve(True))
        self._rename = Path(name), path
        self._stack.callback(Path(name).unlink, missing_ok=True)
        return self._stack.enter_context(os.fdopen(descriptor, "wb"))  # the stack closes it

    def write(self, name: str, kind: str, page: DumpPage) -> None:
        """Add a page of an object."""
        self._file.write(lines := format_page(name, kind, page))
        self.count += lines.count(b"\n")

    def finish(self) -> None:
        """Mark the export as complete."""
        self._file.write(LAST_LINE)
        self._file.flush()
        if self._rename:
            os.fsync(self._file.fileno())
            Path.replace(*self._rename)

    def close(self) -> None:
        """Discard the export at a path, unless it has been finished."""
        self._stack.close()


class ImportFile:
    """An export that can be read twice. One that comes through a pipe is copied first."""

    def __init__(self, file: File) -> None:
        with ExitStack() as stack:
            if isinstance(file, str | os.PathLike):
                file = stack.enter_context(Path(file).open("rb"))
            if not _check_binary(file).seekable():
                copy = stack.enter_context(tempfile.TemporaryFile())
                shutil.copyfileobj(file, copy)
                (file := copy).seek(0)
            self._file, self._start = file, file.tell()
            self.size = file.seek(0, os.SEEK_END) - self._start
            self._text = io.TextIOWrapper(file, "utf-8", "surrogateescape")
            stack.callback(self._text.detach)  # or it would close the caller's file
            self._stack = stack.pop_all()

    def rewind(self) -> None:
        """Begin a pass."""
        self._text.seek(self._start)
        self._batches = read_batches(iter(partial(self._text.readline, JSON_BYTES_MAX + 1), ""))

    def read(self) -> tuple[list[ImportBatch], int]:
        """Return the next batches, if any, and the bytes read so far. Raises UsageError."""
        return [*islice(self._batches, _BATCHES_PER_READ)], self._file.tell() - self._start

    def close(self) -> None:
        """Close what was opened here."""
        self._stack.close()
