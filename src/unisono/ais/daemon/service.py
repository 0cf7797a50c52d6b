"""The service that connects local clients to the replicated state and the audit log.

Clients are accepted as soon as the node ID is known, because CLM needs no quorum. Requests for the
other services fail with TRY_AGAIN until the replica is ready. Meanwhile, the status tells an
operator why the daemon is not serving.
"""

import asyncio
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from socket import socket
from typing import Any, Final
from weakref import WeakValueDictionary

from msgspec import to_builtins

from unisono._base.conditions import Code, Condition, explain
from unisono._base.crypto import hmac_sha256
from unisono._base.errors import ClusterError, ConfigError, CsError
from unisono._base.ids import SECOND
from unisono._base.levels import Levels
from unisono._base.limits import LOG_WINDOW_SECONDS
from unisono._base.log_events import Level
from unisono._base.version import VERSION
from unisono._os.blocking_calls import BlockingCalls
from unisono._os.peer_guard import PeerGuard
from unisono._os.wall_clock import wall_time
from unisono.ais.daemon.admission import Admission, maps_all_uids
from unisono.ais.daemon.client_connection import ClientConnection
from unisono.ais.daemon.facilities import Facilities, UserNames
from unisono.ais.daemon.members import CLM_REQUESTS, Members
from unisono.ais.daemon.sealed_group import AisGroup
from unisono.ais.daemon.shared_state import SharedState
from unisono.ais.daemon.storage import MEMORY_ONLY, check_directory, find_state_dir
from unisono.ais.daemon.supervision import supervise
from unisono.ais.daemon.user_time import UserTime
from unisono.ais.limits import AIS_QUEUED_BYTES_PER_USER_MAX, AIS_REQUESTS_PER_CONNECTION_MAX
from unisono.ais.services.audit import AuditLog
from unisono.ais.services.configuration import DaemonSettings
from unisono.ais.services.delivery_queue import Backlog
from unisono.ais.services.policy import find_rule
from unisono.ais.services.state import Origin
from unisono.ais.wire.messages import encode_rules
from unisono.ais.wire.objects import (
    AuditRecord,
    ConnectionId,
    Output,
    Principal,
    Quota,
    Replies,
    Reply,
)
from unisono.ais.wire.versions import CLIENT_LEVELS, GROUP_PROTOCOL, UnsupportedLevel
from unisono.engine.client.aio.node import connect
from unisono.replication.host import Host
from unisono.replication.keys import GroupKeys
from unisono.replication.status import describe_cluster, hide_others, report

AUDIT: Final = "AUDIT"
"""The log subsystem of audit records."""
CONNECT_SECONDS: Final = 1.0
"""The interval between attempts to connect to the ring daemon."""
FALLBACKS_MAX: Final = 5
"""The number of attempts to reach unisonod's stream socket before libqb is used instead."""
RESTART_REQUIRED: Final = {
    name: f"ais.{name}"
    for name in ("key_file", "allow_insecure_ring", "instance", "group", "nodes", "state_dir")
} | {"rules": "a section `node`", "is_durable": "ais.storage"}
"""The settings that cannot be reloaded, with their names in error messages."""
NEW_STATE_WARNING_NS: Final = 7 * 86_400 * SECOND
"""How long the status warns of a new state, unless `ais.state_id` confirms it."""
_CUT_OFF: Final = Code.RING_LOST, Code.WRITES_STALLED
"""The outages in which the replica may still believe in a view that has ended."""
LogFunction = Callable[[Level, str, str], None]
"""A function that logs a message, given its level, subsystem and text."""


