"""VOTEQUORUM beside the real daemon: Debian's corosync-quorumtool and libvotequorum, in front of
Corosync, of our daemon, and of both on one ring.
"""

import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from tests.interop.lab import Lab
from tests.interop.votequorum_client import Program

KINDS = ["ccc", "uuu", "cuc"]
PATIENCE = 60.0
INVALID_PARAM, NOT_EXIST, EXIST, NAME_NOT_FOUND = 7, 12, 14, 17


@contextmanager
def programs(lab: Lab, *nodes: int) -> Iterator[list[Program]]:
    started = [Program(lab, n) for n in nodes]
    try:
        yield started
    finally:
        for one in started:
            one.process.kill()
            one.process.communicate()


def until(what: str, ask: Callable[[], Any], expected: Any) -> None:
    """Ask until the answer is as expected."""
    end = time.monotonic() + PATIENCE
    while (answer := ask()) != expected:
        assert time.monotonic() < end, f"{what}: {answer}, not {expected}"
        time.sleep(0.1)


def plain(text: str) -> str:
    """Without the time and the ring's number."""
    return re.sub(r"^(Date|Ring ID): .*$", r"\1:", text, flags=re.MULTILINE)


TOOL_CALLS = [
    "-s", "-i -s", "-l", "-l -i", "-l -o n", "-l -o i", "-p -l", "-p -s", "-H -s", "-a -s", "-V",
    "-v 1", "-e 3", "-e 1", "-e 0", "-v 1 -n 77", "-v 99999999999", "-f",
]  # fmt: skip


def test_quorumtool_when_asked_then_says_the_same_of_both_daemons(
    laboratory: Callable[..., Lab],
) -> None:
    """Every option, with its output and its exit status."""
    answers = {}
    for kinds in ("ccc", "uuu"):
        lab = laboratory(kinds)
        lab.form()
        answers[kinds] = {
            call: (done.returncode, plain(done.stdout), done.stderr)
            for call in TOOL_CALLS
            if (done := lab.run(1, "corosync-quorumtool", *call.split()))
        }
        lab.close()
    assert answers["uuu"] == answers["ccc"]
    assert answers["ccc"]["-s"][0] == 0


@pytest.mark.parametrize("kinds", ["cc", "uu"])
def test_quorumtool_when_it_monitors_then_it_is_told_that_a_node_is_gone(
    laboratory: Callable[..., Lab], kinds: str
) -> None:
    lab = laboratory(kinds)
    lab.form()
    tool = ("stdbuf", "-oL", "timeout", str(PATIENCE), "corosync-quorumtool", "-m")
    command = lab.network.host(1).command(*tool)
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd="/") as monitor:
        assert monitor.stdout is not None
        told = (line.split() for line in monitor.stdout)
        assert ["Quorate:", "Yes"] in told
        lab.kill(2)
        assert ["Quorate:", "No"] in told
        monitor.terminate()


@pytest.mark.parametrize("kinds", KINDS)
def test_votes_when_changed_then_every_node_counts_alike(
    laboratory: Callable[..., Lab], kinds: str
) -> None:
    lab = laboratory(kinds)
    lab.form()
    with programs(lab, 1, 2, 3) as (first, second, third):

        def seen() -> list[tuple[int, int, int]]:
            told = [one.do("info", 0) for one in (first, second, third)]
            return [(info["highest"], info["total"], info["quorum"]) for info in told]

        until("at first", seen, [(3, 3, 2)] * 3)
        assert [one.do("track") for one in (first, second, third)] == [1] * 3
        assert second.do("expected", 5) == 1
        until("five expected", seen, [(5, 3, 3)] * 3)
        assert second.do("expected", 6) == INVALID_PARAM
        assert third.do("votes", 1, 3) == 1
        until("three votes for one", seen, [(5, 5, 3)] * 3)
        assert first.do("votes", 77, 1) == NAME_NOT_FOUND
        assert first.do("info", 77) == NOT_EXIST
        assert first.do("votes", 1, 1) == 1
        assert first.do("expected", 3) == 1
        until("as before", seen, [(3, 3, 2)] * 3)
        told = [event for event in third.do("events") if "expected" in event]
        assert [event["expected"] for event in told][-1] == 3
        lab.kill(1)
        until("one is gone", lambda: [third.do("info", 1)["state"], *seen_by(third)], [2, 3, 2, 2])


def seen_by(program: Program) -> list[int]:
    info = program.do("info", 0)
    return [info["highest"], info["total"], info["quorum"]]


OPTIONS = {
    "wait_for_all": "  wait_for_all: 1\n",
    "tie breaker": "  auto_tie_breaker: 1\n  wait_for_all: 1\n",
    "last man": "  last_man_standing: 1\n  last_man_standing_window: 1000\n  wait_for_all: 1\n",
}


