"""Reduction of a failing plan to a minimal one that fails in the same way.

The search is limited in both runs and real time, and only ever returns a plan that was seen to
fail. It is based on ddmin; see Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing
Input".
"""

import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Final, TypeVar

from tests.simulation.fault import Fault
from tests.simulation.knet_node import KnetOptions
from tests.simulation.plan import Plan
from tests.simulation.run import Outcome, run_plan
from tests.simulation.shrink_moves import compress_time, smaller_messages, without_node
from unisono._base.ids import MS
from unisono.engine.config.settings import QuorumSettings, RingSettings
from unisono.testing.simulator.network import NetworkOptions
from unisono.testing.simulator.secure_cluster import SecureOptions

DEFAULT_SECONDS: Final = 60.0
"""The default time limit of a search."""
RUNS_MAX: Final = 3_000
"""The maximum number of runs in a search, regardless of time."""
EXTRA_SEEDS: Final = 3
"""The number of other network seeds to try, since removing events shifts the random sequence."""
ROUNDS_MAX: Final = 8
"""The maximum number of passes over all reductions. Passes after the first rarely help much."""

_T = TypeVar("_T")


def describe(plan: Plan) -> str:
    """Return a one-line summary of a plan's size."""
    return (
        f"{len(plan.nodes)} nodes, {len(plan.faults)} faults, {len(plan.messages)} messages,"
        f" {len(plan.actions)} client actions, {plan.length_ns / MS:.0f} ms"
    )


def failure_of(outcome: Outcome) -> tuple[str, str]:
    """Return the signature that shrinking must preserve: property name and exception type."""
    if outcome.name != "exception":
        return outcome.name, ""
    return outcome.name, outcome.text.splitlines()[-1].partition(":")[0]


def shrink(
    plan: Plan,
    name: str,
    *,
    seconds: float = DEFAULT_SECONDS,
    progress: Callable[[str], None] | None = None,
    clock: Callable[[], float] = time.monotonic,
) -> Plan:
    """Return the smallest plan found that fails in the same way as `plan`.

    The search stops after `seconds`, as measured by `clock`. `progress` is called with a summary of
    each improvement.

    Raises:
        ValueError: If `plan` does not violate the property `name`.
    """
    outcome = run_plan(plan)
    if outcome.name != name:
        raise ValueError(
            f"expected the plan to violate {name!r}, got {outcome.name or 'no violation'}"
        )
    return _Search(plan, outcome, clock() + seconds, progress, clock).search()


