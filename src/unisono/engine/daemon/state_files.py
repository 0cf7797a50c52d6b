"""The files in the state directory: the ring sequence reservation and the highest expected votes.

`RingSeqWriter` keeps the reservation (see `totem.ring_sequence`) in a `RingIdFile`, and
`ExpectedVotesFile` serves `expected_votes_tracking`. Both files have mode 0600 and Corosync's names
and formats.
"""

import errno
import os
import struct
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from unisono._base.errors import StorageError, UnisonoError
from unisono._base.ids import NodeId
from unisono._base.log_events import Log, LogEvent
from unisono._daemon.disk_writer import DiskWriter
from unisono._os.linux.files import sync_directory, unknown_format, write_atomically
from unisono._os.trusted_path import errno_hint
from unisono.engine.ipc_interface import ExpectedVotesStored, StoreExpectedVotes
from unisono.engine.limits import RING_SEQ_STORED_MAX
from unisono.engine.ring_interface import StoreRingSeq
from unisono.engine.totem.ring_sequence import Incarnation, next_incarnation

FILE_MODE: Final = 0o600
RING_SEQ_LAYOUT: Final = struct.Struct("=Q")
assert RING_SEQ_LAYOUT.size == 8
EXPECTED_VOTES_NAME: Final = "ev_tracking"
EXPECTED_VOTES_LAYOUT: Final = struct.Struct("=I")
assert EXPECTED_VOTES_LAYOUT.size == 4


class RingIdFileError(UnisonoError):
    """The ring sequence cannot be read or stored, so the node must not start."""


class RingSeqWriter:
    """The writer of a node's ring sequence reservations.

    Only the first reservation must be on disk before the node starts. After that, ring IDs stay
    unique even if the disk is slow, hung, full or read-only.

    Args:
        directory: The state directory.
        node_id: The ID of this node.
        on_stored: Called with each reservation passed to `store`, once it is durable.
        on_log: Called with each log event.
    """

    __slots__ = ("_file", "_has_failed", "_on_log", "_on_stored", "writer")

    def __init__(
        self,
        directory: str,
        node_id: NodeId,
        on_stored: Callable[[int], None],
        on_log: Callable[[Log], None],
    ) -> None:
        self._file = RingIdFile(directory, node_id)
        self._on_stored = on_stored
        self._on_log = on_log
        self._has_failed = False
        self.writer = DiskWriter[int](
            self._file.path, self._write, self._on_result, node_id=node_id, on_log=on_log
        )

    def begin_incarnation(self) -> Incarnation:
        """Store this incarnation's first reservation, blocking until it is durable.

        Raises:
            RingIdFileError: If the file cannot be read or written.
            StorageError: If it has an unknown format.
        """
        incarnation = next_incarnation(self._file.load())
        if self._file.is_corrupt:
            text = f"{self._file.path} is corrupt; starting with ring sequence 0"
            self._on_log(Log(LogEvent.RING_SEQ_UNREADABLE, text=text))
        if error := self.writer.write_blocking(incarnation.reserved):
            raise RingIdFileError(error)
        return incarnation

    def store(self, effect: StoreRingSeq) -> None:
        """Store a reservation in the background."""
        self.writer.submit(effect.seq)

    def close(self) -> None:
        """Wait briefly for the latest reservation and close the file. This is idempotent."""
        if self.writer.flush():  # otherwise the writer thread is still using the file
            self._file.close()

    def _write(self, seq: int) -> None:
        self._file.store(seq)

    def _on_result(self, seq: int, error: str) -> None:
        if error:
            self._on_log(Log(LogEvent.RING_SEQ_NOT_STORED, seq, text=error))
        else:
            self._on_stored(seq)
            self._on_log(Log(LogEvent.RING_SEQ_STORED, seq))
            if self._has_failed:
                self._on_log(Log(LogEvent.RING_SEQ_STORED_AGAIN, seq, text=str(self._file.path)))
        self._has_failed = bool(error)


