"""Every transfer of a simulated bank happens once. The campaign `bank` runs more seeds."""

import re

import pytest

from tests.mutants.mutant import Mutant
from tests.store.bank import simulated
from unisono.store.client.aio.transaction import Transaction
from unisono.store.state import transactions
from unisono.store.state.catalog import Catalog
from unisono.store.state.commands import ObjectState
from unisono.store.state.dictionary import DictState

WRONG_BOOKS = "exactly once|not sent once|created or lost|never finished|half of a transfer"
MUTANTS = {
    "job need not exist": (WRONG_BOOKS, transactions, "_rehearse", "and not result", "and False"),
    "job is kept": (WRONG_BOOKS, Transaction, "_list_steps", "in self._jobs", "in ()"),
    "conflict is ignored": (WRONG_BOOKS, transactions, "_rehearse", "result is None", "False"),
    "read is not required": (WRONG_BOOKS, Transaction, "get", "self._require(", "slice("),
    "no rehearsal": (WRONG_BOOKS, transactions, "_rehearse", "in runs:", "in ():"),
    "rehearsal stays": (WRONG_BOOKS, ObjectState, "rehearse", "self._journal.roll_back()", "pass"),
    "Dict is changed": (WRONG_BOOKS, DictState, "_commit", "if context.is_rehearsal", "if False"),
    "no fence": ("number was repeated", Transaction, "_commit", "(*self._fences,)", "()"),
}
"""The failure that the bank must report for each bug, and the arguments of its `Mutant`."""


@pytest.mark.long
def test_each_transfer_happens_once_under_faults() -> None:
    events = simulated.run(0, ["freeze", "break", "crash"])
    assert all(events[each] for each in ("transfers", "statements", "audits", "revisions"))


@pytest.mark.slow
@pytest.mark.mutant
@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", MUTANTS)
def test_bank_finds_mutant(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    failure, *change = MUTANTS[name]
    monkeypatch.setattr(Catalog, "check_invariants", lambda _: None)  # they would notice first
    with (
        Mutant(name, name, *change).applied(),
        pytest.raises((AssertionError, ExceptionGroup)) as caught,
    ):
        all(simulated.run(seed, ["freeze", "break"] * 2) for seed in range(10))
    first: BaseException = caught.value
    while isinstance(first, ExceptionGroup):
        first = first.exceptions[0]
    assert re.search(failure, str(first)), caught.value
