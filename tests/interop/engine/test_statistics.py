"""Tests the statistics map and corosync-notifyd with both daemons."""

import re
import signal

import pytest

from tests.interop.engine.monitors import monitoring, read_until
from tests.rigs.namespaces.ring import MakeLab, RingLab

BOTH_DAEMONS = pytest.mark.parametrize("kind", ["c", "u"])
LINE = re.compile(r"(stats\.\S+) \((\w+)\) = (.*)")
NOT_MEASURED = {
    "stats.srp.avg_backlog_calc",
    "stats.srp.avg_token_workload",
    "stats.srp.continuous_sendmsg_failures",
}
SECONDS_MAX = 60


def statistics(lab: RingLab, n: int = 1) -> dict[str, tuple[str, str]]:
    """Return the type and value of each key in the statistics map."""
    output = lab.run(n, "corosync-cmapctl", "-m", "stats").stdout
    return {name: (kind, text) for name, kind, text in LINE.findall(output)}


def test_statistics_keys_and_types_match_corosync(make_lab: MakeLab) -> None:
    lab = make_lab("cu")
    lab.form()
    lab.send(50, 100, [2])
    lab.finish()
    theirs, ours = statistics(lab, 1), statistics(lab, 2)
    ring = {name: kind for name, (kind, _) in theirs.items() if name.startswith("stats.srp.")}
    assert {name: kind for name, (kind, _) in ours.items() if name in ring} == {
        name: kind for name, kind in ring.items() if name not in NOT_MEASURED
    }
    for name in ("commit_entered", "recovery_entered", "operational_entered"):
        assert int(ours[f"stats.srp.{name}"][1]) >= 1
    of_clients = {name.rpartition(".")[2]: kind for name, (kind, _) in theirs.items()}
    for name, (kind, _) in ours.items():
        assert of_clients[name.rpartition(".")[2]] == kind, name


@BOTH_DAEMONS
def test_cmapctl_clears_totem_statistics(make_lab: MakeLab, kind: str) -> None:
    lab = make_lab(kind)
    lab.form()
    assert int(statistics(lab)["stats.srp.operational_entered"][1]) >= 1
    done = lab.run(1, "corosync-cmapctl", "-C", "totem")
    assert (done.returncode, done.stderr) == (0, "")
    assert int(statistics(lab)["stats.srp.operational_entered"][1]) == 0


@BOTH_DAEMONS
def test_force_gather_reforms_ring(make_lab: MakeLab, kind: str) -> None:
    lab = make_lab(kind * 2)
    lab.form()
    entered = "stats.srp.operational_entered"
    before = int(statistics(lab)[entered][1])
    with monitoring(lab, "corosync-cmapctl", "-m", "stats", "-t", entered) as tracker:
        read_until(tracker, "to finish")
        forced = lab.run(1, "corosync-cmapctl", "-s", "runtime.force_gather", "str", "yes")
        assert forced.returncode == 0
        read_until(tracker, f"^modify> {entered} .u64. = {before + 1}$")
    lab.wait_views()


@BOTH_DAEMONS
@pytest.mark.slow
def test_corosync_notifyd_reports_clients_nodes_and_quorum(make_lab: MakeLab, kind: str) -> None:
    lab = make_lab(kind * 2)
    lab.form()
    with monitoring(lab, "corosync-notifyd", "-f", "-o", "-l", "-n") as notifier:
        read_until(notifier, r"^\[notice\] host1\[1\] is now quorate$")
        lab.run(1, "corosync-cpgtool")
        client = r"^\[notice\] host1\[1\] 0x[0-9a-f]+\.\d+\.corosync-cpgtoo is now "
        read_until(notifier, client + "connected to corosync$", client + "disconnected from")
        lab.kill(2)
        read_until(notifier, r"\[2\] ip:10\.77\.0\.2 left$", r"^\[notice\] host1\[1\] has lost")
        lab.start(2)
        lab.wait_views()
        read_until(notifier, r"\[2\] ip:10\.77\.0\.2 joined$", r"^\[notice\] host1\[1\] is now")
        notifier.send_signal(signal.SIGTERM)
        assert notifier.wait(SECONDS_MAX) == 0
