"""Tests that the link-cut runs catch every mutant of the partial-connectivity logic."""

import pytest

from tests.mutants.cuts import CUTS
from tests.mutants.mutant import Mutant
from tests.simulation.cuts import Cut, one_way_cuts, run_cuts
from unisono._base.ids import NodeId
from unisono.testing.simulator.checkers import Violation


def is_caught(mutant: Mutant) -> bool:
    """Return True if any run fails. The first two need the nodes to exchange reports."""
    two_pairs = ((NodeId(1), NodeId(2)), (NodeId(2), NodeId(3)))
    deaf_to_two = ((NodeId(1), NodeId(2)), (NodeId(4), NodeId(2)))
    runs: list[tuple[int, tuple[Cut, ...], bool]] = [(4, deaf_to_two, True), (4, two_pairs, True)]
    runs += [(3, cuts, is_secure) for is_secure in (False, True) for cuts in one_way_cuts(3, 1)]
    for count, cuts, is_secure in runs:
        try:
            with mutant.applied():
                run_cuts(count, cuts, is_secure=is_secure)
        except Violation:
            return True
    return False


@pytest.mark.mutant
@pytest.mark.long
@pytest.mark.parametrize("mutant", CUTS, ids=[mutant.name for mutant in CUTS])
def test_mutant_is_caught_by_link_cuts(mutant: Mutant) -> None:
    assert is_caught(mutant)
