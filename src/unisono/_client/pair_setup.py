"""What a node knows about a ring of two: its configuration, and whether the peer was fenced."""

import asyncio
import logging
import os
from pathlib import Path
from typing import Final, NamedTuple

from unisono._base.ids import SECOND
from unisono._base.wire.ipc import votequorum
from unisono._client.cmap_client import CmapClient
from unisono._client.service import Service, await_verdict
from unisono._linux.atomic_file import write_atomically
from unisono._linux.fencing_sources import Source
from unisono._os.trusted_path import Role, check_path
from unisono._os.wall_clock import wall_time
from unisono.replicated._log.protocol.configuration import Authority

LOG: Final = logging.getLogger("unisono")
PAIR_RUN_DIR: Final = Path("/run/unisono-pair")
QNETD_PORT: Final = 5403
DEVICE_TIMEOUT_MS: Final = 10_000
HOLD_SHARE: Final = 0.3
"""The part of the device's timeout for which a vote must stand before a replica acts on it.

With lms, the server may refuse the loser up to 0.2 timeouts after it has answered the winner.
"""
SOURCE_CHECK_SECONDS: Final = 60.0
"""How often a source of fencing is tried while the peer is present."""
SOURCE_CHECKED: Final = "source-checked"
"""The name of the record of when a source last answered."""
_TCP_ESTABLISHED: Final = "01"
_RECORD_BYTES_MAX: Final = 64


class PairSettings(NamedTuple):
    """The part of the ring's configuration that decides which of two nodes continues."""

    authority: Authority = Authority.NONE
    peer_name: str = ""
    peer_id: int = 0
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
            cmap.text(f"{peer}.name") or cmap.text(f"{peer}.ring0_addr") or "",
            _read_number(cmap, f"{peer}.nodeid", 0),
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


class FencingRecord:
    """A file through which `unisono admin pair` passes a time to unprivileged replicas."""

    def __init__(self, instance: Path | None, name: str = "peer-fenced") -> None:
        self._path = (instance or PAIR_RUN_DIR) / name
        self.name = str(self._path)

    def write(self, unix_time: float) -> None:
        """Replace the record. Raises OSError."""
        if not self._path.parent.is_dir():
            self._path.parent.mkdir(0o755, exist_ok=True)
            self._path.parent.chmod(0o755)  # whatever the umask
        write_atomically(self._path, b"%r\n" % unix_time, mode=0o644, sync=False)

    async def find_last(self, host: str, node: int) -> float | None:
        """Return the recorded time, if any. Raises OSError if the file cannot be trusted."""
        return await asyncio.to_thread(self._read)

    def _read(self) -> float | None:
        try:
            check_path(self._path, Role.FILE)
            descriptor = os.open(self._path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        except FileNotFoundError:
            return None
        try:
            return float(os.read(descriptor, _RECORD_BYTES_MAX))
        except ValueError:
            raise OSError("it does not hold a Unix time") from None
        finally:
            os.close(descriptor)


class FencingQuery:
    """Asks one source about the peer, and logs each new error."""

    def __init__(self, source: Source) -> None:
        self._source = source
        self._error = ""
        self._misdated: float | None = None

    @property
    def has_failed(self) -> bool:
        """Whether the last query failed."""
        return bool(self._error)

    async def find_last(self, settings: PairSettings) -> float:
        """Return the Unix time of the peer's last fencing, or 0 if none is known."""
        try:
            found = await self._source.find_last(settings.peer_name, settings.peer_id)
        except (OSError, RuntimeError) as error:  # RuntimeError: no thread can start
            if self._error != str(error):
                LOG.warning("Cannot read the fencing history from %s: %s", self._source.name, error)
            self._error = str(error)
            return 0
        self._error = ""
        if found and found > wall_time() / SECOND:
            self._misdated = found  # it must not start to count when the clock passes it
        return found if found and found != self._misdated else 0
