"""What a node knows about a ring of two: its configuration, and whether the peer was fenced.

`PairMonitor` reports the quorum device's vote, or the fencing of the peer, to one of two replicas,
and `unisono.replication.protocol.pair` decides what follows. Only root can ask the sources of
fencing, so it passes their evidence to the replicas in a `ReportFile`.

The daemon is asked through libqb, so that the same code works with Corosync.
"""

import asyncio
import logging
import os
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from unisono._base.errors import UnisonoError, UsageError
from unisono._base.ids import SECOND, Nanos
from unisono._base.limits import MIB
from unisono._os.linux.files import write_atomically
from unisono._os.process_identity import boot_id
from unisono._os.trusted_path import Role, check_path
from unisono.engine.client.cmap_client import CmapClient
from unisono.engine.client.quorum_watch import QuorumWatch
from unisono.engine.client.service import Service, await_verdict
from unisono.engine.wire.ipc import votequorum
from unisono.replication.interfaces import PairedReplica
from unisono.replication.protocol.configuration import Authority
from unisono.replication.protocol.pair import Right, Setup
from unisono.replication.takeover.evidence import NEVER, Evidence, Ledger
from unisono.replication.takeover.sources import Ledgers, WatchedHost, loop_time

LOG: Final = logging.getLogger("unisono")
PAIR_RUN_DIR: Final = Path("/run/unisono-pair")
WATCHED: Final = "peer-watched"
"""The name of the report that `unisono admin pair watch` keeps up to date."""
CONFIRMED: Final = "peer-confirmed"
"""The name of the report that `unisono fence confirm` writes."""
QNETD_PORT: Final = 5403
DEVICE_TIMEOUT_MS: Final = 10_000
HOLD_SHARE: Final = 0.3
"""The part of the device's timeout for which a vote must stand before a replica acts on it.

With lms, the server may refuse the loser up to 0.2 timeouts after it has answered the winner.
"""
POLL_SECONDS: Final = 1.0
SETTINGS_SECONDS: Final = 30.0
"""How long a reload may go unnoticed. The settings are always read before a vote counts."""
QUERY_SECONDS_MAX: Final = 10.0
REPORT_AGE_NS_MAX: Final = 6 * SECOND
"""The age of its report at which `unisono admin pair watch` is presumed dead."""
NOT_BY_FENCING: Final = {
    Authority.NONE: "this is not a ring of two nodes with quorum.two_node",
    Authority.DEVICE: "the quorum device decides which node continues, and may have chosen the "
    "other before it failed. If its data is lost, use `unisono admin force-new-cluster`",
}
"""Why a confirmation means nothing to the replicas."""
_TCP_ESTABLISHED: Final = "01"
_RECORD_BYTES_MAX: Final = MIB


class PairSettings(NamedTuple):
    """The part of the ring's configuration that decides which of two nodes continues."""

    authority: Authority = Authority.NONE
    peer: WatchedHost = WatchedHost(0)
    device_port: int = 0
    hold_seconds: float = 0.0


class FencingReport(msgspec.Struct):
    """What root knows about the fencing of the peer. Times are those of the monotonic clock."""

    written_at: Nanos = NEVER
    ledgers: Ledgers = {}
    problems: dict[str, str] = {}
    """The result of each source's latest test: a reason, or ""."""
    ring: int = 0
    ring_since: Nanos = NEVER
    """A time by which that ring had formed, and so the peer had booted if it is in that ring."""


class PairMonitor:
    """Watches the authority of a ring of two nodes on behalf of one replica."""

    def __init__(self, instance: Path | None, driver: PairedReplica) -> None:
        self._instance = instance
        self._driver = driver
        self._pair = driver.pair
        self._now = asyncio.get_running_loop().time
        self._quorum = QuorumWatch(instance, self._on_quorum)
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


def read_pair_settings(instance: Path | None) -> PairSettings:
    """Read the local daemon's settings. The call blocks, and raises UnisonoError if it fails."""
    with CmapClient(instance) as cmap:
        entries = {key.rpartition(".")[0] for key in cmap.keys("nodelist.node.")}
        me = cmap.number("runtime.votequorum.this_node_id")
        if me is None or (len(entries) or _read_number(cmap, "quorum.expected_votes", 0)) != 2:
            return PairSettings()
        local = f"nodelist.node.{cmap.number('nodelist.local_node_pos')}"
        others = (each for each in entries - {local} if cmap.number(f"{each}.nodeid") != me)
        peer = min(others, default="nodelist.node.0")
        return PairSettings(
            _choose_authority(cmap, entries),
            WatchedHost(_read_number(cmap, f"{peer}.nodeid", 0), cmap.text(f"{peer}.name") or ""),
            _read_number(cmap, "quorum.device.net.port", QNETD_PORT),
            _read_number(cmap, "quorum.device.timeout", DEVICE_TIMEOUT_MS) * HOLD_SHARE / 1_000,
        )


