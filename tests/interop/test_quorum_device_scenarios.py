"""Run corosync-qdevice with Corosync and with our daemon, and compare `corosync-quorumtool -s`."""

import signal
import time
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

import pytest

from tests.interop.device_lab import SYNC_TIMEOUT_MS, DeviceLab
from tests.interop.votequorum_client import Program

pytestmark = pytest.mark.slow

SETTLED_S: Final = SYNC_TIMEOUT_MS / 1000 + 2
"""After so long without a change nothing is on its way any more."""
STEP_S_MAX: Final = 60.0
Steps = Iterator[str]


class Scenario(NamedTuple):
    """What is done to `nodes` nodes; each step yields its description when it is done."""

    steps: Callable[[DeviceLab], Steps]
    nodes: int = 2
    algorithm: str = "ffsplit"
    heuristics: bool = False
    tls: bool = False
    starts_device: bool = True


def nodes_die(lab: DeviceLab) -> Steps:
    """The device's vote keeps the last node quorate, whichever it is."""
    lab.kill(2)
    yield "node 2 dies"
    lab.start(2, client=False)
    yield "node 2 is back, without its device"
    lab.restart_device(2)
    yield "with its device"
    lab.kill(1)
    yield "node 1 dies"


def split(lab: DeviceLab) -> Steps:
    lab.split([1], [2])
    yield "the nodes do not hear each other"
    lab.split([1, 2])
    yield "they do again"


def arbiter_dies(lab: DeviceLab) -> Steps:
    lab.end_program(lab.arbiter_host)
    yield "corosync-qnetd dies"
    lab.kill(2)
    yield "and node 2"
    lab.start_program(lab.arbiter_host)
    yield "corosync-qnetd is back"


def arbiter_unheard(lab: DeviceLab) -> Steps:
    lab.cut(1, [lab.arbiter_host])
    yield "node 1 does not hear corosync-qnetd"
    lab.cut(1, [lab.arbiter_host, 2])
    lab.cut(2, [1])
    yield "nor does it hear node 2"
    lab.split([1, 2])
    yield "all hear each other"


def device_stalls(lab: DeviceLab) -> Steps:
    lab.programs[1].send_signal(signal.SIGSTOP)
    yield "the device of node 1 stops (SIGSTOP)"
    lab.kill(2)
    yield "node 2 dies"
    lab.programs[1].send_signal(signal.SIGCONT)
    yield "the device of node 1 goes on"


def device_stalls_in_change(lab: DeviceLab) -> Steps:
    lab.programs[1].send_signal(signal.SIGSTOP)
    status = lab.stop(3)
    yield f"the device of node 1 stops, and node 3 leaves at once, with status {status}"
    lab.programs[1].send_signal(signal.SIGCONT)
    yield "the device of node 1 goes on"


def device_vanishes(lab: DeviceLab) -> Steps:
    lab.end_program(1)
    yield "the device of node 1 is killed"
    lab.start_program(1)
    yield "it is started again"
    status = lab.end_program(1, signal.SIGTERM)
    yield f"the device of node 1 ends in good order: {status}"
    lab.kill(2)
    yield "node 2 dies"
    lab.start_program(1)
    yield "the device of node 1 is started again"


def device_lies(lab: DeviceLab) -> Steps:
    """A program of our own in place of corosync-qdevice; the numbers are answers of the library."""
    device = Program(lab, 1)
    try:
        device.do("track")
        device.do("events")
        answers = [device.do("register", "Liar"), device.do("poll", "Liar", 1)]
        answers += [device.do("poll", "Liar", 1, 3), device.do("poll", "Other", 1)]
        yield f"a device votes, then with the id of another ring: {answers}"
        answers = [device.do("poll", "Liar", 1), device.do("master", "Liar", 1)]
        lab.kill(2)
        yield f"it votes, says that it decides, and node 2 dies: {answers}"
        device.do("events")
        answers = [device.do("unregister", "Liar"), device.do("unregister", "Liar")]
        yield f"it is gone: {answers}"
    finally:
        device.process.kill()
        device.process.communicate()


def daemon_dies(lab: DeviceLab) -> Steps:
    """What the device makes of it: it exits, and its service manager starts it again."""
    lab.kill(1)
    yield f"the daemon of node 1 dies; its device exits with {lab.programs.pop(1).wait(30)}"
    lab.start(1, client=False)
    lab.wait_tool("back", {1: "yes 2"})
    lab.start_program(1)
    yield "both are started again"
    status = lab.stop(1)
    yield f"daemon 1 ends with {status}; its device with {lab.programs.pop(1).wait(30)}"


