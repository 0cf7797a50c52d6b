"""Tests that the example key-value store keeps acknowledged writes through any fault."""

from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

import pytest

from tests.interop.store.store_lab import FAULTS, PROGRAM, LostWrite, Stores
from tests.rigs.namespaces.ring import RingLab
from tests.rigs.namespaces.secure import secure
from tests.support.cases import fuzzed

KILLS, CUTS = 18, 6
MANY_KILLS, MANY_CUTS = 200, 50
MUTANT_KILLS_MAX = 30
ORIGINAL_LINE = "await replica.commit(json.dumps(command).encode())"
MUTATED_LINE = ORIGINAL_LINE.replace("await ", "_ = asyncio.ensure_future(", 1) + ")"


@pytest.fixture
def lab() -> Iterator[RingLab]:
    with secure("uuu") as lab:
        lab.start(client=False)
        yield lab


@pytest.mark.parametrize(
    ("kills", "cuts"),
    [
        pytest.param(KILLS, CUTS, marks=pytest.mark.slow),
        pytest.param(MANY_KILLS, MANY_CUTS, marks=[pytest.mark.slow, pytest.mark.timeout(3_600)]),
    ],
)
def test_acknowledged_writes_survive_crashes_and_partitions(
    lab: RingLab, kills: int, cuts: int, record_property: Callable[[str, object], None]
) -> None:
    random = Random(fuzzed([f"{kills} and {cuts}"])[0])
    rounds = [FAULTS[number % len(FAULTS)] for number in range(kills)] + ["cut"] * cuts
    random.shuffle(rounds)
    stores = Stores(lab)
    try:
        stores.run_rounds(rounds, random)
    finally:
        stores.close()
    assert stores.verified_writes > len(rounds)
    figures = {
        "kills": kills,
        "cuts": cuts,
        "writes done": stores.verified_writes,
        "writes lost": 0,
    }
    for name, value in figures.items():
        record_property(name, value)


@pytest.mark.mutant
@pytest.mark.slow
def test_checker_detects_store_that_acknowledges_before_commit(
    lab: RingLab, tmp_path: Path
) -> None:
    text = PROGRAM.read_text()
    assert text.count(ORIGINAL_LINE) == 1
    broken = tmp_path / "broken_store.py"
    broken.write_text(text.replace(ORIGINAL_LINE, MUTATED_LINE))
    stores = Stores(lab, broken)
    try:
        with pytest.raises(LostWrite):
            stores.run_rounds(["node"] * MUTANT_KILLS_MAX, Random("hasty"))
    finally:
        stores.close()
