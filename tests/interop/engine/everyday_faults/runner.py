"""Plays one schedule to Corosync and to our daemon at the same time, and describes the result."""

import fcntl
import os
import shutil
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from threading import Barrier, BrokenBarrierError
from typing import Any, Final, NamedTuple

from tests.interop.engine.everyday_faults import scoring
from tests.interop.engine.everyday_faults.cluster import LateError, ScheduledRing, build_probe
from tests.interop.engine.everyday_faults.schedule import Schedule
from tests.interop.engine.everyday_faults.scoring import Figures, Trace, View

ATTEMPTS_MAX: Final = 3
"""How often a schedule is started if the machine is too busy to play it on time."""
COLUMN_WIDTH: Final = 46
BOOTING_SCHEDULES_MAX: Final = 2


class Result(NamedTuple):
    schedule: Schedule
    unisono: Figures
    corosync: Figures
    losses_after_stall: int
    """Losses of quorum with our daemon only that are not needless, because the ring had stalled."""
    load: float
    """The machine's load average over the last minute of the schedule."""
    attempts: int
    timeline: str

    def to_json(self) -> dict[str, Any]:
        """Return the schedule's row in results.json."""
        return {
            "seed": self.schedule.seed,
            "layout": self.schedule.layout.name,
            "transport": self.schedule.transport,
            "episodes": ", ".join(episode.name for episode in self.schedule.episodes),
            "unisono": self.unisono._asdict(),
            "corosync": self.corosync._asdict(),
            "losses_after_stall": self.losses_after_stall,
            "load": self.load,
            "attempts": self.attempts,
        }


def run(schedule: Schedule, unisonod: Path, directory: Path) -> Result:
    """Play and score a schedule, leaving its timeline and all logs in `directory`.

    Raises:
        SetupError: If a cluster did not start, a process exited, or a fault was not applied.
        NetworkError: If a namespace or a network command failed.
    """
    build_probe()  # before the two sides would race to build it
    for attempts in count(1):
        try:
            ours, theirs = _play(schedule, unisonod, directory)
            break
        except LateError:
            if attempts == ATTEMPTS_MAX:
                raise
            shutil.rmtree(directory)
    text = timeline(schedule, ours, theirs)
    (directory / "timeline.txt").write_text(text + "\n")
    return Result(
        schedule,
        scoring.score(schedule, ours, theirs),
        scoring.score(schedule, theirs, ours),
        sum(loss.follows_stall for loss in scoring.exclusive_losses(schedule, ours, theirs)),
        round(os.getloadavg()[0], 1),
        attempts,
        text,
    )


@contextmanager
def _turn_to_boot(schedule: Schedule, directory: Path) -> Iterator[None]:
    """Stagger the workers of a search, since starting daemons takes more CPU than running them."""
    with directory.with_name(f".boot-{schedule.seed % BOOTING_SCHEDULES_MAX}").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _play(schedule: Schedule, unisonod: Path, directory: Path) -> tuple[Trace, Trace]:
    booted = Barrier(3)

    def play_side(name: str, daemon: str, transport: str) -> Trace | None:
        try:
            with ScheduledRing(schedule, daemon, transport, directory / name) as cluster:
                cluster.boot()
                booted.wait()
                # Relates the timeline to the timestamps in the daemons' logs.
                (directory / name / "started").write_text(time.strftime("%T\n"))
                return cluster.play(time.monotonic())
        except BrokenBarrierError:
            return None  # The other side failed, and raises its error.
        except BaseException:
            booted.abort()
            raise

    their_transport = "knet" if schedule.transport == "ust" else schedule.transport
    with ThreadPoolExecutor(2) as threads:
        with _turn_to_boot(schedule, directory), suppress(BrokenBarrierError):
            ours = threads.submit(play_side, "unisono", str(unisonod), schedule.transport)
            theirs = threads.submit(play_side, "corosync", "corosync", their_transport)
            booted.wait()
        return ours.result(), theirs.result()


def timeline(schedule: Schedule, ours: Trace, theirs: Trace) -> str:
    """Return the faults in order of time, with the reactions of both clusters side by side."""
    lines = [(fault.start, f"* {fault}") for fault in schedule.faults]
    lines += [(fault.end, f"* end of {fault.kind}") for fault in schedule.faults]
    lines += [(at, f"    {text}") for at, text in _reactions(schedule, ours, theirs)]
    indent = " " * (4 + COLUMN_WIDTH)
    lines += [(at, indent + text) for at, text in _reactions(schedule, theirs, ours)]
    rows = [f"{at:6.2f}  {text}" for at, text in sorted(lines, key=lambda line: line[0])]
    heading = f"{'time':>6}      {'Unisono':{COLUMN_WIDTH}}Corosync"
    return "\n".join([str(schedule), heading, *rows, f"{schedule.seconds:6.2f}  * end"])


def _reactions(schedule: Schedule, trace: Trace, other: Trace) -> Iterator[tuple[float, str]]:
    groups: list[tuple[float, View, list[int]]] = []
    for at, node, view in trace.changes:
        if isinstance(view, View) and 0 <= at <= schedule.seconds:
            if not groups or groups[-1][1] != view or at - groups[-1][0] > 0.2:
                groups.append((at, view, []))
            groups[-1][2].append(node)
    for at, view, nodes in groups:
        state = "quorate" if view.is_quorate else "NO QUORUM"
        yield at, f"{_join(nodes)}: {state} in ring {view.ring} of {_join(view.members)}"
    for start, end in scoring.stalls(schedule, trace):
        if end - start >= scoring.STALL_SECONDS / 2:
            yield start, f"no deliveries for {end - start:.1f} s"
    for start, end in scoring.two_sides(schedule, trace):
        yield start, f"TWO QUORATE SIDES for {end - start:.2f} s"
    for loss in scoring.exclusive_losses(schedule, trace, other):
        verdict = "after a stall" if loss.follows_stall else "NEEDLESSLY"
        yield loss.at, f"{loss.node}: lost quorum only here, {verdict}"
    for start, end in scoring.needless_waits(schedule, trace, other):
        yield start, f"a healthy node WAITS for {end - start:.1f} s"
    for at, node in scoring.missed_recoveries(schedule, trace, other):
        yield at, f"{node}: has NOT RECOVERED"


def _join(nodes: Iterable[int]) -> str:
    return ",".join(map(str, sorted(set(nodes))))