def _read_number(cmap: CmapClient, key: str, default: int) -> int:
    """Return a number, which Corosync keeps as text if the key is meant for another program."""
    text = str(cmap.find(key))
    return int(text) if text.isdecimal() else default


def _choose_authority(cmap: CmapClient, entries: set[str]) -> Authority:
    """Trust a device only if a lone node has quorum exactly while the server prefers it."""
    if _read_number(cmap, "quorum.two_node", 0):
        return Authority.FENCING
    if not (model := cmap.text("quorum.device.model")):
        return Authority.NONE
    algorithm = cmap.text("quorum.device.net.algorithm") or "ffsplit"
    # With wait_for_all, lms keeps voting for a node that has lost the server.
    is_exclusive = algorithm == "ffsplit" or (
        algorithm == "lms" and not _read_number(cmap, "quorum.wait_for_all", 0)
    )
    is_even = all(_read_number(cmap, f"{each}.quorum_votes", 1) == 1 for each in entries)
    return Authority.DEVICE if model == "net" and is_exclusive and is_even else Authority.FENCING


def list_connections(port: int) -> frozenset[int]:
    """Return the inodes of the TCP connections from this network namespace to `port`.

    If root has any, as corosync-qdevice normally does, only those count. Any user could otherwise
    prevent a takeover by connecting to that port.
    """
    suffix, owners = f":{port:04X}", {}
    for table in filter(Path.exists, map(Path, ("/proc/self/net/tcp", "/proc/self/net/tcp6"))):
        with table.open() as lines:
            for fields in (line.split() for line in lines if suffix in line):
                if fields[2].endswith(suffix) and fields[3] == _TCP_ESTABLISHED:
                    owners[int(fields[9])] = int(fields[7])
    return frozenset(inode for inode, uid in owners.items() if uid == 0) or frozenset(owners)


def is_device_voting(instance: Path | None) -> bool:
    """Return True if the device casts its vote for this node. The call blocks."""
    with Service("votequorum", instance) as service:
        request = votequorum.encode_getinfo(0)
        info = await_verdict(lambda: service.query(request, votequorum.decode_getinfo_reply))
    return info is not None and bool(info.flags & votequorum.InfoFlag.QDEVICE_CAST_VOTE)


class ReportFile:
    """A file through which root passes a report to unprivileged replicas."""

    def __init__(self, instance: Path | None, name: str) -> None:
        self._path = (instance or PAIR_RUN_DIR) / name
        self._boot = boot_id().hex().encode()

    def write(self, report: FencingReport) -> None:
        """Replace the report. The call blocks, and raises OSError if it fails."""
        if not self._path.parent.is_dir():
            self._path.parent.mkdir(0o755, exist_ok=True)
            self._path.parent.chmod(0o755)  # whatever the umask
        data = self._boot + b"\n" + msgspec.json.encode(report)
        write_atomically(self._path, data, mode=0o644, sync=False)

    def read(self) -> FencingReport:
        """Return the report of this boot, or an empty one. Raises OSError if it is untrusted."""
        try:
            check_path(self._path, Role.FILE)
            descriptor = os.open(self._path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        except FileNotFoundError:
            return FencingReport()
        try:
            boot, _, data = os.read(descriptor, _RECORD_BYTES_MAX).partition(b"\n")
            is_current = boot == self._boot
            return msgspec.json.decode(data, type=FencingReport) if is_current else FencingReport()
        except (msgspec.DecodeError, UnicodeError) as reason:
            raise OSError(f"{self._path} is invalid: {reason}") from None
        finally:
            os.close(descriptor)


async def prepare_confirmation(instance: Path | None, peer: WatchedHost) -> FencingReport:
    """Return the report that the peer is off now; raise UsageError if it is on the ring."""
    now, changed = loop_time(), asyncio.Event()
    watch = QuorumWatch(instance, changed.set)
    task = asyncio.create_task(watch.run())
    with suppress(TimeoutError):
        await asyncio.wait_for(changed.wait(), QUERY_SECONDS_MAX)
    task.cancel()
    if watch.latest is None:
        raise UsageError("the daemon has not reported its ring: try again")
    if len(watch.latest.nodes) != 1:
        raise UsageError(f"{peer.name} is still on the ring")
    return FencingReport(now, {peer.node: {"root": Ledger(evidence=Evidence(now, now))}})
