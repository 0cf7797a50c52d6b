"""The search for the first seed at which a mutant is caught.

A seed that also fails without the mutant is skipped. A checker violation is preferred to an
exception or a livelock if one is found soon afterwards. Runs are limited by the number of simulated
calls rather than by real time, so the result is the same on every machine.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, Protocol

from tests.fencing.core.runs import judge_run
from tests.mutants.mutant import Mutant, SnippetMismatch
from tests.simulation.conversation import run_conversation
from tests.simulation.run import Request, run_seed
from tests.testing.simulator.quorum_runs import run_votes, voting_plan
from unisono.engine.services import votequorum, votes
from unisono.testing.simulator.checkers import Violation
from unisono.testing.simulator.cluster import Cluster
from unisono.testing.simulator.trace import Record

SEEDS_MAX: Final = 2_000
EXTRA_SEEDS: Final = 100
"""The number of further seeds searched for a violation after an exception or livelock."""
CALLS_MAX: Final = 60_000
"""The call limit per run. It exceeds any correct run, and stops mutants that keep the ring busy."""
INSTANT_CALLS_MAX: Final = 1_000
"""The call limit per instant, kept low because a spinning one-node ring is ten times as slow."""
CRASH_KINDS: Final = {"exception", "livelock"}
"""The kinds of failure that are not property violations."""


@dataclass(frozen=True, slots=True)
class Catch:
    """The checker and seed that caught a mutant."""

    checker: str
    seed: int


class _Bounded:
    """A watcher that lowers the scheduler's call limits for one run."""

    def __call__(self, record: Record) -> None: ...

    def tap(self, cluster: Cluster) -> None:
        cluster.scheduler.calls_max = CALLS_MAX
        cluster.scheduler.instant_calls_max = INSTANT_CALLS_MAX


class RunOutcome(Protocol):
    """The outcome of a run of either the ring simulator or the fencing simulator."""

    @property
    def name(self) -> str:
        """The name of the violated property, or "" if there is none."""

    @property
    def text(self) -> str:
        """The failure message."""


def _run(mutant: Mutant, seed: int) -> RunOutcome:
    """Run a seed with the stack and profile that suit the mutant, without applying the mutant."""
    if mutant.stack == "fencing":
        return judge_run(seed)
    if mutant.module in (votequorum.__name__, votes.__name__):
        return run_votes(voting_plan(seed), _Bounded())
    return run_seed(Request(seed, stack=mutant.stack, profile=mutant.profile), _Bounded())


def run_with_mutant(mutant: Mutant, seed: int) -> Catch | None:
    """Run one seed with the mutant applied. Return None if the mutant survives."""
    with mutant.applied():
        outcome = _run(mutant, seed)
    if "NameError" in outcome.text:
        raise SnippetMismatch(f"{mutant.name}: the replacement uses an undefined name")
    return Catch(outcome.name, seed) if outcome.name else None


def is_caught(mutant: Mutant, seeds: Iterable[int]) -> bool:
    """Return True if one of `seeds` fails with the mutant and passes without it."""
    return any(run_with_mutant(mutant, seed) and not _run(mutant, seed).name for seed in seeds)


def is_caught_in_conversation(mutant: Mutant, seeds: Iterable[int]) -> bool:
    """Return True if a checker catches a mutant of Totem when a fault strikes a busy ring."""
    for seed in seeds if mutant.stack == "clear" else ():
        try:
            with mutant.applied():
                run_conversation(seed)
        except Violation:
            run_conversation(seed)  # it must pass without the mutant
            return True
    return False


def find_catch(mutant: Mutant, seeds: Iterable[int]) -> Catch | None:
    """Return the first catch among `seeds`, or None if the mutant survives them all."""
    crash: Catch | None = None
    for seed in seeds:
        if crash is not None and seed > crash.seed + EXTRA_SEEDS:
            break
        catch = run_with_mutant(mutant, seed)
        if catch is None or (crash is not None and catch.checker in CRASH_KINDS):
            continue
        if _run(mutant, seed).name:
            continue
        if catch.checker not in CRASH_KINDS:
            return catch
        crash = catch
    return crash
