"""What a node knows about a ring of two: its configuration, and whether the peer was fenced."""

import asyncio
import logging
import os
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from unisono._base.errors import UsageError
from unisono._base.ids import Nanos
from unisono._base.limits import MIB
from unisono._os.linux.files import write_atomically
from unisono._os.process_identity import boot_id
from unisono._os.trusted_path import Role, check_path
from unisono.engine.client.cmap_client import CmapClient
from unisono.engine.client.quorum_watch import QuorumWatch
from unisono.engine.client.service import Service, await_verdict
from unisono.engine.wire.ipc import votequorum
from unisono.replication.protocol.configuration import Authority
from unisono.replication.takeover.evidence import NEVER, Evidence, Ledger
from unisono.replication.takeover.source_watch import Ledgers, loop_time
from unisono.replication.takeover.sources import Host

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
NOT_BY_FENCING: Final = {
    Authority.NONE: "this is not a ring of two nodes with quorum.two_node",
    Authority.DEVICE: "the quorum device decides which node continues, and may have chosen the "
    "other before it failed. If its data is lost, use `unisono admin force-new-cluster`",
}
"""Why a confirmation means nothing to the replicas."""
_TCP_ESTABLISHED: Final = "01"
_RECORD_BYTES_MAX: Final = MIB
QUERY_SECONDS_MAX: Final = 10.0


class PairSettings(NamedTuple):
    """The part of the ring's configuration that decides which of two nodes continues."""

    authority: Authority = Authority.NONE
    peer: Host = Host(0)
    device_port: int = 0
    hold_seconds: float = 0.0


def read_pair_settings(instance: Path | None) -> PairSettings:
    """Read the local daemon's settings. The call blocks, and raises UnisonoError if it fails."""
    with CmapClient(None if instance is None else str(instance)) as cmap:
        entries = {key.rpartition(".")[0] for key in cmap.keys("nodelist.node.")}
        me = cmap.number("runtime.votequorum.this_node_id")
        if me is None or (len(entries) or _read_number(cmap, "quorum.expected_votes", 0)) != 2:
            return PairSettings()
        local = f"nodelist.node.{cmap.number('nodelist.local_node_pos')}"
        others = (each for each in entries - {local} if cmap.number(f"{each}.nodeid") != me)
        peer = min(others, default="nodelist.node.0")
        return PairSettings(
            _choose_authority(cmap, entries),
            Host(_read_number(cmap, f"{peer}.nodeid", 0), cmap.text(f"{peer}.name") or ""),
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
    with Service("votequorum", None if instance is None else str(instance)) as service:
        request = votequorum.encode_getinfo(0)
        info = await_verdict(lambda: service.query(request, votequorum.decode_getinfo_reply))
    return info is not None and bool(info.flags & votequorum.InfoFlag.QDEVICE_CAST_VOTE)


class FencingReport(msgspec.Struct):
    """What root knows about the fencing of the peer. Times are those of the monotonic clock."""

    written_at: Nanos = NEVER
    ledgers: Ledgers = {}
    problems: dict[str, str] = {}
    """The result of each source's latest test: a reason, or ""."""
    ring: int = 0
    ring_since: Nanos = NEVER
    """A time by which that ring had formed, and so the peer had booted if it is in that ring."""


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
        except msgspec.DecodeError as reason:
            raise OSError(f"{self._path} is invalid: {reason}") from None
        finally:
            os.close(descriptor)


async def prepare_confirmation(instance: Path | None, peer: Host) -> FencingReport:
    """Return the report that the peer is off now; raise UsageError if it is on the ring."""
    now, changed = loop_time(), asyncio.Event()
    watch = QuorumWatch(None if instance is None else str(instance), changed.set)
    task = asyncio.create_task(watch.run())
    with suppress(TimeoutError):
        await asyncio.wait_for(changed.wait(), QUERY_SECONDS_MAX)
    task.cancel()
    if watch.latest is None:
        raise UsageError("the daemon has not reported its ring: try again")
    if len(watch.latest.nodes) != 1:
        raise UsageError(f"{peer.name} is still on the ring")
    return FencingReport(now, {peer.node: {"root": Ledger(evidence=Evidence(now, now))}})
