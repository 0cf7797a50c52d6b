"""Reports the quorum device's vote, or the fencing of the peer, to one of two replicas.

`unisono.replication.protocol.pair` decides what follows. The daemon is asked through libqb, so
that the same code works with Corosync.
"""

import asyncio
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final

from unisono._base.errors import UnisonoError
from unisono._base.ids import SECOND, Nanos
from unisono.engine.client.quorum_watch import QuorumWatch
from unisono.replication.interfaces import PairedReplica
from unisono.replication.protocol.configuration import Authority
from unisono.replication.protocol.pair import Right, Setup
from unisono.replication.takeover.evidence import NEVER
from unisono.replication.takeover.pair_setup import (
    CONFIRMED,
    LOG,
    WATCHED,
    FencingReport,
    PairSettings,
    ReportFile,
    is_device_voting,
    list_connections,
    read_pair_settings,
)
from unisono.replication.takeover.source_watch import loop_time

POLL_SECONDS: Final = 1.0
SETTINGS_SECONDS: Final = 30.0
"""How long a reload may go unnoticed. The settings are always read before a vote counts."""
REPORT_AGE_NS_MAX: Final = 6 * SECOND
"""The age of its report at which `unisono admin pair watch` is presumed dead."""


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
        self._contact: tuple[Right | None, Nanos] = None, NEVER
        """The replica's right, and the last time at which its peer was certainly running."""
        self._birth = b"", NEVER
        """The peer's incarnation, and a time by which its host had booted."""
        self._is_probing = False

    async def run(self) -> None:
        """Watch until cancelled."""
        await self._poll()
        while not self._settings.authority:
            await asyncio.sleep(POLL_SECONDS)
            await self._poll()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._quorum.run())
            tasks.create_task(self._watch_fencing())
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
        """Date the peer's incarnation and its last answer, with which a fencing is compared."""
        right, began = self._pair.right, loop_time()
        if right is not self._contact[0]:
            self._contact = right, began
        if right and right.incarnation != self._birth[0]:
            self._birth = right.incarnation, began

        def on_answer(_unknown: object) -> None:
            self._is_probing = False
            if right is self._contact[0]:
                self._contact = right, began

        if self._pair.relies_on(Authority.FENCING) and not self._is_probing:
            self._is_probing = True
            with suppress(UnisonoError):  # the replica has stopped
                self._driver.read(on_answer)

    async def _watch_fencing(self) -> None:
        while True:
            if self._settings.authority is Authority.FENCING:
                for name in (WATCHED, CONFIRMED):
                    try:
                        report = await asyncio.to_thread(ReportFile(self._instance, name).read)
                    except (OSError, RuntimeError) as error:  # RuntimeError: no thread can start
                        self._pair.source_problem = f"a report of fencing cannot be read: {error}"
                        continue
                    self._on_report(report)
                    if name == WATCHED:
                        self._pair.source_problem = self._find_problem(report)
            await asyncio.sleep(POLL_SECONDS)

    def _on_report(self, report: FencingReport) -> None:
        (right, alive_at), (incarnation, born_at) = self._contact, self._birth
        if right is None:
            return
        if report.ring == right.ring and report.ring_since != NEVER:
            born_at = min(born_at, report.ring_since)
            self._birth = incarnation, born_at
        ledgers = report.ledgers.get(self._settings.peer.node, {}).values()
        is_fenced = any(each.evidence.ends(born_at, alive_at) for each in ledgers)
        if is_fenced and self._pair.awaits(Authority.FENCING):
            self._pair.on_fenced(right)
            self._driver.on_pair_changed()

    def _find_problem(self, report: FencingReport) -> str:
        """Return why no source would report the peer's fencing now, or "" if one would."""
        if report.written_at == NEVER or loop_time() > report.written_at + REPORT_AGE_NS_MAX:
            return "unisono-pair is not running, or has neither Pacemaker nor a fence agent to ask"
        for name, ledger in report.ledgers.get(self._settings.peer.node, {}).items():
            if report.problems.get(name) == "" and ledger.read_at > self._birth[1]:
                return ""
        problems = "; ".join(filter(None, report.problems.values()))
        return problems or "unisono-pair has yet to test its sources"
