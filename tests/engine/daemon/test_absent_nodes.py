"""Tests of the warning about configured nodes that have never joined."""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from tests.engine.daemon.conftest import Ring
from unisono._base.ids import NodeId
from unisono._base.log_events import Log, LogEvent
from unisono.engine.daemon.nodelist_check import (
    ABSENCE_TIMEOUT_SECONDS,
    POLL_INTERVAL_SECONDS,
    AbsentNodes,
)


class Harness:
    """An `AbsentNodes` instance that the test polls by hand."""

    def __init__(self, ring: Ring) -> None:
        self.settings = ring.settings(1)
        self.members = {1}
        self.log_events: list[Log] = []
        self.monitor = AbsentNodes(
            lambda: self.settings,
            lambda: [NodeId(node_id) for node_id in self.members],
            on_log=self.log_events.append,
            loop=asyncio.get_running_loop(),
        )

    def poll(self, seconds: int) -> list[str]:
        """Simulate `seconds` of polling and return the messages logged."""
        self.log_events.clear()
        for _ in range(seconds // POLL_INTERVAL_SECONDS):
            self.monitor.poll()
        return [entry.text for entry in self.log_events]


async def test_absent_nodes_are_reported_once_with_their_addresses(ring: Ring) -> None:
    harness = Harness(ring)
    assert harness.poll(ABSENCE_TIMEOUT_SECONDS) == []
    [line] = harness.poll(POLL_INTERVAL_SECONDS)
    port = ring.settings(1).transport.port
    addresses = [node.addresses[0] for node in ring.settings(1).nodes]
    assert line.startswith(
        f"Not reachable for 30 s: node 2 ({addresses[1]}:{port}), node 3 ({addresses[2]}:{port}). "
        "If unisonod is running there, compare transport, ringN_addr, nodeid and mcastport"
    )
    assert harness.poll(1000) == []


async def test_former_member_is_not_reported(ring: Ring) -> None:
    harness = Harness(ring)
    harness.members = {1, 2, 3}
    assert harness.poll(10) == []
    harness.members = {1}
    assert harness.poll(1000) == []


async def test_newly_configured_node_gets_the_full_timeout(
    ring: Ring,
) -> None:
    harness = Harness(ring)
    three = harness.settings
    harness.settings = replace(three, nodes=three.nodes[:2])
    assert "node 2 " in harness.poll(1000)[0]
    harness.settings = three
    assert harness.poll(ABSENCE_TIMEOUT_SECONDS) == []
    assert "s: node 3 (" in harness.poll(POLL_INTERVAL_SECONDS)[0]


async def test_daemon_reports_absent_nodes(ring: Ring) -> None:
    ring.start(1)
    await ring.until_agreed(1)
    monitor = ring.nodes[1]._absent_nodes
    for _ in range(ABSENCE_TIMEOUT_SECONDS // POLL_INTERVAL_SECONDS):
        monitor.poll()
    assert len(ring.nodes[1].texts(LogEvent.NODE_ABSENT)) == 1


@pytest.mark.long
async def test_swapped_addresses_are_each_reported_once(ring: Ring, tmp_path: Path) -> None:
    ring.start(1, 2)
    first, second, third = ring.settings(3).nodes
    exchanged = (
        replace(first, addresses=second.addresses),
        replace(second, addresses=first.addresses),
        third,
    )
    file = tmp_path / "log"
    logging = replace(ring.settings(3).logging, to_logfile=True, logfile=str(file))
    node = ring.make(3, nodes=exchanged, logging=logging)
    node.start()
    await node.until(lambda: node.counters.counts[LogEvent.SOURCE_DIFFERS] > 4)
    node._log.flush()
    lines = [
        line for line in file.read_text().splitlines() if "is sending from the address" in line
    ]
    assert len(lines) == 2
