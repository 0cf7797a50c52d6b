"""Some nodes stop to hear others, in one direction or both: who serves, and who says so.

A short part runs always; every choice of one and of two directions among three to five nodes
takes minutes. A test has few cuts, so that its time-out means something on slow machines.
"""

from collections.abc import Iterator

import pytest

from unisono._base.ids import NodeId
from unisono.testing._simulator.cuts import Cut, has_majority, one_way_cuts, run_cuts

CUTS_PER_TEST = 10
STACKS = pytest.mark.parametrize("is_secure", [False, True], ids=["udpu", "ust"])


def parts(count: int, most: int) -> Iterator[object]:
    """All cuts of one to `most` directions, in parts with a name."""
    cuts = list(one_way_cuts(count, most))
    for start in range(0, len(cuts), CUTS_PER_TEST):
        part = cuts[start : start + CUTS_PER_TEST]
        yield pytest.param(count, part, id=f"{count}-nodes-from-cut-{start}")


def run_all(count: int, cuts: list[tuple[Cut, ...]], *, is_secure: bool) -> None:
    assert cuts
    for cut in cuts:
        run_cuts(count, cut, is_secure=is_secure)


def test_cuts_when_listed_then_all_are_there_and_majorities_are_known() -> None:
    assert [len(list(one_way_cuts(count, 2))) for count in (3, 4, 5)] == [21, 78, 210]
    one, two, three = map(NodeId, (1, 2, 3))
    assert has_majority(3, [(one, two)])
    assert not has_majority(3, [(one, two), (two, three), (three, one)])


@STACKS
def test_three_nodes_when_one_direction_is_cut_then_one_majority_serves(is_secure: bool) -> None:
    run_all(3, list(one_way_cuts(3, 1))[::3], is_secure=is_secure)


@pytest.mark.long
@STACKS
@pytest.mark.parametrize(("count", "cuts"), [*parts(3, 2), *parts(4, 1), *parts(5, 1)])
def test_nodes_when_directions_are_cut_then_one_majority_serves(
    count: int, cuts: list[tuple[Cut, ...]], is_secure: bool
) -> None:
    run_all(count, cuts, is_secure=is_secure)


@pytest.mark.slow
@STACKS
@pytest.mark.parametrize(("count", "cuts"), [*parts(4, 2), *parts(5, 2)])
def test_nodes_when_any_two_directions_are_cut_then_one_majority_serves(
    count: int, cuts: list[tuple[Cut, ...]], is_secure: bool
) -> None:
    run_all(count, cuts, is_secure=is_secure)
