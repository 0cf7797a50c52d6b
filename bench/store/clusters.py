"""Clusters of embedded members and of etcd, with their data on disk."""

import http.client
import json
import sys
import tempfile
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from bench.engine.cluster import (
    LIFETIME_SECONDS,
    POLL_SECONDS,
    START_SECONDS_MAX,
    ClusterError,
    FaultyCluster,
)
from bench.jobs import sleep
from bench.results import ROOT
from tests.rigs.namespaces.conf import AUTHKEY
from tests.rigs.namespaces.network import Network, inside
from unisono.store.embedded.peer_table import Peer, node_id_of

LOAD: Final = (sys.executable, Path(__file__).with_name("failover_load.py"))
MEMBER_PORT: Final = 17400
ETCD_CLIENT_PORT: Final = 2379
ETCD_PEER_PORT: Final = 2380


class _Store(FaultyCluster):
    """A cluster with a temporary data directory below `parent`."""

    def __init__(self, count: int, parent: Path) -> None:
        super().__init__(Network(count), {})
        self._stack.callback(self.network.close)
        self._data = Path(self._stack.enter_context(tempfile.TemporaryDirectory(dir=parent)))

    def _endpoint(self, n: int, port: int) -> str:
        return f"{Network.addresses(n)[0]}:{port}"


class Members(_Store):
    """Embedded members that share a replicated dictionary."""

    def start(self, loads: Mapping[int, str], seconds: float = LIFETIME_SECONDS) -> None:
        """Start all members, and wait until those in `loads` have committed a write.

        Args:
            loads: The members that write and are observed, each with "paced" or "flood".
            seconds: The time after which the members exit.
        """
        key = self._data / "key"
        key.touch(0o600)
        key.write_bytes(AUTHKEY)
        peers = [self._endpoint(n, MEMBER_PORT) for n in self.nodes]
        script = Path(__file__).with_name("failover_load.py")
        load = "env", f"PYTHONPATH={ROOT / 'src'}", sys.executable, script
        for n in self.nodes:
            argv = [*load, "member", seconds, loads.get(n, "idle"), self._data, n, *peers]
            self.servers[n] = self.observe(n, *argv) if n in loads else self.spawn(n, "idle", *argv)
        self.require("the first write", lambda seen: seen.commits)

    def _node_id(self, n: int) -> int:
        return node_id_of(Peer(Network.addresses(n)[0], MEMBER_PORT))


class Etcd(_Store):
    """etcd members with default settings."""

    def start(self, program: Path) -> int:
        """Start all members and return the leader."""
        peers = {n: f"http://{self._endpoint(n, ETCD_PEER_PORT)}" for n in self.nodes}
        client = f"http://127.0.0.1:{ETCD_CLIENT_PORT}"
        for n, peer in peers.items():
            options = {
                "name": f"m{n}",
                "data-dir": self._data / str(n),
                "listen-client-urls": client,
                "advertise-client-urls": client,
                "listen-peer-urls": peer,
                "initial-advertise-peer-urls": peer,
                "initial-cluster": ",".join(f"m{other}={url}" for other, url in peers.items()),
            }
            arguments = [f"--{name}={value}" for name, value in options.items()]
            self.servers[n] = self.spawn(n, "etcd", program, *arguments)
        deadline = time.monotonic() + START_SECONDS_MAX
        while (leader := self.leader(self.nodes)) is None:
            if time.monotonic() > deadline:
                raise ClusterError(f"etcd elected no leader within {START_SECONDS_MAX} s")
            sleep(2 * POLL_SECONDS)
        return leader

    def start_client(self, n: int) -> None:
        """Start writing to the member on host `n`, and wait for the first success."""
        self.observe(n, *LOAD, "etcd", LIFETIME_SECONDS, ETCD_CLIENT_PORT)
        self.require("the first write", lambda seen: seen.commits)

    def leader(self, nodes: Iterable[int]) -> int | None:
        """Return the leader, or None unless all `nodes` respond and agree on one of them."""
        try:
            statuses = {n: self._status(n) for n in nodes}
        except (OSError, ValueError, http.client.HTTPException):
            return None
        leaders = {leader for _, leader in statuses.values()}
        return next((n for n, (member, _) in statuses.items() if leaders == {member}), None)

    def _status(self, n: int) -> tuple[str, str]:
        """Return the IDs of the member on host `n` and of its leader."""
        connection = http.client.HTTPConnection("127.0.0.1", ETCD_CLIENT_PORT, timeout=2)
        try:
            with inside(self.network.host(n).pid):
                connection.connect()
            connection.request("POST", "/v3/maintenance/status", b"{}")
            status = json.load(connection.getresponse())
        finally:
            connection.close()
        return status.get("header", {}).get("member_id", "unknown"), status.get("leader", "")
