"""Mutants of partial partition handling, caught by tests/testing/simulator/test_cuts.py."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono._engine.net.ust.channel import Channel
from unisono._engine.net.ust.cliques import _CliqueSearch
from unisono._engine.net.ust.reachability import Reachability
from unisono._engine.totem.ring import Ring

CUTS: Final = (
    Mutant(
        "quorate-without-a-ring",
        "A node that has long been without a ring still reports quorum.",
        Ring,
        "report_ring_lost",
        "self._effects.append(RingLost())",
        "pass",
    ),
    Mutant(
        "one-way-is-a-way",
        "Reachability reports from peers are ignored.",
        Channel,
        "_on_record",
        "self._reachability.on_report(record, self.node, now)",
        "pass",
    ),
    Mutant(
        "told-to-nobody",
        "Reachability reports are never sent.",
        Reachability,
        "reports_for",
        "return _fit_heartbeat(records, now)",
        "return []",
    ),
    Mutant(
        "broken-pair-stays",
        "Neither node of a broken pair is excluded.",
        _CliqueSearch,
        "_is_outranked",
        "return any(",
        "return False and any(",
    ),
)
