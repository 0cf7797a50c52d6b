"""Run corosync-qdevice with Corosync and with our daemon, and compare `corosync-quorumtool -s`."""

import signal
import time
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

import pytest

from tests.interop.engine.device_lab import SYNC_TIMEOUT_MS, DeviceLab
from tests.interop.engine.votequorum_client import Program

pytestmark = pytest.mark.slow

SETTLED_S: Final = SYNC_TIMEOUT_MS / 1000 + 2
"""Time without changes after which the quorum state is considered stable."""
STEP_S_MAX: Final = 60.0
Steps = Iterator[str]


class Scenario(NamedTuple):
    """A cluster setup and a generator that performs each step and yields its description."""

    steps: Callable[[DeviceLab], Steps]
    nodes: int = 2
    algorithm: str = "ffsplit"
    heuristics: bool = False
    tls: bool = False
    starts_device: bool = True


def nodes_die(lab: DeviceLab) -> Steps:
    """Kill each node in turn. The device's vote keeps the survivor quorate."""
    lab.kill(2)
    yield "node 2 dies"
    lab.start(2, client=False)
    yield "node 2 is back, without its device"
    lab.restart_device(2)
    yield "the device of node 2 restarts"
    lab.kill(1)
    yield "node 1 dies"


def split(lab: DeviceLab) -> Steps:
    lab.split([1], [2])
    yield "the nodes are partitioned"
    lab.split([1, 2])
    yield "the partition heals"


def arbiter_dies(lab: DeviceLab) -> Steps:
    lab.stop_program(lab.arbiter_host)
    yield "corosync-qnetd dies"
    lab.kill(2)
    yield "node 2 dies"
    lab.start_program(lab.arbiter_host)
    yield "corosync-qnetd is back"


def arbiter_unreachable(lab: DeviceLab) -> Steps:
    lab.cut(1, [lab.arbiter_host])
    yield "node 1 cannot reach corosync-qnetd"
    lab.cut(1, [lab.arbiter_host, 2])
    lab.cut(2, [1])
    yield "node 1 is also partitioned from node 2"
    lab.split([1, 2])
    yield "all partitions heal"


def device_stalls(lab: DeviceLab) -> Steps:
    lab.programs[1].send_signal(signal.SIGSTOP)
    yield "the device of node 1 stops (SIGSTOP)"
    lab.kill(2)
    yield "node 2 dies"
    lab.programs[1].send_signal(signal.SIGCONT)
    yield "the device of node 1 resumes"


def device_stalls_in_change(lab: DeviceLab) -> Steps:
    lab.programs[1].send_signal(signal.SIGSTOP)
    status = lab.stop(3)
    yield f"the device of node 1 stops, and node 3 immediately exits with status {status}"
    lab.programs[1].send_signal(signal.SIGCONT)
    yield "the device of node 1 resumes"


def device_vanishes(lab: DeviceLab) -> Steps:
    lab.stop_program(1)
    yield "the device of node 1 is killed"
    lab.start_program(1)
    yield "the device of node 1 restarts"
    status = lab.stop_program(1, signal.SIGTERM)
    yield f"the device of node 1 exits cleanly with status {status}"
    lab.kill(2)
    yield "node 2 dies"
    lab.start_program(1)
    yield "the device of node 1 is started again"


def device_api_misuse(lab: DeviceLab) -> Steps:
    """Misuse the quorum device API from a test client, and report libvotequorum's results."""
    device = Program(lab, 1)
    try:
        device.do("track")
        device.do("events")
        results = [device.do("register", "Fake"), device.do("poll", "Fake", 1)]
        results += [device.do("poll", "Fake", 1, 3), device.do("poll", "Other", 1)]
        yield f"a device votes, then votes with a wrong ring ID: {results}"
        results = [device.do("poll", "Fake", 1), device.do("master", "Fake", 1)]
        lab.kill(2)
        yield f"it votes, sets master_wins, and node 2 dies: {results}"
        device.do("events")
        results = [device.do("unregister", "Fake"), device.do("unregister", "Fake")]
        yield f"it unregisters: {results}"
    finally:
        device.process.kill()
        device.process.communicate()


