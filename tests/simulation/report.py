"""Formatting of run results: per-seed summaries, failure reports and throughput."""

from dataclasses import dataclass
from typing import Final

from tests.simulation.run import Outcome
from unisono._base.ids import SECOND

LAST_LINES_SHOWN: Final = 40
_MINUTES_PER_HOUR: Final = 60


@dataclass(slots=True)
class Tally:
    """Totals over a series of runs."""

    seeds: int = 0
    failed: int = 0
    events: int = 0
    simulated_ns: int = 0

    def add(self, outcome: Outcome) -> None:
        """Add a run to the totals."""
        self.seeds += 1
        self.failed += not outcome.ok
        self.events += outcome.calls
        self.simulated_ns += outcome.simulated_ns

    def speed(self, wall_seconds: float, jobs: int) -> str:
        """Return a line with the combined throughput of all worker processes."""
        wall = max(wall_seconds, 1e-9)
        minutes = self.simulated_ns / SECOND / 60
        return (
            f"{self.events:,} events in {wall:.1f} s with {jobs} processes: "
            f"{self.events / wall:,.0f} events/s, {minutes / wall * 60 / _MINUTES_PER_HOUR:.1f} "
            "simulated hours per minute"
        )


def describe(outcome: Outcome) -> str:
    """Return a one-line summary of a run."""
    counts = outcome.counts
    return (
        f"seed {outcome.seed} {outcome.profile} nodes {outcome.nodes}: "
        f"{'ok' if outcome.ok else 'FAILED ' + outcome.name},"
        f" {counts.get('Installed', 0)} views, {counts.get('Sent', 0)} sent,"
        f" {counts.get('Delivered', 0)} delivered, {outcome.datagrams} datagrams,"
        f" {outcome.calls} events, {outcome.simulated_ns / SECOND:.1f} s, {outcome.digest[:16]}"
    )


def explain(outcome: Outcome, command: str) -> str:
    """Return the last trace lines, the failure message and the command that reproduces it."""
    lines = [f"  {line}" for line in outcome.last[-LAST_LINES_SHOWN:]]
    lines.append(f"  {outcome.text}")
    lines.append(f"  reproduce with: {command}")
    return "\n".join(lines)


def counters(counters: dict[str, int]) -> str:
    """Format counters as `name=count` pairs, sorted by name."""
    return " ".join(f"{name}={count}" for name, count in sorted(counters.items()))
