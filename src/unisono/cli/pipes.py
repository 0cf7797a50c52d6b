"""Binary data on standard input and output, for which a command is given the file `-`."""

import sys
from collections.abc import Iterable
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import BinaryIO

from unisono._base.errors import UsageError
from unisono._os.command import make_output_private


def is_pipe(file: Path | None) -> bool:
    """Return True if an argument stands for standard input or output."""
    return str(file) in {"-", "/dev/stdin", "/dev/stdout"}


def open_input() -> BinaryIO:
    """Return standard input. Raises UsageError for a terminal, which would alter the data."""
    if sys.stdin is None or sys.stdin.isatty():
        raise UsageError("standard input must be a pipe or a file: redirect it, and do not use -t")
    return sys.stdin.buffer


def write_output(parts: Iterable[bytes]) -> int:
    """Write to standard output, and return the size. Raises UsageError for a terminal."""
    with _open_standard_output() as stream:
        return sum(map(stream.write, parts))


def open_output(file: Path) -> AbstractContextManager[Path | BinaryIO]:
    """Provide standard output if `file` stands for it, as in `write_output`, or else `file`."""
    return _open_standard_output() if is_pipe(file) else nullcontext(file)


def _open_standard_output() -> BinaryIO:
    if sys.stdout is None or sys.stdout.isatty():
        raise UsageError("standard output must be a pipe or a file: redirect it, and do not use -t")
    make_output_private()
    # With PYTHONUNBUFFERED, `sys.stdout.buffer` may write only part of the data.
    return open(sys.stdout.fileno(), "wb", closefd=False)
