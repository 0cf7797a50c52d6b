"""Tests Debian's libsam with both daemons.

A supervised C program must report the same instances and CMAP keys in both cases.
"""

import os
import re
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from tests.rigs.namespaces.conf import CONF_PATH
from tests.rigs.namespaces.cpg_client import build
from tests.rigs.namespaces.ring import MakeLab, RingLab
from tests.sam.trees import Tree, wait_until
from unisono.cli.demo.local_cluster import end_lock_delay, make_key

pytestmark = pytest.mark.skipif(
    not Path("/usr/include/corosync/sam.h").exists(), reason="not installed: libsam-dev"
)
BOTH_DAEMONS = pytest.mark.parametrize("kind", ["c", "u"])
SECONDS_MAX = 60
LIMIT = ("timeout", "--signal=KILL", str(2 * SECONDS_MAX))
"""Command prefix that kills the supervisor and its program if the test hangs."""


def program() -> str:
    return str(build(Path(__file__).with_name("sam_program.c"), "-lsam"))


def normalize(text: str) -> list[str]:
    """Split output into lines, masking the supervisor's pid and update time."""
    text = re.sub(r"resources\.process\.\d+\.", "", text)
    return re.sub(r"(last_updated \(u64\) =) \d+", r"\1 TIME", text).splitlines()


def keys(state: str, *, recovery: str = "restart", updated: bool = True) -> list[str]:
    """Return the lines that corosync-cmapctl should print for a supervisor."""
    return [
        *["last_updated (u64) = TIME"][: int(updated)],
        "poll_period (u64) = 2000",
        f"recovery (str) = {recovery}",
        f"state (str) = {state}",
    ]


def supervisor_keys(lab: RingLab) -> list[str]:
    """Return the supervisor keys that are currently in CMAP."""
    return normalize(lab.run(1, "corosync-cmapctl", "resources.process.").stdout)


@BOTH_DAEMONS
def test_restarted_instance_receives_stored_data(make_lab: MakeLab, kind: str) -> None:
    """Instance 1 stops sending heartbeats, 2 fails its callback, and 3 marks itself failed."""
    lab = make_lab(kind)
    lab.form()
    done = lab.run(1, program(), "restart", timeout=SECONDS_MAX)
    running = ["started", *keys("running")]
    stopped = ["registered", *keys("stopped")]
    assert normalize(done.stdout) == [
        *("instance 1, 5 bytes: zero", "registered", *keys("stopped", updated=False)),
        *(*running, "warned"),
        *("instance 2, 6 bytes: first", *stopped, *running, "callback", "warned"),
        *("instance 3, 0 bytes: ", *stopped, *running),
    ]
    assert supervisor_keys(lab) == keys("failed")


@BOTH_DAEMONS
def test_supervisor_forwards_exit_status_and_removes_keys(make_lab: MakeLab, kind: str) -> None:
    lab = make_lab(kind)
    lab.form()
    done = lab.run(1, program(), "quit", timeout=SECONDS_MAX)
    assert normalize(done.stdout) == [
        *("started", *keys("running", recovery="quit")),
        *("stopped", *keys("stopped", recovery="quit")),
    ]
    assert done.returncode == 7
    assert supervisor_keys(lab) == []


@pytest.mark.parametrize("kinds", ["cc", "uu"])
def test_quorum_loss_stops_program_and_delays_restart(make_lab: MakeLab, kinds: str) -> None:
    lab = make_lab(kinds)
    lab.form()
    command = lab.network.host(1).command(*LIMIT, program(), "quorum")
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd="/") as supervisor:
        assert supervisor.stdout is not None
        lines = [supervisor.stdout.readline() for _ in range(6)]
        assert normalize("".join(lines)) == ["instance 1", "started", *keys("running")]
        lab.kill(2)
        lines = [supervisor.stdout.readline() for _ in range(2)]
        assert lines == ["warned\n", "instance 2\n"]
        wait_until_blocked_on_quorum(lab)
        lab.start(2)
        lines = normalize(supervisor.stdout.read())
        assert lines == ["started", *keys("running"), "stopped", *keys("stopped")]
        assert supervisor.wait(SECONDS_MAX) == 7
    assert supervisor_keys(lab) == []


def wait_until_blocked_on_quorum(lab: RingLab) -> None:
    end = time.monotonic() + SECONDS_MAX
    while "state (str) = waiting for quorum" not in supervisor_keys(lab):
        assert time.monotonic() < end, supervisor_keys(lab)
        time.sleep(0.05)


PROGRAM = """
import os, subprocess
from unisono import sam
keys = ["corosync-cmapctl", f"resources.process.{os.getpid()}."]
print(sam.Supervisor(keys, quorum=True, publish=True, interval=2).run(), flush=True)
subprocess.run(keys)
print(sam.Supervisor(["false"], restart="never", publish=True).run().status, flush=True)
subprocess.run(keys)
"""


