"""Peer discovery for a running embedded member.

The tracker turns name lookups and events from the secure transport into updated settings for the
member. Nothing that an unknown peer or a name server sends can stop the member. Corosync, by
contrast, resolves names only at start-up and on reload (exec/totemconfig.c).
"""

import asyncio
import ipaddress
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Final

from unisono._base.ids import NodeId
from unisono.engine.config.settings import Settings
from unisono.engine.net.links.events import PeerGone
from unisono.engine.net.ust.context import (
    PeersReceived,
    SendRecord,
    SessionEstablished,
    UnlistedHello,
)
from unisono.engine.net.ust.wire import PEER_ADDRESSES_SENT, Peers
from unisono.store.embedded.addresses import Addresses, Peer
from unisono.store.embedded.member import Member
from unisono.store.embedded.names import NameResolver
from unisono.store.embedded.peer_table import PeerTable

INCOMPLETE_REFRESH_SECONDS: Final = 1.0
"""Refresh interval while a member is missing, since it may have moved."""
COMPLETE_REFRESH_SECONDS: Final = 10.0
UNCONNECTED_WAIT_SECONDS: Final = 0.2
"""Time for which a forming ring waits for a member that has no session with this one."""


class PeerTracker:
    """Background tasks that keep a member's peer list up to date until `close` is called."""

    def __init__(
        self,
        member: Member,
        members: PeerTable,
        resolver: NameResolver,
        settings: Settings,
    ) -> None:
        """Start tracking for `member`, which must already be running with `settings`."""
        self._member = member
        self._members = members
        self._resolver = resolver
        self._settings = settings
        self._loop = asyncio.get_running_loop()
        self._tasks: list[asyncio.Task[None]] = []
        register = member.transport.register_handler
        register(self._on_unknown_peer, UnlistedHello)
        register(self._on_peers, PeersReceived)
        register(self._on_session, SessionEstablished)
        register(lambda effect: members.mark_disconnected(effect.node, self._loop.time()), PeerGone)
        self._start(self._skip_unconnected_members)
        self._start(self._refresh_periodically)

    def _start(self, work: Callable[[], Awaitable[None]]) -> None:
        async def supervise() -> None:
            with self._stopping_member_on_error():
                await work()

        self._tasks.append(self._loop.create_task(supervise(), name="unisono-members"))

    def _defer(self, work: Callable[[], None]) -> None:
        def supervise() -> None:
            with self._stopping_member_on_error():
                work()

        self._loop.call_soon(supervise)

    @contextmanager
    def _stopping_member_on_error(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # noqa: BLE001  the member would look healthy but miss peers
            if not self._member.stopped.done():
                self._member.fail(error)

    async def close(self) -> None:
        """Cancel the background tasks and wait for them."""
        for task in self._tasks:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task

    async def _skip_unconnected_members(self) -> None:
        """Keep a forming ring from waiting for departed members known only from stale gossip.

        The ring's own timeout is much longer, because it is meant for members that may be alive.
        """
        before: set[NodeId] = set()
        while True:
            await asyncio.sleep(UNCONNECTED_WAIT_SECONDS)
            awaited = {
                node for node in self._member.awaited if not self._members.is_connected(node)
            }
            for node in awaited & before:
                self._member.stop_waiting_for(node)
            before = awaited

    async def _refresh_periodically(self) -> None:
        while True:
            is_complete = self._member.ring_size >= self._members.count
            await asyncio.sleep(
                COMPLETE_REFRESH_SECONDS if is_complete else INCOMPLETE_REFRESH_SECONDS
            )
            self._members.update_reachability(self._responsive_peers(), self._loop.time())
            self._members.expire(self._loop.time())
            self._send_gossip(self._members.gossip())
            try:
                addresses = await self._resolver.resolve_all()
                self._members.check_advertised(addresses)
            except OSError:  # no socket for the route lookup; keep the known addresses for now
                addresses = None
            self._update_peers(addresses)

    def _responsive_peers(self) -> set[NodeId]:
        """Return the peers that have at least one link up."""
        peers = self._member.transport.status()["peers"]
        return {peer["node"] for peer in peers if any(link["up"] for link in peer["links"])}

    def _update_peers(self, addresses: Addresses | None = None) -> None:
        """Reconfigure the member if the known peers or their addresses have changed."""
        nodes = self._members.nodes(addresses)
        if nodes != self._settings.nodes and not self._member.stopped.done():
            self._settings = replace(self._settings, nodes=nodes)
            self._member.reconfigure(self._settings)

    # -- transport events (calls back into the transport are deferred) -----------------------------

    def _on_unknown_peer(self, effect: UnlistedHello) -> None:
        host, _, port = effect.source.rpartition(":")
        source = Peer(host.strip("[]"), int(port))
        if self._members.add_unknown_peer(effect.node, source, self._loop.time()):
            self._defer(self._update_peers)

    def _on_peers(self, effect: PeersReceived) -> None:
        addresses = [
            Peer(str(ipaddress.ip_address(packed)), port)
            for packed, port in effect.record.addresses
        ]
        if self._members.learn(addresses, self._loop.time()):
            self._defer(self._update_peers)

    def _on_session(self, effect: SessionEstablished) -> None:
        if gossip := self._members.mark_connected(effect.node):
            self._defer(lambda: self._send_gossip(gossip))

    def _send_gossip(self, gossip: Mapping[NodeId, Sequence[Peer]]) -> None:
        """Send each member the addresses that `gossip` lists for it."""
        for node, addresses in gossip.items():
            packed = tuple((address.packed, address.port) for address in addresses)
            for start in range(0, len(packed), PEER_ADDRESSES_SENT):
                record = Peers(packed[start : start + PEER_ADDRESSES_SENT])
                self._member.transport.submit(SendRecord(node, record))
