"""Membership: tells a running member where the others are: names move, members come and go.

Interface:   name look-ups and what the secure transport hears, in; settings for the member, out.
Corosync:    corosync exec/totemconfig.c, which reads names at start and at a reload.
Invariants:  nothing that a stranger or a name server says stops the member.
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
from unisono._engine.embedded.changing_members import ChangingMembers
from unisono._engine.embedded.fixed_members import FixedMembers
from unisono._engine.embedded.member import Member
from unisono._engine.embedded.names import Names
from unisono._engine.net.links.events import PeerGone
from unisono._engine.net.ust.events import PeersReceived, SessionEstablished, StrangerGreeted, Tell
from unisono._engine.net.ust.wire.records import PLACES_MAX, Peers

SOON_SECONDS: Final = 1.0
"""Between two looks while somebody is missing: it may be elsewhere by now."""
LATER_SECONDS: Final = 10.0
PATIENCE_SECONDS: Final = 0.2
"""For so long a ring that forms waits for members that are not heard here."""


class Membership:
    """Follows the members of one cluster from its making until `close`."""

    def __init__(
        self,
        member: Member,
        members: FixedMembers | ChangingMembers,
        names: Names,
        settings: Settings,
    ) -> None:
        """`member` runs already, with these `settings`."""
        self._member = member
        self._members = members
        self._names = names
        self._settings = settings
        self._loop = asyncio.get_running_loop()
        self._tasks: list[asyncio.Task[None]] = []
        if isinstance(members, ChangingMembers):
            listen = member.transport.register_handler
            listen(partial(self._on_stranger, members), StrangerGreeted)
            listen(partial(self._on_peers, members), PeersReceived)
            listen(partial(self._on_session, members), SessionEstablished)
            listen(lambda effect: members.lost(effect.node, self._loop.time()), PeerGone)
            self._start(self._hurry(members))
        if names.are_there or isinstance(members, ChangingMembers):
            self._start(self._follow())

    def _start(self, work: Coroutine[None, None, None]) -> None:
        self._tasks.append(self._loop.create_task(work, name="unisono-members"))

    async def close(self) -> None:
        """Follow nobody any more."""
        for task in self._tasks:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task

    async def _hurry(self, members: ChangingMembers) -> None:
        """Let no ring wait for somebody who has ended, and of whom a newcomer was still told.

        The ring's own time-out for that is meant for those who may be there.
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
            if isinstance(self._members, ChangingMembers):
                self._members.look(self._find_present(), self._loop.time())
                self._members.forget(self._loop.time())
                self._tell(self._members.words())
            self._apply(await self._names.find())

    def _find_present(self) -> set[NodeId]:
        """Those that answer over any link."""
        peers = self._member.transport.status()["peers"]
        return {peer["node"] for peer in peers if any(link["up"] for link in peer["links"])}

    def _apply(self, addresses: Addresses | None = None) -> None:
        """Let the member reach those who are known now, if they are others than before."""
        try:
            if addresses is not None:
                nodes = self._members.nodes(addresses)
            else:
                assert isinstance(self._members, ChangingMembers)
                nodes = self._members.nodes()
        except UsageError:  # a name stands for several addresses for the moment
            return
        if nodes != self._settings.nodes and not self._member.stopped.done():
            self._settings = replace(self._settings, nodes=nodes)
            self._member.reconfigure(self._settings)

    # -- what the transport hears; it is spoken to when it has finished ---------------------------

    def _on_stranger(self, members: ChangingMembers, effect: StrangerGreeted) -> None:
        host, _, port = effect.source.rpartition(":")
        source = Peer(host.strip("[]"), int(port))
        if members.greeted(effect.node, source, self._loop.time()):
            self._loop.call_soon(self._apply)

    def _on_peers(self, members: ChangingMembers, effect: PeersReceived) -> None:
        places = [
            Peer(str(ipaddress.ip_address(packed)), port) for packed, port in effect.record.places
        ]
        if members.learn(places, self._loop.time()):
            self._loop.call_soon(self._apply)

    def _on_session(self, members: ChangingMembers, effect: SessionEstablished) -> None:
        if words := members.met(effect.node):
            self._loop.call_soon(self._tell, words)

    def _tell(self, words: Mapping[NodeId, Sequence[Peer]]) -> None:
        """Tell each of these members of places; nothing once this member has ended."""
        for node, places in words.items():
            packed = tuple((place.packed, place.port) for place in places)
            for start in range(0, len(packed), PLACES_MAX):
                record = Peers(packed[start : start + PLACES_MAX])
                self._member.transport.submit(Tell(node, record))
