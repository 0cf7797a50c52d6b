"""Compares Unisono's versions of the Corosync tools with the originals, on both daemons."""

import re
import signal

import pytest

from tests.interop.engine.monitors import monitoring, read_until
from tests.interop.engine.two_links import form_with_all_links
from tests.rigs.namespaces.ring import UNISONO, MakeLab, RingLab

BOTH_DAEMONS = pytest.mark.parametrize("kind", ["c", "u"])
EVERY_TRANSPORT = [("uu", transport) for transport in ("ust", "knet", "udp", "udpu")]
SECONDS_MAX = 60
DATE_LINE = re.compile(r"^Date: .*", re.MULTILINE)
COMMANDS = """
cmapctl
cmapctl nodelist. runtime.members.
cmapctl -q -g totem.cluster_name totem.version
cmapctl -g no.such.key
cmapctl -s totem.version u32 3
cmapctl -s k u8 1
cmapctl -s my.text str words
cmapctl -s my.real flt 1.5
cmapctl -s my.bytes bin /etc/hostname
cmapctl -b my.
cmapctl my.
cmapctl -d my.text
cmapctl -D my.
cmapctl my.
cfgtool -a 2
cfgtool -a 9
cfgtool -L
cfgtool -R
cpgtool
cpgtool -n
cpgtool -e
cpgtool -d ;
"""
"""Command lines that both tools run in turn against the same daemon."""


def run_tool(lab: RingLab, *program: str) -> tuple[str, str, int]:
    done = lab.run(1, *program)
    return DATE_LINE.sub("", done.stdout), done.stderr, done.returncode


def compare_link_reports(lab: RingLab) -> None:
    for arguments in (["-s"], ["-s", "-b"], ["-n"]):
        before = run_tool(lab, "corosync-cfgtool", *arguments)
        ours = run_tool(lab, UNISONO, "corosync", "cfgtool", *arguments)
        # Path MTU discovery may finish in between.
        assert ours in (before, run_tool(lab, "corosync-cfgtool", *arguments))


@pytest.mark.parametrize(("kinds", "transport"), [("cc", "knet"), *EVERY_TRANSPORT])
@pytest.mark.slow
def test_tool_output_matches_corosync_tools(make_lab: MakeLab, kinds: str, transport: str) -> None:
    lab = form_with_all_links(make_lab, kinds, transport)
    for command in COMMANDS.strip().splitlines():
        name, *arguments = command.split()
        theirs = run_tool(lab, f"corosync-{name}", *arguments)
        if name == "cmapctl" and "-d" in arguments:
            lab.run(1, "corosync-cmapctl", "-s", "my.text", "str", "words")
        assert run_tool(lab, UNISONO, "corosync", name, *arguments) == theirs, command
    compare_link_reports(lab)
    lab.network.drop(2, "ip saddr 10.77.0.1")
    lab.network.drop(1, "ip saddr 10.77.0.2")
    lab.wait("link 0 to fail", lambda: "disconnected" in run_tool(lab, "corosync-cfgtool", "-s")[0])
    compare_link_reports(lab)


def test_cfgtool_shows_local_address_where_corosync_shows_peer(make_lab: MakeLab) -> None:
    lab = make_lab("cc")
    lab.form()
    assert "addr\t= 10.77.0.2" in run_tool(lab, "corosync-cfgtool", "-s")[0]
    assert "addr\t= 10.77.0.1" in run_tool(lab, UNISONO, "corosync", "cfgtool", "-s")[0]