class RingIdFile:
    """The file that holds a node's ring sequence. Call `close` when done.

    The file `ringid_<nodeid>` has mode 0600 and holds 8 bytes in host byte order. It is created
    atomically and then overwritten in place, within a single sector, so once it is durable it
    always holds either the old or the new value. Updates need no free disk space, and a reserved
    descriptor lets them succeed when the process has no others left.

    A daemon's first write syncs the file and its directory concurrently, so that start-up waits for
    a slow disk only once. Decision 4 explains why the order does not matter.

    See corosync_ring_id_create_or_load and corosync_ring_id_store in Corosync's exec/main.c.
    """

    __slots__ = ("_directory", "_has_stored", "_reserved_fd", "path")

    def __init__(self, directory: str, node_id: NodeId) -> None:
        self._directory = Path(directory)
        self.path = self._directory / f"ringid_{node_id}"
        self._has_stored = False
        self._reserved_fd = -1
        """A reserved descriptor, which is released briefly whenever the file must be opened."""

    def load(self) -> int:
        """Return the stored sequence, or 0 if the file is missing or corrupt, as Corosync does.

        Raises:
            RingIdFileError: If the file exists but cannot be read.
            StorageError: If it is too long, which no interrupted write explains.
        """
        try:
            content = self.path.read_bytes()
        except FileNotFoundError:
            return 0
        except OSError as error:
            raise RingIdFileError(f"cannot read {self.path}: {errno_hint(error)}") from error
        if len(content) > RING_SEQ_LAYOUT.size:
            raise unknown_format(self.path)
        if len(content) < RING_SEQ_LAYOUT.size:
            return 0
        seq: int = RING_SEQ_LAYOUT.unpack(content)[0]
        return seq if seq <= RING_SEQ_STORED_MAX else 0

    @property
    def is_corrupt(self) -> bool:
        """Whether the file exists but does not hold a valid ring sequence."""
        try:
            content = self.path.read_bytes()
        except OSError:
            return False
        if len(content) != RING_SEQ_LAYOUT.size:
            return True
        seq: int = RING_SEQ_LAYOUT.unpack(content)[0]
        return seq > RING_SEQ_STORED_MAX

    def store(self, seq: int) -> None:
        """Durably replace the stored sequence. Raises RingIdFileError on failure."""
        content = RING_SEQ_LAYOUT.pack(seq)
        self.close()
        try:
            if not self._has_stored:
                self._store_first(content)
            elif not self._overwrite(content):
                write_atomically(self.path, content, mode=FILE_MODE, single_writer=True)
            self._has_stored = True
            self._reserved_fd = os.open(self._directory, os.O_RDONLY | os.O_DIRECTORY)
        except OSError as error:
            raise RingIdFileError(
                f"cannot store the ring sequence in {self.path}: {errno_hint(error)}"
            ) from error

    def close(self) -> None:
        """Release the reserved descriptor. This is idempotent."""
        if self._reserved_fd >= 0:
            os.close(self._reserved_fd)
            self._reserved_fd = -1

    def _store_first(self, content: bytes) -> None:
        """Sync the directory even if the file exists, since its creator may have been killed."""
        if not self.path.exists() or self.is_corrupt:
            write_atomically(self.path, content, mode=FILE_MODE, single_writer=True, sync=False)
        with _syncing(self._directory):
            if not self._overwrite(content):
                raise OSError(errno.ENOENT, os.strerror(errno.ENOENT))

    def _overwrite(self, content: bytes) -> bool:
        """Overwrite the file in place. Return False if it is missing or has the wrong size."""
        try:
            descriptor = os.open(self.path, os.O_WRONLY | os.O_NOFOLLOW)
        except FileNotFoundError:
            return False
        try:
            if os.fstat(descriptor).st_size != len(content):
                return False
            if os.pwrite(descriptor, content, 0) != len(content):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
        return True


@contextmanager
def _syncing(directory: Path) -> Iterator[None]:
    """Sync `directory` while the block runs. Then wait for the result, and raise its error."""
    result: Future[None] = Future()

    def sync() -> None:
        try:
            sync_directory(directory)
        except OSError as error:
            result.set_exception(error)
        else:
            result.set_result(None)

    # Unlike an executor's thread, a daemon thread does not delay exit if the disk hangs.
    threading.Thread(target=sync, name="disk", daemon=True).start()
    yield
    result.result()


class ExpectedVotesFile:
    """A daemon's `ev_tracking` file, which is created by the first `store`.

    The file `ev_tracking` in the state directory holds 4 bytes in host byte order and is replaced
    atomically in the background. Write errors are logged but never stop the daemon. See
    votequorum(5) and load_ev_tracking_barrier in Corosync's exec/votequorum.c.
    """

    __slots__ = ("_on_log", "_on_stored", "path", "writer")

    def __init__(
        self,
        directory: str,
        node_id: int,
        on_stored: Callable[[ExpectedVotesStored], None],
        on_log: Callable[[Log], None],
    ) -> None:
        self.path = Path(directory) / EXPECTED_VOTES_NAME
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
        write_atomically(
            self.path, EXPECTED_VOTES_LAYOUT.pack(votes), mode=FILE_MODE, single_writer=True
        )

    def _on_result(self, votes: int, error: str) -> None:
        if error:
            text = f"Cannot store the expected votes: {error}"
            self._on_log(Log(LogEvent.EXPECTED_VOTES_FILE, text=text))
        self._on_stored(ExpectedVotesStored(votes))  # full disks must not cost a cluster its quorum


def read_expected_votes(directory: Path) -> int:
    """Return the stored votes, or 0 if the file is missing.

    Raises:
        StorageError: If the file is unreadable or damaged. Without it, a node with an outdated
            configuration could be quorate in a minority.
    """
    path = directory / EXPECTED_VOTES_NAME
    try:
        content = path.read_bytes()
    except FileNotFoundError:
        return 0
    except OSError as error:
        raise StorageError(f"cannot read {path}: {errno_hint(error)}") from error
    if len(content) != EXPECTED_VOTES_LAYOUT.size:
        raise StorageError(
            f"{path} is damaged: it has {len(content)} bytes, expected "
            f"{EXPECTED_VOTES_LAYOUT.size}; copy it from another node, or delete it if this "
            "node's configuration is current"
        )
    votes: int = EXPECTED_VOTES_LAYOUT.unpack(content)[0]
    return votes
