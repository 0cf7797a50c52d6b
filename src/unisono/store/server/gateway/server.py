"""The gateway, which serves the remote clients of one member on that member's event loop.

Nothing here waits for a client. Replies go out first. Waking the long polls that follow an object
has its own share of the loop, so with more clients they get fewer, larger replies.
Requests are charged to the connection and to its identity, which are not read while in debt.
"""

from __future__ import annotations

import asyncio
import errno
import socket
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from unisono._base.errors import CsError
from unisono._base.inline_calls import run_inline
from unisono._os.lease_host import lease_host
from unisono._os.socket_driver import Socket
from unisono._os.wall_clock import wall_time
from unisono.replication.driver import KeyMissing
from unisono.store.server.clients import EMBEDDED_NAME, ClientInfo, Principal
from unisono.store.server.gateway import limits
from unisono.store.server.gateway.budget import Budget, Demand, Identity, find_memory_hogs
from unisono.store.server.gateway.connection import SEND_FLAGS, Connection
from unisono.store.server.gateway.pipe import open_pipe
from unisono.store.server.member import Member
from unisono.store.server.queries import load_handlers
from unisono.store.wire import messages
from unisono.store.wire.permissions import UNRESTRICTED

LIVENESS_INTERVAL_SECONDS: Final = 0.5
DRAIN_POLL_SECONDS: Final = 0.005
_STOPPING: Final = "the member is shutting down"

load_handlers()  # on import, which an embedded member keeps off the ring's event loop


