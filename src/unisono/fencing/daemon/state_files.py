"""The daemon's state directory: its format level, and what it remembers across restarts.

`check_state_format` checks the file that states the format level of everything else there.
`ReplayFile` keeps the fingerprints of power requests, so that replays are rejected after a restart.
For a host without cluster mode, `LastRunsFile` keeps what it knows about its VMs' last runs, and
`Neighbours` whether other hosts serve the same agents. Cluster mode's table is in `owners_file`.
"""

import asyncio
import errno
import hashlib
import json
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec import Struct, convert
from msgspec.json import decode, encode

from unisono._base.errors import StorageError
from unisono._base.levels import Levels, describe_mismatch
from unisono._base.version import VERSION
from unisono._os.blocking_calls import BlockingCalls
from unisono._os.linux.files import refuse_unknown_files, write_atomically
from unisono.fencing.core.admission import FINGERPRINT_BYTES
from unisono.fencing.core.last_runs import HOST_ID_BYTES, StoredRuns
from unisono.fencing.core.versions import JSON_ERRORS, STATE_LEVELS
from unisono.fencing.limits import FENCING_HOSTS_MAX, FENCING_POWER_REPLAY_CACHE_MAX

FORMAT_FILE: Final = "format.json"
LOCK_NAME: Final = "fenced.lock"
REPLAY_FILE: Final = "served-requests"
LAST_RUNS_FILE: Final = "last-runs.json"
NEIGHBOURS_FILE: Final = "other-hosts"
HOST_NAME_FILE: Final = "host-name"
_DATA_FILES: Final = (
    "owners.json", REPLAY_FILE,
    NEIGHBOURS_FILE, "saved-domains-*", "discarded-images-*",
    "seen-domains-*", "migrated-domains-*",
    "hook-unused",
    "owners-copy.json", "autostart.json",
    LAST_RUNS_FILE, HOST_NAME_FILE,
    LOCK_NAME,
)  # fmt: skip
"""What a daemon may have stored after it had failed to write `FORMAT_FILE`."""
STATE_FILES: Final = (FORMAT_FILE, *_DATA_FILES)
_MODE: Final = 0o600


class _Format(Struct):
    level: int
    release: str
    """The release that set the level."""


def check_state_format(state_dir: Path, *, is_shared: bool = False) -> None:
    """Raise StorageError unless this release can use the directory, and mark it if it is new.

    A new directory gets the lowest level, so that the previous release can use it too.
    `is_shared` is for an instance directory, which also holds the files of other programs.
    """
    path = state_dir / FORMAT_FILE
    try:
        found = convert(json.loads(path.read_bytes()), _Format)
    except FileNotFoundError:
        _write_format(state_dir, is_shared=is_shared)
        return
    except (*JSON_ERRORS, OSError) as reason:
        raise StorageError(
            f"cannot read {path}: {reason}; remove that file if release {VERSION} wrote the others"
        ) from reason
    if not STATE_LEVELS.supports(found.level):
        raise StorageError(
            describe_mismatch(
                "fencing state format", str(state_dir), theirs=Levels(found.level, found.level),
                ours=STATE_LEVELS, their_release=found.release,
                remedy="Nothing was changed. Run the release that wrote it",
            )
        )  # fmt: skip


def _write_format(state_dir: Path, *, is_shared: bool) -> None:
    try:
        if not is_shared:
            refuse_unknown_files(state_dir, _DATA_FILES)
    except OSError as reason:
        raise StorageError(f"cannot read {state_dir}: {reason}") from reason
    data = json.dumps({"level": STATE_LEVELS.low, "release": VERSION}).encode()
    with suppress(OSError):  # fencing must work even if the disk is full or read-only
        write_atomically(state_dir / FORMAT_FILE, data, mode=_MODE)


class ReplayFile:
    """Appends fingerprints to the replay file from a worker thread.

    Writes never delay the event loop or a fencing operation. A write failure is logged once, and
    the fingerprints stay in memory. A partial write is truncated, so that later entries remain
    aligned.
    """

    def __init__(self, path: Path, log: Callable[[str], None]) -> None:
        self._path = path
        self._log_message = log
        self._calls = BlockingCalls("replays", 1)
        self._pending: list[bytes] = []
        self._task: asyncio.Task[None] | None = None
        self._is_failing = False

    def add(self, fingerprint: bytes) -> None:
        """Queue a fingerprint for writing."""
        self._pending.append(fingerprint)
        del self._pending[:-FENCING_POWER_REPLAY_CACHE_MAX]
        if self._task is None:
            self._task = asyncio.create_task(self._write_all())

    async def close(self) -> None:
        """Flush pending fingerprints, waiting at most one second for the disk."""
        if self._task is not None:
            await asyncio.wait([self._task], timeout=1)
            if self._task is not None:
                self._task.cancel()
        self._calls.close()

    async def _write_all(self) -> None:
        try:
            while self._pending:
                fingerprints, self._pending = self._pending, []
                await self._write(b"".join(fingerprints))
        finally:
            self._task = None

    async def _write(self, data: bytes) -> None:
        try:
            await self._calls.run(_append, self._path, data)
            self._is_failing = False
        except OSError as error:
            if not self._is_failing:
                self._log_message(
                    f"cannot write {self._path}: {error.strerror}; recent requests could be "
                    "replayed after a restart"
                )
            self._is_failing = True


