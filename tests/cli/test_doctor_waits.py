"""What doctor says about a daemon's waits for a processor."""

from pathlib import Path

import pytest

from tests.rigs.processes.daemons import run_one_node
from unisono._base.ids import MS
from unisono.cli.doctor import daemons, processor_waits
from unisono.cli.doctor.processor_waits import Waits, check_waits, judge
from unisono.cli.doctor.report import Cause, Commands, State
from unisono.engine.client.discovery import stream_endpoint

RING = Commands("unisonod", "unisono", Path("/run/one"))


@pytest.mark.parametrize("waits", [Waits(0, 0), Waits(30, 3 * MS)], ids=["no turns", "idle host"])
def test_short_waits_are_not_mentioned(waits: Waits) -> None:
    assert judge(RING, waits, has_real_time=False) == ((), ())


@pytest.mark.parametrize(
    ("name", "has_real_time", "remedy"),
    [
        ("unisonod", False, "remove `sched_rr: no`"),
        ("unisonod", True, "other real-time processes"),
        ("unisono-aisd", False, "CPU weight"),
    ],
)
def test_busy_host_gets_a_note_with_a_remedy(name: str, has_real_time: bool, remedy: str) -> None:
    waits = Waits(30, 60 * MS)
    findings, [note] = judge(RING._replace(name=name), waits, has_real_time=has_real_time)
    assert not findings
    assert note.startswith("it waits 2.0 ms for a processor") and remedy in note


def test_absent_daemon_has_no_waits(tmp_path: Path) -> None:
    assert check_waits(RING, stream_endpoint(tmp_path)) == ((), ())


@pytest.mark.long
def test_starved_daemon_is_degraded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The turns are the real daemon's, and each one is said to have waited for 50 ms."""
    read = processor_waits._read

    def read_starved(pid: int) -> Waits:
        turns = read(pid).turns
        return Waits(turns, turns * 50 * MS)

    monkeypatch.setattr(processor_waits, "_read", read_starved)
    with run_one_node(tmp_path) as daemon:
        report = daemons.check_ring(daemon.instance, None, 0)
    [finding] = [each for each in report.findings if "for a processor on average" in each.text]
    assert (report.state, finding.cause) == (State.DEGRADED, Cause.PAUSED)
    assert "unisonod waits 50.0 ms" in finding.text
