"""Tests that both daemons log the phrases that other tools search for, for the same events."""

import re
from collections.abc import Callable

import pytest

from tests.rigs.namespaces.ring import MakeLab, RingLab

SECONDS_MAX = 60
PHRASES = {
    "start": r"\[MAIN  \] Corosync Cluster Engine .+ starting up",
    "transport": r"\[TOTEM \] Initializing transport \(UDP/IP Unicast\)\.",
    "ready": r"\[MAIN  \] Completed service synchronization, ready to provide service\.",
    "joined": r"\[TOTEM \] A new membership \(\S+\) was formed\. Members joined:( \d)+",
    "left": r"\[TOTEM \] A new membership \(\S+\) was formed\. Members left: 3",
    "members": r"\[QUORUM\] Members\[\d\]:( \d)+",
    "quorate": r"\[QUORUM\] This node is within the primary component and will provide service\.",
    "inquorate": r"\[QUORUM\] This node is within the non-primary component and will NOT .+",
    "failure": r"\[TOTEM \] A processor failed, forming new configuration: .+",
    "no leave": r"\[TOTEM \] Failed to receive the leave message\. failed: 3",
    "late token": r"\[TOTEM \] Token has not been received in \d+ ms ?",
    "not scheduled": r"\[MAIN  \] Corosync main process was not scheduled \(@\d{13}\) for "
    r"\d+\.\d{4} ms \(threshold is \d+\.\d{4} ms\)\. Consider token timeout increase\.",
    "signal": r"\] Node was shut down by a signal",
    "sysadmin": r"\] Node 1 was shut down by sysadmin",
    "killed": r"\] Killed by node 1 : Killed by corosync-cfgtool",
    "unloading": r"\[SERV  \] Unloading all Corosync service engines\.",
    "exit": r"\[MAIN  \] Corosync Cluster Engine exiting normally",
    "error exit": r"\[MAIN  \] Corosync Cluster Engine exiting with status -?\d+\b.*",
}
NEW_RING = {"members", "ready"}


def phrases(lab: RingLab, n: int) -> list[str]:
    """Return the names of the phrases in a node's log, in order."""
    return [
        name
        for line in lab.log(n).read_text().splitlines()
        for name, pattern in PHRASES.items()
        if re.search(f"{pattern}$", line)
    ]


def assert_both_log(lab: RingLab, event: Callable[[], object], expected: set[str]) -> None:
    """Assert that an event makes nodes 1 and 2 log exactly these phrases."""
    before = {n: len(phrases(lab, n)) for n in (1, 2)}

    def logged() -> list[set[str]]:
        return [set(phrases(lab, n)[count:]) for n, count in before.items()]

    event()
    lab.wait(f"the phrases {expected}", lambda: all(names >= expected for names in logged()))
    assert logged() == [expected, expected]


@pytest.mark.parametrize(
    ("command", "ending"),
    [
        ("SIGTERM", ["signal", "unloading", "exit"]),
        ("corosync-cfgtool -H --force", ["sysadmin", "unloading", "exit"]),
        ("corosync-cfgtool -k 1", ["killed", "error exit"]),
    ],
)
@pytest.mark.parametrize("kind", ["c", "u"])
def test_start_and_stop(make_lab: MakeLab, kind: str, command: str, ending: list[str]) -> None:
    lab = make_lab(kind)
    lab.start(client=False)
    lab.wait("the first ring", lambda: "ready" in phrases(lab, 1))
    daemon = lab.daemons.pop(1)
    if command == "SIGTERM":
        daemon.terminate()
    else:
        lab.run(1, *command.split())
    daemon.wait(SECONDS_MAX)
    start = ["start", "transport", "joined", "quorate", "members", "ready"]
    delays = {"late token", "not scheduled"}  # up to the host
    logged = [name for name in phrases(lab, 1) if name not in delays]
    assert logged[:2] == start[:2]
    assert set(logged[: -len(ending)]) == set(start)
    assert logged[-len(ending) :] == ending
    assert "Corosync Cluster Engine exiting" in lab.log(1).read_text().splitlines()[-1]


@pytest.mark.slow
@pytest.mark.parametrize("blackbox", ["on", "off"])
def test_changes_of_membership(make_lab: MakeLab, blackbox: str) -> None:
    lab = make_lab(
        "cuu",
        totem={"token": 3000, "token_warning": 0},
        # Corosync's default. Without it, a busy host can interrupt node 3 between its leave
        # messages for so long that a new ring forms first, and either daemon then logs a failure.
        system={"sched_rr": "yes"},
        logging={"blackbox": blackbox},
        quorum="expected_votes: 5\n",
    )
    lab.form()
    lab.read_events_for(10)  # a new window of the log's rate limit
    lost = NEW_RING | {"left", "inquorate"}
    assert_both_log(lab, lambda: lab.stop(3), lost)
    assert_both_log(lab, lambda: lab.start(3), NEW_RING | {"joined", "quorate"})
    before = [len(phrases(lab, n)) for n in (1, 2)]
    lab.kill(3)
    lab.wait(
        "the new ring", lambda: all("ready" in phrases(lab, n)[before[n - 1] :] for n in (1, 2))
    )
    theirs, ours = (set(phrases(lab, n)[count:]) for n, count in enumerate(before, 1))
    assert "failure" in theirs | ours  # the first to notice spares the other its timeout
    assert theirs - {"failure"} == ours - {"failure"} == lost | {"no leave"}


@pytest.mark.slow
def test_late_token_and_daemon_that_was_not_scheduled(make_lab: MakeLab) -> None:
    lab = make_lab("cuu", totem={"token": 6000, "token_coefficient": 0, "token_warning": 30})
    lab.form()
    assert_both_log(lab, lambda: lab.read_events_for(5), set())
    assert_both_log(lab, lambda: lab.freeze(3), {"late token"})
    lab.thaw(3)
    lab.read_events_for(1)
    assert not any("not scheduled" in phrases(lab, n) for n in (1, 2))
    for n in (1, 2):
        lab.freeze(n)
    lab.read_events_for(5)
    for n in (1, 2):
        lab.thaw(n)
    lab.wait("the warnings", lambda: all("not scheduled" in phrases(lab, n) for n in (1, 2)))
