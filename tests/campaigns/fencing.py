"""Single runs of the fencing daemons. Each ends with a check that requests are answered."""

from collections import Counter

import pytest

from tests.fencing.core import runs, test_catching_up
from unisono.testing import Cluster


def faults(kind: type[Cluster], seed: int) -> Counter[str]:
    return Counter(answers=runs.run(seed, kind=kind).answers)


def hangs(seed: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        test_catching_up.test_responses_are_correct_while_daemons_hang(patch, seed)
