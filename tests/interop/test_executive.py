"""Debian's administration tools in front of either daemon: what they print, and how they end."""

import json
import re
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.interop.cpg_client import build
from tests.interop.follower import following, read_until
from tests.interop.lab import Lab

EITHER = pytest.mark.parametrize("kind", ["c", "u"])
PROBE = Path(__file__).parents[1] / "engine" / "ipc" / "cpg_probe.c"
VOTER = Path(__file__).with_name("cfg_voter.c")
SECONDS_MAX = 60
QUESTIONS = (
    ["corosync-cmapctl"],
    ["corosync-cpgtool"],
    ["corosync-quorumtool"],
    ["corosync-cfgtool", "-s"],
)
GUEST = 4711
"""A user and group without a name."""
KEYS_THAT_MAY_DIFFER = re.compile(
    # Theirs has services that are no use without their drivers, and counts what each was told.
    r"internal_configuration\.|runtime\.services\.|resources\."
    # Constants of knet.
    r"|runtime\.config\.totem\.(knet_|interface\.|downcheck|heartbeat_|max_network_delay)"
    r"|runtime\.config\.totem\.(token_retransmits_before_loss_const)"
    r"|runtime\.votequorum\."
)


def cmapctl(lab: Lab, *arguments: str, n: int = 1) -> "subprocess.CompletedProcess[str]":
    return lab.run(n, "corosync-cmapctl", *arguments)


def keys(lab: Lab) -> dict[str, str]:
    """Every line of the map, but for those that are named above."""
    lines = cmapctl(lab).stdout.splitlines()
    found = dict(line.split(" = ", 1) for line in lines)
    return {name: value for name, value in found.items() if not KEYS_THAT_MAY_DIFFER.match(name)}


def test_map_when_the_file_is_the_same_then_names_types_and_values_are(
    laboratory: Callable[..., Lab],
) -> None:
    theirs, ours = (laboratory(kind) for kind in "cu")
    for lab in (theirs, ours):
        lab.form()
    assert keys(ours) == keys(theirs)


@EITHER
def test_key_when_set_read_and_deleted_then_as_the_manual_says(
    laboratory: Callable[..., Lab], kind: str
) -> None:
    lab = laboratory(kind)
    lab.form()
    assert cmapctl(lab, "-s", "my.key", "str", "hello").returncode == 0
    assert cmapctl(lab, "-g", "my.key").stdout == "my.key (str) = hello\n"
    assert cmapctl(lab, "-d", "my.key").returncode == 0
    assert "CS_ERR_NOT_EXIST" in cmapctl(lab, "-d", "my.key").stderr
    refused = cmapctl(lab, "-s", "totem.version", "u32", "3")
    assert (refused.returncode, "CS_ERR_ACCESS" in refused.stderr) == (1, True)
    assert cmapctl(lab, "-s", "totem.token", "u32", "2000").returncode == 0, lab.log(1).read_text()
    lab.wait(
        "the token time-out",
        lambda: "= 2000" in cmapctl(lab, "runtime.config.totem.token").stdout,
    )


@EITHER
def test_tracker_when_a_node_dies_and_returns_then_three_lines(
    laboratory: Callable[..., Lab], kind: str
) -> None:
    lab = laboratory(kind * 3)
    lab.form()
    with following(lab, "corosync-cmapctl", "-T", "runtime.members.") as tracker:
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


@EITHER
def test_daemon_when_shut_down_by_the_tool_then_it_ends_cleanly(
    laboratory: Callable[..., Lab], kind: str
) -> None:
    lab = laboratory(kind)
    lab.form()
    lab.clients.pop(1).close()
    done = lab.run(1, "corosync-cfgtool", "-H", "--force")
    assert (done.returncode, done.stderr) == (0, "")
    assert lab.daemons.pop(1).wait(SECONDS_MAX) == 0


@EITHER
def test_daemon_when_a_program_objects_then_the_tool_is_refused_until_it_has_ended(
    laboratory: Callable[..., Lab], kind: str
) -> None:
    lab = laboratory(kind)
    lab.form()
    voter = str(build(VOTER, "-lcfg"))
    with following(lab, voter, "yes") as agrees, following(lab, voter, "no") as objects:
        for each in (agrees, objects):
            read_until(each, "ready")
        refused = lab.run(1, "corosync-cfgtool", "-H")
        assert "error = 10" in refused.stderr + refused.stdout
        read_until(objects, "asked 0")
        assert lab.daemons[1].poll() is None
    lab.clients.pop(1).close()
    assert "error" not in lab.run(1, "corosync-cfgtool", "-H").stderr
    assert lab.daemons.pop(1).wait(SECONDS_MAX) == 0


@EITHER
def test_group_when_admitted_through_the_map_then_the_next_connection_is_served(
    laboratory: Callable[..., Lab], kind: str
) -> None:
    lab = laboratory(kind)
    lab.form()
    guest = ("setpriv", f"--reuid={GUEST}", f"--regid={GUEST}", "--clear-groups")

    def is_served() -> bool:
        return lab.run(1, *guest, "corosync-cpgtool").returncode == 0

    assert not is_served()
    assert cmapctl(lab, "-s", f"uidgid.gid.{GUEST}", "u8", "1").returncode == 0
    assert is_served()
    assert cmapctl(lab, "-d", f"uidgid.gid.{GUEST}").returncode == 0
    assert not is_served()


@EITHER
def test_blackbox_when_asked_for_then_it_is_printed(
    laboratory: Callable[..., Lab], kind: str
) -> None:
    lab = laboratory(kind)
    lab.form()
    printed = lab.run(1, "corosync-blackbox")
    assert "Failed" not in printed.stderr
    assert len(printed.stdout.splitlines()) > 10, printed.stderr


@EITHER
def test_buffers_when_messages_are_sent_from_them_then_all_come_back_and_no_file_is_left(
    laboratory: Callable[..., Lab], kind: str
) -> None:
    lab = laboratory(kind)
    lab.form()
    for size in (64, 100_000):
        done = lab.run(1, str(build(PROBE)), "50", str(size), "buffer")
        assert (done.returncode, done.stderr) == (0, ""), done.stdout
    deadline = time.monotonic() + SECONDS_MAX
    while found := list(Path(lab.network.host(1).path("/dev/shm")).glob("corosync_zerocopy*")):
        assert time.monotonic() < deadline, found
        time.sleep(0.01)


@EITHER
def test_tools_when_the_daemon_dies_while_they_wait_then_they_fail_at_once(
    laboratory: Callable[..., Lab], kind: str
) -> None:
    lab = laboratory(kind)
    lab.form()
    lab.clients.pop(1).close()
    lab.freeze(1)
    silent = subprocess.DEVNULL
    with ExitStack() as stack:
        tools = [
            stack.enter_context(
                subprocess.Popen(
                    lab.network.host(1).command(*question), stdout=silent, stderr=silent, cwd="/"
                )
            )
            for question in QUESTIONS
        ]
        time.sleep(0.5)  # most often they wait by now; the result is the same
        assert [tool.poll() for tool in tools] == [None] * len(tools)
        lab.kill(1)
        assert all(tool.wait(SECONDS_MAX) for tool in tools)


@EITHER
def test_client_when_it_goes_on_sending_megabytes_without_a_read_then_not_cut_off(
    laboratory: Callable[..., Lab], kind: str
) -> None:
    lab = laboratory(kind)
    lab.form()
    done = lab.run(1, str(build(PROBE)), "200", "1000000", "deaf")
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    assert json.loads(done.stdout)["again"] > 0
    lab.send(100, 100)
    lab.finish()
