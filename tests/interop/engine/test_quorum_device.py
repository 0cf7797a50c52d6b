"""Tests corosync-qdevice with both daemons.

test_quorum_device_scenarios.py covers more nodes, algorithms, heuristics and TLS.
"""

import shutil
import signal

import pytest

from tests.interop.engine.device_lab import PROGRAMS, DeviceLab
from tests.interop.engine.rings import CONTROL
from tests.rigs.namespaces.ring import UNISONO
from tests.rigs.processes.programs import wait_until

pytestmark = pytest.mark.skipif(
    not all(map(shutil.which, PROGRAMS)),
    reason="not installed: corosync-qdevice corosync-qnetd (make setup, as root)",
)


@pytest.mark.parametrize(
    ("kinds", "secure"), [pytest.param("cc", False, marks=CONTROL), ("uu", False), ("uu", True)]
)
def test_device_or_arbiter_failure_loses_only_device_vote(kinds: str, secure: bool) -> None:
    with DeviceLab(kinds, secure=secure) as lab:
        lab.start_daemons()
        lab.start_program()
        lab.wait_summary("all votes", {1: "yes 3", 2: "yes 3"})
        lab.programs[1].send_signal(signal.SIGSTOP)
        lab.wait_summary("device 1 stalls", {1: "yes 2", 2: "yes 3"})
        lab.programs[1].send_signal(signal.SIGCONT)
        lab.wait_summary("device 1 resumes", {1: "yes 3", 2: "yes 3"})
        lab.stop_program(lab.arbiter_host)
        lab.wait_summary("the arbiter is down", {1: "yes 2", 2: "yes 2"})
        lab.start_program(lab.arbiter_host)
        lab.wait_summary("the arbiter is back", {1: "yes 3", 2: "yes 3"})
        lab.split([1], [2])
        lab.wait_summary("the nodes are partitioned", {1: "yes 2", 2: "no 1"})


@pytest.mark.parametrize("kinds", ["uu", "uc"])
def test_doctor_reports_peer_whose_device_is_not_running(kinds: str) -> None:
    with DeviceLab(kinds) as lab:
        lab.start_daemons()
        lab.start_program()
        lab.wait_summary("all votes", {1: "yes 3", 2: "yes 3"})
        assert "qdevice" not in lab.run(1, UNISONO, "doctor").stdout
        lab.stop_program(2)
        lab.wait_summary("device 2 is down", {1: "yes 3", 2: "yes 2"})
        report = " ".join(lab.run(1, UNISONO, "doctor").stdout.split())
        assert "corosync-qdevice is not communicating with the daemon on host2" in report


@pytest.mark.parametrize("kinds", [pytest.param("cc", marks=CONTROL), "uu"])
def test_tools_are_served_while_sync_waits_for_stalled_device(kinds: str) -> None:
    """A restarted device must also be able to connect during the wait."""
    with DeviceLab(kinds, sync_timeout_ms=300_000) as lab:
        lab.start_daemons()
        lab.start_program()
        lab.wait_summary("all votes", {1: "yes 3", 2: "yes 3"})
        lab.programs[1].send_signal(signal.SIGSTOP)
        assert lab.stop(2) == 0
        lab.wait_summary("the other node leaves", {1: "yes 2"})
        lab.restart_device(1)
        wait_until(
            lambda: "Connected" in lab.run(1, "corosync-qdevice-tool", "-s").stdout,
            describe=lambda: lab.device_log(1),
        )


def test_doctor_and_metrics_name_failing_heuristics_and_a_lost_arbiter() -> None:
    def await_metrics(*lines: str) -> None:
        def scrape() -> str:
            return lab.run(1, UNISONO, "metrics").stdout

        wait_until(lambda: set(lines) <= set(scrape().splitlines()), describe=scrape, pause=0.5)

    with DeviceLab("uu", heuristics=True) as lab:
        lab.start_daemons()
        lab.start_program()
        await_metrics("unisono_heuristics_pass 1.0", "unisono_arbiter_connected 1.0")
        lab.set_healthy(1, False)
        await_metrics("unisono_heuristics_pass 0.0")
        assert "heuristics fail on this node" in lab.run(1, UNISONO, "doctor").stdout
        lab.set_healthy(1, True)
        lab.stop(2)
        lab.wait_summary("node 2 is stopped", {1: "yes 2"})
        lab.stop_program(lab.arbiter_host)
        await_metrics(
            'unisono_quorum_device_state{state="votes"} 0.0', "unisono_arbiter_connected 0.0"
        )
        assert (
            "its vote would restore quorum: corosync-qdevice is not connected to the arbiter at "
            "host3:5403" in lab.run(1, UNISONO, "doctor").stdout
        )
