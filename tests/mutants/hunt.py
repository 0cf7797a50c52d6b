"""Hunt: the first seed at which a mutant is noticed, and who noticed it.

Invariants:  a seed that fails without the mutant shows nothing about it; what a checker says goes
             before an exception or a livelock, as long as it comes soon after; a run is bounded by
             what is simulated, so that the verdict is the same on every machine.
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
"""Seeds beyond the first exception or livelock in which a checker may still speak up."""
CALLS_MAX: Final = 60_000
"""Simulated calls of one run, above those of any right one: a mutant may keep the ring busy."""
INSTANT_CALLS_MAX: Final = 1_000
"""Those at one instant: there a ring of one spins, which takes ten times as long."""
ACCIDENTS: Final = {"exception", "livelock"}
"""Ways to be noticed that are no property."""


@dataclass(frozen=True, slots=True)
class Catch:
    """A mutant was noticed: by whom, and at which seed."""

    checker: str
    seed: int


@dataclass(frozen=True, slots=True)
class Report:
    """How a hunt ended; `catch` is None when the mutant survived, or could not be planted."""

    mutant: str
    catch: Catch | None
    seconds: float
    problem: str = ""
    """Why it could not be planted."""


class _Bounded:
    """A watcher of one run that lets it do only so much; more is a livelock."""

    def __call__(self, record: Record) -> None:
        """What happens does not matter here."""

    def tap(self, cluster: Cluster) -> None:
        """The run is about to begin."""
        cluster.scheduler.calls_max = CALLS_MAX
        cluster.scheduler.instant_calls_max = INSTANT_CALLS_MAX


class Verdict(Protocol):
    """What came of a run; `name` is that of a property that does not hold, or empty."""

    @property
    def name(self) -> str:
        """Its name."""

    @property
    def text(self) -> str:
        """What happened."""


def _run(mutant: Mutant, seed: int) -> Verdict:
    """The seed as this mutant wants it, with or without the mutant."""
    if mutant.stack == "fencing":
        return judge_run(seed)
    if mutant.module.startswith(Votequorum.__module__.rpartition(".")[0]):
        return run_votes(voting_plan(seed), _Bounded())
    return run_seed(Request(seed, stack=mutant.stack, profile=mutant.profile), _Bounded())


def judge(mutant: Mutant, seed: int) -> Catch | None:
    """Run one seed with the mutant."""
    with mutant.planted():
        outcome = _run(mutant, seed)
    if "NameError" in outcome.text:
        raise LineGone(f"{mutant.name}: the wrong line names what its file does not know")
    return Catch(outcome.name, seed) if outcome.name else None


def hunt(mutant: Mutant, seeds: Iterable[int]) -> Catch | None:
    """The first catch among `seeds`."""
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
    """Hunt the mutant of that name through seeds 1 to that number; for worker processes."""
    name, last = task
    begin = time.monotonic()
    try:
        catch = hunt(MUTANTS[name], range(1, last + 1))
    except LineGone as gone:
        return Report(name, None, 0.0, str(gone))
    return Report(name, catch, time.monotonic() - begin)
