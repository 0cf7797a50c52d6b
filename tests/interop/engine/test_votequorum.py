"""Tests corosync-quorumtool and libvotequorum on Corosync, Unisono and mixed rings."""

import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.interop.engine.rings import CONTROL, SLOW
from tests.interop.engine.votequorum_client import Program
from tests.rigs.namespaces.ring import MakeLab, RingLab

KINDS = [pytest.param("ccc", marks=CONTROL), "uuu", "cuc"]
TIMEOUT_SECONDS = 60.0
INVALID_PARAM, NOT_EXIST, EXIST, NAME_NOT_FOUND = 7, 12, 14, 17


@contextmanager
def programs(lab: RingLab, *nodes: int) -> Iterator[list[Program]]:
    started = [Program(lab, n) for n in nodes]
    try:
        yield started
    finally:
        for program in started:
            program.process.kill()
            program.process.communicate()


def wait_until(what: str, query: Callable[[], Any], expected: Any) -> None:
    """Poll `query` until it returns the expected value."""
    end = time.monotonic() + TIMEOUT_SECONDS
    while (answer := query()) != expected:
        assert time.monotonic() < end, f"{what}: got {answer}, expected {expected}"
        time.sleep(0.1)


def normalize(text: str) -> str:
    """Mask the date and ring ID in quorumtool's output."""
    return re.sub(r"^(Date|Ring ID): .*$", r"\1:", text, flags=re.MULTILINE)


TOOL_CALLS = [
    "-s", "-i -s", "-l", "-l -i", "-l -o n", "-l -o i", "-p -l", "-p -s", "-H -s", "-a -s", "-V",
    "-v 1", "-e 3", "-e 1", "-e 0", "-v 1 -n 77", "-v 99999999999", "-f",
]  # fmt: skip


def test_quorumtool_output_is_identical_with_both_daemons(make_lab: MakeLab) -> None:
    """Compare the output and exit status for every option."""
    answers = {}
    for kinds in ("ccc", "uuu"):
        lab = make_lab(kinds)
        lab.form()
        answers[kinds] = {
            call: (done.returncode, normalize(done.stdout), done.stderr)
            for call in TOOL_CALLS
            if (done := lab.run(1, "corosync-quorumtool", *call.split()))
        }
        lab.close()
    assert answers["uuu"] == answers["ccc"]
    assert answers["ccc"]["-s"][0] == 0


@pytest.mark.parametrize("kinds", [pytest.param("cc", marks=CONTROL), "uu"])
def test_quorumtool_monitor_reports_quorum_loss(make_lab: MakeLab, kinds: str) -> None:
    lab = make_lab(kinds)
    lab.form()
    tool = ("stdbuf", "-oL", "timeout", str(TIMEOUT_SECONDS), "corosync-quorumtool", "-m")
    command = lab.network.host(1).command(*tool)
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd="/") as monitor:
        assert monitor.stdout is not None
        reports = (line.split() for line in monitor.stdout)
        assert ["Quorate:", "Yes"] in reports
        lab.kill(2)
        assert ["Quorate:", "No"] in reports
        monitor.terminate()


@pytest.mark.parametrize("kinds", KINDS)
def test_vote_changes_propagate_to_all_nodes(make_lab: MakeLab, kinds: str) -> None:
    lab = make_lab(kinds)
    lab.form()
    with programs(lab, 1, 2, 3) as (first, second, third):

        def seen() -> list[tuple[int, int, int]]:
            reports = [program.do("info", 0) for program in (first, second, third)]
            return [(info["highest"], info["total"], info["quorum"]) for info in reports]

        wait_until("initial votes", seen, [(3, 3, 2)] * 3)
        assert [program.do("track") for program in (first, second, third)] == [1] * 3
        assert second.do("expected", 5) == 1
        wait_until("five expected", seen, [(5, 3, 3)] * 3)
        assert second.do("expected", 6) == INVALID_PARAM
        assert third.do("votes", 1, 3) == 1
        wait_until("three votes for one", seen, [(5, 5, 3)] * 3)
        assert first.do("votes", 77, 1) == NAME_NOT_FOUND
        assert first.do("info", 77) == NOT_EXIST
        assert first.do("votes", 1, 1) == 1
        assert first.do("expected", 3) == 1
        wait_until("votes restored", seen, [(3, 3, 2)] * 3)
        reports = [event for event in third.do("events") if "expected" in event]
        assert [event["expected"] for event in reports][-1] == 3
        lab.kill(1)
        wait_until(
            "node 1 is down",
            lambda: [third.do("info", 1)["state"], *vote_counts(third)],
            [2, 3, 2, 2],
        )


def vote_counts(program: Program) -> list[int]:
    info = program.do("info", 0)
    return [info["highest"], info["total"], info["quorum"]]


OPTIONS = {
    "wait_for_all": "  wait_for_all: 1\n",
    "tie breaker": "  auto_tie_breaker: 1\n  wait_for_all: 1\n",
    "last man": "  last_man_standing: 1\n  last_man_standing_window: 1000\n  wait_for_all: 1\n",
}


