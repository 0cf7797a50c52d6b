"""The events that an observer records, and the metrics that are derived from them.

An observer (probe.c or failover_load.py) writes one event per line. Times are in seconds on
CLOCK_MONOTONIC, which all hosts share:

    TIME commit TOTAL LATENCY        TOTAL messages or writes have succeeded so far
    TIME ring SEQUENCE QUORATE NODE...
    TIME pause SECONDS               the longest pause of the observed process so far
"""

import statistics
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple


class Commit(NamedTuple):
    time: float
    total: int
    latency: float


class Ring(NamedTuple):
    time: float
    sequence: int
    is_quorate: bool
    members: frozenset[int]


class Observations:
    """The events in one observer's output file, up to the last call of `refresh`."""

    def __init__(self, file: Path) -> None:
        self.commits: list[Commit] = []
        self.rings: list[Ring] = []
        self.longest_pause = 0.0
        self._file = file
        self._offset = 0

    def refresh(self) -> None:
        """Parse the complete lines that have been appended to the file."""
        with self._file.open("rb") as file:
            file.seek(self._offset)
            text, newline, _ = file.read().rpartition(b"\n")
        self._offset += len(text) + len(newline)
        for line in text.decode().splitlines():
            match line.split():
                case [time, "commit", total, latency]:
                    self.commits.append(Commit(float(time), int(total), float(latency)))
                case [time, "ring", sequence, quorate, *nodes]:
                    members = frozenset(map(int, nodes))
                    self.rings.append(Ring(float(time), int(sequence), quorate == "1", members))
                case [_, "pause", seconds]:
                    self.longest_pause = float(seconds)

    @property
    def members(self) -> frozenset[int]:
        """The members of the latest ring."""
        return self.rings[-1].members if self.rings else frozenset()

    def _commits(self, start: float, end: float) -> list[Commit]:
        return [commit for commit in self.commits if start < commit.time <= end]

    def gaps(self, start: float, end: float) -> list[float]:
        """Return the lengths of the intervals into which the commits divide the period."""
        times = [start, *(commit.time for commit in self._commits(start, end)), end]
        return [later - earlier for earlier, later in pairwise(times)]

    def stalled(self, start: float, end: float, threshold: float) -> float:
        """Return the sum of the gaps that are longer than `threshold` seconds."""
        return sum(gap for gap in self.gaps(start, end) if gap > threshold)

    def rate(self, start: float, end: float) -> float:
        """Return the number of commits per second."""
        before, after = (
            max((commit.total for commit in self._commits(0, time)), default=0)
            for time in (start, end)
        )
        return (after - before) / (end - start)

    def median_latency(self, start: float, end: float) -> float | None:
        """Return the median latency in seconds, or None if nothing was committed."""
        latencies = [commit.latency for commit in self._commits(start, end)]
        return statistics.median(latencies) if latencies else None

    def _changes(self, start: float) -> list[tuple[Ring, Ring]]:
        return [(old, new) for old, new in pairwise(self.rings) if new.time > start]

    def ring_changes(self, start: float) -> int:
        return sum(old.sequence != new.sequence for old, new in self._changes(start))

    def quorum_losses(self, start: float) -> int:
        return sum(old.is_quorate and not new.is_quorate for old, new in self._changes(start))

    def departures(self, start: float) -> dict[int, frozenset[int]]:
        """Return the sequence number of each ring that has lost members, with those members."""
        return {
            old.sequence: old.members - new.members
            for old, new in self._changes(start)
            if old.members - new.members
        }

    def timeline(self, start: float) -> list[str]:
        """Describe each ring since `start`, for the analysis of a failure."""
        return [
            f"{new.time - start:.1f} s: {sorted(new.members)}"
            + ("" if new.is_quorate else " without quorum")
            for _, new in self._changes(start)
        ]
