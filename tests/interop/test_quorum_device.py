"""Debian's quorum device beside Corosync, and the same beside our daemon.

test_quorum_device_scenarios.py covers more nodes, algorithms, heuristics and TLS.
"""

import shutil
import signal
import time

import pytest

from tests.interop.device_lab import PROGRAMS, DeviceLab
from tests.interop.lab import SECONDS_MAX

pytestmark = pytest.mark.skipif(
    not all(map(shutil.which, PROGRAMS)),
    reason="not installed: corosync-qdevice corosync-qnetd (make daemons, as root)",
)


@pytest.mark.parametrize(("kinds", "secure"), [("cc", False), ("uu", False), ("uu", True)])
def test_device_when_it_or_its_arbiter_fails_then_it_costs_its_vote_and_nothing_else(
    kinds: str, secure: bool
) -> None:
    with DeviceLab(kinds, secure=secure) as lab:
        lab.gather()
        lab.start_program()
        lab.wait_tool("all votes", {1: "yes 3", 2: "yes 3"})
        lab.programs[1].send_signal(signal.SIGSTOP)
        lab.wait_tool("device 1 stalls", {1: "yes 2", 2: "yes 3"})
        lab.programs[1].send_signal(signal.SIGCONT)
        lab.wait_tool("it goes on", {1: "yes 3", 2: "yes 3"})
        lab.end_program(lab.arbiter_host)
        lab.wait_tool("the arbiter is gone", {1: "yes 2", 2: "yes 2"})
        lab.start_program(lab.arbiter_host)
        lab.wait_tool("it is back", {1: "yes 3", 2: "yes 3"})
        lab.split([1], [2])
        lab.wait_tool("the nodes do not hear each other", {1: "yes 2", 2: "no 1"})


@pytest.mark.parametrize("kinds", ["cc", "uu"])
def test_tools_when_a_change_waits_for_a_silent_device_then_they_are_answered(kinds: str) -> None:
    """Who starts the device anew while all wait for it must get through, too."""
    with DeviceLab(kinds, sync_timeout_ms=300_000) as lab:
        lab.gather()
        lab.start_program()
        lab.wait_tool("all votes", {1: "yes 3", 2: "yes 3"})
        lab.programs[1].send_signal(signal.SIGSTOP)
        assert lab.stop(2) == 0
        lab.wait_tool("the other node leaves", {1: "yes 2"})
        lab.restart_device(1)
        end = time.monotonic() + SECONDS_MAX
        while "Connected" not in lab.run(1, "corosync-qdevice-tool", "-s").stdout:
            assert time.monotonic() < end, lab.device_log(1)
            time.sleep(0.1)
