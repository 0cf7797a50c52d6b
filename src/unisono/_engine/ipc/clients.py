"""Clients: every connection of a daemon's servers by number, and what the servers share.

Interface:   the driver's side: `reply`, `notify` and then `flush`, `hold`, `disconnect`.
Corosync:    libqb lib/ipcs.c (qb_ipcs_event_sendv, qb_ipcs_response_sendv).
Invariants:  a number is never used again; what `notify` has queued leaves with the next `flush`.
"""

from collections.abc import Sequence

from unisono._base.ids import ClientId
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Buffer
from unisono._engine.ipc.budget import Budget
from unisono._engine.ipc.connection import Connection
from unisono._engine.ipc.processes import ClientProcesses


class Clients:
    """The connected clients of all servers together."""

    __slots__ = ("_last", "_to_flush", "budget", "connections", "processes")

    def __init__(self, budget: Budget | None = None) -> None:
        self.budget = budget or Budget()
        self.processes = ClientProcesses(self.budget)
        self.connections: dict[ClientId, Connection] = {}
        """Only the servers add and remove."""
        self._last = 0
        self._to_flush: dict[Connection, None] = {}

    @property
    def met(self) -> int:
        """How many clients there have been."""
        return self._last

    def next_number(self) -> ClientId:
        """For a new client."""
        self._last += 1
        return ClientId(self._last)

    def reply(self, client: ClientId, message: Buffer) -> None:
        """Answer the oldest unanswered request of `client`; nothing if it is gone."""
        connection = self.connections.get(client)
        if connection is not None:
            connection.reply(message)

    def notify(self, client: ClientId, pieces: Sequence[Buffer]) -> None:
        """Queue an event for `client`; pieces are gathered and must not change afterwards."""
        connection = self.connections.get(client)
        if connection is not None:
            connection.notify(pieces)
            self._to_flush[connection] = None

    def flush(self) -> bool:
        """Hand over what was queued, as far as clients take it; whether there was anything."""
        if not self._to_flush:
            return False
        waiting, self._to_flush = self._to_flush, {}
        for connection in waiting:
            connection.flush_safely()
        return True

    def hold(self, client: ClientId, is_held: bool) -> None:
        """Read no requests of this client, or read them again; nothing if it is gone."""
        connection = self.connections.get(client)
        if connection is not None:
            connection.hold(is_held)

    def disconnect(
        self, client: ClientId, reason: str, event: LogEvent = LogEvent.CLIENT_MALFORMED
    ) -> None:
        """End a client that broke the protocol, say; first it gets what it can take."""
        connection = self.connections.get(client)
        if connection is not None:
            connection.flush_safely()
            connection.fail(event, reason)
