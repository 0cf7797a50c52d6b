"""Remembers the domains whose saved memory has been removed, or superseded on another host.

libvirt reports such a domain as "shut off (saved)" until its next start, exactly like one that
`virsh save` wrote to a file. The former is off; the latter can still be restored.
"""

from contextlib import suppress
from pathlib import Path


class DiscardedImages:
    """A set of UUIDs, stored as empty files. Losing an entry only makes `off` fail."""

    def __init__(self, directory: Path | None) -> None:
        """Load the set from `directory`, or keep it in memory if that is None."""
        self._directory = directory
        self.uuids: set[str] = set()
        if directory is not None:
            with suppress(OSError):
                self.uuids = {path.name for path in directory.iterdir()}

    def add(self, uuid: str) -> None:
        """Record that the domain's image is gone or obsolete."""
        self.uuids.add(uuid)
        if self._directory is not None:
            with suppress(OSError):
                self._directory.mkdir(exist_ok=True)
                (self._directory / uuid).touch()

    def discard(self, uuid: str) -> None:
        """Forget a domain that has run since, and may therefore have been saved again."""
        if uuid in self.uuids:
            self.uuids.remove(uuid)
            if self._directory is not None:
                with suppress(OSError):
                    (self._directory / uuid).unlink()
