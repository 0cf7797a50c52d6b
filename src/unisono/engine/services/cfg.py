"""The CFG service (id 1): administrative commands, and queries about nodes and links.

A command that names a node is executed by that node alone; the others only log it. As in Corosync
(exec/cfg.c), requests to re-enable a ring fail with NOT_SUPPORTED. `Shutdown` lets local clients
veto a request to stop the daemon, and the module `reload` changes the configuration of the whole
cluster.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any, Final

from unisono._base.errors import CsError
from unisono._base.ids import MS, Nanos, NodeId
from unisono._base.log_events import STOPPED_BY_ADMIN, STOPPED_BY_PEER, LogEvent
from unisono.engine.config.changes import (
    ConfigurationRead,
    CryptoStep,
    CryptoStepDue,
    NamesResolvable,
    ReloadRequested,
)
from unisono.engine.config.settings import NodeSettings
from unisono.engine.ipc_interface import ReopenLogs, ShutDown
from unisono.engine.ipc_interface import Service as ServiceId
from unisono.engine.ring_interface import Delivered, Guarantee, LinkState, LinkStates
from unisono.engine.services.reload import Reload
from unisono.engine.services.service import (
    EXIT_KILLED,
    Connection,
    Handler,
    Role,
    Service,
    ServiceContext,
    constant_reply,
)
from unisono.engine.wire.ipc import cfg as ipc
from unisono.engine.wire.ipc.cfg import Request, Response, ShutdownFlag
from unisono.engine.wire.ipc.qb import encode_status
from unisono.engine.wire.service import cfg as wire
from unisono.engine.wire.service import extension

if TYPE_CHECKING:
    from unisono.engine.status import Status

SHUTDOWN_TIMEOUT_MS: Final = 5_000
_SHUTDOWN_TIMEOUT_KEY: Final = "cfg.shutdown_timeout"
"""The CMAP key that overrides `SHUTDOWN_TIMEOUT_MS`."""
_CRYPTO_STEPS: Final = frozenset(CryptoStep)


class Cfg(Service):
    """The service behind libcfg: reload, shutdown, killing nodes and link status."""

    id = ServiceId.CFG

    def __init__(self, context: ServiceContext) -> None:
        super().__init__(context)
        self.reload = Reload(context)
        self.link_states: Callable[[], LinkStates] = dict
        """Returns what the transport's heartbeats have measured."""
        self._shutdown = Shutdown(context, self._stop)
        unsupported, admin = CsError.NOT_SUPPORTED, Role.ADMIN
        self.requests = {
            Request.RINGSTATUSGET: Handler(self._on_ring_status),
            Request.RINGREENABLE: constant_reply(Response.RINGREENABLE, unsupported),
            Request.KILLNODE: Handler(self._on_killnode, admin, Response.KILLNODE),
            Request.TRYSHUTDOWN: Handler(self._on_try_shutdown, admin, Response.TRYSHUTDOWN),
            Request.REPLYTOSHUTDOWN: Handler(self._on_reply_to_shutdown),
            Request.GET_NODE_ADDRS: Handler(self._on_get_node_addrs),
            Request.LOCAL_GET: Handler(self._on_local_get),
            Request.RELOAD_CONFIG: Handler(self._on_reload, admin, Response.RELOAD_CONFIG),
            Request.REOPEN_LOG_FILES: Handler(self._on_reopen, admin, Response.REOPEN_LOG_FILES),
            Request.NODESTATUSGET: Handler(self._on_node_status),
            Request.TRACKSTART: Handler(self._on_track_start),
            Request.TRACKSTOP: Handler(self._on_track_stop),
        }
        self.messages = {
            wire.RINGREENABLE: self.on_ringreenable,
            wire.KILLNODE: self.on_killnode,
            wire.SHUTDOWN: self.on_shutdown,
            wire.RELOAD_CONFIG: self.on_reload_config,
            wire.CRYPTO_RECONFIG: self.on_crypto_reconfig,
            extension.RELOAD: self.reload.on_extension,
        }
        self.reports = {
            ConfigurationRead: self.reload.on_configuration_read,
            NamesResolvable: lambda _: self.reload.resolve_names(),
            ReloadRequested: lambda _: self.reload.start(self._log_reload),
            ShutDown: self._shutdown.on_signal,
        }

    def status(self) -> Status:
        """Return the members whose settings differ, and the changes that are not in force yet."""
        postponement = self.reload.postponement
        return {
            "reload_pending": postponement.is_pending,
            "reload_waits_for": [
                {"node": node, "reason": reason} for node, reason in postponement.waits_for.items()
            ],
            "settings_differ": self.reload.differing,
            "awaiting_restart": [
                {"key": key, "running": running, "configured": configured}
                for key, running, configured in self.reload.pending
            ],
        }

    def sync_init(self, survivors: frozenset[NodeId]) -> None:
        """Restart any reload that is in progress."""
        self.reload.on_membership_change(survivors)

    def resumed(self) -> None:
        """Compare settings with the other members and start any pending reload."""
        self.reload.resume()

    def deadline(self) -> Nanos | None:
        """Return the time at which the shutdown vote expires or a reload is repeated, if any."""
        vote, repeat = self._shutdown.deadline, self.reload.repeat_at
        if vote is None or repeat is None:
            return repeat if vote is None else vote
        return min(vote, repeat)

    def expire(self, now: Nanos) -> None:
        """Time out the shutdown vote and repeat a pending reload, if due."""
        if self._shutdown.deadline is not None and self._shutdown.deadline <= now:
            self._shutdown.expire()
        if self.reload.repeat_at is not None and self.reload.repeat_at <= now:
            self.reload.repeat()

    def disconnected(self, connection: Connection) -> None:
        """Remove the client from the shutdown voters, which counts as consent."""
        self._shutdown.untrack(connection)

    # -- ring messages -----------------------------------------------------------------------------

    def on_killnode(self, event: Delivered) -> None:
        """Log a kill command, and exit immediately if it names this node."""
        command, origin = wire.decode_killnode(event.payload), event.origin
        reason = command.reason.decode(errors="replace")
        self.context.on_log(LogEvent.NODE_KILLED, command.node_id, origin, reason)
        self.reload.on_node_stopping(command.node_id)
        if command.node_id == self.context.node_id:
            message = STOPPED_BY_PEER.format(a=origin, text=reason)
            effect = ShutDown(reason=message, clean=False, status=EXIT_KILLED)
            self.context.effects.append(effect)

    def on_shutdown(self, event: Delivered) -> None:
        """Exit cleanly on this node's own shutdown announcement, and log any other."""
        wire.decode_shutdown(event.payload)
        if event.origin == self.context.node_id:
            self._exit()
        else:
            self.context.on_log(LogEvent.NODE_SHUT_DOWN, event.origin)
            self.reload.on_node_stopping(event.origin)

    def on_reload_config(self, event: Delivered) -> None:
        """Reload the local configuration without coordinating with other nodes."""
        wire.decode_source_node(event.payload)
        self.reload.on_reload_config(event.origin)

    def on_ringreenable(self, event: Delivered) -> None:
        """Log and ignore a request to re-enable the ring."""
        wire.decode_source_node(event.payload)
        self.context.on_log(LogEvent.SERVICE_ORDER_IGNORED, event.origin)

    def on_crypto_reconfig(self, event: Delivered) -> None:
        """Advance the knet key change. Each node acts only on its own messages."""
        step = wire.decode_crypto_reconfig(event.payload)
        is_own = event.origin == self.context.node_id
        if not is_own or self.context.settings.transport.knet is None or step not in _CRYPTO_STEPS:
            self.context.on_log(LogEvent.SERVICE_ORDER_IGNORED, event.origin, step)
            return
        self.context.effects.append(CryptoStepDue(CryptoStep(step)))
        if step == CryptoStep.SWITCH:
            self.context.multicast(wire.encode_crypto_reconfig(CryptoStep.FINISH), Guarantee.SAFE)

    # -- local clients -----------------------------------------------------------------------------

    def _stop(self) -> None:
        """Announce the shutdown to the other nodes, or exit immediately if still synchronising."""
        if self.context.is_synced:
            self.context.multicast(wire.encode_shutdown())
        else:
            self._exit()

    def _exit(self) -> None:
        reason = STOPPED_BY_ADMIN.format(a=self.context.node_id)
        self.context.effects.append(ShutDown(reason=reason, clean=True, status=0))

    def _on_try_shutdown(self, client: Connection, message: memoryview) -> bytes | None:
        error = self._shutdown.start_vote(client, ipc.decode_tryshutdown(message))
        return None if error is None else encode_status(Response.TRYSHUTDOWN, error)

    def _on_reply_to_shutdown(self, client: Connection, message: memoryview) -> bytes:
        agrees = ipc.decode_reply_to_shutdown(message) == 1
        error = self._shutdown.record_vote(client, agrees=agrees)
        return encode_status(Response.REPLYTOSHUTDOWN, error)

    def _on_track_start(self, client: Connection, _message: memoryview) -> bytes:
        self._shutdown.track(client)
        return encode_status(Response.TRACKSTART, CsError.OK)

    def _on_track_stop(self, client: Connection, _message: memoryview) -> bytes:
        self._shutdown.untrack(client)
        return encode_status(Response.TRACKSTOP, CsError.OK)

    def _find_node(self, node_id: int) -> NodeSettings | None:
        for node in self.context.settings.nodes:
            if node.node_id == node_id:
                return node
        return None

    def _on_local_get(self, _client: Connection, _message: memoryview) -> bytes:
        return ipc.encode_local_get_reply(self.context.node_id)

    def _on_killnode(self, _client: Connection, message: memoryview) -> bytes:
        command = ipc.decode_killnode(message)
        if command.node_id not in self.context.members:
            return encode_status(Response.KILLNODE, CsError.NOT_EXIST)
        killnode = wire.encode_killnode(wire.KillNode(command.node_id, command.reason))
        self.context.multicast(killnode, Guarantee.SAFE)
        return encode_status(Response.KILLNODE, CsError.OK)

    def _on_reload(self, client: Connection, _message: memoryview) -> None:
        def answer(error: CsError, _outcome: object) -> None:
            self.context.reply(client.client, encode_status(Response.RELOAD_CONFIG, error))

        self.reload.start(answer)

    def _log_reload(self, error: CsError, outcome: dict[str, Any]) -> None:
        """Log the result of a reload that was triggered by a signal."""
        summary = "done" if error is CsError.OK else "failed"
        text = f"{summary}; {outcome['text']}" if outcome["text"] else summary
        self.context.on_log(LogEvent.RELOAD_ENDED, error, text=text)

    def _on_reopen(self, _client: Connection, _message: memoryview) -> bytes:
        self.context.effects.append(ReopenLogs())
        return encode_status(Response.REOPEN_LOG_FILES, CsError.OK)

    def _on_get_node_addrs(self, _client: Connection, message: memoryview) -> bytes:
        node = self._find_node(ipc.decode_get_node_addrs(message) or self.context.node_id)
        if node is None or not any(node.addresses):
            return ipc.encode_get_node_addrs_reply(ipc.AF_INET, [], CsError.NOT_EXIST)
        addresses = [ip_address(address) for address in node.addresses if address]
        family = ipc.AF_INET6 if addresses[0].version == 6 else ipc.AF_INET
        packed = [item.packed for item in addresses if item.version == addresses[0].version]
        return ipc.encode_get_node_addrs_reply(family, packed)

    @property
    def _has_heartbeats(self) -> bool:
        return self.context.settings.transport.linked is not None

    def _links_to(self, node: NodeSettings) -> Mapping[int, LinkState]:
        """Return the links to a node, by number.

        udp and udpu have one link, which only the ring tests. As in Corosync, it is up while the
        node is a member.
        """
        is_local = node.node_id == self.context.node_id
        if self._has_heartbeats and not is_local:
            return self.link_states().get(node.node_id, {})
        is_up = is_local or node.node_id in self.context.members
        state = LinkState(is_up, self.context.settings.ring.net_mtu_bytes)
        return {number: state for number, address in enumerate(node.addresses) if address}

    def _on_ring_status(self, _client: Connection, _message: memoryview) -> bytes:
        node = self._find_node(self.context.node_id)
        addresses = node.addresses if node is not None else ()
        rings = [
            (f"{link} {address}", self._link_status_string(link) if self._has_heartbeats else "OK")
            for link, address in enumerate(addresses)
            if address
        ]
        return ipc.encode_ring_status_reply(rings)

    def _link_status_string(self, link: int) -> str:
        """Return Corosync's knet status string: per node, "n" (local), "3" (up) or "1" (down)."""
        states = self.link_states()
        return "".join(
            "n" if node == self.context.node_id else "3" if state and state.is_up else "1"
            for node in sorted(node.node_id for node in self.context.settings.nodes)
            for state in (states.get(node, {}).get(link),)
        )

    def _on_node_status(self, _client: Connection, message: memoryview) -> bytes:
        node_id, version = ipc.decode_node_status_get(message)
        if version != ipc.NODE_STATUS_VERSION:
            return ipc.encode_node_status_failure(CsError.NOT_SUPPORTED)
        node = self._find_node(node_id)
        own = self._find_node(self.context.node_id)
        if node is None or own is None:
            return ipc.encode_node_status_failure(CsError.FAILED_OPERATION)
        states = self._links_to(node)
        links: list[ipc.Link | None] = []
        for number, (source, address) in enumerate(
            zip(own.addresses, node.addresses, strict=False)
        ):
            # With udp and udpu, corosync-cfgtool would print both addresses without a separator.
            destination = address if self._has_heartbeats else ""
            if (state := states.get(number)) is None:
                links.append(None)
            else:
                links.append(ipc.Link(state.is_up, state.mtu_bytes, source, destination))
        reachable = any(state.is_up for state in states.values())
        return ipc.encode_node_status_reply(node_id, links, reachable=reachable)


