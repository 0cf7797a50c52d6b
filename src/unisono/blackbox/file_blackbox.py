"""The blackbox of `unisono member`, which a thread copies to a file whenever it has changed.

A crash dumper would cost every member a second interpreter, and in a container it would be killed
together with the member. A member records only its log, so it can afford to write as it goes. The
file is never synced: it survives the process, but perhaps not the host.
"""

import faulthandler
import os
import threading
import time
from contextlib import suppress
from pathlib import Path
from struct import Struct
from typing import Final

from unisono._base.limits import LOG_FLUSH_SECONDS_MAX
from unisono._base.log_events import Level
from unisono._os import forks
from unisono.blackbox.dump import DIED, PRIORITY_OF_LEVEL, REQUESTED, encode_dump
from unisono.blackbox.limits import FAULT_REPORT_BYTES
from unisono.blackbox.recorder import Blackbox

CURRENT: Final = "member.blackbox"
"""The file of the running member. It is removed by a stop on request."""
PREVIOUS: Final = "crash.blackbox"
"""The last such file that a starting member has found."""
CELLS: Final = 3_072
WRITE_INTERVAL_SECONDS: Final = 0.05
MAGIC: Final = b"UNIBOX\r\n"
_PREAMBLE: Final = Struct("<8sqqI")
"""The magic, the monotonic and real time (ns) of the last write, and the size of the ring."""
_RING_BYTES_MAX: Final = 1 << 24


class FileBlackbox:
    """Records in memory from its creation, and also in a file after `persist`. Thread-safe."""

    def __init__(self) -> None:
        self._recorder = Blackbox(0, cells=CELLS)
        self._memory = memoryview(bytearray(self._recorder.ring_bytes))
        self._recorder.record_into(self._memory)
        self._lock = threading.Lock()
        self._has_changed = threading.Event()
        self._thread: threading.Thread | None = None
        self._directory: Path | None = None
        self._is_closing = False
        forks.watch(self)

    def disown(self) -> None:
        """Leave the file to the parent in a forked child, whose crash it must not report."""
        if self._directory is not None:
            faulthandler.disable()
        self._lock, self._has_changed = threading.Lock(), threading.Event()
        self._thread = self._directory = None

    def listener(self, level: Level, subsystem: str, text: str) -> None:
        """Record a log message."""
        forks.check()
        with self._lock:
            for line in text.splitlines():
                self._recorder.log(PRIORITY_OF_LEVEL.get(level, 2), subsystem, line)
        self._has_changed.set()

    def persist(self, directory: Path) -> None:
        """Create the file in a directory that no other member uses. Blocks; raises OSError."""
        self.close()  # the writer of an earlier file
        self._is_closing = False
        with suppress(FileNotFoundError):
            (directory / CURRENT).replace(directory / PREVIOUS)
        descriptor = os.open(directory / CURRENT, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        self._directory = directory
        self._write(descriptor)
        end = _PREAMBLE.size + self._recorder.ring_bytes - FAULT_REPORT_BYTES
        os.lseek(descriptor, end, os.SEEK_SET)
        faulthandler.enable(descriptor, all_threads=False)
        self._thread = threading.Thread(None, self._run, "blackbox", (descriptor,), daemon=True)
        self._thread.start()

    def discard(self) -> None:
        """Remove the file. Call this while the directory is still the member's own. Blocks."""
        forks.check()
        if self._directory is not None:
            with suppress(OSError):
                (self._directory / CURRENT).unlink()

    def read(self, is_current: bool) -> bytes:
        """Return a dump of the last run that has failed, or else of this one. Blocks."""
        if self._directory is not None and not is_current:
            with suppress(OSError):
                return to_dump((self._directory / PREVIOUS).read_bytes())
        return to_dump(self._encode(), REQUESTED)

    def close(self) -> None:
        """Wait a limited time for the last lines to reach the file."""
        forks.check()
        self._is_closing = True
        self._has_changed.set()
        if self._thread is not None:
            self._thread.join(LOG_FLUSH_SECONDS_MAX)

    def _run(self, descriptor: int) -> None:
        while self._has_changed.wait():
            self._has_changed.clear()
            is_last = self._is_closing
            self._write(descriptor)
            if is_last:
                return  # the descriptor stays open for the fault handler
            time.sleep(WRITE_INTERVAL_SECONDS)

    def _write(self, descriptor: int) -> None:
        with suppress(OSError):  # the store reports a full disk, and the next line tries again
            os.pwrite(descriptor, self._encode(), 0)

    def _encode(self) -> bytes:
        size = self._recorder.ring_bytes
        with self._lock:
            cells = bytes(self._memory[:-FAULT_REPORT_BYTES])
        return _PREAMBLE.pack(MAGIC, time.monotonic_ns(), time.time_ns(), size) + cells


def to_dump(data: bytes, reason: int = DIED) -> bytes:
    """Convert the contents of a member's file to a dump. Return any other data unchanged."""
    if len(data) < _PREAMBLE.size or not data.startswith(MAGIC):
        return data
    _, monotonic_ns, realtime_ns, size = _PREAMBLE.unpack_from(data)
    ring = data[_PREAMBLE.size :][:size].ljust(min(size, _RING_BYTES_MAX), b"\0")
    return encode_dump(ring, reason, monotonic_ns, realtime_ns)
