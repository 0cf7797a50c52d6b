"""Persistent storage of the highest expected votes, for `expected_votes_tracking`.

The file `ev_tracking` in the state directory holds 4 bytes in host byte order and is replaced
atomically in the background. Write errors are logged but never stop the daemon. See votequorum(5)
and load_ev_tracking_barrier in Corosync's exec/votequorum.c.
"""

import struct
from collections.abc import Callable
from pathlib import Path
from typing import Final

from unisono._base.errors import StorageError
from unisono._base.log_events import Log, LogEvent
from unisono._daemon.disk_writer import DiskWriter
from unisono._os.linux.files import write_atomically
from unisono._os.trusted_path import errno_hint
from unisono.engine.ipc_interface import ExpectedVotesStored, StoreExpectedVotes

NAME: Final = "ev_tracking"
FILE_MODE: Final = 0o600
LAYOUT: Final = struct.Struct("=I")
assert LAYOUT.size == 4


def read_expected_votes(directory: Path) -> int:
    """Return the stored votes, or 0 if the file is missing.

    Raises:
        StorageError: If the file is unreadable or damaged. Without it, a node with an outdated
            configuration could be quorate in a minority.
    """
    path = directory / NAME
    try:
        content = path.read_bytes()
    except FileNotFoundError:
        return 0
    except OSError as error:
        raise StorageError(f"cannot read {path}: {errno_hint(error)}") from error
    if len(content) != LAYOUT.size:
        raise StorageError(
            f"{path} is damaged: it has {len(content)} bytes, expected {LAYOUT.size}; "
            "copy it from another node, or delete it if this node's configuration is current"
        )
    votes: int = LAYOUT.unpack(content)[0]
    return votes


class ExpectedVotesFile:
    """A daemon's `ev_tracking` file, which is created by the first `store`."""

    __slots__ = ("_on_log", "_on_stored", "path", "writer")

    def __init__(
        self,
        directory: str,
        node_id: int,
        on_stored: Callable[[ExpectedVotesStored], None],
        on_log: Callable[[Log], None],
    ) -> None:
        self.path = Path(directory) / NAME
        self._on_stored = on_stored
        self._on_log = on_log
        self.writer = DiskWriter[int](
            self.path, self._write, self._on_result, node_id=node_id, on_log=on_log
        )

    def load(self) -> int:
        """Return the stored votes; see `read_expected_votes`."""
        return read_expected_votes(self.path.parent)

    def store(self, effect: StoreExpectedVotes) -> None:
        """Store the votes in the background. A failed write is logged and retried."""
        self.writer.submit(effect.votes)

    def _write(self, votes: int) -> None:
        write_atomically(self.path, LAYOUT.pack(votes), mode=FILE_MODE, single_writer=True)

    def _on_result(self, votes: int, error: str) -> None:
        if error:
            text = f"Cannot store the expected votes: {error}"
            self._on_log(Log(LogEvent.EXPECTED_VOTES_FILE, text=text))
        self._on_stored(ExpectedVotesStored(votes))  # full disks must not cost a cluster its quorum
