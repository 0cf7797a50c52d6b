"""Members that serve clients in a simulated cluster."""

import asyncio
from pathlib import Path

import pytest

import unisono
from unisono.store.client.remote import channel
from unisono.store.server.gateway.server import Gateway
from unisono.testing import Cluster, Process


class Members:
    """One member per node. Node N serves `nodeN:7000`."""

    def __init__(self, cluster: Cluster, directory: Path | None = None) -> None:
        self.cluster = cluster
        self.voters = len(cluster.nodes)
        self.addresses = [f"node{node}:7000" for node in cluster.nodes]
        self.url = "tls://" + ",".join(self.addresses)
        self.processes: dict[int, Process] = {}
        self.nodes: dict[int, unisono.Cluster] = {}
        self.gateways: dict[int, Gateway] = {}
        self._directory = directory

    def start(self, *nodes: int) -> None:
        for node in nodes or self.cluster.nodes:
            self.processes[node] = self.cluster.spawn(node, self._run)

    def kill(self, *nodes: int) -> None:
        for node in nodes or self.cluster.nodes:
            self.processes.pop(node).kill()
            self.gateways.pop(node, None)

    def wipe(self) -> None:
        """Kill all members and delete their data."""
        self.kill()
        for disk in self.cluster._disks.values():
            disk.wipe()

    async def wait_until_synced(self) -> None:
        while sum(each.member.is_synced for each in self.gateways.values()) < len(self.processes):
            await asyncio.sleep(0.05)

    async def _run(self, process: Process) -> None:
        data_dir = self._directory and self._directory / str(process.node)
        node = process.member(reconnect=True, voters=self.voters, data_dir=data_dir)
        async with node, node.admin.serve("0.0.0.0:7000") as gateway:
            self.nodes[process.node], self.gateways[process.node] = node, gateway
            await asyncio.Event().wait()


@pytest.fixture
def in_listed_order(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make clients try their addresses in the order of the URL."""
    monkeypatch.setattr(channel, "random_bytes", bytes)