class Shutdown:
    """The coordinator of shutdown votes. It calls `stop` when a vote passes.

    Only one vote runs at a time, and it always ends: a client that does not answer in time vetoes,
    and one that disconnects consents. An immediate shutdown skips the vote. Unlike Corosync, the
    daemon also holds one after a signal, without a veto, so that clients can hand over their work.

    This implements the CFG requests TRYSHUTDOWN, REPLYTOSHUTDOWN, TRACKSTART and TRACKSTOP and the
    TESTSHUTDOWN event. See message_handler_req_lib_cfg_tryshutdown and check_shutdown_status in
    Corosync's exec/cfg.c.
    """

    __slots__ = ("_context", "_stop", "_vote", "_voters")

    def __init__(self, context: ServiceContext, stop: Callable[[], None]) -> None:
        self._context = context
        self._stop = stop
        self._voters: dict[Connection, None] = {}
        self._vote: _Vote | None = None

    @property
    def deadline(self) -> Nanos | None:
        """The time at which the current vote expires, or None if there is no vote."""
        return self._vote.deadline if self._vote is not None else None

    def expire(self) -> None:
        """Count outstanding voters as vetoes and notify them of the timeout."""
        vote = self._vote
        if vote is None:
            return
        timeout_event = ipc.encode_testshutdown(vote.flags, CsError.TIMEOUT)
        for voter in vote.pending:
            self._context.notify(voter.client, timeout_event)
        self._finish(is_approved=False)

    def track(self, client: Connection) -> None:
        """Register a client as a voter."""
        self._voters[client] = None

    def untrack(self, client: Connection) -> None:
        """Unregister a voter, counting its outstanding vote as consent."""
        self._voters.pop(client, None)
        if self._vote is not None:
            if self._vote.client is client:
                self._vote = None  # the requester is gone, so cancel the vote
            else:
                self.record_vote(client, agrees=True)

    def start_vote(self, client: Connection, flags: int) -> CsError | None:
        """Start a vote. Return the result, or None if the reply is deferred until the vote ends."""
        if self._vote is not None:
            return CsError.EXIST
        voters = [voter for voter in self._voters if voter is not client]
        if flags == ShutdownFlag.IMMEDIATE or not voters:
            self._stop()
            return CsError.OK
        self._ask(client, flags, voters)
        return None

    def on_signal(self, effect: ShutDown) -> None:
        """Emit `effect` after a vote, or at once if there are no voters or one is under way."""
        if self._voters and self._vote is None:
            self._ask(effect, ShutdownFlag.REGARDLESS, [*self._voters])
        else:
            self._context.effects.append(effect)

    def _ask(self, client: Connection | ShutDown, flags: int, voters: list[Connection]) -> None:
        timeout_ms = self._context.key(_SHUTDOWN_TIMEOUT_KEY)
        if not isinstance(timeout_ms, int):
            timeout_ms = SHUTDOWN_TIMEOUT_MS
        deadline = Nanos(self._context.now + timeout_ms * MS)
        self._vote = _Vote(client, flags, voters, deadline)
        for voter in voters:
            self._context.notify(voter.client, ipc.encode_testshutdown(flags))

    def record_vote(self, client: Connection, *, agrees: bool) -> CsError:
        """Record a client's vote. Return ACCESS if no vote is expected from it."""
        vote = self._vote
        if vote is None or client not in vote.pending:
            return CsError.ACCESS
        vote.pending.remove(client)
        if not agrees and vote.flags != ShutdownFlag.REGARDLESS:
            self._finish(is_approved=False)
        elif not vote.pending:
            self._finish(is_approved=True)
        return CsError.OK

    def _finish(self, *, is_approved: bool) -> None:
        vote, self._vote = self._vote, None
        assert vote is not None
        if isinstance(vote.client, ShutDown):
            self._context.effects.append(vote.client)
            return
        is_approved = is_approved or vote.flags == ShutdownFlag.REGARDLESS
        if is_approved:
            self._stop()
        error = CsError.OK if is_approved else CsError.BUSY
        self._context.reply(vote.client.client, encode_status(Response.TRYSHUTDOWN, error))


class _Vote:
    """A vote in progress: its requester, flags and outstanding voters."""

    __slots__ = ("client", "deadline", "flags", "pending")

    def __init__(
        self, client: Connection | ShutDown, flags: int, pending: list[Connection], deadline: Nanos
    ) -> None:
        self.client = client
        self.flags = flags
        self.pending = pending
        self.deadline = deadline
