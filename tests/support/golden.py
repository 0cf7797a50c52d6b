"""The recorded formats in the `golden` directories, and which of them have been released."""

import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

ROOT: Final = Path(__file__).resolve().parents[2]
MANIFESTS: Final = ROOT / "tests/upgrade/released"
"""For each release, its levels, its versions and the checksums of its recordings."""
ADVICE: Final = (
    "a format has changed. A released level must stay as it is, so use the change only from a new "
    'level (see "Changing a format" in CONTRIBUTING.md)'
)


def read_manifests() -> dict[str, dict[str, Any]]:
    """Return what `tests.upgrade.freeze` has written, by release."""
    return {path.stem: tomllib.loads(path.read_text()) for path in sorted(MANIFESTS.glob("*.toml"))}


def record(files: Mapping[Path, bytes]) -> None:
    """Write the recordings, except those that have been released."""
    released = {ROOT / name for each in read_manifests().values() for name in each["sha256"]}
    for path, data in files.items():
        if path.resolve() not in released:
            path.write_bytes(data)
            print(f"{path.name}: written")
