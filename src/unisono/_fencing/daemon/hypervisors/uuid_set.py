"""A set of domain UUIDs that survives restarts of the daemon."""

from contextlib import suppress
from pathlib import Path


class UuidSet:
    """A set of UUIDs, stored as empty files. It works from memory if they cannot be written."""

    def __init__(self, directory: Path | None) -> None:
        """Load the set from `directory`, or keep it in memory if that is None."""
        self._directory = directory
        self.uuids: set[str] = set()
        if directory is not None:
            with suppress(OSError):
                self.uuids = {path.name for path in directory.iterdir()}

    def add(self, uuid: str) -> None:
        """Add a UUID."""
        self.uuids.add(uuid)
        if self._directory is not None:
            with suppress(OSError):
                self._directory.mkdir(exist_ok=True)
                (self._directory / uuid).touch()

    def discard(self, uuid: str) -> None:
        """Remove a UUID if it is present."""
        if uuid in self.uuids:
            self.uuids.remove(uuid)
            if self._directory is not None:
                with suppress(OSError):
                    (self._directory / uuid).unlink()

    def replace(self, uuids: set[str]) -> None:
        """Make the set equal to `uuids`."""
        for uuid in uuids - self.uuids:
            self.add(uuid)
        for uuid in self.uuids - uuids:
            self.discard(uuid)