class AisService:
    """A running AIS daemon."""

    def __init__(
        self,
        settings: DaemonSettings,
        secrets: Sequence[bytes],
        path: Path,
        log: LogFunction,
        facilities: Facilities | None = None,
    ) -> None:
        """Create the service.

        Args:
            settings: The parsed configuration.
            secrets: The group keys. The first is used for sending.
            path: The path of the client socket.
            log: The function that writes log messages.
            facilities: The host facilities. By default, the real ones.
        """
        self._settings = settings
        self._secrets = secrets
        self._restart_problem = ""
        self._path = path
        self._write_log = log
        self._instance = settings.instance or None
        self._state_dir = find_state_dir(settings, path.parent)
        self._problem: Condition | None = Condition(Code.STARTING)
        """Why the replica is not running, if it is not."""
        self._last_logged_problem: Condition | None = None
        self._fallbacks = 0
        self._group: AisGroup | None = None
        self._unsupported_level: UnsupportedLevel | None = None
        self._started = time.monotonic()
        self._facilities = facilities or Facilities()
        self._incarnation = wall_time() // 1_000_000
        self._connections = 0
        self._requests = 0
        self._clients: dict[ConnectionId, ClientConnection] = {}
        self._backlogs: WeakValueDictionary[int, Backlog] = WeakValueDictionary()
        """The backlog of each user ID, kept while the user has connections."""
        self._paused: dict[ConnectionId, ClientConnection] = {}
        """The clients from which reading is paused."""
        self._user_time = UserTime(partial(self._log, Level.WARNING))
        self._audit = AuditLog(0)
        self._state: SharedState | None = None
        self._members: Members
        self._admission: Admission | None = None
        self._calls = BlockingCalls("ring", 1)
        self._names = UserNames(self._facilities.names, self._on_admitted, self._guard_admission)
        self.ready: asyncio.Future[str] = asyncio.get_running_loop().create_future()

    # -- Lifecycle ---------------------------------------------------------------------------------

    async def serve(self) -> None:
        """Serve clients until cancelled.

        Raises:
            ConfigError: If the ring is unauthenticated and that is not allowed.
            StorageError: If the state directory cannot be used.
            ClusterError: If the ring daemon rejects the connection.
        """
        if not maps_all_uids():
            text = "The user namespace does not map all user IDs; unmapped users will be rejected"
            self._log(Level.WARNING, text)
        if self._state_dir is None:
            self._log(Level.WARNING, MEMORY_ONLY)
        else:
            check_directory(self._state_dir)
        try:
            while True:
                await self._try_to_serve()
                await asyncio.sleep(CONNECT_SECONDS)
        except UnsupportedLevel as error:
            self._unsupported_level = error
            self._problem = Condition(Code.PROTOCOL_MISMATCH, detail=str(error))
            self._log(Level.CRIT, f"Not serving: {error}")
            await asyncio.Event().wait()  # keep running, so that the status can explain why
        finally:
            self._calls.close()
            await self._names.close()

    async def _try_to_serve(self) -> None:
        """Serve clients, or return if the ring daemon is not ready or stops during start-up."""
        try:
            async with connect(self._instance, reconnect=True) as node:
                host = Host(node, GroupKeys(self._bind_rules()))
                await self._check_protocol(host)
                await self._check_ring(host)
                await self._run_replica(host)
        except ClusterError as error:
            if self.ready.done() or error.code in (CsError.ACCESS, CsError.SECURITY):
                raise
            problem = Condition(Code.AWAITING_RING, error=str(error))
            if problem != self._last_logged_problem:
                self._last_logged_problem = problem
                self._log(Level.WARNING, f"Waiting for the ring daemon: {error}")
            self._problem = problem

    async def _check_protocol(self, host: Host) -> None:
        """Give a starting unisonod time to open its stream socket, which is faster than libqb."""
        if not await host.has_fallen_back():
            return
        self._fallbacks += 1
        if self._fallbacks <= FALLBACKS_MAX:
            raise ClusterError(CsError.TRY_AGAIN, "unisonod has not opened its stream socket yet")
        self._log(Level.WARNING, "The stream socket of unisonod does not answer; using libqb")

    async def _check_ring(self, host: Host) -> None:
        status, configuration = await host.read_status(), await host.read_configuration()
        if len(configuration.nodes) < 2:
            return
        if not configuration.has_quorum_provider:
            text = "The ring has no quorum provider, so clients may learn of a partition late"
            self._log(Level.WARNING, f"{text}; set quorum.provider")
        if self._settings.allow_insecure_ring:
            return
        if insecurity := await self._calls.run(
            self._facilities.find_insecurity, self._instance, status
        ):
            raise ConfigError(
                f"the ring has no authentication ({insecurity}), so any host on its network could "
                "impersonate any user: enable authentication, or set ais.allow_insecure_ring to "
                "yes"
            )

    async def _run_replica(self, host: Host) -> None:
        settings, ident = self._settings, host.node.node_id
        self._audit = AuditLog(ident)
        read_nodes = partial(self._facilities.read_nodes, self._instance)
        self._members = Members(ident, read_nodes, self._deliver)
        self._state = SharedState(
            ident, self._incarnation, settings.common, self._deliver, self._log, self._may_respond,
            self._members.watch, self._resume_reading, settings.rules, self._facilities.levels,
            self._facilities.is_running, self._user_time,
        )  # fmt: skip
        self._state.configure(settings.common, settings.max_format_level, settings.state_id)
        self._state.leases.configured_seconds = settings.lease_seconds
        group = self._group = AisGroup(
            host, settings.group, self._facilities.boot_time(), self._members.record_boot_time,
            partial(self._log, Level.WARNING), self._facilities.levels,
        )  # fmt: skip
        group.on_ring_status = self._state.on_ring_status
        has_names = find_rule(ident, settings.rules).has_names
        on_admitted = self._names.on_admitted if has_names else self._on_admitted
        self._admission = self._facilities.admission(
            self._path, ident, on_admitted, self._on_rejected, self._user_time
        )
        self._configure_admission(settings)
        try:
            self._problem = Condition(Code.LOADING)
            with supervise(self._end_log_windows()):
                nodes = settings.nodes or None
                await self._state.run(group, nodes, self._state_dir, self._on_started)
        finally:
            self._admission.close()
            for client in tuple(self._clients.values()):
                client.end(CsError.LIBRARY, "the AIS daemon is shutting down")
            for line in self._audit.flush():
                self._write_log(Level.NOTICE, AUDIT, line)
            await self._members.close()

    def _on_started(self) -> None:
        assert self._state is not None
        assert self._admission is not None
        self._problem = None
        self._admission.open()
        self.ready.set_result(f"node {self._state.node} is accepting clients at {self._path}")

    def _bind_rules(self) -> list[bytes]:
        """Bind the keys to the node rules, so daemons with other rules fail to authenticate."""
        rules = encode_rules(self._settings.rules)
        return [hmac_sha256(rules, secret) for secret in self._secrets]

    async def _end_log_windows(self) -> None:
        """Log the summaries of suppressed audit records periodically, even when idle."""
        while True:
            await asyncio.sleep(LOG_WINDOW_SECONDS)
            self._user_time.prune()
            for line in self._audit.flush():
                self._write_log(Level.NOTICE, AUDIT, line)

    def configure(self, settings: DaemonSettings) -> None:
        """Apply new settings and disconnect clients that are no longer admitted.

        Raises:
            ConfigError: If the change requires a restart or a higher `ais.version`.
        """
        previous = self._settings
        for name, subject in RESTART_REQUIRED.items():
            if getattr(settings, name) != getattr(previous, name):
                raise ConfigError(f"{subject} has changed: restart unisono-aisd")
        if (
            settings.common != previous.common
            and settings.common.version <= previous.common.version
        ):
            raise ConfigError(
                "cluster-wide settings (namespaces, quotas or modes) have changed: raise "
                f"ais.version above {previous.common.version}"
            )
        self._settings = settings
        if self._state is None or self._admission is None:
            return
        self._state.configure(settings.common, settings.max_format_level, settings.state_id)
        self._state.leases.configured_seconds = settings.lease_seconds
        self._configure_admission(settings)
        for client in tuple(self._clients.values()):
            if reason := self._admission.rejection_reason(client.principal):
                client.end(CsError.ACCESS, reason)

    def status(self) -> dict[str, Any]:
        """Return the daemon's status. It contains no user or object names."""
        state = self._state
        position = state.position if state else None
        ais = {
            "serves": bool(state and state.is_available),
            "programs": len(self._clients),
            "requests": self._requests,
            "operations": position.index if position else 0,
            "order": position.digest.hex() if position else "",
            "rejected": state.state.rejected if state else 0,
            "differences": state.divergence.count if state else 0,
            **describe_health(
                state, self._problem, self._state_dir, self._facilities.levels,
                self._list_mismatches(), self._group.releases if self._group else {},
                self._restart_problem,
            ),
        }  # fmt: skip
        uptime = time.monotonic() - self._started
        return {"daemon": {"version": VERSION, "uptime_seconds": uptime}, "ais": ais}

    def compare_files(self, file: Path, settings: DaemonSettings, secrets: Sequence[bytes]) -> str:
        """Describe how what a restart would read differs from what is in use, if it does."""
        problems = []
        if settings != self._settings:
            problems.append(f"{file} differs from the settings in use")
        if secrets[0] not in self._secrets:
            problems.append(f"the key in {settings.key_file} is not in use")
        return ", and ".join(problems)

    def warn_of_restart(self, problem: str) -> None:
        """Report in the status why a restart would behave differently, or stop doing so."""
        self._restart_problem = problem

    def _list_mismatches(self) -> list[Condition]:
        if self._unsupported_level is not None:
            return [Condition(Code.PROTOCOL_MISMATCH, detail=str(self._unsupported_level))]
        driver = self._state.driver if self._state else None
        details = self._group.mismatches if self._group else ()
        group = (Condition(Code.PROTOCOL_MISMATCH, detail=each) for each in details)
        return [*group, *(driver.left_out if driver else ())]

    def work(self) -> int:
        """Return the number of requests received so far."""
        return self._requests

    def _log(self, level: Level, text: str) -> None:
        self._write_log(level, "AIS", text)

    def _configure_admission(self, settings: DaemonSettings) -> None:
        assert self._admission is not None
        self._admission.admitted = settings.admitted
        self._admission.connections_max = settings.common.limits[Quota.CONNECTIONS].per_user

    # -- Connections -------------------------------------------------------------------------------

    def _on_admitted(self, stream: socket, principal: Principal) -> None:
        assert self._state is not None
        assert self._admission is not None
        self._connections += 1
        ident = ConnectionId(principal.node, self._state.incarnation, self._connections)
        backlog = self._backlogs.setdefault(principal.uid, Backlog())
        reason = self._admission.rejection_reason(principal)  # reloaded during the name lookup
        client = ClientConnection(stream, principal, ident, self, backlog, self._user_time)
        self._clients[ident] = client
        if reason:
            with client.guard():
                client.end(CsError.ACCESS, reason)

    def _guard_admission(self, stream: socket, principal: Principal) -> PeerGuard:
        assert self._admission is not None
        return self._admission.guard(stream, principal)

    def _on_rejected(self, principal: Principal, reason: str) -> None:
        self._write_audit(AuditRecord(principal, None, b"connect", b"", 0, True, reason.encode()))

    def on_violation(self, client: ClientConnection, reason: str) -> None:
        """Record a client's protocol violation in the audit log."""
        principal, connection = client.principal, client.ident.number
        self._write_audit(
            AuditRecord(principal, None, b"protocol", b"", connection, True, reason.encode())
        )

    def on_handshake(self, client: ClientConnection) -> None:
        """Announce a client that has completed the handshake to the cluster."""
        assert self._state is not None
        self._state.connect(client.ident, client.principal)

    def on_closed(self, client: ClientConnection, reason: str) -> None:
        """Release everything that belonged to a closed connection."""
        assert self._state is not None
        assert self._admission is not None
        del self._clients[client.ident]
        self._paused.pop(client.ident, None)
        self._admission.release(client.principal)
        self._members.leave(client.ident)
        self._state.disconnect(client.ident, by_client=client.has_hung_up)
        self._log(Level.DEBUG, f"Connection {client.ident.number} ({client}): {reason}")

    # -- Requests ----------------------------------------------------------------------------------

    def request(self, client: ClientConnection, sequence: int, body: bytes) -> None:
        """Answer a CLM request locally, or pass any other request to the replica."""
        assert self._state is not None
        self._requests += 1
        if body[:2] in CLM_REQUESTS:
            client.send_response(sequence, self._members.ask(client.ident, body))
        else:
            self._state.request(client.ident, sequence, body)

    def request_run(self, client: ClientConnection, sequence: int, count: int, run: bytes) -> None:
        """Pass a run of batchable requests to the replica."""
        assert self._state is not None
        self._requests += count
        self._state.request_run(client.ident, sequence, run)

    def confirm(self, client: ClientConnection, sequence: int) -> None:
        """Record that the client has received all responses up to `sequence`."""
        assert self._state is not None
        self._state.requests.confirm(client.ident, sequence)

    def renew(self, client: ClientConnection, number: int) -> None:
        """Pass a renewal of the client's lease to the replica."""
        assert self._state is not None
        self._state.renew(client.ident, number)

    def on_requests_read(self) -> None:
        """Send the requests that have been read, unless a batch is in flight."""
        assert self._state is not None
        self._state.send()

    def may_read(self, client: ClientConnection) -> bool:
        """Return True if more requests may be read from the client; otherwise mark it as paused."""
        assert self._state is not None
        state, ident = self._state, client.ident
        is_allowed = not client.is_slow and (
            ident not in state.requests
            or (
                state.requests.count(ident) < AIS_REQUESTS_PER_CONNECTION_MAX
                and state.waiting_bytes(client.principal.uid) < AIS_QUEUED_BYTES_PER_USER_MAX
            )
        )
        if is_allowed:
            self._paused.pop(ident, None)
        else:
            self._paused[ident] = client
        return is_allowed

    def _resume_reading(self) -> None:
        for client in tuple(self._paused.values()):
            with client.guard():
                client.resume_reading()

    def on_output_drained(self, client: ClientConnection) -> None:
        """Resume serving a slow client that has read its output."""
        assert self._state is not None
        self._state.resume(client.ident)
        client.resume_reading()

    def _may_respond(self, connection: ConnectionId) -> bool:
        client = self._clients.get(connection)
        return client is not None and not client.is_slow

    # -- Output ------------------------------------------------------------------------------------

    def _deliver(self, output: Output) -> None:
        if isinstance(output, AuditRecord):
            self._write_audit(output)
            return
        client = self._clients.get(output.connection)
        if client is None:
            return
        with client.guard():
            if isinstance(output, Reply):
                client.send_response(output.sequence, output.response)
            elif isinstance(output, Replies):
                client.send_responses(output.sequence, output.responses)
            else:
                client.notify(output.value)
            client.resume_reading()

    def _write_audit(self, subject: AuditRecord) -> None:
        for line in self._audit.write(subject, wall_time()):
            self._write_log(Level.NOTICE, AUDIT, line)


