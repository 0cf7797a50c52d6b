"""Run campaigns in worker processes, and divide the time between them by their budgets."""

import faulthandler
import gc
import logging
import os
import signal
import sys
import threading
import time
import traceback
import warnings
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from multiprocessing import get_context
from multiprocessing.connection import Connection, wait
from typing import Any, Final, NamedTuple

RUN_SECONDS_MAX: Final = 300
"""The time after which a run counts as hung. The longest ones take a tenth of it."""
FAILURES_MAX: Final = 5
"""The number of failures after which a campaign stops."""


class Campaign(NamedTuple):
    """A randomised test, and its share of the time."""

    name: str
    area: str
    minutes: float
    """The budget, in minutes of one core."""
    run: Callable[[int], object]
    """Runs one seed and raises if it fails. May return a `Counter` of events."""
    expects: tuple[str, ...] = ()
    """The events that show that the runs exercise what they should."""
    within: int = 20
    """The number of runs in which a working generator is practically certain to produce them."""
    rate: float = 0
    """The average per run that each of them must exceed, so that refusing to work is a failure."""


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

    @property
    def missing(self) -> list[str]:
        """The expected events that have been too rare."""
        floor = self.campaign.rate * self.passed
        return [name for name in self.campaign.expects if self.events[name] <= floor]


def _count_resources() -> Counter[str]:
    return Counter(descriptors=len(os.listdir("/proc/self/fd")), threads=threading.active_count())


def _run_guarded(campaign: Campaign, seed: int) -> Counter[str]:
    """Run one seed. Like a test, it fails on warnings, ignored exceptions and leaks."""
    ignored: list[Any] = []
    sys.unraisablehook = ignored.append
    warnings.simplefilter("error")
    before = _count_resources()
    result = campaign.run(seed)
    events = result if isinstance(result, Counter) else Counter()
    del result
    gc.collect()
    if ignored:
        raise ignored[0].exc_value
    assert not (leaked := _count_resources() - before), f"leaked {dict(leaked)}"
    return events


class _Worker:
    """A process that runs one seed at a time."""

    def __init__(self, campaigns: Sequence[Campaign]) -> None:
        context = get_context("fork")
        self.pipe, theirs = context.Pipe()
        self._process = context.Process(target=self._serve, args=(theirs, campaigns))
        with theirs:
            self._process.start()

    def _serve(self, pipe: Connection, campaigns: Sequence[Campaign]) -> None:
        self.pipe.close()
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        logging.getLogger().addHandler(logging.NullHandler())
        gc.freeze()
        gc.set_threshold(20_000, 20, 20)
        by_name = {campaign.name: campaign for campaign in campaigns}
        while True:
            name, seed = pipe.recv()
            faulthandler.dump_traceback_later(RUN_SECONDS_MAX, exit=True, file=2)
            try:
                pipe.send(_run_guarded(by_name[name], seed))
            except BaseException:  # noqa: BLE001  # reported as a failure
                pipe.send(traceback.format_exc())
            faulthandler.cancel_dump_traceback_later()

    def receive(self) -> Counter[str] | str:
        """Return the events of the finished run, or the reason why it failed."""
        try:
            return self.pipe.recv()
        except (EOFError, ConnectionError):
            self._process.join()
            status = self._process.exitcode
            return f"the run crashed, or hung for {RUN_SECONDS_MAX} s (exit status {status})"

    def close(self) -> None:
        self._process.kill()
        self._process.join()
        self._process.close()
        self.pipe.close()


def choose(tallies: Sequence[Tally], *, has_time: bool) -> Tally | None:
    """Return the campaign that has used the least of its budget. Each runs at least once."""
    ready = [
        tally
        for tally in tallies
        if (has_time or not tally.started) and len(tally.failures) < FAILURES_MAX
    ]
    return min(
        ready, key=lambda each: (each.seconds / each.campaign.minutes, each.started), default=None
    )


def run_all(
    tallies: Sequence[Tally], first_seed: int, jobs: int, seconds: float
) -> Iterator[tuple[Tally, Failure | None]]:
    """Start runs with consecutive seeds for `seconds`, and yield the outcome of each."""
    end = time.monotonic() + seconds
    idle: list[_Worker] = []
    busy: dict[Any, tuple[_Worker, Tally, int, float]] = {}
    try:
        while True:
            while len(busy) < jobs and (tally := choose(tallies, has_time=time.monotonic() < end)):
                worker = idle.pop() if idle else _Worker([each.campaign for each in tallies])
                seed = first_seed + tally.started
                tally.started += 1
                busy[worker.pipe] = worker, tally, seed, time.monotonic()
                worker.pipe.send((tally.campaign.name, seed))
            if not busy:
                break
            worker, tally, seed, start = busy.pop(wait(busy)[0])
            idle.append(worker)
            result = worker.receive()
            tally.seconds += time.monotonic() - start
            if isinstance(result, str):
                idle.pop().close()  # its remains could fail the next run
                tally.failures.append(Failure(seed, result))
                yield tally, tally.failures[-1]
            else:
                tally.passed += 1
                tally.events += result
                yield tally, None
    finally:
        for worker in (*idle, *(each[0] for each in busy.values())):
            worker.close()
    for tally in tallies:
        if tally.missing and tally.passed >= tally.campaign.within:
            text = (
                f"{tally.passed} runs produced too few of these events: {', '.join(tally.missing)}"
            )
            tally.failures.append(Failure(None, text))
            yield tally, tally.failures[-1]
