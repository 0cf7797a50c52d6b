"""Nodes that were never met: one line says which, where, and what to compare."""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from tests.engine.daemon.conftest import Ring
from unisono._base.ids import NodeId
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._engine.daemon.absent_nodes import LOOK_SECONDS, PATIENCE_SECONDS, AbsentNodes


class Watched:
    """A watch whose looks a test makes itself."""

    def __init__(self, ring: Ring) -> None:
        self.settings = ring.settings(1)
        self.members = {1}
        self.log_events: list[Log] = []
        self.watch = AbsentNodes(
            lambda: self.settings,
            lambda: [NodeId(one) for one in self.members],
            on_log=self.log_events.append,
            loop=asyncio.get_running_loop(),
        )

    def look(self, seconds: int) -> list[str]:
        """What is said when so many more seconds have gone by."""
        self.log_events.clear()
        for _ in range(seconds // LOOK_SECONDS):
            self.watch.look()
        return [marked.text for marked in self.log_events]


async def test_nodes_when_never_met_then_named_once_with_address_and_port(ring: Ring) -> None:
    watched = Watched(ring)
    assert watched.look(PATIENCE_SECONDS) == []
    [line] = watched.look(LOOK_SECONDS)
    port = ring.settings(1).transport.port
    addresses = [node.addresses[0] for node in ring.settings(1).nodes]
    assert line.startswith(
        f"Not reached for 30 s: node 2 ({addresses[1]}:{port}), node 3 ({addresses[2]}:{port}). "
        "If unisonod runs there, compare transport, ringN_addr, nodeid and mcastport"
    )
    assert watched.look(1000) == []


async def test_node_when_it_was_a_member_then_its_absence_is_no_news(ring: Ring) -> None:
    watched = Watched(ring)
    watched.members = {1, 2, 3}
    assert watched.look(10) == []
    watched.members = {1}
    assert watched.look(1000) == []


async def test_node_when_it_is_new_in_the_list_then_it_has_as_long_as_the_others(
    ring: Ring,
) -> None:
    watched = Watched(ring)
    three = watched.settings
    watched.settings = replace(three, nodes=three.nodes[:2])
    assert "node 2 " in watched.look(1000)[0]
    watched.settings = three
    assert watched.look(PATIENCE_SECONDS) == []
    assert "s: node 3 (" in watched.look(LOOK_SECONDS)[0]


async def test_daemon_when_it_runs_then_it_looks(ring: Ring) -> None:
    ring.start(1)
    await ring.until_agreed(1)
    watch = ring.nodes[1]._absence
    for _ in range(PATIENCE_SECONDS // LOOK_SECONDS):
        watch.look()
    assert len(ring.nodes[1].texts(LogEvent.NODE_ABSENT)) == 1


@pytest.mark.long
async def test_addresses_when_exchanged_in_one_file_then_each_is_named_once(
    ring: Ring, tmp_path: Path
) -> None:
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
    lines = [line for line in file.read_text().splitlines() if "sends from the address" in line]
    assert len(lines) == 2
