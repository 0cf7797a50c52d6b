"""Reports the quorum device's vote, or the fencing of the peer, to one of two replicas.

`unisono.replicated._log.protocol.pair` decides what follows. The daemon is asked through libqb, so
that the same code works with Corosync.
"""

import asyncio
import os
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final

from unisono._base.errors import UnisonoError
from unisono._base.ids import SECOND
from unisono._client.pair_setup import (
    LOG,
    SOURCE_CHECK_SECONDS,
    SOURCE_CHECKED,
    FencingQuery,
    FencingRecord,
    PairSettings,
    is_device_voting,
    list_connections,
    read_pair_settings,
)
from unisono._client.quorum_watch import QuorumWatch
from unisono._linux.fencing_sources import Source, make_sources
from unisono._os.wall_clock import wall_time
from unisono.replicated._log.interfaces import PairedReplica
from unisono.replicated._log.protocol.configuration import Authority
from unisono.replicated._log.protocol.pair import Right, Setup

POLL_SECONDS: Final = 1.0
SETTINGS_SECONDS: Final = 30.0
"""How long a reload may go unnoticed. The settings are always read before a vote counts."""


class PairMonitor:
    """Watches the authority of a ring of two nodes on behalf of one replica."""

    def __init__(self, instance: Path | None, driver: PairedReplica) -> None:
        self._instance = instance
        self._driver = driver
        self._pair = driver.pair
        self._now = asyncio.get_running_loop().time
        self._quorum = QuorumWatch(None if instance is None else str(instance), self._on_quorum)
        self._settings = PairSettings()
        self._read_at = -inf
        self._error = ""
        self._vote = 0, inf
        """The ring in which this node has quorum alone, and since when."""
        self._contact: tuple[Right | None, float] = None, inf
        """The replica's right, and the last time at which its peer was certainly running."""
        self._is_probing = False

    async def run(self) -> None:
        """Watch until cancelled."""
        await self._poll()
        while not self._settings.authority:
            await asyncio.sleep(POLL_SECONDS)
            await self._poll()
        history = make_sources(
            pacemaker=os.geteuid() == 0, is_system_ring=self._instance is None, needs_power_off=True
        )
        sources = FencingRecord(self._instance), *history
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._quorum.run())
            tasks.create_task(self._watch_source_checks())
            for source in sources:
                tasks.create_task(self._watch_fencing(source))
            while True:
                remaining = self._vote[1] + self._settings.hold_seconds - self._now()
                await asyncio.sleep(remaining if 0 < remaining < POLL_SECONDS else POLL_SECONDS)
                await self._poll()
                self._probe_peer()

    async def _poll(self) -> None:
        ring, since = self._vote
        has_won = self._pair.may_win_vote and self._now() >= since + self._settings.hold_seconds
        try:
            if has_won or self._now() >= self._read_at + SETTINGS_SECONDS:
                self._settings = await asyncio.to_thread(read_pair_settings, self._instance)
                self._read_at = self._now()
            setup = Setup(self._settings.authority)
            if setup.authority is Authority.DEVICE:
                connections = await asyncio.to_thread(self._find_connections)
                setup = Setup(setup.authority, connections)
        except (UnisonoError, OSError, RuntimeError) as error:  # RuntimeError: no thread can start
            if self._error != str(error):
                LOG.info("Cannot read the quorum settings of the two nodes: %s", error)
            self._error = str(error)
            return
        if has_won or setup != self._pair.setup:
            self._pair.setup = setup
            if has_won:
                self._pair.on_vote(ring)
            self._driver.on_pair_changed()

    def _find_connections(self) -> frozenset[int]:
        """Count a new connection only after a vote, since the server ignores it until then."""
        known, found = self._pair.setup.connections, list_connections(self._settings.device_port)
        return found if found <= known or is_device_voting(self._instance) else found & known

    def _on_quorum(self) -> None:
        latest = self._quorum.latest
        if latest is None:
            self._pair.on_quorum_unknown()
            self._read_at = -inf  # the daemon may restart with other settings
        else:
            self._pair.on_quorum(latest.ring_seq, len(latest.nodes), is_quorate=latest.quorate)
        if latest is None or not latest.quorate or len(latest.nodes) != 1:
            self._vote = 0, inf
        elif self._vote[0] != latest.ring_seq:
            self._vote = latest.ring_seq, self._now()
        self._driver.on_pair_changed()

    def _probe_peer(self) -> None:
        """Date the peer's last answer, since a fencing can be reported after it has rebooted."""
        right, began = self._pair.right, self._now()
        if right is not self._contact[0]:
            self._contact = right, began

        def on_answer(_unknown: object) -> None:
            self._is_probing = False
            if right is self._contact[0]:
                self._contact = right, began

        if self._pair.relies_on(Authority.FENCING) and not self._is_probing:
            self._is_probing = True
            with suppress(UnisonoError):  # the replica has stopped
                self._driver.read(on_answer)

    async def _watch_source_checks(self) -> None:
        query = FencingQuery(FencingRecord(self._instance, SOURCE_CHECKED))
        while True:
            if self._settings.authority is Authority.FENCING:
                age = wall_time() / SECOND - await query.find_last(self._settings)
                self._pair.lacks_source = age > 2 * SOURCE_CHECK_SECONDS
            await asyncio.sleep(POLL_SECONDS)

    async def _watch_fencing(self, source: Source) -> None:
        query = FencingQuery(source)
        while True:
            await asyncio.sleep(POLL_SECONDS)
            if self._pair.awaits(Authority.FENCING):
                fenced_at = await query.find_last(self._settings)
                if fenced_at and not fenced_at % 1:
                    fenced_at += 1  # the peer may have answered earlier in the same whole second
                right, alive_at = self._contact
                if right and wall_time() / SECOND - fenced_at < self._now() - alive_at:
                    self._pair.on_fenced(right)
                    self._driver.on_pair_changed()
