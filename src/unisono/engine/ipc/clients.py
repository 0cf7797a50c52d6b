"""The table of connected clients, shared by all servers of a daemon.

The driver uses it to send replies and events by client ID, like qb_ipcs_response_sendv and
qb_ipcs_event_sendv in libqb's lib/ipcs.c. Client IDs are never reused. Events queued by `notify`
are sent by the next `flush`.
"""

from collections.abc import Sequence

from unisono._base.ids import Buffer, ClientId
from unisono._base.log_events import LogEvent
from unisono.engine.ipc.budget import DescriptorBudget
from unisono.engine.ipc.connection import Connection
from unisono.engine.ipc.processes import ClientProcesses


class Clients:
    """The connected clients of all servers. Calls for a disconnected client are ignored."""

    __slots__ = ("_last_id", "_to_flush", "budget", "connections", "processes")

    def __init__(self, budget: DescriptorBudget | None = None) -> None:
        self.budget = budget or DescriptorBudget()
        self.processes = ClientProcesses(self.budget)
        self.connections: dict[ClientId, Connection] = {}
        """Connections by client ID. Only the servers modify this table."""
        self._last_id = 0
        self._to_flush: dict[Connection, None] = {}

    @property
    def total_count(self) -> int:
        """The number of clients that have ever connected."""
        return self._last_id

    def next_client_id(self) -> ClientId:
        """Allocate an ID for a new client."""
        self._last_id += 1
        return ClientId(self._last_id)

    def reply(self, client: ClientId, message: Buffer) -> None:
        """Send the reply to the oldest unanswered request of `client`."""
        connection = self.connections.get(client)
        if connection is not None:
            connection.reply(message)

    def notify(self, client: ClientId, pieces: Sequence[Buffer]) -> None:
        """Queue an event for `client`. The caller must not modify `pieces` afterwards."""
        connection = self.connections.get(client)
        if connection is not None:
            connection.notify(pieces)
            self._to_flush[connection] = None

    def notify_all(self, client: ClientId, events: Sequence[tuple[Buffer, Buffer]]) -> None:
        """Queue one or more events for `client`, each given as a header and a payload."""
        connection = self.connections.get(client)
        if connection is not None:
            connection.notify_all(events)
            self._to_flush[connection] = None

    def flush(self) -> bool:
        """Send queued events without blocking, and return True if any were queued."""
        if not self._to_flush:
            return False
        waiting, self._to_flush = self._to_flush, {}
        for connection in waiting:
            connection.flush_or_drop()
        return True

    def hold(self, client: ClientId, is_held: bool) -> None:
        """Add or release one hold. The requests of `client` are read only while it has none."""
        connection = self.connections.get(client)
        if connection is not None:
            connection.holds += 1 if is_held else -1
            connection.hold(connection.holds > 0)

    def disconnect(
        self, client: ClientId, reason: str, event: LogEvent = LogEvent.CLIENT_MALFORMED
    ) -> None:
        """Flush as much output as `client` accepts, then close its connection."""
        connection = self.connections.get(client)
        if connection is not None:
            connection.flush_or_drop()
            connection.fail(event, reason)
