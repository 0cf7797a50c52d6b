"""Run the campaigns' seeds on workers, divide the time between them, and shrink their failures.

The model is TigerBeetle's continuous fuzzing orchestrator, src/scripts/cfo.zig.
"""

import gc
import inspect
import os
import sys
import threading
import time
import warnings
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from math import inf
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeAlias

from tests.campaigns.workers import Finished, Workers
from tests.support import shrinker

RUN_SECONDS_MAX: Final = 300
"""The time after which a run counts as hung. Simulated runs take a tenth of it at most."""
FAILURES_MAX: Final = 5
"""The number of failures after which a campaign stops, unless a number of runs was requested."""
POLL_SECONDS: Final = 0.2

Trace: TypeAlias = Callable[[str], object] | None


class Campaign(NamedTuple):
    """A randomised test, and its share of the time."""

    name: str
    area: str
    minutes: float
    """The share, in minutes of one worker. Only the ratios between the campaigns matter."""
    run: Callable[..., object]
    """Runs one seed and raises if it fails. May return a `Counter` of events.

    Its keyword-only parameters are the campaign's options, which `--with` sets to strings. The
    runner sets two itself: `trace` to `print` under `--trace`, and `directory` to an unused path.
    """
    expects: tuple[str, ...] = ()
    """The events that show that the runs exercise what they should."""
    within: int = 20
    """The number of runs in which a working generator is practically certain to produce them."""
    rate: float = 0
    """The average per run that each of them must exceed, so that refusing to work is a failure."""
    judge: Callable[[Counter[str]], str] = lambda _: ""
    """Returns what else is wrong with the events of `within` runs or more, or ""."""
    shrink: Callable[..., str] | None = None
    """Takes a failing seed, a time limit in seconds and the options, and returns a small case."""
    needs: tuple[str, ...] = ()
    """The required programs, each as "a" or "a or b", and "root" for root with namespaces."""
    run_seconds: float = 0
    """The usual length of a run, if it is long. No run starts if less time than that is left."""

    @property
    def options(self) -> list[str]:
        """The names of the keyword-only parameters of `run`."""
        parameters = inspect.signature(self.run).parameters.values()
        return [each.name for each in parameters if each.kind is each.KEYWORD_ONLY]


class Settings(NamedTuple):
    """The limits of a search, and what it passes to each run."""

    first_seed: int
    jobs: int
    seconds: float
    runs: float
    """The number of runs of each campaign. Like `seconds`, it may be infinite."""
    directory: Path
    options: Mapping[str, object] = {}
    shrink_seconds: float = shrinker.DEFAULT_SECONDS
    timeout_seconds: float = 0
    """The time after which a run counts as hung, or 0 for a limit that suits its campaign."""


class Failure(NamedTuple):
    """A failed run or, without a seed, a failure of the whole campaign."""

    seed: int | None
    text: str


@dataclass
class Tally:
    """The results of one campaign."""

    campaign: Campaign
    started: int = 0
    passed: int = 0
    seconds: float = 0.0
    events: Counter[str] = field(default_factory=Counter)
    failures: list[Failure] = field(default_factory=list)
    shrunk: Path | None = None
    """The file with the shrunk case of the first failure."""

    @property
    def missing(self) -> list[str]:
        """The expected events that have been too rare."""
        floor = self.campaign.rate * self.passed
        return [name for name in self.campaign.expects if self.events[name] <= floor]

    def judge(self) -> str:
        """Return what is wrong with the events of all runs together, or ""."""
        if self.passed < self.campaign.within:
            return ""
        if missing := ", ".join(self.missing):
            return f"{self.passed} runs produced too few of these events: {missing}"
        return self.campaign.judge(self.events)


class _Task(NamedTuple):
    name: str
    seed: int
    shrinks: bool = False

    def __str__(self) -> str:
        return f"{'shrinking ' * self.shrinks}{self.name}, seed {self.seed}"


def _count_resources() -> Counter[str]:
    return Counter(descriptors=len(os.listdir("/proc/self/fd")), threads=threading.active_count())