@pytest.mark.parametrize(
    "kinds", ["uuuu", *(pytest.param(each, marks=pytest.mark.slow) for each in ("cccc", "cucu"))]
)
@pytest.mark.parametrize("options", OPTIONS)
def test_quorum_when_nodes_die_one_by_one_then_it_lasts_as_long_as_with_corosync(
    laboratory: Callable[..., Lab], options: str, kinds: str
) -> None:
    """Four nodes; the last two, then the last one, have the quorum as the options say."""
    lab = laboratory(kinds, quorum=OPTIONS[options])
    lab.form()
    lasts = {"wait_for_all": [True, False, False], "tie breaker": [True, True, False]}
    with programs(lab, 1) as (first,):
        # Process groups are together before the votes are counted.
        until("all there", lambda: bool(first.do("info", 0)["flags"] & 2), True)
        for left, stays in zip((3, 2, 1), lasts.get(options, [True, True, False]), strict=True):
            lab.kill(left + 1)
            lab.wait_views(range(1, left + 1))
            until(f"{left} left", lambda: first.do("info", 0)["total"], left)
            until(f"{left} left", lambda: bool(first.do("info", 0)["flags"] & 2), stays)
            if options == "last man" and stays:
                until("window", lambda: first.do("info", 0)["highest"], left)


@pytest.mark.parametrize("options", ["tie breaker", "last man"])
def test_quorum_when_a_node_changes_sides_then_it_does_not_take_the_quorum_with_it(
    laboratory: Callable[..., Lab], options: str
) -> None:
    """Node 3 goes from the quorate part to the other one. With Corosync, both are quorate then."""
    lab = laboratory("uuuuu", quorum=OPTIONS[options])
    lab.form()
    with programs(lab, *lab.nodes) as clients:

        def quorate() -> list[bool]:
            return [bool(client.do("info", 0)["flags"] & 2) for client in clients]

        until("all there", quorate, [True] * 5)
        lab.network.partition(4, 5)
        lab.wait_views([1, 2, 3])  # until then the others are not gone, only silent
        until("node 3 with the majority", quorate, [True, True, True, False, False])
        if options == "last man":
            until("window", lambda: clients[0].do("info", 0)["highest"], 3)
        lab.network.partition(3, 4, 5)
        lab.wait_views([3, 4, 5])
        until("node 3 with the others", quorate, [True, True, False, False, False])


@pytest.mark.parametrize("kinds", ["cc", "uu", "cu", "uc"])
def test_device_when_it_votes_for_one_of_two_then_that_one_stays_quorate(
    laboratory: Callable[..., Lab], kinds: str
) -> None:
    device = (
        "  device {\n    model: net\n    votes: 1\n    timeout: 2000\n    sync_timeout: 5000\n  }\n"
    )
    lab = laboratory(kinds, quorum=device)
    lab.form()
    with programs(lab, 1, 2) as (first, second):
        assert [one.do("track") for one in (first, second)] == [1, 1]
        for one in (first, second):
            one.do("events")
            assert one.do("register", "Qdevice") == 1
            assert one.do("register", "Other") == EXIST
            assert one.do("poll", "Qdevice", 1) == 1
        until("three votes", lambda: seen_by(first), [3, 3, 2])
        lab.kill(2)

        def vote() -> bool:
            """As corosync-qdevice: on every ring that it hears of."""
            first.do("events")
            first.do("poll", "Qdevice", 1)
            return seen_by(first) == [3, 2, 2] and bool(first.do("info", 0)["flags"] & 2)

        until("quorate with the device", vote, True)
        assert first.do("info", 0)["device_name"] == "Qdevice"
        until("silent device", lambda: bool(first.do("info", 0)["flags"] & 2), False)
        assert first.do("unregister", "Qdevice") == 1
        assert first.do("unregister", "Qdevice") == NOT_EXIST


MEMBERS_PROGRAM = """
from unisono._client.service import Service
from unisono._base.wire.ipc import quorum
with Service("quorum") as service:
    service.call(quorum.encode_model_gettype(1))
    service.execute(quorum.encode_trackstart(quorum.TRACK_CHANGES_ONLY))
    print("tracks", flush=True)
    told = quorum.decode_v1_nodelist(service.wait_for_event())
    print(*map(list, (told.members, told.joined, told.left)))
"""


@pytest.mark.parametrize("kinds", ["ccc", "uuu"])
def test_members_when_a_node_dies_and_returns_at_once_then_one_event_has_it_in_both_lists(
    laboratory: Callable[..., Lab], kinds: str
) -> None:
    lab = laboratory(kinds, totem={"token": 10_000})
    lab.form()
    command = lab.network.host(1).command(sys.executable, "-c", MEMBERS_PROGRAM)
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd="/") as tracker:
        assert tracker.stdout is not None
        assert tracker.stdout.readline() == "tracks\n"
        lab.kill(3)
        lab.start(3)
        assert tracker.stdout.readline() == "[1, 2, 3] [3] [3]\n"