def _append(path: Path, data: bytes) -> None:
    flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC
    descriptor = os.open(path, flags, _MODE)
    try:
        size = os.fstat(descriptor).st_size
        if os.write(descriptor, data) < len(data):
            os.ftruncate(descriptor, size)
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        os.fdatasync(descriptor)
    finally:
        os.close(descriptor)
    if size > 2 * FENCING_POWER_REPLAY_CACHE_MAX * FINGERPRINT_BYTES:
        read_fingerprints(path)


def read_fingerprints(path: Path) -> list[bytes]:
    """Return the stored fingerprints, oldest first, or an empty list if there is no file.

    The file is rewritten if it ends in a partial entry or exceeds the cache size. Other I/O errors
    raise OSError.
    """
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        return []
    aligned = data[: len(data) - len(data) % FINGERPRINT_BYTES]
    kept = aligned[-FENCING_POWER_REPLAY_CACHE_MAX * FINGERPRINT_BYTES :]
    if kept != data:
        write_atomically(path, kept, mode=_MODE, single_writer=True)
    return [
        kept[offset : offset + FINGERPRINT_BYTES]
        for offset in range(0, len(kept), FINGERPRINT_BYTES)
    ]


class LastRunsFile:
    """Keeps a file equal to `stored`. A host that has lost it vouches for fewer VMs."""

    def __init__(self, state_dir: Path, log: Callable[[str], None]) -> None:
        """Load the file. A damaged one is logged and replaced."""
        self._path = state_dir / LAST_RUNS_FILE
        self._log = log
        self._is_failing = False
        self._task: asyncio.Task[None] | None = None
        self.stored = StoredRuns()
        try:
            self.stored = decode(self._path.read_bytes(), type=StoredRuns)
        except FileNotFoundError:
            pass
        except (*JSON_ERRORS, OSError) as reason:
            log(f"cannot read {self._path}, so earlier runs of the VMs are unknown: {reason}")
        self._written = encode(self.stored)

    def save(self) -> None:
        """Write any changes in the background. After a failure, the next call retries."""
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._save())

    async def flush(self) -> None:
        """Write any changes, and wait for that."""
        self.save()
        assert self._task is not None
        await asyncio.shield(self._task)

    async def _save(self) -> None:
        while (data := encode(self.stored)) != self._written:
            try:
                await asyncio.to_thread(self._write, data)
            except (OSError, RuntimeError) as reason:  # RuntimeError: no thread can start
                if not self._is_failing:
                    self._log(f"cannot write {self._path}: {reason}")
                self._written, self._is_failing = b"", True
                return
            self._written, self._is_failing = data, False

    def _write(self, data: bytes) -> None:
        try:
            write_atomically(self._path, data, mode=_MODE, single_writer=True)
        except OSError:
            with suppress(OSError):
                self._path.unlink()  # an outdated record could vouch for a VM that has moved
            raise


class Neighbours:
    """The other hosts that have announced themselves with one of this host's keys.

    Their existence is stored for good: a host that has fallen silent may still be running VMs.
    """

    def __init__(self, state_dir: Path, on_found: Callable[[], None]) -> None:
        """Load the stored state. `on_found` is called when the first other host appears.

        Raises:
            StorageError: If an I/O error hides whether other hosts have been seen.
        """
        self.seed = _read_seed(state_dir)
        """The secret from which this host's identity is derived."""
        self.host_id = hashlib.sha256(self.seed).digest()[:HOST_ID_BYTES]
        self._file = state_dir / NEIGHBOURS_FILE
        self.exist = _exists(self._file)
        self._on_found = on_found
        self._heard: set[bytes] = set()

    def add(self, host_id: bytes, address: str) -> bool:
        """Record an announcement; return True if its sender is new to this process."""
        if host_id in (self.host_id, *self._heard) or len(self._heard) >= FENCING_HOSTS_MAX:
            return False
        self._heard.add(host_id)
        if not self.exist:
            self.exist = True
            with suppress(OSError):  # the next announcement restores it after a restart
                self._file.write_text(f"{address}\n")
            self._on_found()
        return True


def _exists(path: Path) -> bool:
    try:
        path.stat()  # `Path.exists` returns False for some errors, and for all in Python 3.14
    except FileNotFoundError:
        return False
    except OSError as error:
        raise StorageError(f"cannot read {path}: {error.strerror}") from error
    return True


def _read_seed(state_dir: Path) -> bytes:
    """Return a value that survives restarts, and differs even between cloned hosts."""
    machine_id = b""
    with suppress(OSError):
        machine_id = Path("/etc/machine-id").read_bytes()
    parts = machine_id, _recall_name(state_dir / HOST_NAME_FILE), os.fsencode(state_dir)
    return b"\0".join(parts)


def _recall_name(path: Path) -> bytes:
    """Return the host name, in its stored form if it has only gained or lost its domain.

    After a change of identity, the other hosts wait for the old one for ever. Ignoring the domain
    instead would make clones in different domains discard each other's reports as their own.
    """
    name = os.fsencode(os.uname().nodename)
    with suppress(OSError):
        stored = path.read_bytes()
        if name in (stored, stored.partition(b".")[0]) or stored == name.partition(b".")[0]:
            return stored
    with suppress(OSError):  # fencing must work even if the disk is full or read-only
        path.write_bytes(name)
    return name