def device_refused(lab: DeviceLab) -> Steps:
    done = lab.run(1, "corosync-quorumtool", "-f")
    yield f"corosync-quorumtool -f at node 1: {done.returncode} {done.stdout}{done.stderr}"


def added(lab: DeviceLab) -> Steps:
    """As `pcs quorum device add` and `remove` do it."""
    text = lab.configuration
    begin, end = text.index("  device {"), text.index("}\nsystem {")
    lab.configure(text[:begin] + text[end:])
    yield "without a device in corosync.conf"
    lab.configure(text)
    yield "with one"
    lab.start_program()
    yield "which is started"
    for n in lab.nodes:
        lab.end_program(n, signal.SIGTERM)
    lab.configure(text[:begin] + text[end:])
    yield "and removed"


def heuristics_fail(lab: DeviceLab) -> Steps:
    lab.make_healthy(1, False)
    yield "the heuristics of node 1 fail"
    lab.split([1], lab.nodes[1:])
    yield "node 1 and the others do not hear each other"
    lab.split(lab.nodes)
    lab.make_healthy(1, True)
    yield "all is well"


def others_fail(lab: DeviceLab) -> Steps:
    for n in lab.nodes[1:]:
        lab.make_healthy(n, False)
    lab.split([1], lab.nodes[1:])
    yield "heuristics pass at node 1 only, and it and the others do not hear each other"


def last_stands(lab: DeviceLab) -> Steps:
    lab.split([1], [2, 3])
    yield "node 1 and the others do not hear each other"
    lab.split(lab.nodes)
    yield "they do again"
    lab.kill(1)
    lab.kill(2)
    yield "nodes 1 and 2 die"
    lab.end_program(lab.arbiter_host)
    yield "and corosync-qnetd"


def halves(lab: DeviceLab) -> Steps:
    lab.split([1, 4], [2, 3])
    yield "two halves do not hear each other"
    lab.kill(4)
    yield "node 4 dies, of the half that had the vote"


SCENARIOS: Final = {
    "nodes-die": Scenario(nodes_die),
    "split": Scenario(split),
    "split-tls": Scenario(split, tls=True),
    "split-of-four": Scenario(halves, nodes=4),
    "arbiter-dies": Scenario(arbiter_dies),
    "arbiter-unheard": Scenario(arbiter_unheard),
    "device-stalls": Scenario(device_stalls),
    "device-stalls-in-change": Scenario(device_stalls_in_change, nodes=3, algorithm="lms"),
    "device-vanishes": Scenario(device_vanishes),
    "device-lies": Scenario(device_lies, starts_device=False),
    "device-refused": Scenario(device_refused),
    "device-added": Scenario(added, starts_device=False),
    "daemon-dies": Scenario(daemon_dies),
    "heuristics": Scenario(heuristics_fail, heuristics=True),
    "lms": Scenario(last_stands, nodes=3, algorithm="lms"),
    "lms-heuristics": Scenario(others_fail, nodes=3, algorithm="lms", heuristics=True),
}


def settle(lab: DeviceLab) -> dict[int, tuple[int, str]]:
    """Return quorumtool's exit status and output for each node, once they have stopped changing."""
    start = changed = time.monotonic()
    last: dict[int, tuple[int, str]] = {}
    while time.monotonic() < min(changed + SETTLED_S, start + STEP_S_MAX):
        current = {n: lab.tool(n) for n in lab.daemons}
        if current != last:
            last, changed = current, time.monotonic()
        time.sleep(0.2)
    return last


def run_scenario(scenario: Scenario, kind: str) -> list[tuple[str, object]]:
    """Return the description of each step, with quorumtool's output after it."""
    kinds = kind * scenario.nodes
    with DeviceLab(
        kinds, scenario.algorithm, heuristics=scenario.heuristics, tls=scenario.tls
    ) as lab:
        lab.gather()
        if scenario.starts_device:
            lab.start_program()
        return [("start", settle(lab)), *((step, settle(lab)) for step in scenario.steps(lab))]


@pytest.mark.parametrize("name", SCENARIOS)
def test_quorum_with_a_device_matches_corosync(name: str) -> None:
    assert run_scenario(SCENARIOS[name], "u") == run_scenario(SCENARIOS[name], "c")
