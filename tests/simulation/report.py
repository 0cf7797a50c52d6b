"""Formatting of run results: summaries and failure reports."""

from typing import Final

from tests.simulation.run import Outcome
from unisono._base.ids import SECOND

LAST_LINES_SHOWN: Final = 40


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


def explain(outcome: Outcome) -> str:
    """Return the summary of a failed run, its last trace lines and the failure message."""
    return "\n  ".join([describe(outcome), *outcome.last[-LAST_LINES_SHOWN:], outcome.text])
