"""Read the lists of slow tests that `make release-check` runs."""

from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]


def read_lines() -> list[str]:
    """Return the lines of both lists, except for comments and blank lines."""
    lists = [ROOT / "tests" / "release" / name for name in ("parallel.txt", "serial.txt")]
    lines = [line for path in lists for line in path.read_text().splitlines()]
    return [line for line in lines if line and not line.startswith("#")]


def is_listed(file: str) -> bool:
    """Return True if the release check runs every slow test in `file`."""
    return any(Path(file).is_relative_to(ROOT / line) for line in read_lines())
