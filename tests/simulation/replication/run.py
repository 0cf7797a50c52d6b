"""Running a plan on the fast model, and shrinking one that fails."""

from collections import Counter
from collections.abc import Callable

from tests.simulation.replication.cluster import ModelCluster
from tests.simulation.replication.director import Director
from tests.simulation.replication.generator import generate_plan
from tests.simulation.replication.plan import Plan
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


def shrink(plan: Plan, name: str, should_stop: Callable[[], bool] = lambda: False) -> Plan:
    """Remove steps from a plan for as long as it still fails the check `name` (delta debugging)."""
    length = max(len(plan.steps) // 2, 1)
    while length and not should_stop():
        before = len(plan.steps)
        for start in reversed(range(0, before, length)):
            candidate = plan._replace(steps=plan.steps[:start] + plan.steps[start + length :])
            violation = None if should_stop() else find_violation(candidate)
            if violation is not None and violation.name == name:
                plan = candidate
        if length > 1 or len(plan.steps) == before:
            length //= 2
    return plan
