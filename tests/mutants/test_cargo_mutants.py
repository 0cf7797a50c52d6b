"""Tests that the checkers catch bugs in the handling of messages that travel with the token."""

import pytest

from tests.mutants.mutant import Mutant
from tests.mutants.ordering import CARGO
from tests.simulation.conversation import run_conversation
from unisono.testing._simulator.checkers import Violation


@pytest.mark.long
@pytest.mark.mutant
@pytest.mark.parametrize("mutant", CARGO, ids=lambda mutant: mutant.name)
def test_mutant_is_caught(mutant: Mutant) -> None:
    for seed in range(100):
        try:
            with mutant.applied():
                run_conversation(seed)
        except Violation:
            run_conversation(seed)
            return
    pytest.fail("the mutant survived")
