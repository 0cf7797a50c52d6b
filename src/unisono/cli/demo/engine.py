"""`unisono dev demo engine`: ordered messages keep three replicas equal while one is killed.

Each node runs the program in `replica`. The demo compares their lists with each other, and with
the messages that the senders saw confirmed.
"""

import json
import re
import signal
import sys
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from unisono.cli.demo.local_cluster import PORT, ChildProcess, free_network, make_key, stop_all
from unisono.cli.demo.replica import Report
from unisono.cli.demo.scenario import PROGRESS_MIN, Scenario

PROGRAM: Final = (sys.executable, "-Pm", "unisono.cli.demo.replica")


class Node(ChildProcess):
    """The process of one node."""

    def __init__(self, key_file: Path, number: int, peers: Sequence[str]) -> None:
        self._file = key_file.with_name(f"node{number}.json")
        command: list[str | Path] = [*PROGRAM, self._file, key_file, peers[number - 1], *peers]
        super().__init__(f"node {number}", command, self._file.with_suffix(".log"))

    def kill(self) -> None:
        """Kill the process with SIGKILL, and discard its last report."""
        super().kill()
        self._file.unlink(missing_ok=True)

    def report(self) -> Report:
        """Return the node's state. Raises UnisonoError if it has exited unexpectedly."""
        self.check()
        return Report(*json.loads(self._file.read_text())) if self._file.exists() else Report()

    def confirmed(self) -> list[str]:
        """Return the node's own messages that the cluster has confirmed, even before a restart."""
        return re.findall(r"confirmed: (.*)\n", self.log.read_text())


def run(scenario: Scenario) -> None:
    """Run the demo."""
    network, key_file = free_network(3), make_key(scenario.directory, "engine.key")
    peers = [f"{network}{number}:{PORT}" for number in (1, 2, 3)]
    nodes = [Node(key_file, number, peers) for number in (1, 2, 3)]

    def describe() -> str:
        return "   ".join(
            f"{node.name}: {len(node.confirmed())} sent{'' if node.pid else ', down'}"
            for node in nodes
        )

    scenario.step("Start three nodes. Each sends messages, and keeps a list of all that arrive")
    scenario.start(*nodes)
    for node in nodes:
        node.wait_until(node.confirmed, "join the cluster")
    scenario.watch(describe)

    scenario.step("Kill node 3 (SIGKILL)")
    nodes[2].kill()
    _expect_progress(scenario, "nodes 1 and 2 notice it, and carry on", nodes[:2])
    scenario.watch(describe)

    scenario.step("Restart node 3, which has lost its list")
    nodes[2].start()
    _expect_progress(scenario, "node 3 rejoins, and all three send again", nodes)
    scenario.watch(describe)
    _compare(scenario, nodes)
    stop_all(nodes)


def _expect_progress(scenario: Scenario, claim: str, nodes: Sequence[Node]) -> None:
    """Check that exactly these nodes form the group, and that each gets new messages through."""
    goals = {node: len(node.confirmed()) + PROGRESS_MIN for node in nodes}
    scenario.eventually(
        claim,
        lambda: all(
            node.report().nodes == len(nodes) and len(node.confirmed()) >= goal
            for node, goal in goals.items()
        ),
    )


def _compare(scenario: Scenario, nodes: Sequence[Node]) -> None:
    reports: list[Report] = []

    def have_settled() -> bool:
        reports[:] = [node.report() for node in nodes]
        return all(not each.is_sending and each.applied == reports[0].applied for each in reports)

    for node in nodes:
        node.send_signal(signal.SIGUSR1)
    nodes[0].wait_until(have_settled, "finish together with the other nodes")
    messages = reports[0].messages
    scenario.check(
        f"all three lists hold the same {len(messages)} messages, in the same order",
        all(each.messages == messages for each in reports),
    )
    copies = Counter(messages)
    scenario.check(
        "no confirmed message is missing or duplicated",
        all(copies[message] == 1 for node in nodes for message in node.confirmed()),
    )
