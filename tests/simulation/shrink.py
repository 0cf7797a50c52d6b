"""The reductions with which `tests.support.shrinker` shrinks a failing plan of the ring."""

import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial, reduce
from operator import attrgetter
from typing import Any, Final

from tests.simulation.knet_node import KnetOptions
from tests.simulation.plan import Plan
from tests.simulation.run import Outcome, run_plan
from tests.simulation.shrink_moves import compress_time, smaller_messages, without_node
from tests.support import shrinker
from unisono._base.ids import MS, NodeId
from unisono.engine.config.settings import QuorumSettings, RingSettings
from unisono.testing.simulator.network import NetworkOptions
from unisono.testing.simulator.secure_cluster import SecureOptions

EXTRA_SEEDS: Final = 3
"""The number of other network seeds to try, since removing events shifts the random sequence."""
FEW_EVENTS: Final = 8
"""The length of a list below which removing one more event is worth the extra seeds."""


def failure_of(outcome: Outcome) -> tuple[str, str]:
    """Return the signature that shrinking must preserve: property name and exception type."""
    if outcome.name != "exception":
        return outcome.name, ""
    return outcome.name, outcome.text.splitlines()[-1].partition(":")[0]


def shrink(
    plan: Plan,
    seconds: float = shrinker.DEFAULT_SECONDS,
    clock: Callable[[], float] = time.monotonic,
) -> Plan:
    """Return the smallest plan found within `seconds` that fails in the same way as `plan`.

    Raises:
        ValueError: If `plan` does not fail.
    """
    outcome = run_plan(plan)
    if outcome.ok:
        raise ValueError("expected a plan that fails, got no violation")
    return shrinker.shrink(
        plan,
        lambda candidate: failure_of(run_plan(candidate)) == failure_of(outcome),
        [
            partial(_end_early, outcome.simulated_ns),
            shrinker.Removal(lambda each: each.nodes[::-1], _keep_nodes),
            *map(_removal_of, ("faults", "messages", "actions")),
            _simplify,
            _shorten_gaps,
        ],
        seconds,
        clock,
    )


def _end_early(failed_at_ns: int, plan: Plan) -> Iterator[Plan]:
    """Shorten the fault phase to the time of the first failure, then by ever smaller shares."""
    yield _until(plan, min(failed_at_ns + 1, plan.length_ns))
    cut = plan.length_ns // 2
    while cut > max(MS // 2, plan.length_ns // 100):
        yield _until(plan, plan.length_ns - cut)
        cut //= 2


def _keep_nodes(plan: Plan, kept: Sequence[NodeId]) -> list[Plan]:
    removed = [node for node in plan.nodes if node not in kept]
    if not kept:
        return []
    smaller = reduce(without_node, removed, plan)
    return _with_extra_seeds(smaller) if len(removed) == 1 else [smaller]


def _removal_of(field: str) -> shrinker.Removal[Plan]:
    """Return the removal of events from a field. A fault and its repair are removed together."""

    def groups(plan: Plan) -> list[list[Any]]:
        found: dict[int, list[Any]] = {}
        for number, event in enumerate(getattr(plan, field), 1):
            found.setdefault(getattr(event, "pair", 0) or -number, []).append(event)
        return list(found.values())

    def keep(plan: Plan, kept: Sequence[list[Any]]) -> list[Plan]:
        events = sorted((event for group in kept for event in group), key=attrgetter("time"))
        smaller = replace(plan, **{field: tuple(events)})  # type: ignore[arg-type]  # `field` selects the type.
        is_close = len(kept) + 1 == len(groups(plan)) < FEW_EVENTS
        return _with_extra_seeds(smaller) if is_close else [smaller]

    return shrinker.Removal(groups, keep)


def _with_extra_seeds(plan: Plan) -> list[Plan]:
    others = [seed for seed in range(1, EXTRA_SEEDS + 2) if seed != plan.seed][:EXTRA_SEEDS]
    return [plan, *(replace(plan, seed=seed) for seed in others)]


def _simplify(plan: Plan) -> Iterator[Plan]:
    """Yield the plan with default settings, simultaneous starts or smaller messages."""
    yield replace(plan, quiet=NetworkOptions(delay_min_ns=plan.quiet.delay_min_ns, delay_mean_ns=0))
    default = RingSettings()
    for name in ("window_size", "max_messages", "miss_count_const", "fail_recv_const"):
        yield replace(plan, settings=replace(plan.settings, **{name: getattr(default, name)}))
    yield replace(plan, settings=replace(plan.settings, send_join_ns=0))
    yield replace(plan, votequorum=False)
    yield replace(plan, quorum=QuorumSettings())
    yield replace(plan, secure_options=SecureOptions())
    yield replace(plan, knet_options=KnetOptions())
    yield replace(plan, is_stream=True)
    yield replace(plan, deployment=replace(plan.deployment, link_mode="passive"))
    yield replace(plan, starts=tuple((0, node) for _, node in plan.starts))
    yield from smaller_messages(plan)


def _shorten_gaps(plan: Plan) -> Iterator[Plan]:
    token = plan.settings.token_timeout_ns
    for gap in (MS, 20 * MS, token // 2, 2 * token, 6 * token):
        yield compress_time(plan, gap)


def _until(plan: Plan, length: int) -> Plan:
    """Return the plan truncated to the events before `length`."""
    return replace(
        plan,
        length_ns=length,
        starts=tuple(start for start in plan.starts if start[0] < length),
        faults=tuple(item for item in plan.faults if item.time < length),
        messages=tuple(item for item in plan.messages if item.time < length),
        actions=tuple(item for item in plan.actions if item.time < length),
    )
