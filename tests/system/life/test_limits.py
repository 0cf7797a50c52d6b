"""Tests of memory locking and scheduling priority. A failure is logged once and is not fatal."""

import os
import resource
import signal
import threading
import time
from pathlib import Path
from typing import Any

import pytest

from tests.system.life import listing
from tests.system.life.daemons import DaemonSetup, forked
from tests.system.life.pid_reuse import DUMPER_SECONDS_MAX, dumpers
from tests.system.life.sandbox import NOBODY, run_in_sandbox
from unisono._os.linux.process import set_priority
from unisono.blackbox.crash_dumper import spawn_module

pytestmark = pytest.mark.root
PRIORITY = "Could not raise the priority:"
MEMORY = "Could not lock memory:"


def _create_setup(*, real_time: bool, owner: int) -> DaemonSetup:
    setup = DaemonSetup("/run/one", real_time=real_time)
    setup.instance.mkdir(mode=0o755)
    for path in (setup.directory, setup.instance):
        os.chown(path, owner, owner)
    return setup


def start_with_limits(real_time: bool, uid: int) -> dict[str, Any]:
    """Start a daemon as `uid`, with zero resource limits unless root, and report how it runs."""
    os.setpriority(os.PRIO_PROCESS, 0, 0)  # The test runner may have been started with nice.
    setup = _create_setup(real_time=real_time, owner=uid)
    if uid:
        resource.setrlimit(resource.RLIMIT_MEMLOCK, (0, 0))
        resource.setrlimit(resource.RLIMIT_RTPRIO, (0, 0))
        resource.setrlimit(resource.RLIMIT_NICE, (0, 0))
    assert forked(setup.options(), uid=uid).status == 0
    pid = int(setup.pid_file.read_text())
    os.seteuid(uid)  # A client only trusts a daemon that runs as its own user or as root.
    log_events = setup.status()["daemon"]["log_events"]
    os.seteuid(0)
    log = setup.log.read_text()
    memory = Path(f"/proc/{pid}/status").read_text()
    caught = int(memory.partition("SigCgt:")[2].split()[0], 16)
    dumper = _dumper()
    tasks = {int(name) for name in os.listdir(f"/proc/{pid}/task")} - {pid}
    return {
        "log": [log.count(PRIORITY), log.count(MEMORY)],
        "log_events": [
            log_events.get("priority_refused", 0),
            log_events.get("memory_lock_refused", 0),
        ],
        "reasons": [line.partition(": ")[2] for line in log.splitlines() if "Could not" in line],
        "locked": int(memory.partition("VmLck:")[2].split()[0]),
        "is_limited": bool(caught >> (signal.SIGPROF - 1) & 1),
        "main": _policy(pid),
        "nice": os.getpriority(os.PRIO_PROCESS, pid),
        "threads": sorted({_policy(task) for task in tasks}),
        "dumper": sorted({_policy(number) for number in dumper}),
        "counts": [len(tasks), len(dumper)],
    }


def _dumper() -> list[int]:
    """Wait for the crash dumper, which sets its process name only after applying its limits."""
    deadline = time.monotonic() + DUMPER_SECONDS_MAX
    while not (results := dumpers()):
        assert time.monotonic() < deadline, listing.processes()
        time.sleep(0.01)
    return sorted(results)


def _policy(task: int) -> int:
    return os.sched_getscheduler(task) & ~os.SCHED_RESET_ON_FORK


@pytest.mark.parametrize(
    ("real_time", "reason"), [(False, "nice -15"), (True, "SCHED_RR")], ids=["nice", "real time"]
)
def test_denied_priority_and_memory_lock_are_logged_once(real_time: bool, reason: str) -> None:
    results = run_in_sandbox(start_with_limits, real_time, NOBODY)
    assert results["log"] == [1, 1]
    assert results["log_events"] == [1, 1]
    assert any(reason in item for item in results["reasons"])
    assert any("RLIMIT_MEMLOCK is 0 bytes" in item for item in results["reasons"])
    assert (results["locked"], results["main"], results["nice"]) == (0, os.SCHED_OTHER, 0)


@pytest.mark.parametrize("real_time", [False, True], ids=["nice", "real time"])
def test_granted_priority_and_memory_lock_apply_without_warnings(real_time: bool) -> None:
    results = run_in_sandbox(start_with_limits, real_time, 0)
    assert (results["log"], results["log_events"], results["reasons"]) == ([0, 0], [0, 0], [])
    assert results["locked"] > 0
    assert results["main"] == (os.SCHED_RR if real_time else os.SCHED_OTHER)
    assert results["is_limited"] == real_time
    assert results["nice"] == (0 if real_time else -15)
    assert (results["threads"], results["dumper"]) == ([results["main"]], [os.SCHED_OTHER])
    assert min(results["counts"]) >= 1


def inherited_policies() -> list[object]:
    """Return the scheduling policies of a real-time process and of its new thread and helper."""
    assert set_priority(real_time=True, priority="0") == []
    policies = [_policy(0)]
    thread = threading.Thread(target=lambda: policies.append(_policy(0)))
    thread.start()
    thread.join()
    child = spawn_module("missing", ())
    policies.append(_policy(child))
    os.waitpid(child, 0)
    return [*policies]


def test_threads_inherit_real_time_priority_but_helper_processes_do_not() -> None:
    assert run_in_sandbox(inherited_policies) == [os.SCHED_RR, os.SCHED_RR, os.SCHED_OTHER]
