"""Peer discovery for a running embedded member.

The tracker turns name lookups and events from the secure transport into updated settings for the
member. Nothing that an unknown peer or a name server sends can stop the member. Corosync, by
contrast, resolves names only at start-up and on reload (exec/totemconfig.c).
"""

import asyncio
import ipaddress
from collections.abc import Coroutine, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from unisono._base.config.settings import Settings
from unisono._base.errors import UsageError
from unisono._base.ids import NodeId
from unisono._engine.embedded.addresses import Addresses, Peer
from unisono._engine.embedded.changing_members import DynamicMembers
from unisono._engine.embedded.fixed_members import StaticMembers
from unisono._engine.embedded.member import Member
from unisono._engine.embedded.names import Names
from unisono._engine.net.links.events import PeerGone
from unisono._engine.net.ust.events import PeersReceived, SessionEstablished, StrangerGreeted, Tell
from unisono._engine.net.ust.wire.records import PLACES_MAX, Peers

SOON_SECONDS: Final = 1.0
"""Refresh interval while a member is missing, since it may have moved."""
LATER_SECONDS: Final = 10.0
PATIENCE_SECONDS: Final = 0.2
"""Time for which a forming ring waits for a member that has no session with this one."""


class Membership:
    """Background tasks that keep a member's peer list up to date until `close` is called."""

    def __init__(
        self,
        member: Member,
        members: StaticMembers | DynamicMembers,
        names: Names,
        settings: Settings,
    ) -> None:
        """Start tracking for `member`, which must already be running with `settings`."""
        self._member = member
        self._members = members
        self._names = names
        self._settings = settings
        self._loop = asyncio.get_running_loop()
        self._tasks: list[asyncio.Task[None]] = []
        if isinstance(members, DynamicMembers):
            listen = member.transport.register_handler
            listen(partial(self._on_stranger, members), StrangerGreeted)
            listen(partial(self._on_peers, members), PeersReceived)
            listen(partial(self._on_session, members), SessionEstablished)
            listen(lambda effect: members.lost(effect.node, self._loop.time()), PeerGone)
            self._start(self._hurry(members))
        if names.are_there or isinstance(members, DynamicMembers):
            self._start(self._follow())

    def _start(self, work: Coroutine[None, None, None]) -> None:
        self._tasks.append(self._loop.create_task(work, name="unisono-members"))

    async def close(self) -> None:
        """Cancel the background tasks and wait for them."""
        for task in self._tasks:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task

    async def _hurry(self, members: DynamicMembers) -> None:
        """Keep a forming ring from waiting for departed members known only from stale gossip.

        The ring's own timeout is much longer, because it is meant for members that may be alive.
        """
        before: set[NodeId] = set()
        while True:
            await asyncio.sleep(PATIENCE_SECONDS)
            awaited = {node for node in self._member.awaited if not members.hears(node)}
            for node in awaited & before:
                self._member.give_up(node)
            before = awaited

    async def _follow(self) -> None:
        while True:
            is_complete = self._member.ring_size >= self._members.count
            await asyncio.sleep(LATER_SECONDS if is_complete else SOON_SECONDS)
            if isinstance(self._members, DynamicMembers):
                self._members.look(self._find_present(), self._loop.time())
                self._members.forget(self._loop.time())
                self._tell(self._members.words())
            self._apply(await self._names.find())

    def _find_present(self) -> set[NodeId]:
        """Return the peers that have at least one link up."""
        peers = self._member.transport.status()["peers"]
        return {peer["node"] for peer in peers if any(link["up"] for link in peer["links"])}

    def _apply(self, addresses: Addresses | None = None) -> None:
        """Reconfigure the member if the known peers or their addresses have changed."""
        try:
            if addresses is not None:
                nodes = self._members.nodes(addresses)
            else:
                assert isinstance(self._members, DynamicMembers)
                nodes = self._members.nodes()
        except UsageError:  # a name temporarily resolves to several addresses
            return
        if nodes != self._settings.nodes and not self._member.stopped.done():
            self._settings = replace(self._settings, nodes=nodes)
            self._member.reconfigure(self._settings)

    # -- transport events (calls back into the transport are deferred) -----------------------------

    def _on_stranger(self, members: DynamicMembers, effect: StrangerGreeted) -> None:
        host, _, port = effect.source.rpartition(":")
        source = Peer(host.strip("[]"), int(port))
        if members.greeted(effect.node, source, self._loop.time()):
            self._loop.call_soon(self._apply)

    def _on_peers(self, members: DynamicMembers, effect: PeersReceived) -> None:
        places = [
            Peer(str(ipaddress.ip_address(packed)), port) for packed, port in effect.record.places
        ]
        if members.learn(places, self._loop.time()):
            self._loop.call_soon(self._apply)

    def _on_session(self, members: DynamicMembers, effect: SessionEstablished) -> None:
        if words := members.met(effect.node):
            self._loop.call_soon(self._tell, words)

    def _tell(self, words: Mapping[NodeId, Sequence[Peer]]) -> None:
        """Send each member the addresses that `gossip` lists for it."""
        for node, places in words.items():
            packed = tuple((place.packed, place.port) for place in places)
            for start in range(0, len(packed), PLACES_MAX):
                record = Peers(packed[start : start + PLACES_MAX])
                self._member.transport.submit(Tell(node, record))
