"""Running a plan on the fast model, and shrinking one that fails."""

from collections import Counter
from collections.abc import Callable

from tests.simulation.replication.cluster import ModelCluster
from tests.simulation.replication.director import Director
from tests.simulation.replication.eager_reader import EagerReader
from tests.simulation.replication.generator import generate_plan
from tests.simulation.replication.plan import Plan
from tests.support import shrinker
from unisono._base.ids import SECOND
from unisono.testing.simulated_host import BrokenInvariant
from unisono.testing.simulator.checkers.checker import Violation
from unisono.testing.simulator.scheduler import Livelock, Scheduler


def run_seed(seed: int) -> Counter[str]:
    """Run the plan for a seed and return its event counts. Raises Violation if a check fails."""
    return run_plan(generate_plan(seed))


def run_plan(plan: Plan, trace: Callable[[str], object] | None = None) -> Counter[str]:
    """Run a plan and return its event counts, passing each line of the trace to `trace`.

    Raises:
        Violation: If a check fails, or the protocol raises an unexpected exception.
    """
    scheduler = Scheduler(calls_max=200_000)

    def log(text: str) -> None:
        if trace is not None:
            trace(f"{scheduler.now / SECOND:9.4f} {text}")

    director = Director(plan, lambda: scheduler.now, log)
    cluster = ModelCluster(plan, scheduler, director, log if trace else None)
    if plan.leases:
        cluster.after_iteration = EagerReader(cluster, director.history).read
    try:
        for seconds in director.run(cluster):
            scheduler.run_until(scheduler.now + int(seconds * SECOND))
    except Violation:
        raise
    except BrokenInvariant as error:
        raise Violation("invariant", scheduler.now, str(error)) from error
    except Exception as error:
        name = "livelock" if isinstance(error, Livelock) else "crash"
        raise Violation(name, scheduler.now, repr(error)) from error
    return (
        director.counters
        + cluster.count_events()
        + Counter(responses=director.history.acknowledged)
    )


def find_violation(plan: Plan) -> Violation | None:
    """Run a plan and return the violation that it causes, if any."""
    try:
        run_plan(plan)
    except Violation as violation:
        return violation
    return None


def shrink(plan: Plan, seconds: float = shrinker.DEFAULT_SECONDS) -> Plan:
    """Remove steps from a plan for as long as it still fails the same check.

    Raises:
        ValueError: If `plan` does not fail.
    """
    if (original := find_violation(plan)) is None:
        raise ValueError("expected a plan that fails, got no violation")

    def fails(candidate: Plan) -> bool:
        violation = find_violation(candidate)
        return violation is not None and violation.name == original.name

    steps = shrinker.Removal[Plan](
        lambda each: each.steps, lambda each, kept: [each._replace(steps=tuple(kept))]
    )
    return shrinker.shrink(plan, fails, [steps], seconds)
