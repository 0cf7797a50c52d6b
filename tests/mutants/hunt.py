"""The search for the first seed at which a mutant is caught.

A seed that also fails without the mutant is skipped. A checker violation is preferred to an
exception or a livelock if one is found soon afterwards. Runs are limited by the number of simulated
calls rather than by real time, so the result is the same on every machine.
"""

import time
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, Protocol

from tests.fencing.core.runs import judge_run
from tests.mutants.catalogue import MUTANTS
from tests.mutants.mutant import LineGone, Mutant
from tests.testing.simulator.quorum_runs import run_votes, voting_plan
from unisono._engine.services.votequorum import Votequorum
from unisono.testing._simulator.cluster import Cluster
from unisono.testing._simulator.run import Request, run_seed
from unisono.testing._simulator.trace import Record

SEEDS_MAX: Final = 2_000
PATIENCE_SEEDS: Final = 100
"""The number of further seeds searched for a violation after an exception or livelock."""
CALLS_MAX: Final = 60_000
"""The call limit per run. It exceeds any correct run, and stops mutants that keep the ring busy."""
INSTANT_CALLS_MAX: Final = 1_000
"""The call limit per instant, kept low because a spinning one-node ring is ten times as slow."""
ACCIDENTS: Final = {"exception", "livelock"}
"""The kinds of failure that are not property violations."""


@dataclass(frozen=True, slots=True)
class Catch:
    """The checker and seed that caught a mutant."""

    checker: str
    seed: int


@dataclass(frozen=True, slots=True)
class Report:
    """The result of a search. `catch` is None if the mutant survived or could not be applied."""

    mutant: str
    catch: Catch | None
    seconds: float
    problem: str = ""
    """The reason why the mutant could not be applied."""


class _Bounded:
    """A watcher that lowers the scheduler's call limits for one run."""

    def __call__(self, record: Record) -> None: ...

    def tap(self, cluster: Cluster) -> None:
        cluster.scheduler.calls_max = CALLS_MAX
        cluster.scheduler.instant_calls_max = INSTANT_CALLS_MAX


class Verdict(Protocol):
    """The outcome of a run of either the ring simulator or the fencing simulator."""

    @property
    def name(self) -> str:
        """The name of the violated property, or "" if there is none."""

    @property
    def text(self) -> str:
        """The failure message."""


def _run(mutant: Mutant, seed: int) -> Verdict:
    """Run a seed with the stack and profile that suit the mutant, without applying the mutant."""
    if mutant.stack == "fencing":
        return judge_run(seed)
    if mutant.module.startswith(Votequorum.__module__.rpartition(".")[0]):
        return run_votes(voting_plan(seed), _Bounded())
    return run_seed(Request(seed, stack=mutant.stack, profile=mutant.profile), _Bounded())


def judge(mutant: Mutant, seed: int) -> Catch | None:
    """Run one seed with the mutant applied. Return None if the mutant survives."""
    with mutant.planted():
        outcome = _run(mutant, seed)
    if "NameError" in outcome.text:
        raise LineGone(f"{mutant.name}: the replacement uses an undefined name")
    return Catch(outcome.name, seed) if outcome.name else None


def hunt(mutant: Mutant, seeds: Iterable[int]) -> Catch | None:
    """Return the first catch among `seeds`, or None if the mutant survives them all."""
    accident: Catch | None = None
    for seed in seeds:
        if accident is not None and seed > accident.seed + PATIENCE_SEEDS:
            break
        catch = judge(mutant, seed)
        if catch is None or (accident is not None and catch.checker in ACCIDENTS):
            continue
        if _run(mutant, seed).name:
            continue
        if catch.checker not in ACCIDENTS:
            return catch
        accident = catch
    return accident


def report(task: tuple[str, int]) -> Report:
    """Search seeds 1 to `last` for the task `(mutant name, last)`. Runs in a worker process."""
    name, last = task
    begin = time.monotonic()
    try:
        catch = hunt(MUTANTS[name], range(1, last + 1))
    except LineGone as gone:
        return Report(name, None, 0.0, str(gone))
    return Report(name, catch, time.monotonic() - begin)