def _run_guarded(run: Callable[[], object]) -> Counter[str]:
    """Run one seed. Like a test, it fails on warnings, ignored exceptions and leaks."""
    ignored: list[Any] = []
    sys.unraisablehook = ignored.append
    warnings.simplefilter("error")
    before = _count_resources()
    result = run()
    events = result if isinstance(result, Counter) else Counter()
    del result
    gc.collect()
    if ignored:
        raise ignored[0].exc_value
    assert not (leaked := _count_resources() - before), f"leaked {dict(leaked)}"
    return events


def choose(tallies: Sequence[Tally], runs: float = inf, seconds_left: float = inf) -> Tally | None:
    """Return the campaign that has used the least of its share, among those that may still run."""
    ready = [
        tally
        for tally in tallies
        if tally.started < runs
        and tally.campaign.run_seconds < seconds_left
        and (runs < inf or len(tally.failures) < FAILURES_MAX)
    ]
    return min(
        ready, key=lambda each: (each.seconds / each.campaign.minutes, each.started), default=None
    )


class Search:
    """Consecutive seeds of some campaigns, until the limits are reached or `stop` is called."""

    def __init__(
        self, campaigns: Sequence[Campaign], settings: Settings, log: Callable[[str], None]
    ) -> None:
        self.tallies = {campaign.name: Tally(campaign) for campaign in campaigns}
        self._settings, self._log = settings, log
        self._end = time.monotonic() + settings.seconds
        self._workers = Workers(self._execute, settings.jobs)

    def stop(self) -> None:
        """End the search now. A signal handler may call this."""
        self._end = -inf

    def run(self) -> Iterator[tuple[Tally, Failure] | None]:
        """Yield each failure, and None after any other run and every `POLL_SECONDS`."""
        with closing(self._workers) as workers:
            while (seconds_left := self._end - time.monotonic()) > 0:
                self._start_runs(seconds_left)
                if not workers.running:
                    break
                finished = workers.wait(min(seconds_left, POLL_SECONDS))
                yield finished and self._record(finished)
            for task in workers.running:
                self._log(f"unfinished: {task}")
        # Options narrow a generator, so that it need not produce its usual events.
        for tally in () if self._settings.options else self.tallies.values():
            if text := tally.judge():
                tally.failures.append(Failure(None, text))
                yield tally, tally.failures[-1]

    def _start_runs(self, seconds_left: float) -> None:
        tallies, runs = [*self.tallies.values()], self._settings.runs
        while self._workers.has_room and (tally := choose(tallies, runs, seconds_left)):
            task = _Task(tally.campaign.name, self._settings.first_seed + tally.started)
            tally.started += 1
            usual_limit = RUN_SECONDS_MAX + 4 * tally.campaign.run_seconds
            self._workers.start(task, self._settings.timeout_seconds or usual_limit)

    def _execute(self, task: _Task) -> object:
        """Run a task. This is called in a worker."""
        campaign, options = self.tallies[task.name].campaign, dict(self._settings.options)
        if task.shrinks:
            return campaign.shrink(task.seed, self._settings.shrink_seconds, **options)
        if "directory" in campaign.options:
            options["directory"] = self._path(task)
        try:
            return _run_guarded(partial(campaign.run, task.seed, **options))
        finally:
            sys.stdout.flush()

    def _path(self, task: _Task) -> Path:
        self._settings.directory.mkdir(parents=True, exist_ok=True)
        return self._settings.directory / f"{task.name}-{task.seed}"

    def _record(self, finished: Finished) -> tuple[Tally, Failure] | None:
        task, result, error, seconds = finished
        tally = self.tallies[task.name]
        if task.shrinks:
            if not error:
                tally.shrunk = self._path(task).with_suffix(".txt")
                tally.shrunk.write_text(result, encoding="utf-8")
            self._log(f"{task}: {error or f'wrote {tally.shrunk}'}")
            return None
        tally.seconds += seconds
        if not error:
            tally.passed += 1
            tally.events += result
            return None
        # Later failures of a campaign mostly have the same cause as its first.
        if tally.campaign.shrink and not tally.failures and self._settings.shrink_seconds:
            seconds_max = RUN_SECONDS_MAX + self._settings.shrink_seconds
            self._workers.start(task._replace(shrinks=True), seconds_max)
        tally.failures.append(Failure(task.seed, error))
        return tally, tally.failures[-1]
