"""The file in which a member without a store tells its successor when its clients' leases end.

If all members restart, the lock table is lost while the clients that hold its locks keep running.
The successor must then grant nothing until the latest of their leases has expired (Gray and
Cheriton, 1989, section 2). That time is recorded before any client learns of the renewal, and a
little generously, so that there is about one small write per second. The file is not synced,
because it only has to outlive the process.

A member records when it appends an entry, because it may acknowledge long before it executes. So
the majority that commits a grant or a renewal has recorded it, and `hand_over` consults a majority.
"""

import asyncio
import errno
import os
import struct
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from msgspec import DecodeError

from unisono._base.errors import ConfigError
from unisono._base.lease_timing import CLOCK_RATE_RATIO_MAX
from unisono._linux.open_files import is_open_at
from unisono._os.exhaustion import EXHAUSTED
from unisono._os.lease_host import lease_host
from unisono._os.process_identity import boot_id
from unisono.replicated._limits import REMOTE_LEASE_SECONDS_MAX
from unisono.replicated._log.driver import LOG
from unisono.replicated._log.protocol.log import Entry, decode_view_record
from unisono.replicated._server.member_session import MemberSession
from unisono.replicated._state.leases import LOCK_TABLE, LeaseRecord
from unisono.replicated._state.lock_table import KIND
from unisono.replicated._state.operations import (
    Connect,
    Inherit,
    Request,
    decode_entry,
    encode_operation,
)

SLACK_SECONDS: Final = 1.0
SLACK_TOKENS: Final = 1_000_000
"""More than the log entries between two renewals. Tokens count microseconds when a log starts."""
DELAY_SECONDS_MAX: Final = REMOTE_LEASE_SECONDS_MAX * CLOCK_RATE_RATIO_MAX + SLACK_SECONDS
TOKEN_MAX: Final = 2**62
_LAYOUT: Final = struct.Struct("<33p33pdQ")
_FLAGS: Final = os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK
_TRANSIENT_ERRORS: Final = EXHAUSTED | {errno.EIO}


class _Record(NamedTuple):
    boot: bytes = b""
    cluster: bytes = b""
    ends_at: float = 0.0
    """The time since `boot` by which all holders will have stopped."""
    token: int = 0


def may_outlive_table(lease: LeaseRecord) -> bool:
    """Return True if a lease has tickets, and its holder is not in a member's process."""
    return LOCK_TABLE in lease.holdings and lease.origin is None


