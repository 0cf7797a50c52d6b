"""Single runs of the ring, its transports and quorum."""

from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Final, TypeVar

import pytest

from tests.campaigns.runner import Trace
from tests.cli.ring_histories import check_ring_histories, check_rolling_restarts
from tests.engine.net.links import test_random_reconfiguration as reconfiguration
from tests.engine.net.ust.test_rotation import check_convergence
from tests.engine.services import test_device_info
from tests.engine.services.test_quorum_enumeration import options, walk
from tests.simulation.administration import run as administrator
from tests.simulation.administration.history import draw_history
from tests.simulation.bottleneck import run_congested
from tests.simulation.campaign_cluster import CampaignCluster
from tests.simulation.checkers.splits import QuorumNotified
from tests.simulation.conversation import run_conversation
from tests.simulation.cuts import one_way_cuts, run_cuts
from tests.simulation.fault_profiles import PROFILE_NODES_MAX
from tests.simulation.overlaps import run_overlaps
from tests.simulation.plan import STACKS, Plan, draw_plan
from tests.simulation.plan_text import write_scenario
from tests.simulation.report import describe, explain
from tests.simulation.run import Request, run_plan, run_seed
from tests.simulation.shrink import shrink
from tests.simulation.splits.plan import draw_plan as draw_split_plan
from tests.simulation.splits.regressions import REGRESSIONS
from tests.simulation.splits.run import Run
from tests.simulation.turn_taking import run_turns
from tests.testing.simulator.quorum_runs import run_votes, voting_plan
from tests.testing.simulator.test_gray_runs import CELLS, run_cell
from tests.testing.simulator.test_hung_disks import hang_disks
from unisono._base.ids import SECOND
from unisono.testing.simulator.html_report import Recorder, render
from unisono.testing.simulator.trace import Booted, Crashed, Faulted, Installed, format_record

T = TypeVar("T")
CUTS: Final = [
    (count, links, is_secure)
    for count in (3, 4, 5)
    for links in one_way_cuts(count, 2)
    for is_secure in (False, True)
]
incidents = check_ring_histories
rolling_incidents = check_rolling_restarts


def _pick(cases: Sequence[T], seed: int) -> T:
    """Return one case. Consecutive seeds cover them all, in a shuffled order."""
    return Random(0).sample(cases, len(cases))[seed % len(cases)]


def _count_log_events(cluster: CampaignCluster) -> Counter[str]:
    return Counter({event.name: n for event, n in cluster.world.log_events.items()})


def _draw_plan(
    seed: int, nodes: str = "0", stack: str = "", profile: str = "", failover_ms: str = ""
) -> Plan:
    if stack and stack not in STACKS:
        raise ValueError(f"unknown stack {stack!r}: expected one of {', '.join(STACKS)}")
    if not 0 <= int(nodes) <= PROFILE_NODES_MAX:
        raise ValueError(f"nodes must be from 0 to {PROFILE_NODES_MAX}, got {nodes}")
    failover = int(failover_ms) if failover_ms else None
    return draw_plan(Request(seed, int(nodes), stack, profile, failover))


def faults(
    seed: int,
    *,
    nodes: str = "0",
    stack: str = "",
    profile: str = "",
    failover_ms: str = "",
    html: str = "",
    trace: Trace = None,
) -> Counter[str]:
    """Run a plan of the ring. `html` names a file for its timeline; see `Request` for the rest."""
    plan = _draw_plan(seed, nodes, stack, profile, failover_ms)
    if html:
        recorder = Recorder()
        outcome = run_plan(plan, recorder)
        Path(html).write_text(render(recorder, outcome), encoding="utf-8")
    else:
        outcome = run_plan(plan, trace and (lambda record: trace(format_record(record))))
    assert outcome.ok, explain(outcome)
    if trace:
        trace(describe(outcome))
    simulated = {"simulated seconds": outcome.simulated_ns / SECOND}
    return Counter(outcome.log_events | outcome.counts | simulated)


def shrink_faults(seed: int, seconds: float, html: str = "", **choices: str) -> str:
    """Return a scenario file that fails like a run of `faults`."""
    del html
    shrunk = shrink(_draw_plan(seed, **choices), seconds)
    origin = ", ".join(
        [f"seed {seed}", *(f"{key} {value}" for key, value in choices.items() if value)]
    )
    return write_scenario(shrunk, run_plan(shrunk), origin=origin)


def hung_disks(seed: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        hang_disks(patch)
        outcome = run_seed(Request(seed, stack="ring", profile="crashes"))
    assert outcome.ok, outcome.text


def _knet_choices(seed: int) -> dict[str, str]:
    return {"stack": "knet", "profile": ("", "knet", "knet_keys")[seed % 3]}


def knet(seed: int, *, html: str = "", trace: Trace = None) -> Counter[str]:
    return faults(seed, **_knet_choices(seed), html=html, trace=trace)


def shrink_knet(seed: int, seconds: float, **options: str) -> str:
    return shrink_faults(seed, seconds, **_knet_choices(seed), **options)


def congestion(seed: int) -> Counter[str]:
    return _count_log_events(run_congested(seed))


def cargo(seed: int) -> Counter[str]:
    return _count_log_events(run_conversation(seed))


def turns(seed: int) -> Counter[str]:
    return _count_log_events(run_turns(seed))


def links(seed: int) -> None:
    kind = reconfiguration.KnetNetwork if seed % 2 else reconfiguration.SecureNetwork
    reconfiguration.test_transport_recovers_from_random_reconfigurations(kind, seed, 60)


def key_rotation(seed: int) -> None:
    check_convergence(seed)


def quorum(seed: int) -> Counter[str]:
    outcome = run_votes(voting_plan(seed, has_clients=seed % 3 == 0))
    assert outcome.ok, outcome.text
    return Counter(outcome.log_events)


def quorum_walk(seed: int) -> None:
    nodes = 4 + seed % 4
    walk(seed, _pick([*options(nodes)], seed // 4), [1] * nodes)


def gray_cell(seed: int) -> None:
    run_cell(*_pick(CELLS, seed), seed)


def splits(seed: int, *, regression: str = "", trace: Trace = None) -> Counter[str]:
    """Run the plan of a seed or, instead, a `regression` from splits/regressions.toml."""
    plan = REGRESSIONS[regression] if regression else draw_split_plan(seed)
    run = Run(plan, in_turn=not regression and seed % 2 == 0)
    if trace:
        trace(str(plan._replace(steps=())))
        for kind in (Faulted, Booted, Crashed, Installed, QuorumNotified):
            run.cluster.trace.subscribers(kind).insert(0, lambda each: trace(format_record(each)))
    return run.execute()


def administration(seed: int, *, trace: Trace = None) -> Counter[str]:
    return administrator.Run(draw_history(seed), trace).execute()


def shrink_administration(seed: int, seconds: float) -> str:
    return str(administrator.shrink(draw_history(seed), seconds))


def device_info(seed: int) -> None:
    test_device_info.test_members_agree_after_changes_splits_and_restarts(seed)


def overlaps(seed: int) -> Counter[str]:
    return _count_log_events(run_overlaps(seed, has_senders=seed % 2 == 1))


def cuts(seed: int) -> None:
    count, broken, is_secure = _pick(CUTS, seed)
    run_cuts(count, broken, is_secure=is_secure, in_turn=seed // len(CUTS) % 2 == 0)
