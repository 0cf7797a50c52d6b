"""The demos, `dev run`, embedded members and the rigs take no real-time priority, even as root."""

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from tests.engine.daemon.conftest import CONFIG
from tests.rigs.processes.daemons import SECONDS_MAX, DaemonInstance, run_one_node
from tests.support.commands import expect_line, start_command
from unisono.cli.demo.local_cluster import await_members, free_network, make_daemons, stop_all

pytestmark = [pytest.mark.root, pytest.mark.long]
EMBEDDED = """
import sys, unisono.blocking
with unisono.blocking.embedded("shop", peers=[sys.argv[1]], data_dir=sys.argv[2]):
    print("serving", flush=True)
    sys.stdin.read()
"""


def policies(pid: int) -> set[int]:
    """Return the scheduling policies of all threads of a process and of its descendants."""
    parent = psutil.Process(pid)
    found = set()
    for process in (parent, *parent.children(recursive=True)):
        with suppress(psutil.NoSuchProcess, ProcessLookupError):
            found.update(os.sched_getscheduler(thread.id) for thread in process.threads())
    return found


def test_dev_run_takes_none() -> None:
    with start_command("dev", "run", "1") as cluster:
        expect_line(cluster, "export UNISONO_INSTANCE=")
        assert policies(cluster.pid) == {os.SCHED_OTHER}
        cluster.terminate()
        cluster.communicate(timeout=SECONDS_MAX)


def test_daemons_of_the_demos_take_none(tmp_path: Path) -> None:
    [daemon] = daemons = make_daemons(tmp_path, 1)
    daemon.start()
    try:
        await_members(daemons)
        assert policies(daemon.pid) == {os.SCHED_OTHER}
    finally:
        stop_all(daemons)


def test_embedded_member_takes_none(tmp_path: Path) -> None:
    command = [sys.executable, "-c", EMBEDDED, f"{free_network(1)}1:7000", str(tmp_path / "data")]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as member:
        assert member.stdout and member.stdout.readline() == b"serving\n"
        assert policies(member.pid) == {os.SCHED_OTHER}


def test_daemons_of_the_process_rig_take_none(tmp_path: Path) -> None:
    with run_one_node(tmp_path) as one, DaemonInstance(tmp_path, CONFIG) as other:
        assert policies(one.process.pid) == policies(other.start().pid) == {os.SCHED_OTHER}
