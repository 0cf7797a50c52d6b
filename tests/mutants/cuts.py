"""Mutants of partial partition handling, caught by tests/testing/simulator/test_cuts.py."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono._engine.net.ust.channel import Channel
from unisono._engine.net.ust.cliques import _Search
from unisono._engine.net.ust.reachability import Reachability
from unisono._engine.totem.ring import Ring

CUTS: Final = (
    Mutant(
        "quorate-without-a-ring",
        "A node that has had no ring for long goes on telling its clients that it is quorate.",
        Ring,
        "report_ring_lost",
        "self._effects.append(RingLost())",
        "pass",
    ),
    Mutant(
        "one-way-is-a-way",
        "That another node does not hear this one is not learned from what it says.",
        Channel,
        "_on_record",
        "self._reachability.on_report(record, self.node, now)",
        "pass",
    ),
    Mutant(
        "told-to-nobody",
        "Nobody is told whom this node does not hear.",
        Reachability,
        "reports_for",
        "return _fit_heartbeat(records, now)",
        "return []",
    ),
    Mutant(
        "broken-pair-stays",
        "Of two nodes that do not hear each other none is left out.",
        _Search,
        "_is_outranked",
        "return any(",
        "return False and any(",
    ),
)
