"""Tests the output and exit status of Corosync's administration tools with both daemons."""

import json
import subprocess
import time
from pathlib import Path

import pytest

from tests.interop.engine.monitors import monitoring, read_until
from tests.rigs.namespaces.cpg_client import build
from tests.rigs.namespaces.ring import MakeLab, RingLab
from tests.rigs.processes.programs import wait_until

BOTH_DAEMONS = pytest.mark.parametrize("kind", ["c", "u"])
PROBE = Path(__file__).parents[2] / "engine" / "ipc" / "cpg_probe.c"
VOTER = Path(__file__).with_name("cfg_voter.c")
SECONDS_MAX = 60
COMMANDS = (
    ["corosync-cmapctl"],
    ["corosync-cpgtool"],
    ["corosync-quorumtool"],
    ["corosync-cfgtool", "-s"],
)
UNPRIVILEGED_ID = 4711
"""A UID and GID that belong to no account."""


def cmapctl(lab: RingLab, *arguments: str, n: int = 1) -> "subprocess.CompletedProcess[str]":
    return lab.run(n, "corosync-cmapctl", *arguments)


@BOTH_DAEMONS
def test_cmapctl_sets_gets_and_deletes_keys(make_lab: MakeLab, kind: str) -> None:
    lab = make_lab(kind)
    lab.form()
    assert cmapctl(lab, "-s", "my.key", "str", "hello").returncode == 0
    assert cmapctl(lab, "-g", "my.key").stdout == "my.key (str) = hello\n"
    assert cmapctl(lab, "-d", "my.key").returncode == 0
    assert "CS_ERR_NOT_EXIST" in cmapctl(lab, "-d", "my.key").stderr
    refused = cmapctl(lab, "-s", "totem.version", "u32", "3")
    assert (refused.returncode, "CS_ERR_ACCESS" in refused.stderr) == (1, True)
    assert cmapctl(lab, "-s", "totem.token", "u32", "2000").returncode == 0, lab.log(1).read_text()
    lab.wait(
        "the new token timeout",
        lambda: "= 2000" in cmapctl(lab, "runtime.config.totem.token").stdout,
    )


@BOTH_DAEMONS
def test_cmapctl_tracks_member_leaving_and_rejoining(make_lab: MakeLab, kind: str) -> None:
    lab = make_lab(kind * 3)
    lab.form()
    with monitoring(lab, "corosync-cmapctl", "-T", "runtime.members.") as tracker:
        read_until(tracker, "to finish")
        lab.kill(3)
        lab.wait_views([1, 2])
        lab.start(3)
        lab.wait_views()
        assert read_until(tracker, "joined") == [
            "modify> runtime.members.3.status (str) = left",
            "modify> runtime.members.3.join_count (u32) = 2",
            "modify> runtime.members.3.status (str) = joined",
        ]


@BOTH_DAEMONS
def test_cfgtool_shuts_down_daemon_cleanly(make_lab: MakeLab, kind: str) -> None:
    lab = make_lab(kind)
    lab.form()
    lab.clients.pop(1).close()
    done = lab.run(1, "corosync-cfgtool", "-H", "--force")
    assert (done.returncode, done.stderr) == (0, "")
    assert lab.daemons.pop(1).wait(SECONDS_MAX) == 0


@BOTH_DAEMONS
def test_client_can_veto_shutdown(make_lab: MakeLab, kind: str) -> None:
    lab = make_lab(kind)
    lab.form()
    voter = str(build(VOTER, "-lcfg"))
    with monitoring(lab, voter, "yes") as approver, monitoring(lab, voter, "no") as objector:
        for process in (approver, objector):
            read_until(process, "ready")
        refused = lab.run(1, "corosync-cfgtool", "-H")
        assert "error = 10" in refused.stderr + refused.stdout
        read_until(objector, "asked 0")
        assert lab.daemons[1].poll() is None
    lab.clients.pop(1).close()
    assert "error" not in lab.run(1, "corosync-cfgtool", "-H").stderr
    assert lab.daemons.pop(1).wait(SECONDS_MAX) == 0


@BOTH_DAEMONS
def test_cmap_uidgid_key_grants_and_revokes_access(make_lab: MakeLab, kind: str) -> None:
    lab = make_lab(kind)
    lab.form()
    guest = (
        "setpriv",
        f"--reuid={UNPRIVILEGED_ID}",
        f"--regid={UNPRIVILEGED_ID}",
        "--clear-groups",
    )

    def is_served() -> bool:
        return lab.run(1, *guest, "corosync-cpgtool").returncode == 0

    assert not is_served()
    assert cmapctl(lab, "-s", f"uidgid.gid.{UNPRIVILEGED_ID}", "u8", "1").returncode == 0
    assert is_served()
    assert cmapctl(lab, "-d", f"uidgid.gid.{UNPRIVILEGED_ID}").returncode == 0
    assert not is_served()


@BOTH_DAEMONS
def test_corosync_blackbox_prints_dump(make_lab: MakeLab, kind: str) -> None:
    lab = make_lab(kind)
    lab.form()
    printed = lab.run(1, "corosync-blackbox")
    assert "Failed" not in printed.stderr
    assert len(printed.stdout.splitlines()) > 10, printed.stderr


@BOTH_DAEMONS
def test_zero_copy_messages_are_delivered_without_leaking_files(
    make_lab: MakeLab, kind: str
) -> None:
    lab = make_lab(kind)
    lab.form()
    for size in (64, 100_000):
        done = lab.run(1, str(build(PROBE)), "50", str(size), "buffer")
        assert (done.returncode, done.stderr) == (0, ""), done.stdout
    memory = lab.network.host(1).path("/dev/shm")
    wait_until(lambda: not any(memory.glob("corosync_zerocopy*")))


@BOTH_DAEMONS
def test_blocked_tools_fail_when_daemon_dies(make_lab: MakeLab, kind: str) -> None:
    lab = make_lab(kind)
    lab.form()
    lab.clients.pop(1).close()
    lab.freeze(1)
    tools = [lab.network.host(1).start(*command) for command in COMMANDS]
    time.sleep(0.5)  # usually enough for the tools to block; the test passes either way
    assert [tool.poll() for tool in tools] == [None] * len(tools)
    lab.kill(1)
    assert all(tool.wait(SECONDS_MAX) for tool in tools)


@pytest.mark.slow
@BOTH_DAEMONS
def test_client_that_sends_without_reading_stays_connected(make_lab: MakeLab, kind: str) -> None:
    lab = make_lab(kind)
    lab.form()
    done = lab.run(1, str(build(PROBE)), "200", "1000000", "deaf")
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    assert json.loads(done.stdout)["again"] > 0
    lab.send(100, 100)
    lab.finish()
