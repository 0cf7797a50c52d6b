"""The client table and the locks of level 1, neither of which is carried over.

The client table decides which of the logged requests take effect, so it is replayed exactly. Of the
locks, only upper bounds on their tokens and leases are kept. These depend on where a member's
snapshot ends, so they reach the new lock table through the log, during a lock delay.
"""

from collections.abc import Iterator
from typing import Any, Final, TypeAlias

from msgspec import Struct, msgpack

from unisono._base.errors import WireError
from unisono.replicated._levels import FIRST_LEVEL
from unisono.replicated._limits import REMOTE_LEASE_SECONDS_MAX
from unisono.replicated._log.protocol.log import Entry
from unisono.replicated._state.leases import is_remote
from unisono.replicated._state.operations import Inherit, Operation, SetQuota

ROWS_MAX: Final = 16_384
_COUNTERS_TAG: Final = 3


class _Locking(Struct, frozen=True, array_like=True, tag=20):
    name: bytes
    commands: list[list[Any]]


class _OnBehalf(Struct, frozen=True, array_like=True):
    client: bytes
    attempt: int


class _Attach(_OnBehalf, frozen=True, tag=8):
    pid: int
    level_max: int = FIRST_LEVEL
    release: str = ""


class Detach(_OnBehalf, frozen=True, tag=9):
    """Close the objects of a client that has gone."""

    is_final: bool


class _Forward(_OnBehalf, frozen=True, tag=10):
    number: int
    data: bytes


class ClientRow(Struct, array_like=True, gc=False):
    """A row of the client table."""

    registered: int
    number: int = 0
    attempt: int = 0
    gateway: bytes = b""
    pid: int = 0
    level_max: int = FIRST_LEVEL
    release: str = ""


_Forwarded: TypeAlias = Operation | _Locking
_decode_forwarded: Final = msgpack.Decoder(_Forwarded).decode
_decode_entry: Final = msgpack.Decoder(_Forwarded | _Attach | Detach | _Forward | SetQuota).decode


class Level1Clients:
    """Turns the entries of level 1 into operations on objects."""

    def __init__(self, rows: dict[bytes, ClientRow]) -> None:
        self.rows = rows
        self._token = self._tickets = 0
        self._seconds = 0.0
        """The longest lease of the holders that the table itself was waiting for."""
        self._leases: dict[tuple[bytes, int | None], float] = {}
        """The lease of each ticket that has not been given up, by client and number."""

    def unwrap(self, entry: Entry) -> tuple[Entry, Operation | SetQuota | Detach | None]:
        """Return an entry as its client has submitted it, and what is left to execute."""
        operation = _decode_entry(entry.data)
        if type(operation) is _Attach:
            self._attach(entry, operation)
            return entry, None
        if isinstance(operation, Detach | _Forward):
            row = self.rows.get(operation.client)
            if row is None or row.attempt != operation.attempt or not row.gateway:
                return entry, None
            if isinstance(operation, Detach):
                self._detach(row, operation)
            elif operation.number == row.number + 1:
                row.number, sender = operation.number, (entry.sender[0], row.pid)
                entry = Entry(entry.index, b"", operation.client, row.number, sender, b"")
                operation = _decode_forwarded(operation.data) if operation.data else None
            else:
                operation = None
        if isinstance(operation, _Locking):
            self._observe(operation.commands, entry.client)
            return entry, None
        return entry, operation

    def _attach(self, entry: Entry, operation: _Attach) -> None:
        rows = self.rows
        row = rows.get(operation.client) or ClientRow(entry.index)
        if operation.attempt <= row.attempt or not is_remote(operation.client):
            return
        if rows.pop(operation.client, None) is None and len(rows) >= ROWS_MAX:
            absent = next((client for client, each in rows.items() if not each.gateway), b"")
            if rows.pop(absent, None) is None:
                return
        row.attempt, row.gateway, row.pid = operation.attempt, entry.client, operation.pid
        rows[operation.client] = row

    def _detach(self, row: ClientRow, operation: Detach) -> None:
        row.gateway = b""
        if operation.is_final:
            del self.rows[operation.client]

    def _observe(self, commands: list[list[Any]], client: bytes) -> None:
        for command in commands:
            match command:
                case [1, int(number), _, _, float(seconds) | int(seconds), *_]:  # a new ticket
                    self._tickets += 1
                    self._note_lease(client, number, seconds)
                case [3, int(number)]:  # its release
                    self._leases.pop((client, number), None)
                case [10, _, seconds, token] if not is_remote(client):  # a predecessor's horizon
                    self._token = max(self._token, token)
                    self._seconds = max(self._seconds, seconds)
                case _:
                    pass

    def _note_lease(self, client: bytes, number: int | None, seconds: float) -> None:
        self._leases[client, number] = max(self._leases.get((client, number), 0.0), seconds)

    def load_locks(self, record: bytes) -> None:
        """Take the bounds from a record of the lock table. Raises WireError or DecodeError."""
        for row in msgpack.decode(record, type=list[list[Any]]):
            match row:
                case [1, *_]:  # a ticket
                    self._tickets += 1
                case [2, bytes(client), _, _, _, float(seconds) | int(seconds), *_]:  # its session
                    self._tickets += 1
                    self._note_lease(client, None, seconds)
                case [3, _, int(token), _, delayed_at, float(seconds) | int(seconds), *_]:
                    self._token, self._seconds = token, seconds if delayed_at else 0.0
                case _:
                    raise WireError("malformed row of the lock table")

    def snapshot_locks(self, position: int) -> Iterator[bytes]:
        """Return the bounds as records for `load_locks`."""
        bounds = self.bequeath(position)
        row = _COUNTERS_TAG, b"", bounds.token, 0, 1, bounds.seconds, 0.0
        return iter([msgpack.encode([row])])

    def bequeath(self, position: int) -> Inherit:
        """Return the bounds. `position` is the token base plus the index of the last entry."""
        longest = max([self._seconds, *self._leases.values()])
        seconds = min(longest, REMOTE_LEASE_SECONDS_MAX)  # the members have stopped
        return Inherit(b"level 1", float(seconds), max(self._token, position) + self._tickets)
