"""`unisono dev demo sam`: a supervised program crashes, hangs and loses contact with the cluster.

The program (`counter`) prints each step with its process ID. The demo judges by that output and by
the process table, not by what the supervisor reports.
"""

import os
import re
import signal
import sys
import time
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from unisono.cli.demo.local_cluster import ChildProcess, await_members, make_daemons, member_status
from unisono.cli.demo.scenario import Scenario


class Step(NamedTuple):
    """One line of the program's output."""

    number: int
    pid: int


def run(scenario: Scenario) -> None:
    """Run the demo."""
    scenario.step("Start three nodes, and on node 1 a supervised program that counts")
    nodes = make_daemons(scenario.directory, 3)
    scenario.start(*nodes)
    await_members(nodes)
    command = [sys.executable, "-Pm", "unisono.cli.demo.counter", str(nodes[0].directory)]
    supervisor = ChildProcess("the supervisor", command, scenario.directory / "counter.log")
    scenario.start(supervisor)
    pid = _await_new_process(scenario, supervisor, 0)

    scenario.step(f"Process {pid} crashes (SIGKILL)")
    _signal(pid, signal.SIGKILL)
    pid = _await_new_process(scenario, supervisor, pid)

    scenario.step(f"Process {pid} hangs (SIGSTOP) and misses its heartbeat")
    _signal(pid, signal.SIGSTOP)
    hung, pid = pid, _await_new_process(scenario, supervisor, pid)
    scenario.check("the hung process was killed", not _exists(hung))

    scenario.step("The daemon of node 1 freezes (SIGSTOP), so it cannot report the loss of quorum")
    nodes[0].send_signal(signal.SIGSTOP)
    frozen_at = time.monotonic()
    scenario.eventually(
        "the supervisor stops the program when its quorum lease expires",
        lambda: not _exists(_steps(supervisor)[-1].pid),
    )
    last = _steps(supervisor)[-1]
    scenario.show(f"that took {time.monotonic() - frozen_at:.1f} s")
    scenario.eventually(
        "nodes 2 and 3 continue without node 1",
        lambda: (member_status(nodes[1]) or {}).get("members") == [2, 3],
    )
    scenario.check("the program stays stopped", _steps(supervisor)[-1] == last)

    scenario.step("The daemon resumes and rejoins the cluster")
    nodes[0].send_signal(signal.SIGCONT)
    _await_new_process(scenario, supervisor, last.pid)
    numbers = [step.number for step in _steps(supervisor)]
    # A step is repeated if the program dies after printing it but before storing it.
    scenario.check(
        f"each process resumed where the last one stopped: no gap in steps 1 to {numbers[-1]}",
        all(after - before in (0, 1) for before, after in pairwise(numbers)),
    )


def _await_new_process(scenario: Scenario, supervisor: ChildProcess, previous: int) -> int:
    """Wait until a process other than `previous` has done a few steps, and return its ID."""

    def has_progressed() -> bool:
        pids = [step.pid for step in _steps(supervisor)[-3:]]
        return len(pids) == 3 and set(pids) == {pids[0]} != {previous}

    supervisor.wait_until(has_progressed, "start the program")
    steps = _steps(supervisor)
    first = next(step for step in steps if step.pid == steps[-1].pid)
    scenario.show(
        f"process {first.pid} {'resumes' if previous else 'starts'} at step {first.number}"
    )
    return first.pid


def _steps(supervisor: ChildProcess) -> list[Step]:
    lines = re.findall(r"step (\d+) in process (\d+)\n", supervisor.log.read_text())
    return [Step(int(number), int(pid)) for number, pid in lines]


def _signal(pid: int, number: int) -> None:
    with suppress(ProcessLookupError):  # on an overloaded host, it may have missed a heartbeat
        os.kill(pid, number)


def _exists(pid: int) -> bool:
    return Path(f"/proc/{pid}").exists()