@pytest.mark.parametrize(
    "kinds", ["uuuu", pytest.param("cccc", marks=CONTROL), pytest.param("cucu", marks=SLOW)]
)
@pytest.mark.parametrize("options", OPTIONS)
def test_quorum_survives_successive_failures_as_with_corosync(
    make_lab: MakeLab, options: str, kinds: str
) -> None:
    """Kill three of four nodes in turn, and check the quorum that each option implies."""
    lab = make_lab(kinds, quorum=OPTIONS[options])
    lab.form()
    expected_quorate = {"wait_for_all": [True, False, False], "tie breaker": [True, True, False]}
    with programs(lab, 1) as (first,):
        # Process groups synchronise before the votes are counted.
        wait_until("initial quorum", lambda: bool(first.do("info", 0)["flags"] & 2), True)
        for left, stays in zip(
            (3, 2, 1), expected_quorate.get(options, [True, True, False]), strict=True
        ):
            lab.kill(left + 1)
            lab.wait_views(range(1, left + 1))
            wait_until(f"{left} left", lambda: first.do("info", 0)["total"], left)
            wait_until(f"{left} left", lambda: bool(first.do("info", 0)["flags"] & 2), stays)
            if options == "last man" and stays:
                wait_until("window", lambda: first.do("info", 0)["highest"], left)


@pytest.mark.parametrize("options", ["tie breaker", "last man"])
def test_node_changing_partition_does_not_carry_quorum(make_lab: MakeLab, options: str) -> None:
    """Node 3 moves out of the quorate partition. With Corosync, both would then be quorate."""
    lab = make_lab("uuuuu", quorum=OPTIONS[options])
    lab.form()
    with programs(lab, *lab.nodes) as clients:

        def quorate() -> list[bool]:
            return [bool(client.do("info", 0)["flags"] & 2) for client in clients]

        wait_until("initial quorum", quorate, [True] * 5)
        lab.network.partition(4, 5)
        lab.wait_views([1, 2, 3])  # wait until nodes 4 and 5 have been declared failed
        wait_until("node 3 with the majority", quorate, [True, True, True, False, False])
        if options == "last man":
            wait_until("window", lambda: clients[0].do("info", 0)["highest"], 3)
        lab.network.partition(3, 4, 5)
        lab.wait_views([3, 4, 5])
        wait_until("node 3 with the others", quorate, [True, True, False, False, False])


@pytest.mark.parametrize(
    "kinds", ["cu", "uc", pytest.param("cc", marks=CONTROL), pytest.param("uu", marks=SLOW)]
)
def test_device_vote_keeps_survivor_quorate(make_lab: MakeLab, kinds: str) -> None:
    device = (
        "  device {\n    model: net\n    votes: 1\n    timeout: 2000\n    sync_timeout: 5000\n  }\n"
    )
    lab = make_lab(kinds, quorum=device)
    lab.form()
    with programs(lab, 1, 2) as (first, second):
        assert [program.do("track") for program in (first, second)] == [1, 1]
        for program in (first, second):
            program.do("events")
            assert program.do("register", "Qdevice") == 1
            assert program.do("register", "Other") == EXIST
            assert program.do("poll", "Qdevice", 1) == 1
        wait_until("three votes", lambda: vote_counts(first), [3, 3, 2])
        lab.kill(2)

        def vote() -> bool:
            """Vote on the latest ring, as corosync-qdevice does."""
            first.do("events")
            first.do("poll", "Qdevice", 1)
            return vote_counts(first) == [3, 2, 2] and bool(first.do("info", 0)["flags"] & 2)

        wait_until("quorate with the device", vote, True)
        assert first.do("info", 0)["device_name"] == "Qdevice"
        wait_until("silent device", lambda: bool(first.do("info", 0)["flags"] & 2), False)
        assert first.do("unregister", "Qdevice") == 1
        assert first.do("unregister", "Qdevice") == NOT_EXIST


ROOT = Path(__file__).resolve().parents[3]
MEMBERS_PROGRAM = """
from tests.engine.wire.extra_codecs import decode_v1_nodelist
from unisono.engine.client.service import Service
from unisono.engine.wire.ipc import quorum
with Service("quorum") as service:
    service.call(quorum.encode_model_gettype(1))
    service.execute(quorum.encode_trackstart(quorum.TRACK_CHANGES_ONLY))
    print("tracks", flush=True)
    told = decode_v1_nodelist(service.wait_for_event())
    print(*map(list, (told.members, told.joined, told.left)))
"""


@pytest.mark.parametrize("kinds", ["ccc", "uuu"])
def test_fast_restart_is_reported_as_both_left_and_joined(make_lab: MakeLab, kinds: str) -> None:
    lab = make_lab(kinds, totem={"token": 10_000})
    lab.form()
    command = lab.network.host(1).command(
        "env", f"PYTHONPATH={ROOT}", sys.executable, "-c", MEMBERS_PROGRAM
    )
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd="/") as tracker:
        assert tracker.stdout is not None
        assert tracker.stdout.readline() == "tracks\n"
        lab.kill(3)
        lab.start(3)
        assert tracker.stdout.readline() == "[1, 2, 3] [3] [3]\n"
