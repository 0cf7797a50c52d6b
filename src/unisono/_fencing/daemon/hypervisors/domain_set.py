"""A set of domains that survives restarts of the daemon."""

from contextlib import suppress
from pathlib import Path

from unisono._os.exhaustion import suppress_unless_exhausted


class DomainSet:
    """A set of domains, with a file for each UUID. It works from memory if files cannot be written.

    Attributes:
        names: The name of each domain, by UUID.
    """

    def __init__(self, directory: Path | None) -> None:
        """Load the set from `directory`, or keep it in memory if that is None."""
        self._directory = directory
        self.names: dict[str, str] = {}
        if directory is not None:
            with suppress_unless_exhausted():
                for path in directory.iterdir():
                    self.names[path.name] = path.name  # in case the name cannot be read
                    with suppress_unless_exhausted():
                        self.names[path.name] = path.read_bytes().decode(errors="replace")

    def __contains__(self, uuid: str) -> bool:
        return uuid in self.names

    def add(self, uuid: str, name: str) -> None:
        """Add a domain, or update its name."""
        if self.names.get(uuid) == name:
            return
        self.names[uuid] = name
        if self._directory is not None:
            with suppress(OSError):
                self._directory.mkdir(exist_ok=True)
                (self._directory / uuid).write_bytes(name.encode())

    def discard(self, uuid: str) -> None:
        """Remove a domain if it is present."""
        if self.names.pop(uuid, None) is not None and self._directory is not None:
            with suppress(OSError):
                (self._directory / uuid).unlink()
