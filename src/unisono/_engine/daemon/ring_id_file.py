"""Persistent storage of the ring sequence.

The file `ringid_<nodeid>` has mode 0600 and holds 8 bytes in host byte order. It is created
atomically and then overwritten in place, within a single sector, so it always holds either the old
or the new value. Updates need no free disk space, and a reserved descriptor lets them succeed when
the process has no others left.

See corosync_ring_id_create_or_load and corosync_ring_id_store in Corosync's exec/main.c.
"""

import asyncio
import contextlib
import errno
import os
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Final

from unisono._base.errors import UnisonoError
from unisono._base.ids import NodeId
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._engine.limits import RING_SEQ_STORED_MAX
from unisono._linux.atomic_file import write_atomically
from unisono._runtime.errno_hints import errno_hint

RING_SEQ_LAYOUT: Final = struct.Struct("=Q")
assert RING_SEQ_LAYOUT.size == 8
FILE_MODE: Final = 0o600
RETRY_SECONDS: Final = 1.0
"""Delay before a failed write is retried."""


class RingIdFileError(UnisonoError):
    """The ring sequence cannot be read or stored, so the node must not start."""


class RingIdFile:
    """The file that holds a node's ring sequence. Call `close` when done."""

    __slots__ = ("_directory", "_reserved_fd", "path")

    def __init__(self, directory: str, node_id: NodeId) -> None:
        self._directory = Path(directory)
        self.path = self._directory / f"ringid_{node_id}"
        self._reserved_fd = -1
        """A reserved descriptor, which is released briefly whenever the file must be opened."""

    def load(self) -> int:
        """Return the stored sequence, or 0 if the file is missing or corrupt, as Corosync does.

        Raises:
            RingIdFileError: If the file exists but cannot be read.
        """
        try:
            content = self.path.read_bytes()
        except FileNotFoundError:
            return 0
        except OSError as error:
            raise RingIdFileError(f"cannot read {self.path}: {errno_hint(error)}") from error
        if len(content) != RING_SEQ_LAYOUT.size:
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
            if not self._overwrite(content):
                write_atomically(self.path, content, mode=FILE_MODE, single_writer=True)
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


class RingSeqWriter:
    """A writer that stores a running node's ring sequence and retries until it succeeds.

    Like Corosync, a node keeps running when it cannot store the sequence; otherwise full disks
    could take down the whole cluster. The risk is that a later incarnation reuses a ring ID while
    another node is still on that ring. This does not happen, for the following reasons.

    While this process lives, it uses the sequence in memory. Its successor refuses to start while
    the file cannot be written. If the disk is repaired while this process lives, the next retry
    stores the sequence. If this process dies first, the repair takes longer than the other nodes
    need to abandon a ring that has lost a member, and their join messages then carry higher
    sequences, which every node adopts.
    """

    __slots__ = ("_loop", "_on_log", "_seq", "_store", "_timer", "last_error")

    def __init__(
        self, store: RingIdFile, on_log: Callable[[Log], None], loop: asyncio.AbstractEventLoop
    ) -> None:
        self._store = store
        self._on_log = on_log
        self._loop = loop
        self._seq = 0
        self._timer: asyncio.TimerHandle | None = None
        self.last_error = ""
        """The error that prevents the current sequence from being stored, or "" if it is stored."""

    def store(self, seq: int) -> None:
        """Store the sequence of the ring being formed. Repeated failures are logged only once."""
        self._seq = seq
        try:
            self._store.store(seq)
        except RingIdFileError as error:
            if not self.last_error:
                self._on_log(Log(LogEvent.RING_SEQ_NOT_STORED, seq, text=str(error)))
            self.last_error = str(error)
            if self._timer is None:
                self._timer = self._loop.call_later(RETRY_SECONDS, self._retry)
            return
        self._on_log(Log(LogEvent.RING_SEQ_STORED, seq))
        if self.last_error:
            self.last_error = ""
            self._on_log(Log(LogEvent.RING_SEQ_STORED_AGAIN, seq, text=str(self._store.path)))

    def close(self) -> None:
        """Retry a failed write one last time and close the file. This is idempotent."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            with contextlib.suppress(RingIdFileError):
                self._store.store(self._seq)
        self._store.close()

    def _retry(self) -> None:
        self._timer = None
        if self.last_error:
            self.store(self._seq)
