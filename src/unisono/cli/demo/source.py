"""Input data for the demo: the lines of a file, or the files in a directory."""

import sysconfig
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from unisono._base.errors import UsageError

CHUNK_BYTES_MAX: Final = 256 * 1024
"""Maximum size of a value. Larger files are split into several items."""
ITEMS_MAX: Final = 1_000_000
SKIPPED_DIRECTORIES: Final = frozenset({"__pycache__", "site-packages", "dist-packages"})

Item = tuple[bytes, bytes]


def read_items(source: Path | None) -> list[Item]:
    """Read `source` and return its content as key-value pairs, in a deterministic order.

    A file yields one item per line and a directory one item per file. If `source` is None, the
    Python standard library is read.

    Raises:
        UsageError: If the source is unreadable, empty or has too many items.
    """
    try:
        items = list(_iter_items(source or Path(sysconfig.get_paths()["stdlib"])))
    except OSError as error:
        raise UsageError(f"cannot read {error.filename}: {error.strerror}") from error
    if not items:
        raise UsageError(f"{source} is empty: specify a non-empty file or directory")
    if len(items) > ITEMS_MAX:
        raise UsageError(f"too many items in {source}: {len(items)} (maximum {ITEMS_MAX})")
    return items


def _iter_items(source: Path) -> Iterator[Item]:
    if not source.is_dir():
        for number, line in enumerate(source.read_bytes().splitlines(keepends=True), 1):
            yield from _split_into_chunks(f"line {number}", line)
        return
    pattern = "*.py" if source == Path(sysconfig.get_paths()["stdlib"]) else "*"
    for path in sorted(source.rglob(pattern)):
        if path.is_file() and not SKIPPED_DIRECTORIES.intersection(path.parts[len(source.parts) :]):
            yield from _split_into_chunks(str(path.relative_to(source)), path.read_bytes())


def _split_into_chunks(name: str, data: bytes) -> Iterator[Item]:
    key = name.encode(errors="surrogateescape")
    if len(data) <= CHUNK_BYTES_MAX:
        yield key, data
        return
    for number, start in enumerate(range(0, len(data), CHUNK_BYTES_MAX)):
        yield key + b"#%d" % number, data[start : start + CHUNK_BYTES_MAX]
