"""Measures how long a daemon waits for a processor when it has work, and judges the result.

Each wait is too short to count as a pause, but every message pays for several. The kernel adds them
up in /proc/PID/schedstat; see Documentation/scheduler/sched-stats.rst in the Linux source.
"""

import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from unisono._base.errors import UnisonoError
from unisono._base.ids import MS
from unisono._os.linux.endpoint import Endpoint
from unisono._os.linux.process import is_real_time
from unisono.cli.doctor.report import Cause, Commands, Finding
from unisono.engine.client.daemon_status import find_process
from unisono.engine.client.discovery import is_listening

TURNS: Final = 100
"""On a busy host, most turns begin at once, and a few wait for several ticks."""
SECONDS_MAX: Final = 1.0
GAP_SECONDS: Final = 0.002
"""The time in which a daemon finishes its turn and falls asleep again."""
NOTE_NS_MIN: Final = MS // 4
"""About as long as a message takes, and ten times the wait on an idle host."""
FINDING_NS_MIN: Final = 20 * MS
"""Five such waits in a row are as long as a heartbeat interval."""
_REAL_TIME_REMEDY: Final = "Look for other real-time processes: `ps -eLo cls,rtprio,pcpu,comm`"


class Waits(NamedTuple):
    """How often a daemon's event loop has got a processor, and how long it had waited in total."""

    turns: int
    total_ns: int


def check_waits(commands: Commands, endpoint: Endpoint) -> tuple[Sequence[Finding], Sequence[str]]:
    """Return the findings and the notes about a daemon that a connection to `endpoint` wakes."""
    try:
        pid = find_process(endpoint)
        waits = _measure(pid, endpoint)
        return judge(commands, waits, has_real_time=is_real_time(pid))
    except (UnisonoError, OSError):  # it has exited, or its process is hidden from us
        return (), ()


def judge(
    commands: Commands, waits: Waits, *, has_real_time: bool
) -> tuple[Sequence[Finding], Sequence[str]]:
    """Return a note if the waits only cost speed, and a finding if they endanger timeouts."""
    mean_ns = waits.total_ns // max(1, waits.turns)
    if mean_ns < NOTE_NS_MIN:
        return (), ()
    text = f"waits {mean_ns / MS:.1f} ms for a processor on average when it has work"
    remedy = _REAL_TIME_REMEDY if has_real_time else _suggest_priority(commands)
    if mean_ns < FINDING_NS_MIN:
        return (), [f"it {text}, which slows its clients. {remedy}"]
    return [Finding(f"On this host, {commands.name} {text}", remedy, Cause.PAUSED)], ()


def _suggest_priority(commands: Commands) -> str:
    if commands.name == "unisonod":
        change = f"remove `sched_rr: no` and look for a refused priority in {commands.log}"
    else:
        change = "give it a CPU weight, as the drop-in cpu-weight.conf does"
    return f"Reduce this host's load, or {change}"


def _measure(pid: int, endpoint: Endpoint) -> Waits:
    """Wake the daemon repeatedly, since an idle one takes too few turns to show its waits."""
    first = latest = _read(pid)
    woken_at = None
    deadline = time.monotonic() + SECONDS_MAX
    while latest.turns - first.turns < TURNS and time.monotonic() < deadline:
        if latest.turns != woken_at:  # connections must not pile up at a daemon that is starved
            woken_at = latest.turns
            is_listening(endpoint)
        time.sleep(GAP_SECONDS)
        latest = _read(pid)
    return Waits(latest.turns - first.turns, latest.total_ns - first.total_ns)


def _read(pid: int) -> Waits:
    _run_ns, total_ns, turns = map(int, Path(f"/proc/{pid}/schedstat").read_bytes().split())
    return Waits(turns, total_ns)
