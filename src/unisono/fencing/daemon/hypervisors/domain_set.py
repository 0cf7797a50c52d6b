"""A small persistent record about domains, for what libvirtd forgets."""

from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from zlib import crc32

from unisono.fencing.daemon.hypervisors.hypervisor import HypervisorError


class DomainSet:
    """A set of domains that survives restarts of the daemon.

    It has a file for each UUID, and works from memory if files cannot be written.

    Attributes:
        names: The name of each domain, or the mark that the set is about, by UUID.
            It is "" if the file was found empty.
    """

    def __init__(self, directory: Path | None, log: Callable[[str], None]) -> None:
        """Create an empty set, which is kept only in memory if `directory` is None."""
        self._directory = directory
        self._log = log
        self.names: dict[str, str] = {}
        self._stored: dict[str, str] = {}
        self._is_loaded = False
        self._is_failing = False

    def __contains__(self, uuid: str) -> bool:
        return uuid in self.names

    def load(self) -> None:
        """Read the files, unless that has been done. Call this before changing the set.

        Raises:
            HypervisorError: If the directory or one of its files exists but cannot be read.
        """
        if self._directory is not None and not self._is_loaded:
            try:
                self._stored = _read_names(self._directory)
            except OSError as error:
                path = error.filename or self._directory
                raise HypervisorError(f"cannot read {path}: {error.strerror}") from error
            self.names, self._is_loaded = dict(self._stored), True

    def add(self, uuid: str, name: str) -> None:
        """Add a domain, or update its name."""
        if self.names.get(uuid) != name:
            self.names[uuid] = name
            self._store([uuid])

    def discard(self, uuid: str) -> None:
        """Remove a domain if it is present."""
        if self.names.pop(uuid, None) is not None:
            self._store([uuid])

    def retry_writes(self) -> None:
        """Write the changes that could not be written earlier."""
        if self._is_failing:
            self._store({uuid for uuid, _ in self.names.items() ^ self._stored.items()})

    def _store(self, uuids: Iterable[str]) -> None:
        if self._directory is None:
            return
        for uuid in uuids:
            try:
                self._store_file(self._directory / uuid)
            except OSError as error:
                if not self._is_failing:
                    self._log(
                        f"cannot update {self._directory}: {error.strerror}; "
                        "a saved VM may count as off if the daemon restarts before a retry succeeds"
                    )
                self._is_failing = True
        if self._is_failing and self.names == self._stored:
            self._is_failing = False
            self._log(f"{self._directory} is up to date again")

    def _store_file(self, path: Path) -> None:
        uuid = path.name
        if uuid in self.names:
            path.parent.mkdir(exist_ok=True)
            with path.open("wb") as file:
                self._stored[uuid] = ""  # on a full disk, an empty file remains
                file.write(self.names[uuid].encode())
            self._stored[uuid] = self.names[uuid]
        elif uuid in self._stored:
            path.unlink(missing_ok=True)
            del self._stored[uuid]


def set_directory(state_dir: Path | None, name: str, uri: str) -> Path | None:
    """Return the directory of one set for one URI."""
    return state_dir / f"{name}-{crc32(uri.encode()):08x}" if state_dir else None


def _read_names(directory: Path) -> dict[str, str]:
    paths = []
    with suppress(FileNotFoundError):
        paths = list(directory.iterdir())
    return {path.name: path.read_bytes().decode(errors="replace") for path in paths}
