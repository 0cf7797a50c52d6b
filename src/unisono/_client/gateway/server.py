"""The gateway, which serves the remote clients of one member on that member's event loop.

Nothing here waits for a client. Responses go out first. Sending changes to the other followers of
an object takes a bounded share of the loop, so with more clients they get fewer, larger writes.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Final

from unisono._base.errors import CsError
from unisono._client.aio.watched_socket import Socket
from unisono._client.gateway import limits
from unisono._client.gateway.connection import Connection
from unisono._client.remote import wire
from unisono.replicated._aio.member import Member
from unisono.replicated._core.catalog import Feed
from unisono.replicated._core.coordination import LOCK_TABLE
from unisono.replicated._protocol.log import Entry, ViewRecord

LIVENESS_INTERVAL_SECONDS: Final = 1.0


class Gateway(Feed):
    """The connections of a member's clients."""

    def __init__(self, member: Member, failure_detection_seconds: float) -> None:
        self.member = member
        self.counters: Counter[str] = Counter()
        """How many clients were turned away or disconnected, by reason."""
        self.connections: dict[Connection, None] = {}
        self.is_internal = False
        """Whether it only serves other nodes of this process, so that `serve` may replace it."""
        self._session = member.session
        self._failure_detection_seconds = failure_detection_seconds
        self._loop = asyncio.get_running_loop()
        self._last_closed_at = self._loop.time()
        self._attached: dict[bytes, Connection] = {}
        self._followers: dict[bytes, dict[Connection, None]] = {}
        self._urgent: dict[Connection, None] = {}
        self._behind: dict[Connection, None] = {}
        """The connections that have other output, in the order in which they will be served."""
        self._fan_out: asyncio.Handle | None = None
        self._reported = self.status()
        self._liveness = self._loop.call_later(LIVENESS_INTERVAL_SECONDS, self._check_liveness)
        self._session.catalog.feed = self
        self._session.subscribe(self)

    def accept(self, stream: Socket, pid: int | None = None) -> Connection:
        """Serve a client that has been authenticated. `pid` is its process ID, if it is local."""
        connection = Connection(self, stream, pid)
        self.connections[connection] = None
        if len(self.connections) > limits.CONNECTIONS_MAX:
            self.counters["excess_clients"] += 1
            reason = f"too many clients on this member (maximum {limits.CONNECTIONS_MAX})"
            connection.refuse(CsError.NO_RESOURCES, reason)
        return connection

    def close(self) -> None:
        """Disconnect all clients, which then move to other members."""
        self._session.unsubscribe(self)
        if self._session.catalog.feed is self:
            self._session.catalog.feed = Feed()
        self._liveness.cancel()
        if self._fan_out is not None:
            self._fan_out.cancel()
        self._disconnect_all("the member is shutting down")

    @property
    def idle_seconds(self) -> float:
        """For how long no client has been connected."""
        return 0.0 if self.connections else self._loop.time() - self._last_closed_at

    def status(self) -> wire.Status:
        """Return the member's current status."""
        session = self._session
        return wire.Status(
            session.node_id,
            self._failure_detection_seconds,
            session.explain_unavailability(),
            self.member.locks.lacks_majority or session.error is not None,
        )

    # -- connections -------------------------------------------------------------------------------

    def on_attached(self, connection: Connection) -> None:
        """Register a connection whose session has been committed."""
        if previous := self._attached.get(connection.client):
            previous.close("the client has reconnected")
        self._attached[connection.client] = connection

    def add_follower(self, connection: Connection, name: bytes) -> None:
        """Pass an object's entries to `connection` from now on."""
        self._followers.setdefault(name, {})[connection] = None
        if name == LOCK_TABLE:
            self.member.locks.watch_leases()

    def remove_follower(self, connection: Connection, name: bytes) -> None:
        """Undo `add_follower`."""
        followers = self._followers.get(name, {})
        followers.pop(connection, None)
        if not followers:
            self._followers.pop(name, None)

    def on_closed(self, connection: Connection) -> None:
        """Discard a connection."""
        del self.connections[connection]
        self._last_closed_at = self._loop.time()
        if self._attached.get(connection.client) is connection:
            del self._attached[connection.client]
        for name in connection.names:
            self.remove_follower(connection, name)

    def _disconnect_all(self, reason: str) -> None:
        for connection in [*self.connections]:
            connection.refuse(CsError.TRY_AGAIN, reason)

    def _check_liveness(self) -> None:
        self._liveness = self._loop.call_later(LIVENESS_INTERVAL_SECONDS, self._check_liveness)
        for connection in [*self.connections]:
            connection.check_liveness(LIVENESS_INTERVAL_SECONDS)

    # -- the member's session and feed -------------------------------------------------------------

    def on_event(self, event: object) -> None:
        """Report a change of the member's status, since an event may have caused one."""
        self.on_status()

    def on_status(self) -> None:
        """Report a change of the member's status, and attach the clients that were waiting."""
        status = self.status()
        if status != self._reported:
            self._reported, frame = status, wire.encode_frame(status)
            for connection in [*self.connections]:
                if connection.client:
                    connection.send(frame)
                    connection.attach()

    def on_operation(self, name: bytes, entry: Entry) -> None:
        """Queue an entry for the followers of its object."""
        if followers := self._followers.get(name):
            frame = wire.encode_frame(wire.Applied(name, entry))
            for connection in followers:
                connection.send(frame)

    def on_view(self, index: int, view: ViewRecord) -> None:
        """Queue a view record for all clients."""
        frame = wire.encode_frame(wire.ViewStarted(index, view))
        for connection in self._attached.values():
            connection.send(frame)

    def on_client(self, client: bytes) -> None:
        """Close the connection that has been serving `client`, because it is now fenced."""
        if connection := self._attached.get(client):
            connection.close("the client's session has moved or expired")

    def on_replaced(self) -> None:
        """Disconnect the clients, whose copies cannot follow the member across the gap."""
        for connection in [*self._attached.values()]:
            connection.close("the member has received a state transfer")

    # -- output ------------------------------------------------------------------------------------

    def schedule(self, connection: Connection, *, is_urgent: bool) -> None:
        """Arrange for `connection.flush` to be called."""
        if is_urgent:
            if not self._urgent:
                self._loop.call_soon(self._flush_urgent)
            self._urgent[connection] = None
        else:
            self._behind[connection] = None
            if self._fan_out is None:
                self._fan_out = self._loop.call_soon(self._flush_behind)

    def _flush_urgent(self) -> None:
        urgent, self._urgent = self._urgent, {}
        for connection in urgent:
            self._behind.pop(connection, None)
            connection.flush()

    def _flush_behind(self) -> None:
        now, behind = self._loop.time, self._behind
        started_at = now()
        if not behind:
            self._fan_out = None
            return
        for connection in [*behind]:
            del behind[connection]
            connection.flush()
            if now() - started_at > limits.FAN_OUT_SLICE_SECONDS:
                break
        pause = (now() - started_at) * (1 / limits.FAN_OUT_SHARE_MAX - 1)
        self._fan_out = self._loop.call_later(pause, self._flush_behind)
