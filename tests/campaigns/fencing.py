"""Single runs of the fencing daemons."""

from collections import Counter
from random import Random

import pytest

from tests.fencing.core import runs, test_catching_up
from tests.fencing.core.test_histories import History
from unisono.testing import Cluster


def faults(kind: type[Cluster], seed: int) -> Counter[str]:
    return Counter(answers=runs.run(seed, kind=kind).answers)


def histories(seed: int) -> Counter[str]:
    """Sample histories that are longer than those which `test_histories` enumerates."""
    random, counts = Random(seed), Counter[str]()
    for _ in range(50):
        history, events = History(has_hook=bool(seed % 2)), []
        for _ in range(10):
            events.append(random.choice([*history.events()]))
            history.time += 1
            getattr(history, events[-1])()
            if history.is_reported_off():
                assert not history.runs, events
                counts["off"] += 1
    return counts


def hangs(seed: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        test_catching_up.test_responses_are_correct_while_daemons_hang(patch, seed)