class Gateway:
    """The connections of a member's clients."""

    def __init__(self, member: Member, *, is_public: bool) -> None:
        self.member = member
        self.is_public = is_public
        """Whether it serves other processes, rather than only the member's own."""
        self.stopwatch = member.stopwatch
        self.read_buffer = memoryview(bytearray(limits.READ_BYTES))
        """Serves all connections, since each read is copied out immediately."""
        self.origin = lease_host.get().identify()
        """The member's own process."""
        is_simulated = run_inline.get()
        self.host_name = f"node{member.node_id}" if is_simulated else socket.gethostname()
        self.counters: Counter[str] = Counter()
        """How many clients were turned away, throttled or disconnected, by reason."""
        self.connections: dict[Connection, None] = {}
        self.connections_max = limits.CONNECTIONS_MAX
        self.connection_demand = member.connection_demand
        self._identity_demand = member.identity_demand
        self.fan_out = Budget(limits.FAN_OUT_SHARE, self.connection_demand)
        self._loop = asyncio.get_running_loop()
        self._identities: dict[str, Identity[Connection]] = {}
        self._own_identity: Identity[Connection] = Identity(
            EMBEDDED_NAME, Demand(), is_privileged=True
        )
        self._urgent: dict[Connection, None] = {}
        self.is_stopping = False
        self._level = member.catalog.level
        self.status_frame = self._encode_status()
        self._liveness = self._loop.call_later(LIVENESS_INTERVAL_SECONDS, self._check_liveness)
        member.attach(self)

    async def drain(self) -> None:
        """Tell the clients to move, and finish their requests for as long as that is possible."""
        self.is_stopping = True
        self.on_status()
        self._serve_urgent()
        deadline = self._loop.time() + limits.DRAIN_SECONDS_MAX
        while self.connections and self.member.is_synced and self._loop.time() < deadline:
            await asyncio.sleep(DRAIN_POLL_SECONDS)
            if not any(each.is_busy for each in self.connections):
                return

    def close(self) -> None:
        """Disconnect all clients, which then move to other members."""
        self.is_stopping = True
        self.member.detach(self)
        self._liveness.cancel()
        for connection in [*self.connections]:
            connection.refuse(*self._explain_closing())

    def _explain_closing(self) -> tuple[CsError, str]:
        """Members that have shut this one out do not wait for its leases, so holders must stop."""
        error = self.member.error
        if isinstance(error, KeyMissing):
            return error.code, str(error)
        return CsError.TRY_AGAIN, _STOPPING

    @property
    def cluster_id(self) -> bytes:
        """The random ID of the cluster. It is empty until the cluster has been created."""
        configuration = self.member.driver.core.state.executor.configuration
        return configuration.cluster if configuration else b""

    def _describe_lineage(self) -> tuple[int, bytes, bool]:
        if configuration := self.member.driver.core.state.executor.configuration:
            return len(configuration.voters), configuration.predecessor, configuration.is_restored
        return 0, b"", False

    def _encode_status(self) -> bytes:
        member = self.member
        problem = member.explain_unavailability()
        lacks_majority = member.lacks_majority or member.error is not None
        status = messages.Status(
            member.node_id,
            member.settings.failure_detection_seconds,
            problem,
            lacks_majority,
            member.settings.cluster_name,
            member.settings.namespace,
            self.cluster_id,
            member.lease_seconds,
            self.is_stopping,
            *self._describe_lineage(),
            member.driver.core.is_primary,
        )
        return messages.encode_frame(status)

    def count_clients(self) -> dict[str, int]:
        """Return the number of connections, and the `counters`."""
        counters = self.counters + Counter(denied_requests=self.member.audit.denied_requests)
        return {"connected": len(self.connections), **dict(sorted(counters.items()))}

    def list_clients(self) -> list[ClientInfo]:
        """Return the connected clients, sorted by name and host."""
        counts = Counter(each.client._replace(pid=None) for each in self.connections)
        return [
            ClientInfo(who.name, who.host, count, who.permissions.describe(), who.expiry_ns)
            for who, count in sorted(counts.items(), key=lambda item: (item[0].name, item[0].host))
        ]

    # -- connections -------------------------------------------------------------------------------

    def accept(self, stream: Socket, client: Principal) -> None:
        """Serve a client that has authenticated."""
        name = client.name
        if (identity := self._identities.get(name)) is None:
            identity = self._identities[name] = Identity(name, self._identity_demand)
        if self.is_stopping:
            _turn_away(stream, *self._explain_closing())
            return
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
        connection = Connection(self, stream, identity, client)
        self.connections[connection] = identity.connections[connection] = None

    def dial(self) -> Socket:
        """Return a connection for a client on the member's own event loop. Raises OSError."""
        if self.is_stopping:
            raise ConnectionRefusedError(errno.ECONNREFUSED, _STOPPING)
        ours, theirs = open_pipe(self._loop)
        self.accept_own(ours)
        return theirs

    def accept_own(self, stream: Socket) -> None:
        """Serve a client in the member's own process."""
        client = Principal(EMBEDDED_NAME, UNRESTRICTED, self.host_name, self.origin.pid)
        connection = Connection(self, stream, self._own_identity, client)
        self.connections[connection] = self._own_identity.connections[connection] = None

    def reject(self, stream: Socket, client: Principal, reason: str) -> None:
        """Turn away a peer that may not use this member."""
        self._note_rejection(client, reason)
        _turn_away(stream, CsError.ACCESS, reason)

    def expel(self, explain: Callable[[Principal], str]) -> None:
        """Disconnect each client for which `explain` has a reason. It may have new credentials."""
        for connection in [*self.connections]:
            if reason := explain(connection.client):
                self._note_rejection(connection.client, reason)
                connection.refuse(CsError.TRY_AGAIN, reason)

    def _note_rejection(self, client: Principal, reason: str) -> None:
        self.counters["rejected_clients"] += 1
        self.member.audit.report("rejections", client.name, f"Rejected client {client}: {reason}")

    def on_closed(self, connection: Connection) -> None:
        """Discard a connection."""
        del self.connections[connection], connection.identity.connections[connection]

    def _check_liveness(self) -> None:
        self._liveness = self._loop.call_later(LIVENESS_INTERVAL_SECONDS, self._check_liveness)
        if not self.member.is_synced:
            self.on_status()  # a new member's time for finding the others may be up
        now_ns = wall_time()
        for connection in [*self.connections]:
            if (expiry_ns := connection.client.expiry_ns) is not None and expiry_ns < now_ns:
                self._note_rejection(connection.client, "its credentials have expired")
                # It may have renewed them. If not, its next handshake fails.
                connection.refuse(CsError.TRY_AGAIN, "the client's credentials have expired")
            else:
                connection.check_liveness(LIVENESS_INTERVAL_SECONDS)
        for connection in find_memory_hogs(self._identities.values()):
            self.counters["slow_clients"] += 1
            connection.close("the member has run out of buffer space")
        for name, identity in [*self._identities.items()]:
            if identity.is_unused:
                del self._identities[name]

    # -- the member's status -----------------------------------------------------------------------

    def on_status(self) -> None:
        """Report a change of the member's status."""
        if self.member.has_ended:
            self.close()
        current = self._encode_status(), self.member.catalog.level
        if current != (self.status_frame, self._level):
            self.status_frame, self._level = current
            for connection in [*self.connections]:
                connection.on_status()

    # -- output ------------------------------------------------------------------------------------

    def expedite(self, connection: Connection) -> None:
        """Serve a connection as soon as the current batch of entries has been executed."""
        if not self._urgent:
            self._loop.call_soon(self._serve_urgent)
        self._urgent[connection] = None

    def _serve_urgent(self) -> None:
        urgent, self._urgent = self._urgent, {}
        for connection in urgent:
            connection.serve()


def _turn_away(stream: Socket, code: CsError, reason: str) -> None:
    with suppress(OSError):
        stream.sendmsg([messages.encode_frame(messages.Refusal(code, reason))], (), SEND_FLAGS)
    stream.close()
