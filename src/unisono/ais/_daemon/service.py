"""The service that connects local clients to the replicated state and the audit log.

Clients are accepted as soon as the node ID is known, because CLM needs no quorum. Requests for the
other services fail with TRY_AGAIN until the replica is ready.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from socket import socket
from typing import Any, Final
from weakref import WeakValueDictionary

import unisono
from unisono._base.crypto.hashing import hmac_sha256
from unisono._base.errors import ClusterError, ConfigError, CsError
from unisono._base.limits import LOG_WINDOW_SECONDS
from unisono._base.version import VERSION
from unisono._linux.peer import sees_all_users
from unisono._linux.wall_clock import wall_time
from unisono._runtime.blocking_calls import BlockingCalls
from unisono._runtime.logs.log_messages import Level
from unisono.ais._daemon.admission import Admission
from unisono.ais._daemon.host import Host
from unisono.ais._daemon.members import QUESTIONS, Members
from unisono.ais._daemon.program import Program
from unisono.ais._daemon.sealed_group import SealedNode
from unisono.ais._daemon.shared_state import SharedState
from unisono.ais._daemon.user_names import UserNames
from unisono.ais._limits import AIS_QUEUED_BYTES_PER_USER_MAX, AIS_REQUESTS_PER_CONNECTION_MAX
from unisono.ais._services.audit import AuditLog
from unisono.ais._services.delivery_queue import Backlog
from unisono.ais._services.nodes import find_rule
from unisono.ais._services.settings import DaemonSettings
from unisono.ais._wire.identity import ConnectionId, NodeRule, Principal
from unisono.ais._wire.objects import Audit, Notice, Output, Quota, Replies, Reply
from unisono.ais._wire.records import encode

Tell = Callable[[Level, str, str], None]
"""A function that logs a message, given its level, subsystem and text."""
AUDIT: Final = "AUDIT"
"""The log subsystem of audit records."""
CONNECT_SECONDS: Final = 1.0
"""The interval between attempts to connect to the ring daemon."""
RESTART: Final = {
    name: f"ais.{name}"
    for name in ("key_file", "allow_insecure_ring", "instance", "group", "nodes")
} | {"rules": "a section `node`"}
"""The settings that cannot be reloaded, with their names in error messages."""


class AisService:
    """A running AIS daemon."""

    def __init__(
        self,
        settings: DaemonSettings,
        secrets: Sequence[bytes],
        path: Path,
        tell: Tell,
        host: Host | None = None,
    ) -> None:
        """Create the service.

        Args:
            settings: The parsed configuration.
            secrets: The group keys. The first is used for sending.
            path: The path of the client socket.
            log: The function that writes log messages.
            host: The host facilities. By default, the real ones.
        """
        self._settings = settings
        self._secrets = secrets
        self._path = path
        self._tell = tell
        self._instance = settings.instance or None
        self._begun = time.monotonic()
        self._host = host or Host()
        self._incarnation = wall_time() // 1_000_000
        self._connections = 0
        self._requests = 0
        self._programs: dict[ConnectionId, Program] = {}
        self._backlogs: WeakValueDictionary[int, Backlog] = WeakValueDictionary()
        """The backlog of each user ID, kept while the user has connections."""
        self._paused: dict[ConnectionId, Program] = {}
        """The clients from which reading is paused."""
        self._audit = AuditLog(0)
        self._state: SharedState | None = None
        self._members: Members
        self._admission: Admission | None = None
        self._calls = BlockingCalls("ring", 1)
        self._names = UserNames(self._host.names, self._enter)
        self.ready: asyncio.Future[str] = asyncio.get_running_loop().create_future()

    # -- Lifecycle ---------------------------------------------------------------------------------

    async def serve(self) -> None:
        """Serve clients until cancelled.

        Raises:
            ConfigError: If the ring is unauthenticated and that is not allowed.
            ClusterError: If the ring daemon rejects the connection.
        """
        if not sees_all_users():
            text = "The user namespace does not map all user IDs; unmapped users will be rejected"
            self._log(Level.WARNING, text)
        try:
            async with await self._reach_ring() as node:
                await self._check_ring(node)
                await self._take_part(node)
        finally:
            self._calls.close()

    async def _reach_ring(self) -> unisono.Node:
        """Wait until the ring daemon accepts connections, and return an unopened node."""
        is_told = False
        while True:
            node = unisono.connect(self._instance, reconnect=True)
            try:
                await node.open()
            except ClusterError as reason:
                if reason.code in (CsError.ACCESS, CsError.SECURITY):
                    raise
                if not is_told:
                    self._log(Level.WARNING, f"Waiting for the ring daemon: {reason}")
                    is_told = True
                await asyncio.sleep(CONNECT_SECONDS)
            else:
                node.close()
                return node

    async def _check_ring(self, node: unisono.Node) -> None:
        status = await node.status() if node.protocol == "stream" else None
        nodes = await self._calls.run(self._host.read_nodes, self._instance)
        if len(nodes) < 2:
            return
        if not await self._calls.run(self._host.has_quorum_provider, self._instance):
            text = "The ring has no quorum provider, so two partitions could grant the same lock"
            self._log(Level.WARNING, f"{text}; set quorum.provider")
        if self._settings.allow_insecure_ring:
            return
        if danger := await self._calls.run(self._host.find_danger, self._instance, status):
            raise ConfigError(
                f"the ring has no authentication ({danger}), so any host on its network could "
                "impersonate any user: enable authentication, or set ais.allow_insecure_ring to "
                "yes"
            )

    async def _take_part(self, node: unisono.Node) -> None:
        settings, ident = self._settings, node.node_id
        self._audit = AuditLog(ident)
        read_nodes = partial(self._host.read_nodes, self._instance)
        self._members = Members(ident, read_nodes, self._deliver)
        self._state = SharedState(
            ident, self._incarnation, settings.common, self._deliver, self._log, self._may_answer,
            self._members.watch, self._read_on, settings.rules,
        )  # fmt: skip
        sealed = SealedNode(
            node, self._bind_rules(), self._host.boot_time(), self._members.learn,
            partial(self._log, Level.WARNING), self._instance, self._state.found,
        )  # fmt: skip
        has_names = find_rule(ident, settings.rules).has_names
        enter = self._names.enter if has_names else self._enter
        self._admission = self._host.admission(self._path, ident, enter, self._refuse)
        self._admit(settings)
        flushing = asyncio.create_task(self._flush_audit())
        try:
            self._admission.open()
            self.ready.set_result(f"node {ident} is accepting clients at {self._path}")
            await self._state.run(sealed, settings.group, settings.nodes or None)
        finally:
            flushing.cancel()
            self._admission.close()
            for program in tuple(self._programs.values()):
                program.end(CsError.LIBRARY, "the AIS daemon is shutting down")
            for line in self._audit.flush():
                self._tell(Level.NOTICE, AUDIT, line)
            await self._names.close()
            await self._members.close()

    def _bind_rules(self) -> list[bytes]:
        """Derive keys from the node rules, so that daemons with other rules fail to authenticate."""
        rules = encode(tuple[NodeRule, ...], self._settings.rules)
        return [hmac_sha256(rules, secret) for secret in self._secrets]

    async def _flush_audit(self) -> None:
        """Log the summaries of suppressed audit records periodically, even when idle."""
        while True:
            await asyncio.sleep(LOG_WINDOW_SECONDS)
            for line in self._audit.flush():
                self._tell(Level.NOTICE, AUDIT, line)

    def configure(self, settings: DaemonSettings) -> None:
        """Apply new settings and disconnect clients that are no longer admitted.

        Raises:
            ConfigError: If the change requires a restart or a higher `ais.version`.
        """
        former = self._settings
        for name, what in RESTART.items():
            if getattr(settings, name) != getattr(former, name):
                raise ConfigError(f"{what} has changed: restart unisono-aisd")
        if settings.common != former.common and settings.common.version <= former.common.version:
            raise ConfigError(
                "cluster-wide settings (namespaces, quotas or modes) have changed: raise "
                f"ais.version above {former.common.version}"
            )
        self._settings = settings
        if self._state is None or self._admission is None:
            return
        self._state.configure(settings.common)
        self._admit(settings)
        for program in tuple(self._programs.values()):
            if reason := self._admission.why_not(program.who):
                program.end(CsError.ACCESS, reason)

    def status(self) -> dict[str, Any]:
        """Return the daemon's status. It contains no user or object names."""
        state = self._state
        replica = state.replica if state else None
        ais = {
            "serves": bool(state and state.has_quorum),
            "programs": len(self._programs),
            "requests": self._requests,
            "operations": replica.count if replica else 0,
            "order": replica.order if replica else "",
            "rejected": state.state.rejected if state else 0,
            "differences": state.differences if state else 0,
        }
        uptime = time.monotonic() - self._begun
        return {"daemon": {"version": VERSION, "uptime_seconds": uptime}, "ais": ais}

    def work(self) -> int:
        """Return the number of requests received so far."""
        return self._requests

    def _log(self, level: Level, text: str) -> None:
        self._tell(level, "AIS", text)

    def _admit(self, settings: DaemonSettings) -> None:
        assert self._admission is not None
        self._admission.admitted = settings.admitted
        self._admission.connections_max = settings.common.limits[Quota.CONNECTIONS].per_user

    # -- Connections -------------------------------------------------------------------------------

    def _enter(self, stream: socket, who: Principal) -> None:
        assert self._state is not None
        assert self._admission is not None
        self._connections += 1
        ident = ConnectionId(who.node, self._state.incarnation, self._connections)
        backlog = self._backlogs.setdefault(who.uid, Backlog())
        program = self._programs[ident] = Program(stream, who, ident, self, backlog)
        if reason := self._admission.why_not(who):  # reloaded during the name lookup
            program.end(CsError.ACCESS, reason)

    def _refuse(self, who: Principal, reason: str) -> None:
        self._write_audit(Audit(who, None, b"connect", b"", 0, True, reason.encode()))

    def refused(self, program: Program, reason: str) -> None:
        """Record a client's protocol violation in the audit log."""
        who, connection = program.who, program.ident.number
        self._write_audit(Audit(who, None, b"protocol", b"", connection, True, reason.encode()))

    def welcome(self, program: Program) -> None:
        """Announce a client that has completed the handshake to the cluster."""
        assert self._state is not None
        self._state.connect(program.ident, program.who)

    def gone(self, program: Program, reason: str) -> None:
        """Release everything that belonged to a closed connection."""
        assert self._state is not None
        assert self._admission is not None
        del self._programs[program.ident]
        self._paused.pop(program.ident, None)
        self._admission.left(program.who)
        self._members.leave(program.ident)
        self._state.disconnect(program.ident)
        who = f"uid {program.who.uid}, process {program.who.pid}"
        self._log(Level.DEBUG, f"Connection {program.ident.number} ({who}): {reason}")

    # -- Requests ----------------------------------------------------------------------------------

    def request(self, program: Program, sequence: int, body: bytes) -> None:
        """Answer a CLM request locally, or pass any other request to the replica."""
        assert self._state is not None
        self._requests += 1
        if body[:2] in QUESTIONS:
            program.answer(sequence, self._members.ask(program.ident, body))
        else:
            self._state.request(program.ident, sequence, body)

    def request_run(self, program: Program, sequence: int, count: int, run: bytes) -> None:
        """Pass a run of batchable requests to the replica."""
        assert self._state is not None
        self._requests += count
        self._state.request_run(program.ident, sequence, run)

    def confirm(self, program: Program, sequence: int) -> None:
        """Record that the client has received all responses up to `sequence`."""
        assert self._state is not None
        self._state.requests.confirm(program.ident, sequence)

    def may_read(self, program: Program) -> bool:
        """Return True if more requests may be read from the client; otherwise mark it as paused."""
        assert self._state is not None
        state, ident = self._state, program.ident
        may = not program.is_slow and (
            ident not in state.requests
            or (
                state.requests.count(ident) < AIS_REQUESTS_PER_CONNECTION_MAX
                and state.waiting_bytes(program.who) < AIS_QUEUED_BYTES_PER_USER_MAX
            )
        )
        if may:
            self._paused.pop(ident, None)
        else:
            self._paused[ident] = program
        return may

    def _read_on(self) -> None:
        for program in tuple(self._paused.values()):
            program.read_on()

    def caught_up(self, program: Program) -> None:
        """Resume serving a slow client that has read its output."""
        assert self._state is not None
        self._state.resume(program.ident)
        program.read_on()

    def _may_answer(self, connection: ConnectionId) -> bool:
        program = self._programs.get(connection)
        return program is not None and not program.is_slow

    # -- Output ------------------------------------------------------------------------------------

    def _deliver(self, output: Output) -> None:
        if isinstance(output, Audit):
            self._write_audit(output)
            return
        program = self._programs.get(output.connection)
        if program is None:
            return
        if isinstance(output, Reply):
            program.answer(output.sequence, output.answer)
            program.read_on()
        elif isinstance(output, Replies):
            program.answer_all(output.sequence, output.answers)
            program.read_on()
        elif isinstance(output, Notice):
            program.tell(output.value)

    def _write_audit(self, what: Audit) -> None:
        now = self._state.now() if self._state else wall_time()
        for line in self._audit.write(what, now):
            self._tell(Level.NOTICE, AUDIT, line)
