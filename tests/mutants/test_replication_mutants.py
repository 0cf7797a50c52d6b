"""Check that the protocol's unit tests fail when any one of its safety rules is removed."""

from pathlib import Path

import pytest

from tests.mutants.mutant import Mutant
from tests.mutants.replication import REPLICATION
from tests.support import forked

PROTOCOL_TESTS = Path(__file__).parents[1] / "replication" / "protocol"


def run_protocol_tests() -> int:
    """Run the tests in a fork, which inherits any mutant that is applied."""
    options = "-x", "-q", "--assert=plain", "-p", "no:cacheprovider", "--noconftest"
    without_model = f"--ignore={PROTOCOL_TESTS / 'test_model.py'}"
    return forked.run(
        "-m", "pytest", *options, without_model, PROTOCOL_TESTS, timeout=300
    ).returncode


@pytest.mark.mutant
@pytest.mark.slow
def test_protocol_tests_pass_without_a_mutant() -> None:
    assert run_protocol_tests() == pytest.ExitCode.OK


@pytest.mark.mutant
@pytest.mark.slow
@pytest.mark.parametrize("mutant", REPLICATION, ids=lambda mutant: mutant.name)
def test_mutant_fails_the_protocol_tests(mutant: Mutant) -> None:
    with mutant.applied():
        assert run_protocol_tests() == pytest.ExitCode.TESTS_FAILED
