"""The recorded formats in the `golden` directories, and which of them have been released."""

from collections.abc import Mapping
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]
CHECKSUMS: Final = ROOT / "tests/upgrade/released.sha256"
"""The output of `sha256sum` for the recordings of the previous release."""
ADVICE: Final = (
    "a format has changed. A released level must stay as it is, so use the change only from a new "
    'level (see "Changing a format" in CONTRIBUTING.md)'
)


def read_released() -> dict[Path, str]:
    """Return the SHA-256 digest of each recording that the previous release contains."""
    rows = map(str.split, CHECKSUMS.read_text().splitlines())
    return {ROOT / name: digest for digest, name in rows}


def record(files: Mapping[Path, bytes]) -> None:
    """Write the recordings, except those that have been released."""
    released = read_released()
    for path, data in files.items():
        if path.resolve() not in released:
            path.write_bytes(data)
            print(f"{path.name}: written")
