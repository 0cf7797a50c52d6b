"""Single runs of the ring, its transports and quorum."""

from collections import Counter
from collections.abc import Sequence
from random import Random
from typing import Final, TypeVar

import pytest

from tests.engine.net.links import test_random_reconfiguration as reconfiguration
from tests.engine.net.ust.test_rotation import check_convergence
from tests.engine.services.test_quorum_enumeration import options, walk
from tests.simulation.bottleneck import run_congested
from tests.simulation.conversation import run_conversation
from tests.simulation.cuts import one_way_cuts, run_cuts
from tests.simulation.report import explain
from tests.simulation.run import Request, run_seed
from tests.simulation.splits.plan import draw_plan
from tests.simulation.splits.run import Run
from tests.testing.simulator.quorum_runs import run_votes, voting_plan
from tests.testing.simulator.test_gray_runs import CELLS, run_cell
from tests.testing.simulator.test_hung_disks import hang_disks

T = TypeVar("T")
CUTS: Final = [
    (count, links, is_secure)
    for count in (3, 4, 5)
    for links in one_way_cuts(count, 2)
    for is_secure in (False, True)
]


def _pick(cases: Sequence[T], seed: int) -> T:
    """Return one case. Consecutive seeds cover them all, in a shuffled order."""
    return Random(0).sample(cases, len(cases))[seed % len(cases)]


def faults(seed: int, **choices: str) -> Counter[str]:
    outcome = run_seed(Request(seed, **choices))
    flags = "".join(f" --{name} {value}" for name, value in choices.items() if value)
    assert outcome.ok, explain(outcome, f"python -m tests.simulation --seed {seed}{flags} --trace")
    return Counter(outcome.log_events | outcome.counts)


def hung_disks(seed: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        hang_disks(patch)
        outcome = run_seed(Request(seed, stack="ring", profile="crashes"))
    assert outcome.ok, outcome.text


def knet(seed: int) -> Counter[str]:
    return faults(seed, stack="knet", profile=("", "knet", "knet_keys")[seed % 3])


def congestion(seed: int) -> Counter[str]:
    return Counter({event.name: n for event, n in run_congested(seed).world.log_events.items()})


def cargo(seed: int) -> Counter[str]:
    return Counter({event.name: n for event, n in run_conversation(seed).world.log_events.items()})


def links(seed: int) -> None:
    kind = reconfiguration.KnetNetwork if seed % 2 else reconfiguration.SecureNetwork
    reconfiguration.test_transport_recovers_from_random_reconfigurations(kind, seed, 60)


def key_rotation(seed: int) -> None:
    check_convergence(seed)


def quorum(seed: int) -> None:
    outcome = run_votes(voting_plan(seed))
    assert outcome.ok, outcome.text


def quorum_walk(seed: int) -> None:
    nodes = 4 + seed % 4
    walk(seed, _pick([*options(nodes)], seed // 4), [1] * nodes)


def gray_cell(seed: int) -> None:
    run_cell(*_pick(CELLS, seed), seed)


def splits(seed: int) -> Counter[str]:
    return Run(draw_plan(seed)).execute()


def cuts(seed: int) -> None:
    count, broken, is_secure = _pick(CUTS, seed)
    run_cuts(count, broken, is_secure=is_secure)