@pytest.mark.parametrize(
    ("kinds", "transport"),
    [("cc", "knet"), ("cc", "udpu"), *EVERY_TRANSPORT],
)
@pytest.mark.slow
def test_quorumtool_output_matches_corosync_quorumtool(
    make_lab: MakeLab, kinds: str, transport: str
) -> None:
    if "u" in kinds:
        lab = form_with_all_links(make_lab, kinds, transport)
    else:  # Corosync would report the first four bytes of the IPv6 link as an IPv4 address
        lab = make_lab(kinds, transport)
        lab.form()
    for command in (
        "-s", "-s -i", "-s -H", "-s -a", "-p -s", "-l", "-l -o n", "-e 3", "-s", "-e 1", "-v 2",
        "-v 1 -n 9", "-l", "-v 1", "-f",
    ):  # fmt: skip
        arguments = command.split()
        theirs = run_tool(lab, "corosync-quorumtool", *arguments)
        assert run_tool(lab, UNISONO, "corosync", "quorumtool", *arguments) == theirs, command
    lab.kill(2)
    lab.wait_views([1])
    theirs = run_tool(lab, "corosync-quorumtool")
    assert theirs[2] == 2
    assert run_tool(lab, UNISONO, "corosync", "quorumtool") == theirs


@BOTH_DAEMONS
def test_cmapctl_tracks_changes_until_quit(make_lab: MakeLab, kind: str) -> None:
    lab = make_lab(kind)
    lab.form()
    with monitoring(lab, UNISONO, "corosync", "cmapctl", "-T", "my.") as tracker:
        read_until(tracker, "to finish")
        for command in ("-s my.key u8 1", "-s my.key u8 2", "-d my.key"):
            assert lab.run(1, "corosync-cmapctl", *command.split()).returncode == 0
        assert read_until(tracker, "delete") == [
            "create> my.key (u8) = 1",
            "modify> my.key (u8) = 2",
            "delete> my.key (u8) = 2",
        ]
        tracker.communicate("q\n", timeout=SECONDS_MAX)
        assert tracker.returncode == 0


@BOTH_DAEMONS
@pytest.mark.slow
def test_quorumtool_monitor_reports_quorum_loss(make_lab: MakeLab, kind: str) -> None:
    lab = make_lab(kind * 2)
    lab.form()
    with monitoring(lab, UNISONO, "corosync", "quorumtool", "-m") as monitor:
        read_until(monitor, "Quorate:          Yes")
        lab.kill(2)
        read_until(monitor, "Quorate:          No")
        monitor.terminate()


@BOTH_DAEMONS
def test_cmapctl_tracker_fails_when_daemon_exits(make_lab: MakeLab, kind: str) -> None:
    lab = make_lab(kind)
    lab.form()
    with monitoring(lab, UNISONO, "corosync", "cmapctl", "-T", "my.") as tracker:
        read_until(tracker, "to finish")
        lab.stop(1)
        assert tracker.wait(SECONDS_MAX) == 1


@BOTH_DAEMONS
@pytest.mark.slow
def test_notifyd_reports_failed_node_by_nodelist_name(make_lab: MakeLab, kind: str) -> None:
    lab = make_lab(kind * 2)
    lab.form()
    with monitoring(lab, UNISONO, "corosync", "notifyd", "-f", "-o") as notifier:
        read_until(notifier, "is now quorate")
        lab.kill(2)
        lines = read_until(notifier, "has lost quorum")
        lines += [] if any(" left" in line for line in lines) else read_until(notifier, " left")
        assert "[notice] host2[2] ip:10.77.0.2 left" in lines
        notifier.send_signal(signal.SIGTERM)
        assert notifier.wait(SECONDS_MAX) == 0


@BOTH_DAEMONS
def test_cfgtool_shuts_down_daemon_cleanly(make_lab: MakeLab, kind: str) -> None:
    lab = make_lab(kind)
    lab.form()
    lab.clients.pop(1).close()
    assert run_tool(lab, UNISONO, "corosync", "cfgtool", "-H") == (
        "Shutting down corosync\n",
        "",
        0,
    )
    assert lab.daemons.pop(1).wait(SECONDS_MAX) == 0


@BOTH_DAEMONS
def test_blackbox_tool_prints_new_dump(make_lab: MakeLab, kind: str) -> None:
    lab = make_lab(kind)
    lab.form()
    host = "/run/tools"
    assert lab.run(1, "mkdir", host).returncode == 0
    assert lab.run(1, UNISONO, "corosync", "link-tools", host).returncode == 0
    output, errors, status = run_tool(lab, f"{host}/corosync-blackbox")
    assert (errors, status) == ("", 0)
    assert len(output.splitlines()) > 10
