"""Helpers shared by the scripts that generate files from the source code."""

import sys
from collections.abc import Iterable, Mapping
from itertools import groupby
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
REFERENCE = ROOT / "docs" / "reference"


def finish(pages: Mapping[Path, str | None]) -> int:
    """Write the generated files and return an exit status.

    With `--check` on the command line, write nothing, list the outdated files and return 1 if there
    are any.

    Args:
        pages: The content of each file, or None if the file should not exist.
    """
    stale = {path: text for path, text in pages.items() if _read(path) != text}
    if "--check" in sys.argv[1:]:
        for path in stale:
            print(f"{path.relative_to(ROOT)} is out of date: run `make rewrite`")
        return 1 if stale else 0
    for path, text in stale.items():
        if text is None:
            path.unlink()
        else:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
    return 0


def _read(path: Path) -> str | None:
    return path.read_text() if path.exists() else None


def list_tests(references: Iterable[str]) -> str:
    """Format test references of the form `location: name` for a table, grouped by location."""
    parts = []
    for location, group in groupby(
        sorted(references), key=lambda reference: reference.partition(": ")[0]
    ):
        names = ", ".join(f"`{reference.partition(': ')[2]}`" for reference in group)
        parts.append(f"{location}: {names}")
    return "; ".join(parts)