def daemon_dies(lab: DeviceLab) -> Steps:
    """Kill and stop the daemon. The device exits each time and must be restarted."""
    lab.kill(1)
    yield f"the daemon of node 1 dies; its device exits with {lab.programs.pop(1).wait(30)}"
    lab.start(1, client=False)
    lab.wait_summary("back", {1: "yes 2"})
    lab.start_program(1)
    yield "both are started again"
    status = lab.stop(1)
    yield f"daemon 1 exits with {status}; its device with {lab.programs.pop(1).wait(30)}"


def forced_unregister(lab: DeviceLab) -> Steps:
    done = lab.run(1, "corosync-quorumtool", "-f")
    yield f"corosync-quorumtool -f at node 1: {done.returncode} {done.stdout}{done.stderr}"


def device_added(lab: DeviceLab) -> Steps:
    """Add and remove a device, as `pcs quorum device add` and `remove` do."""
    text = lab.configuration
    begin, end = text.index("  device {"), text.index("}\nsystem {")
    lab.configure(text[:begin] + text[end:])
    yield "without a device in corosync.conf"
    lab.configure(text)
    yield "with a device in corosync.conf"
    lab.start_program()
    yield "the device starts"
    for n in lab.nodes:
        lab.stop_program(n, signal.SIGTERM)
    lab.configure(text[:begin] + text[end:])
    yield "the device is removed"


def heuristics_fail(lab: DeviceLab) -> Steps:
    lab.set_healthy(1, False)
    yield "the heuristics of node 1 fail"
    lab.split([1], lab.nodes[1:])
    yield "node 1 is partitioned"
    lab.split(lab.nodes)
    lab.set_healthy(1, True)
    yield "the partition heals and the heuristics pass"


def peer_heuristics_fail(lab: DeviceLab) -> Steps:
    for n in lab.nodes[1:]:
        lab.set_healthy(n, False)
    lab.split([1], lab.nodes[1:])
    yield "heuristics pass at node 1 only, and it is partitioned"


def last_man_standing(lab: DeviceLab) -> Steps:
    lab.split([1], [2, 3])
    yield "node 1 is partitioned"
    lab.split(lab.nodes)
    yield "the partition heals"
    lab.kill(1)
    lab.kill(2)
    yield "nodes 1 and 2 die"
    lab.stop_program(lab.arbiter_host)
    yield "corosync-qnetd dies"


def even_split(lab: DeviceLab) -> Steps:
    lab.split([1, 4], [2, 3])
    yield "the cluster splits into equal halves"
    lab.kill(4)
    yield "node 4 dies in the half that has the device vote"


SCENARIOS: Final = {
    "nodes-die": Scenario(nodes_die),
    "split": Scenario(split),
    "split-tls": Scenario(split, tls=True),
    "split-of-four": Scenario(even_split, nodes=4),
    "arbiter-dies": Scenario(arbiter_dies),
    "arbiter-unreachable": Scenario(arbiter_unreachable),
    "device-stalls": Scenario(device_stalls),
    "device-stalls-in-change": Scenario(device_stalls_in_change, nodes=3, algorithm="lms"),
    "device-vanishes": Scenario(device_vanishes),
    "device-api-misuse": Scenario(device_api_misuse, starts_device=False),
    "forced-unregister": Scenario(forced_unregister),
    "device-added": Scenario(device_added, starts_device=False),
    "daemon-dies": Scenario(daemon_dies),
    "heuristics": Scenario(heuristics_fail, heuristics=True),
    "lms": Scenario(last_man_standing, nodes=3, algorithm="lms"),
    "lms-heuristics": Scenario(peer_heuristics_fail, nodes=3, algorithm="lms", heuristics=True),
}


def settle(lab: DeviceLab) -> dict[int, tuple[int, str]]:
    """Return quorumtool's exit status and output for each node, once they have stopped changing."""
    start = changed = time.monotonic()
    last: dict[int, tuple[int, str]] = {}
    while time.monotonic() < min(changed + SETTLED_S, start + STEP_S_MAX):
        current = {n: lab.quorumtool(n) for n in lab.daemons}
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
        lab.start_daemons()
        if scenario.starts_device:
            lab.start_program()
        return [("start", settle(lab)), *((step, settle(lab)) for step in scenario.steps(lab))]


@pytest.mark.parametrize("name", SCENARIOS)
def test_quorum_with_a_device_matches_corosync(name: str) -> None:
    assert run_scenario(SCENARIOS[name], "u") == run_scenario(SCENARIOS[name], "c")
