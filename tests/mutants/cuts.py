"""Mutants of partial partition handling, caught by tests/testing/simulator/test_cuts.py."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono.engine.net.health.gossip import Gossip
from unisono.engine.net.health.selection import _CliqueSearch
from unisono.engine.totem.leases import Leases

CUTS: Final = (
    Mutant(
        "quorate-without-a-ring",
        "A node that has long been without a ring still reports quorum.",
        Leases,
        "_schedule",
        "max(self._ring_due, self._valid_until)",
        "NEVER",
    ),
    Mutant(
        "one-way-is-a-way",
        "Health reports from peers are ignored.",
        Gossip,
        "accept",
        "self._stored[envelope.author] = _StoredReport(envelope, now)",
        "return False",
    ),
    Mutant(
        "told-to-nobody",
        "Health reports are never sent.",
        Gossip,
        "send",
        "self.own), peers",
        "self.own), []",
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