class _Search:
    """The state of a search: the smallest failing plan so far and the rejected candidates."""

    def __init__(
        self,
        plan: Plan,
        outcome: Outcome,
        until: float,
        progress: Callable[[str], None] | None,
        clock: Callable[[], float],
    ) -> None:
        self._best = plan
        self._failure = failure_of(outcome)
        self._ended_ns = outcome.simulated_ns
        self._until = until
        self._progress = progress
        self._clock = clock
        self._runs = 0
        self._rejected: set[Plan] = set()

    def search(self) -> Plan:
        """Apply all reductions repeatedly until none helps or the budget is exhausted."""
        for _ in range(ROUNDS_MAX):
            before = self._best
            self._end_early()
            self._remove_nodes()
            self._remove_events("faults", _pairs(self._best.faults))
            self._remove_events("messages", [(item,) for item in self._best.messages])
            self._remove_events("actions", [(item,) for item in self._best.actions])
            self._simplify()
            self._shorten_gaps()
            if self._best == before or self._is_exhausted():
                break
        return self._best

    # -- evaluating candidates ---------------------------------------------------------------------

    def _is_exhausted(self) -> bool:
        return self._runs >= RUNS_MAX or self._clock() >= self._until

    def _try(self, plan: Plan, *, extra_seeds: int = 0) -> bool:
        """Adopt `plan` and return True if it still fails, with its own seed or an extra one."""
        own = self._best.seed
        others = [seed for seed in range(1, extra_seeds + 2) if seed != own][:extra_seeds]
        return any(self._try_one(replace(plan, seed=seed)) for seed in (own, *others))

    def _try_one(self, plan: Plan) -> bool:
        if plan == self._best or plan in self._rejected or self._is_exhausted():
            return False
        self._runs += 1
        outcome = run_plan(plan)
        if failure_of(outcome) != self._failure:
            self._rejected.add(plan)
            return False
        self._best, self._ended_ns = plan, outcome.simulated_ns
        if self._progress is not None:
            self._progress(f"{self._runs} runs: {describe(plan)}")
        return True

    # -- reductions --------------------------------------------------------------------------------

    def _end_early(self) -> None:
        """Shorten the fault phase to the time of the failure, then further by bisection."""
        plan = self._best
        if self._ended_ns < plan.length_ns:
            self._try(_until(plan, self._ended_ns + 1))
        low, high = 0, self._best.length_ns
        while high - low > max(MS, high // 50) and not self._is_exhausted():
            middle = (low + high) // 2
            if self._try(_until(self._best, middle)):
                high = self._best.length_ns
            else:
                low = middle

    def _remove_nodes(self) -> None:
        for node in reversed(self._best.nodes):
            if len(self._best.nodes) > 1:
                self._try(without_node(self._best, node), extra_seeds=EXTRA_SEEDS)

    def _remove_events(self, name: str, groups: Sequence[tuple[_T, ...]]) -> None:
        """Remove groups of events in progressively smaller chunks (ddmin)."""
        kept = list(groups)
        chunk = len(kept)
        while chunk and not self._is_exhausted():
            start = 0
            while start < len(kept):
                rest = kept[:start] + kept[start + chunk :]
                events = sorted((item for group in rest for item in group), key=_time_of)
                smaller = replace(self._best, **{name: tuple(events)})  # type: ignore[arg-type]  # `name` selects the field.
                if self._try(
                    smaller, extra_seeds=EXTRA_SEEDS if chunk == 1 and len(kept) < 8 else 0
                ):
                    kept = rest
                else:
                    start += chunk
            chunk = chunk // 2 if chunk > 1 else 0

    def _simplify(self) -> None:
        """Try default settings, simultaneous starts and smaller messages."""
        plan = self._best
        no_jitter = NetworkOptions(delay_min_ns=plan.quiet.delay_min_ns, delay_mean_ns=0)
        self._try(replace(plan, quiet=no_jitter))
        default = RingSettings()
        for name in ("window_size", "max_messages", "miss_count_const", "fail_recv_const"):
            plain = replace(self._best.settings, **{name: getattr(default, name)})
            self._try(replace(self._best, settings=plain))
        self._try(replace(self._best, settings=replace(self._best.settings, send_join_ns=0)))
        self._try(replace(self._best, votequorum=False))
        self._try(replace(self._best, quorum=QuorumSettings()))
        self._try(replace(self._best, secure_options=SecureOptions()))
        self._try(replace(self._best, knet_options=KnetOptions()))
        self._try(replace(self._best, is_stream=True))
        deployment = self._best.deployment
        self._try(replace(self._best, deployment=replace(deployment, link_mode="passive")))
        self._try(replace(self._best, starts=tuple((0, node) for _, node in self._best.starts)))
        for smaller in smaller_messages(self._best):
            self._try(smaller(self._best))

    def _shorten_gaps(self) -> None:
        """Shorten the gaps between events."""
        token = self._best.settings.token_timeout_ns
        for gap in (MS, 20 * MS, token // 2, 2 * token, 6 * token):
            if self._try(compress_time(self._best, gap)):
                return


def _time_of(event: object) -> int:
    time: int = getattr(event, "time")  # noqa: B009  # Every event type has this attribute.
    return time


def _pairs(faults: Iterable[Fault]) -> list[tuple[Fault, ...]]:
    """Group the faults by their `pair` number."""
    groups: dict[tuple[int, int], list[Fault]] = {}
    for number, fault in enumerate(faults):
        groups.setdefault((fault.pair, 0 if fault.pair else number), []).append(fault)
    return [tuple(group) for group in groups.values()]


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
