"""A check that the attack table refers to existing tests."""

import re
from pathlib import Path

from tests.ais.daemon.attacks import ATTACKS
from tests.support.cases import in_one_test

TESTS = Path(__file__).parents[2]


@in_one_test("number", ATTACKS)
def test_every_attack_has_a_test(number: int) -> None:
    _, shown_by = ATTACKS[number]
    folder, name = shown_by.removesuffix("...").split(": ")
    texts = (path.read_text() for path in (TESTS / folder).glob("test_*.py"))
    assert any(re.search(rf"def {name}", text) for text in texts)
