"""Tests the daemon's scheduling priority against Corosync's, and the marking of its packets."""

import os
import re
import subprocess
from contextlib import suppress

import pytest

from tests.rigs.namespaces.conf import Section
from tests.rigs.namespaces.network import SECONDS_MAX
from tests.rigs.namespaces.ring import NICE, MakeLab, RingLab
from tests.rigs.namespaces.secure import OURS, install_key


def _scheduling(lab: RingLab) -> set[tuple[int, int, int]]:
    """Return the policy, real-time priority and nice value of each thread of the daemon."""
    lab.form()
    tasks = map(int, os.listdir(f"/proc/{lab.daemons[1].pid}/task"))
    found = set()
    for task in tasks:
        with suppress(ProcessLookupError):
            found.add(
                (
                    os.sched_getscheduler(task),
                    os.sched_getparam(task).sched_priority,
                    os.getpriority(os.PRIO_PROCESS, task),
                )
            )
    lab.stop(1)
    return found


@pytest.mark.parametrize(
    "system",
    [{"sched_rr": None}, {"sched_rr": None, "priority": 5}, {}, {"priority": "max"}],
    ids=["default", "priority is ignored", "no real time", "max"],
)
def test_both_names_are_scheduled_like_corosync(make_lab: MakeLab, system: Section) -> None:
    theirs, replacement, own = (make_lab(kind, system=system) for kind in "cru")
    own.is_favoured = False
    theirs.wrapper = ("setsid",)  # Corosync applies a nice value to its whole process group
    assert _scheduling(replacement) == _scheduling(own) == _scheduling(theirs)


@pytest.mark.parametrize("kind", "cru")
def test_lab_takes_no_real_time_priority_unless_asked(make_lab: MakeLab, kind: str) -> None:
    assert _scheduling(make_lab(kind)) == {(os.SCHED_OTHER, 0, NICE if kind == "u" else os.nice(0))}


def _traffic_classes(lab: RingLab) -> set[int]:
    """Return the values of the IP header's type of service or traffic class in ring traffic."""
    for n in lab.nodes:
        install_key(lab, n)
    lab.form()
    lab.send(1_000_000, 100, gap_us=5_000)
    capture = (
        "tcpdump",
        "-Z",
        "root",
        "-nv",
        "-c",
        "60",
        "-i",
        "side0",
        "udp src portrange 5404-5405",
    )
    done = subprocess.run(
        lab.network.switch.command(*capture),
        check=True,
        capture_output=True,
        text=True,
        timeout=SECONDS_MAX,
    )
    headers = re.findall(r" IP6? \((?:(?:tos|class) (0x\w+))?", done.stdout)
    return {int(value or "0", 16) for value in headers}


@pytest.mark.slow
@pytest.mark.parametrize("family", [4, 6])
@pytest.mark.parametrize("transport", ["ust", "knet", "udpu", "udp"])
def test_packets_carry_dscp(make_lab: MakeLab, transport: str, family: int) -> None:
    lab = make_lab("uu", transport, family, totem={**OURS, "ip_dscp": "af41"})
    assert _traffic_classes(lab) == {34 << 2}


@pytest.mark.slow
@pytest.mark.parametrize(("transport", "family"), [("knet", 4), ("knet", 6), ("udpu", 4)])
def test_packets_are_marked_like_those_of_corosync_by_default(
    make_lab: MakeLab, transport: str, family: int
) -> None:
    theirs, ours = (_traffic_classes(make_lab(kinds, transport, family)) for kinds in ("cc", "uu"))
    assert ours == theirs