@BOTH_DAEMONS
def test_python_supervisor_publishes_same_keys_as_libsam(make_lab: MakeLab, kind: str) -> None:
    lab = make_lab(kind)
    lab.form()
    done = lab.run(1, sys.executable, "-c", PROGRAM)
    assert done.stderr == ""
    failed = keys("failed", recovery="quit")
    failed[1] = "poll_period (u64) = 0"
    assert normalize(done.stdout) == [
        *keys("running"),
        "Outcome(reason=<Reason.EXITED: 'exited'>, status=0, runs=1)",
        "1",
        *failed,
    ]


@pytest.mark.parametrize("kinds", [pytest.param("ccc", marks=pytest.mark.slow), "uuu"])
def test_quorum_lease_survives_membership_change_but_not_frozen_daemon(
    make_lab: MakeLab, kinds: str, tmp_path: Path
) -> None:
    """When the daemon thaws it is alone, but still believes that it has quorum."""
    lab = make_lab(kinds)
    lab.form()
    tree = Tree(tmp_path)
    script = (
        f"from unisono import sam; sam.Supervisor({tree.command()}, quorum=True, grace=0).run()"
    )
    with subprocess.Popen(lab.network.host(1).command(sys.executable, "-c", script)) as supervisor:
        try:
            tree.wait_for_runs(1)
            lab.kill(3)
            lab.wait_views([1, 2])
            assert tree.processes()
            lab.freeze(1)
            lab.kill(2)
            wait_until(lambda: not tree.processes())
            assert len(tree.runs()) == 1, "the membership change restarted the program"
            lab.thaw(1)
            lab.wait_views([1])
            assert len(tree.runs()) == 1, "the stale quorum restarted the program"
            lab.start(2)
            tree.wait_for_runs(2)
        finally:
            supervisor.kill()


def test_quorum_needs_a_provider(make_lab: MakeLab) -> None:
    lab = make_lab("uu")
    text = re.sub(r"\nquorum \{.*?\n\}", "", lab.configuration, flags=re.DOTALL)
    lab.network.host(1).path(CONF_PATH).write_text(text)
    lab.start(1)
    lab.wait_views([1])
    script = "from unisono import sam; sam.Supervisor(['echo', 'started'], quorum=True).run()"
    done = lab.run(1, sys.executable, "-c", script)
    assert "the daemon has no quorum provider" in done.stderr
    assert done.stdout == ""


@pytest.mark.slow
@pytest.mark.parametrize("kinds", ["ucu", "members"])
def test_partitioned_holder_stops_before_the_lock_moves(
    make_lab: MakeLab, kinds: str, tmp_path: Path
) -> None:
    """After the partition has healed, the old holder takes its turn again."""
    has_daemons = kinds != "members"
    lab, tree = make_lab(kinds if has_daemons else "uuu"), Tree(tmp_path)
    peers = [f"{lab.network.addresses(n)[0]}:7000" for n in lab.nodes]
    command = [sys.executable, "-m", "unisono.cli.main", "lock", "job", "--restart", "always"]
    command += ["--lease", "4", "--grace", "0.1"]
    member = [sys.executable, "-m", "unisono", "member"]
    member += ["--daemon"] if has_daemons else ["--peers", *peers]
    member += ["--key-file", str(make_key(tmp_path))]
    if has_daemons:
        lab.form()
    with ExitStack() as stack:
        hosts = {}
        for n in lab.nodes:
            host, path = lab.network.host(n), tmp_path / f"{n}.sock"
            own = "--serve", f"unix:{path}", "--data-dir", f"{tmp_path}/data{n}"
            server = subprocess.Popen(host.command(*member, *own))
            stack.callback(stack.enter_context(server).kill)
            wait_until(path.exists)
            argv = host.command(*command, "--url", f"unix:{path}", "--", *tree.command())
            process = subprocess.Popen(argv)
            stack.enter_context(process)
            stack.callback(process.kill)
            hosts[process.pid] = n
        end_lock_delay(tmp_path / "1.sock")
        first = hosts[tree.wait_for_runs(1).supervisor]
        lab.network.partition(first)
        assert hosts[tree.wait_for_runs(2).supervisor] != first
        lab.network.heal()

        def has_returned() -> bool:
            """End the current run, unless it belongs to the first holder."""
            run = tree.runs()[-1]
            with suppress(OSError):  # the run has already ended
                if hosts.get(run.supervisor) == first:
                    return True
                os.kill(run.pid, signal.SIGKILL)
            return False

        wait_until(has_returned)
    tokens = [run.token for run in tree.runs()]
    assert tokens == sorted(set(tokens))
    assert not tree.overlaps()
