"""The sessions of remote clients, which make their requests take effect once through any member.

This is the client table of Viewstamped Replication, or the sessions of Raft (Ongaro, "Consensus:
Bridging Theory and Practice", 2014, section 6.3), kept in the state machine. A client numbers its
requests and resends the unacknowledged ones after reconnecting. The table executes only the next
number, and only from the client's latest connection.
"""

from hashlib import blake2b
from typing import Final

from msgspec import Struct

from unisono.replicated._levels import FIRST_LEVEL
from unisono.replicated._limits import REMOTE_SESSIONS_MAX
from unisono.replicated._log.protocol.log import Entry
from unisono.replicated._state.operations import Attach, Detach, Forward

REMOTE_ID_BYTES: Final = 20
"""The size of a remote client's ID. A member's ID is shorter, so neither passes for the other."""


def derive_client_id(secret: bytes) -> bytes:
    """Return a remote client's ID. Other clients see it, but cannot resume its session with it."""
    return blake2b(secret, digest_size=REMOTE_ID_BYTES, person=b"unisono client").digest()


def is_remote(client: bytes) -> bool:
    """Return True if `client` is the ID of a remote client rather than of a member."""
    return len(client) == REMOTE_ID_BYTES


class RemoteClient(Struct, array_like=True, gc=False):
    """A row of the table."""

    registered: int
    """The log index at which the row was created."""
    number: int = 0
    """The number of the last request that was executed."""
    attempt: int = 0
    gateway: bytes = b""
    """The member that serves the client, or empty if the client is absent."""
    pid: int = 0
    level_max: int = FIRST_LEVEL
    release: str = ""


class RemoteClients:
    """The table. Absent clients are remembered for as long as there is room."""

    def __init__(self, rows: dict[bytes, RemoteClient] | None = None) -> None:
        self.rows = rows or {}
        """By client ID, with the least recently attached first."""
        self.attached = sum(bool(row.gateway) for row in self.rows.values())
        """The number of rows that have a gateway."""

    def find(self, client: bytes, attempt: int) -> RemoteClient | None:
        """Return a client's row, provided that this is its current connection."""
        row = self.rows.get(client)
        return row if row is not None and row.attempt == attempt and row.gateway else None

    def attach(self, entry: Entry, operation: Attach) -> bool:
        """Execute `operation`. Return False if it is out of date or the table is full."""
        row = self.rows.get(operation.client) or RemoteClient(entry.index)
        if operation.attempt <= row.attempt or not is_remote(operation.client):
            return False
        if self.rows.pop(operation.client, None) is None and not self._make_room():
            return False
        self.attached += not row.gateway
        row.attempt, row.gateway, row.pid = operation.attempt, entry.client, operation.pid
        row.level_max, row.release = operation.level_max, operation.release
        self.rows[operation.client] = row
        return True

    def detach(self, operation: Detach) -> bool:
        """Execute `operation`. Return False if the client has reconnected or already left."""
        row = self.find(operation.client, operation.attempt)
        if row is None:
            return False
        row.gateway = b""
        self.attached -= 1
        if operation.is_final:
            del self.rows[operation.client]
        return True

    def unwrap(self, entry: Entry, operation: Forward) -> Entry | None:
        """Return a request as an entry of its own, or None if it must not be executed."""
        row = self.find(operation.client, operation.attempt)
        if row is None or operation.number != row.number + 1:
            return None
        row.number = number = operation.number
        sender = entry.sender[0], row.pid
        return Entry(entry.index, b"", operation.client, number, sender, operation.data)

    def _make_room(self) -> bool:
        if len(self.rows) < REMOTE_SESSIONS_MAX:
            return True
        absent = next((client for client, row in self.rows.items() if not row.gateway), b"")
        return self.rows.pop(absent, None) is not None
