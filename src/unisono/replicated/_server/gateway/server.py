"""The gateway, which serves the remote clients of one member on that member's event loop.

Nothing here waits for a client. Responses go out first. Sending changes to the other followers of
an object takes a bounded share of the loop, so with more clients they get fewer, larger writes.
Requests are charged to the connection and to its identity, which are not read while in debt.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from time import thread_time
from typing import Final

from unisono._base.errors import CsError
from unisono._base.inline_calls import run_inline
from unisono._os.wall_clock import wall_time
from unisono._os.watched_socket import Socket
from unisono.replicated._client.remote import wire
from unisono.replicated._client.remote.link import SEND_FLAGS
from unisono.replicated._log.protocol.log import Entry, ViewRecord
from unisono.replicated._server.gateway import limits
from unisono.replicated._server.gateway.budget import Budget
from unisono.replicated._server.gateway.connection import Connection
from unisono.replicated._server.gateway.identity import Identity, find_memory_hogs
from unisono.replicated._server.member import Member
from unisono.replicated._state.catalog import Feed

LIVENESS_INTERVAL_SECONDS: Final = 0.5


class Gateway(Feed):
    """The connections of a member's clients."""

    def __init__(self, member: Member, cluster_name: str, failure_detection_seconds: float) -> None:
        self.member = member
        self.cpu_time: Callable[[], float] = (lambda: 0.0) if run_inline.get() else thread_time
        """Unlike elapsed time, it does not blame a client for a pause of this process.

        In a simulation, which must be deterministic, it is always zero.
        """
        self.counters: Counter[str] = Counter()
        """How many clients were turned away, throttled or disconnected, by reason."""
        self.connections: dict[Connection, None] = {}
        self.is_internal = False
        """Whether it only serves other nodes of this process, so that `serve` may replace it."""
        self.connections_max = limits.CONNECTIONS_MAX
        self.fan_out = Budget(limits.FAN_OUT_SHARE)
        self.snapshots = Budget(limits.SNAPSHOT_SHARE)
        self._session = member.session
        self._cluster_name = cluster_name
        self._failure_detection_seconds = failure_detection_seconds
        self._loop = asyncio.get_running_loop()
        self._last_closed_at = self._loop.time()
        self._identities: dict[str, Identity[Connection]] = {}
        self._attached: dict[bytes, Connection] = {}
        self._followers: dict[bytes, dict[Connection, None]] = {}
        self._urgent: dict[Connection, None] = {}
        self._executing = b"", 0, 0.0
        """The client and number of the last request, and the CPU time when it began to execute."""
        self.status_frame = self._encode_status()
        self._liveness = self._loop.call_later(LIVENESS_INTERVAL_SECONDS, self._check_liveness)
        self._session.catalog.feed = self
        self._session.subscribe(self)
        member.count_clients = self._count_clients

    def close(self) -> None:
        """Disconnect all clients, which then move to other members."""
        self._session.unsubscribe(self)
        if self._session.catalog.feed is self:
            self._session.catalog.feed = Feed()
            self.member.count_clients = dict
        self._liveness.cancel()
        for connection in [*self.connections]:
            connection.refuse(CsError.TRY_AGAIN, "the member is shutting down")

    @property
    def idle_seconds(self) -> float:
        """For how long no client has been connected."""
        return 0.0 if self.connections else self._loop.time() - self._last_closed_at

    @property
    def cluster_id(self) -> bytes:
        """The random ID of the cluster. It is empty until the cluster has been created."""
        configuration = self.member.driver.core.state.executor.configuration
        return configuration.cluster if configuration else b""

    @property
    def _is_durable(self) -> bool:
        """Whether the voters have data directories. Until it joins, a member goes by its own."""
        configuration = self.member.driver.core.state.executor.configuration
        return configuration.is_durable if configuration else self.member.data_dir is not None

    def _encode_status(self) -> bytes:
        session = self._session
        problem = session.explain_unavailability() or str(session.error or "")
        lacks_majority = self.member.locks.lacks_majority or session.error is not None
        status = wire.Status(
            session.node_id,
            self._failure_detection_seconds,
            problem,
            lacks_majority,
            self._cluster_name,
            self.member.namespace,
            is_durable=self._is_durable,
        )
        return wire.encode_frame(status)

    def _count_clients(self) -> dict[str, int]:
        return {"connected": len(self.connections), **dict(sorted(self.counters.items()))}

    # -- connections -------------------------------------------------------------------------------

    def accept(
        self, stream: Socket, name: str, pid: int | None = None, expiry_ns: int | None = None
    ) -> None:
        """Serve a client that has authenticated as `name`.

        `pid` is given if the client is local, and `expiry_ns` if it has shown a certificate.
        """
        identity = self._identities.get(name) or self._identities.setdefault(name, Identity(name))
        if len(self.connections) >= self.connections_max:
            self.counters["excess_clients"] += 1
            reason = f"too many clients on this member (maximum {self.connections_max})"
            if self.connections_max < limits.CONNECTIONS_MAX:
                reason += ": raise its limit on open files"
            largest = max(self._identities.values(), key=lambda each: len(each.connections))
            if len(largest.connections) <= len(identity.connections) + 1:
                _turn_away(stream, CsError.NO_RESOURCES, reason)
                return
            next(reversed(largest.connections)).refuse(CsError.NO_RESOURCES, reason)
        connection = Connection(self, stream, identity, pid, expiry_ns)
        self.connections[connection] = identity.connections[connection] = None

    def reject(self, stream: Socket, reason: str) -> None:
        """Turn away a peer that may not use this member."""
        self.counters["rejected_clients"] += 1
        _turn_away(stream, CsError.ACCESS, reason)

    def expel(self, name: str, reason: str) -> None:
        """Disconnect the clients that have authenticated as `name`."""
        identity = self._identities.get(name)
        for connection in [*identity.connections] if identity else ():
            self.counters["rejected_clients"] += 1
            connection.refuse(CsError.ACCESS, reason)

    def on_attached(self, connection: Connection) -> None:
        """Register a connection whose session has been committed."""
        if previous := self._attached.get(connection.client):
            previous.close("the client has reconnected")
        self._attached[connection.client] = connection
        locks = self._session.catalog.locks
        locks.listeners[connection.client] = connection.on_lock_notification
        locks.report_standing(connection.client)

    def add_follower(self, connection: Connection, name: bytes) -> None:
        """Pass an object's entries to `connection` from now on."""
        connection.identity.subscriptions += name not in connection.names
        connection.names.add(name)
        self._followers.setdefault(name, {})[connection] = None

    def remove_follower(self, connection: Connection, name: bytes) -> None:
        """Undo `add_follower`."""
        connection.identity.subscriptions -= name in connection.names
        connection.names.discard(name)
        followers = self._followers.get(name, {})
        followers.pop(connection, None)
        if not followers:
            self._followers.pop(name, None)

    def on_closed(self, connection: Connection) -> None:
        """Discard a connection."""
        self._last_closed_at = self._loop.time()
        del self.connections[connection], connection.identity.connections[connection]
        if self._attached.get(connection.client) is connection:
            del self._attached[connection.client]
            del self._session.catalog.locks.listeners[connection.client]
        for name in [*connection.names]:
            self.remove_follower(connection, name)

    def _check_liveness(self) -> None:
        self._liveness = self._loop.call_later(LIVENESS_INTERVAL_SECONDS, self._check_liveness)
        now_ns = wall_time()
        for connection in [*self.connections]:
            if connection.expiry_ns is not None and connection.expiry_ns < now_ns:
                self.counters["rejected_clients"] += 1
                connection.refuse(CsError.ACCESS, "the client's credentials have expired")
            else:
                connection.check_liveness(LIVENESS_INTERVAL_SECONDS)
        for connection in find_memory_hogs(self._identities.values()):
            self.counters["slow_clients"] += 1
            connection.close("the member has run out of buffer space")
        for name, identity in [*self._identities.items()]:
            if not identity.sessions and identity.budget.is_unused:
                del self._identities[name]

    # -- the member's session and feed -------------------------------------------------------------

    def on_event(self, event: object) -> None:
        """Report a change of the member's status, since an event may have caused one."""
        self.on_status()

    def on_status(self) -> None:
        """Report a change of the member's status, and attach the clients that were waiting."""
        if (frame := self._encode_status()) != self.status_frame:
            self.status_frame = frame
            for connection in [*self.connections]:
                connection.on_status()

    def on_operation(self, name: bytes, entry: Entry) -> None:
        """Queue an entry for the followers of its object."""
        if followers := self._followers.get(name):
            frame = wire.encode_frame(wire.Applied(name, entry))
            for connection in followers:
                connection.send(frame)
        if self.connections:
            self._executing = entry.client, entry.number, self.cpu_time()

    def on_locking(self, entry: Entry) -> None:
        """Start measuring the CPU time of a client's commands for the lock table."""
        if entry.client in self._attached:
            self._executing = entry.client, entry.number, self.cpu_time()

    def take_execution_time(self, client: bytes, number: int) -> float:
        """Return the CPU time of a request that has just been executed."""
        is_last = self._executing[:2] == (client, number)
        return self.cpu_time() - self._executing[2] if is_last else 0.0

    def on_view(self, index: int, view: ViewRecord) -> None:
        """Queue a view record for the clients that support its level, and refuse the rest."""
        frame = wire.encode_frame(wire.ViewStarted(index, view))
        for connection in [*self._attached.values()]:
            if connection.check_level(view.configuration.level):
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

    def expedite(self, connection: Connection) -> None:
        """Flush a connection as soon as the current batch of entries has been executed."""
        if not self._urgent:
            self._loop.call_soon(self._flush_urgent)
        self._urgent[connection] = None

    def _flush_urgent(self) -> None:
        urgent, self._urgent = self._urgent, {}
        for connection in urgent:
            connection.flush()


def _turn_away(stream: Socket, code: CsError, reason: str) -> None:
    with suppress(OSError):
        stream.sendmsg([wire.encode_frame(wire.Refusal(code, reason))], (), SEND_FLAGS)
    stream.close()