class LeaseHorizon:
    """Passes the predecessor's record on to the lock table, and keeps one for the successor."""

    def __init__(self, session: MemberSession, path: Path) -> None:
        """Read the file. Create this before the member accepts clients, and `close` it later.

        Raises:
            ConfigError: If the file holds a partial record, or cannot be read at the moment.
        """
        self._session = session
        self._table = session.catalog.locks
        self._path = path.absolute()
        self._now = lease_host.get().now
        self._boot = boot_id()
        self._descriptor = -1
        self._has_warned = False
        self._timer: asyncio.TimerHandle | None = None
        self._state = state = session.driver.core.state
        self._seconds = 0.0
        """The longest lease that may have tickets at the head of the log."""
        self._new_seconds = 0.0
        """The longest lease of the sessions that the table may not have yet."""
        self._connected_at = self._locked_at = 0
        """The indexes of the last such session, and of the last request that may add a ticket."""
        self._token_base = 0
        self._is_handing_over = False
        self._inherited = self._record = self._read()
        if self._inherited.token:
            self._hand_over(is_committed=False)
        for lease in session.catalog.leases.sessions.values():
            self.cover(lease)
        for entry in state.log.between(state.executor.position.index, state.log.head.index):
            self._on_append(entry)
        state.on_append = self._on_append

    def close(self) -> None:
        """Stop recording. Leases that are still running remain on record."""
        self._state.on_append = None
        self._clear_if_unused()
        if self._timer is not None:
            self._timer.cancel()
        if self._descriptor >= 0:
            os.close(self._descriptor)

    def cover(self, lease: LeaseRecord) -> None:
        """Make sure that the record covers a lease that has just been renewed."""
        if may_outlive_table(lease):
            self._seconds = max(self._seconds, lease.seconds)
            self._extend()

    def _on_append(self, entry: Entry) -> None:
        """Cover whatever an entry may grant or renew, without knowing its outcome."""
        if not entry.client:
            token_base = decode_view_record(entry.data).configuration.token_base
            self._token_base = max(self._token_base, token_base)
            return
        try:
            operation = decode_entry(entry.data)
        except (DecodeError, UnicodeDecodeError):
            return
        if type(operation) is Request and operation.kind == KIND:
            lease = self._session.catalog.leases.live.get(operation.lease)
            if lease is None or lease.origin is None:
                seconds = lease.seconds if lease else self._new_seconds
                self._seconds, self._locked_at = max(self._seconds, seconds), entry.index
        elif type(operation) is Connect and operation.origin is None:
            earlier = self._new_seconds if self._is_unexecuted(self._connected_at) else 0.0
            self._new_seconds, self._connected_at = max(earlier, operation.seconds), entry.index
        elif type(operation) is Inherit and operation.cluster != self._state.cluster:
            self._token_base = max(self._token_base, min(operation.token, TOKEN_MAX))
        if self._seconds:
            self._extend()

    def _is_unexecuted(self, index: int) -> bool:
        return self._state.executor.position.index < min(index, self._state.log.head.index)

    def _extend(self) -> None:
        ends_at = self._now() + self._seconds * CLOCK_RATE_RATIO_MAX
        token = max(self._table.next_token, self._token_base + self._state.log.head.index)
        record = self._record
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(SLACK_SECONDS, self._on_timer)
        elif ends_at <= record.ends_at and token + SLACK_TOKENS // 2 <= record.token:
            return
        self._write(max(ends_at + SLACK_SECONDS, record.ends_at), token + SLACK_TOKENS)

    def _hand_over(self, is_committed: bool) -> None:
        self._is_handing_over = not is_committed
        if not (is_committed or self._session.is_stopping):
            _, cluster, ends_at, token = self._inherited
            seconds = max(ends_at - self._now(), 0.0)
            operation = encode_operation(Inherit(cluster, seconds, token))
            self._session.submit((operation,), lambda unknown: self._hand_over(unknown is None))

    @property
    def _is_delaying(self) -> bool:
        inherited = self._inherited
        return inherited.cluster != self._table.counters.cluster and inherited.ends_at > self._now()

    def _on_timer(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(SLACK_SECONDS, self._on_timer)
        self._clear_if_unused()

    def _clear_if_unused(self) -> None:
        table = self._table  # during a lock delay, it does not know all holders
        if self._timer is None or self._is_handing_over or self._is_unexecuted(self._locked_at):
            return
        leases = filter(may_outlive_table, self._session.catalog.leases.sessions.values())
        self._seconds = max((each.seconds for each in leases), default=0.0)
        if not (table.counters.delayed_at or self._seconds):
            self._timer.cancel()
            self._timer = None
            self._write(0.0, self._table.next_token)

    # -- the file ----------------------------------------------------------------------------------

    @property
    def is_lost(self) -> bool:
        """Whether the file has gone, so that a successor would not find the record."""
        return self._descriptor >= 0 and not is_open_at(self._descriptor, self._path)

    def restore(self) -> None:
        """Write the record to a new file."""
        descriptor, self._descriptor = self._descriptor, -1
        os.close(descriptor)
        self._write(self._record.ends_at, self._record.token)

    def _open(self, flags: int) -> None:
        """Open the file, unless another user may have planted it in a shared directory."""
        descriptor = os.open(self._path, _FLAGS | flags, 0o600)
        status = os.fstat(descriptor)
        if status.st_uid != os.geteuid() or status.st_nlink != 1:
            os.close(descriptor)
            raise PermissionError("it belongs to another user, or has several links")
        self._descriptor = descriptor

    def _read(self) -> _Record:
        data = b""
        try:
            with suppress(FileNotFoundError):
                self._open(0)
                if data := os.pread(self._descriptor, _LAYOUT.size, 0):
                    return self._adjust(_Record(*_LAYOUT.unpack(data)))
        except struct.error:
            self.close()
            raise ConfigError(
                f"{self._path} is damaged: it has {len(data)} bytes, expected {_LAYOUT.size}; "
                "stop the clients that hold locks, then delete it"
            ) from None
        except OSError as error:
            if error.errno in _TRANSIENT_ERRORS:
                self.close()
                raise ConfigError(f"cannot read {self._path}: {error.strerror}") from error
            self._warn(error)  # a file that another user has planted must not keep the member down
        return _Record()

    def _adjust(self, record: _Record) -> _Record:
        """Bound what was read. Local clients have not survived a reboot, if that is known."""
        is_same_boot = record.boot == self._boot or not (any(record.boot) and any(self._boot))
        is_running = is_same_boot and record.ends_at > self._now()
        ends_at = min(record.ends_at, self._now() + DELAY_SECONDS_MAX) if is_running else 0.0
        return record._replace(ends_at=ends_at, token=record.token * (record.token < TOKEN_MAX))

    def _write(self, ends_at: float, token: int) -> None:
        cluster, inherited = self._state.cluster, self._inherited
        if self._is_delaying:  # this member may not outlive the delay either
            cluster, ends_at = inherited.cluster, max(ends_at, inherited.ends_at)
        self._record = _Record(self._boot, cluster, ends_at, max(token, inherited.token))
        try:
            if self._descriptor < 0:
                self._open(os.O_CREAT)
            os.pwrite(self._descriptor, _LAYOUT.pack(*self._record), 0)
        except OSError as error:
            self._warn(error)

    def _warn(self, error: Exception) -> None:
        if not self._has_warned:
            self._has_warned = True
            text = "Cannot use %s, so a restart of the cluster may give a lock two holders: %s"
            LOG.warning(text, self._path, error)
