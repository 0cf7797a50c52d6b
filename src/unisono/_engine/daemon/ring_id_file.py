"""The ring-id file: the ring sequence that survives a restart.

Interface:   `ringid_<nodeid>`, 8 bytes, the host's byte order, mode 0600.
Corosync:    corosync exec/main.c, corosync_ring_id_create_or_load, corosync_ring_id_store.
Invariants:  the file holds the old or the new sequence at any moment: it is made aside and renamed,
             then its 8 bytes are written in place, which lie in one sector. So a full disk does not
             matter, nor a process without free descriptors: one is kept for this.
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
"""Pause between two attempts to store what could not be stored."""


class RingIdFileError(UnisonoError):
    """The ring sequence cannot be stored: a node must not start with it."""


class RingIdFile:
    """The stored ring sequence of one node. `close` it when done."""

    __slots__ = ("_directory", "_spare", "path")

    def __init__(self, directory: str, node_id: NodeId) -> None:
        self._directory = Path(directory)
        self.path = self._directory / f"ringid_{node_id}"
        self._spare = -1
        """The directory, open: closed for a moment whenever the file has to be opened."""

    def load(self) -> int:
        """The stored sequence; 0 when there is no file or it is damaged, as Corosync has it.

        RingIdFileError when it is there and may not be read.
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
    def is_damaged(self) -> bool:
        """Whether a file is there that is no ring sequence."""
        try:
            content = self.path.read_bytes()
        except OSError:
            return False
        if len(content) != RING_SEQ_LAYOUT.size:
            return True
        seq: int = RING_SEQ_LAYOUT.unpack(content)[0]
        return seq > RING_SEQ_STORED_MAX

    def store(self, seq: int) -> None:
        """Replace the stored sequence, on disk when this returns; RingIdFileError if it cannot."""
        content = RING_SEQ_LAYOUT.pack(seq)
        self.close()
        try:
            if not self._overwrite(content):
                write_atomically(self.path, content, mode=FILE_MODE, single_writer=True)
            self._spare = os.open(self._directory, os.O_RDONLY | os.O_DIRECTORY)
        except OSError as error:
            raise RingIdFileError(
                f"cannot store the ring sequence in {self.path}: {errno_hint(error)}"
            ) from error

    def close(self) -> None:
        """Give the spare descriptor back. Twice is harmless."""
        if self._spare >= 0:
            os.close(self._spare)
            self._spare = -1

    def _overwrite(self, content: bytes) -> bool:
        """Write into the file, which takes no space; False if it is missing or of another size."""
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
    """Stores the sequences of a running node: at once, or again and again until it succeeds.

    A node that cannot store goes on, as Corosync does with a full disk: to stop all nodes with a
    full disk would turn one failure into the end of the cluster. What must not happen is that a
    later life of this node forms a ring with an id of this one while somebody is still on that
    ring. While this process lives, the sequence in its memory counts. The next one refuses to
    start as long as nothing can be stored, and whatever was mended meanwhile has been written by
    our next attempt, unless this process died before. Then the repair has taken longer than the
    others need to leave a ring that lost a member, and the joins that they send since then name
    higher sequences, which every node takes up.
    """

    __slots__ = ("_loop", "_on_log", "_seq", "_store", "_timer", "trouble")

    def __init__(
        self, store: RingIdFile, on_log: Callable[[Log], None], loop: asyncio.AbstractEventLoop
    ) -> None:
        self._store = store
        self._on_log = on_log
        self._loop = loop
        self._seq = 0
        self._timer: asyncio.TimerHandle | None = None
        self.trouble = ""
        """Why the present sequence is not stored; empty when it is."""

    def store(self, seq: int) -> None:
        """Store the sequence of the ring that is being formed; a failure is told once."""
        self._seq = seq
        try:
            self._store.store(seq)
        except RingIdFileError as error:
            if not self.trouble:
                self._on_log(Log(LogEvent.RING_SEQ_NOT_STORED, seq, text=str(error)))
            self.trouble = str(error)
            if self._timer is None:
                self._timer = self._loop.call_later(RETRY_SECONDS, self._retry)
            return
        self._on_log(Log(LogEvent.RING_SEQ_STORED, seq))
        if self.trouble:
            self.trouble = ""
            self._on_log(Log(LogEvent.RING_SEQ_STORED_AGAIN, seq, text=str(self._store.path)))

    def close(self) -> None:
        """Make a last attempt if there is trouble. Twice is harmless."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            with contextlib.suppress(RingIdFileError):
                self._store.store(self._seq)
        self._store.close()

    def _retry(self) -> None:
        self._timer = None
        if self.trouble:
            self.store(self._seq)