def describe_health(
    shared: SharedState | None,
    problem: Condition | None,
    state_dir: Path | None,
    levels: Levels,
    mismatches: list[Condition],
    releases: dict[int, str],
    restart_problem: str,
) -> dict[str, Any]:
    """Return the keys that docs/reference/status.md lists from `ais.reason` onwards.

    Args:
        shared: The replica, if it has been created.
        problem: Why the replica is not running, if it is not.
        state_dir: The state directory, or None if the state is kept in memory.
        levels: The format levels that this daemon supports.
        mismatches: A description of each incompatible daemon in the group.
        releases: The release of each daemon in the group, by node.
        restart_problem: Why a restart would behave differently, or an empty string.
    """
    driver = shared.driver if shared and not problem else None
    cluster = describe_cluster(driver) if driver else None
    reasons = [problem] if problem else [*shared.list_reasons()] if shared else []
    if cluster and cluster.is_available and reasons and reasons[0].code in _CUT_OFF:
        cluster = replace(cluster, members=hide_others(cluster.members, cluster.member))
    voters = [each for each in cluster.members if each.role == "voter"] if cluster else []
    announcements = shared.state.daemons.announcements if shared and driver else {}
    origin = shared.state.origin if shared and driver else Origin()
    show = shared.driver.names.show if shared and shared.driver else str
    if reasons and reasons[0].code is Code.NO_MAJORITY and len(voters) == 2:
        reasons.append(Condition(Code.ONE_OF_TWO))
    reasons = [*dict.fromkeys(reasons + mismatches)] if reasons else []
    health: dict[str, Any] = {
        "reason": explain(reasons),
        "state_id": cluster.cluster if cluster else "",
        "origin": _describe_origin(origin),
        "voters": {
            "expected": cluster.size if cluster else 0,
            "failover": cluster.failover if cluster else "",
            "present": [each.name for each in voters if each.state == "present"],
            "missing": [each.name for each in cluster.missing_voters] if cluster else [],
            "unknown": [each.name for each in voters if each.state == "unknown"],
        },
        "storage": {
            "is_durable": state_dir is not None,
            "directory": str(state_dir or ""),
            "error": str(driver.storage_error or "") if driver else "",
        },
        "versions": {
            "client_protocol": CLIENT_LEVELS.high,
            "group_protocol": GROUP_PROTOCOL,
            "format_level": shared.state.level if shared else 0,
            "supported_levels": [*levels],
            "nodes": {show(f"node{node}"): [*each.levels] for node, each in announcements.items()},
            "releases": {show(f"node{node}"): release for node, release in releases.items()},
            "mismatches": [*map(str, mismatches)],
        },
    }
    warnings = [*map(report, (*mismatches, *_list_warnings(health)))]
    warnings += cluster.warnings if cluster else ()
    if restart_problem:
        warnings.append(report(Condition(Code.RESTART_DIFFERS, problem=restart_problem)))
    if shared and driver and (delay := shared.leases.describe_delay()):
        warnings.append(report(delay))
    if shared and origin.time and shared.required_state_id != health["state_id"]:
        if shared.state.context.timestamp - origin.time < NEW_STATE_WARNING_NS:
            code = Code.STATE_RESTORED if origin.is_restored else Code.STATE_CREATED
            warnings.append(report(Condition(code, origin=_describe_origin(origin))))
    conditions = {"reasons": [*map(report, reasons)], "warnings": warnings}
    return health | {"warnings": [*map(str, warnings)], "conditions": to_builtins(conditions)}


def _describe_origin(origin: Origin) -> str:
    if not origin.time:
        return ""
    how = "restored or forced" if origin.is_restored else "created empty"
    return f"{how} at {datetime.fromtimestamp(origin.time // SECOND, UTC):%Y-%m-%d %H:%M:%S} UTC"


def _list_warnings(health: dict[str, Any]) -> Iterator[Condition]:
    if error := health["storage"]["error"]:
        yield Condition(Code.STATE_UNWRITABLE, error=error)
    if not health["storage"]["is_durable"]:
        yield Condition(Code.STATE_IN_MEMORY)
    if missing := health["voters"]["missing"]:
        yield Condition(Code.VOTERS_MISSING, missing=tuple(missing))
