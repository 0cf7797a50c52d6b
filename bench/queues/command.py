"""Measure `unisono worker` beside hand-written workers and Dramatiq, with 12 processes each."""

import argparse
import asyncio
import signal
import statistics
import sys
from array import array
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import unisono
from bench.applications.fleet import WORKERS
from bench.applications.systems import DATA, SECONDS_MAX, Plan, open_launcher
from bench.pairs import Ratio, alternate
from bench.queues.__main__ import Workers, start_servers
from bench.queues.libraries import make_job
from bench.results import ROOT
from tests.rigs.processes.downloads import DOWNLOADS
from tests.rigs.processes.programs import running, wait_until

BACKLOGS: Final = {"tasks": 20_000, "one job at a time": 1_500, "prefetch": 30_000}
"""Each takes a second or two."""
PUTS_AT_ONCE: Final = 2_000
COMMAND: Final = "unisono worker"
BY_HAND: Final = "by hand"


async def fill(url: str, count: int) -> None:
    async with unisono.connect(url) as cluster:
        jobs = await cluster.open("jobs", unisono.Queue)
        for start in range(0, count, PUTS_AT_ONCE):
            numbers = range(start, min(start + PUTS_AT_ONCE, count))
            await asyncio.gather(*(jobs.put(make_job(number)) for number in numbers))


def measure_rate(
    url: str, form: str, count: int, workers: int = WORKERS, *, is_command: bool
) -> float:
    """Return the jobs per second with which new processes drain a backlog."""
    asyncio.run(fill(url, count))
    commands = [["bench.queues.handlers"]] * workers
    if is_command:
        commands = [["unisono", "worker", *commands[0], f"--processes={workers}", "--until=idle"]]
    with ExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory()))
        variables = {
            "UNISONO_URL": url,
            "BENCH_FORM": form,
            "BENCH_DIRECTORY": str(directory),
            "PYTHONDONTWRITEBYTECODE": "",
        }
        start = partial(running, variables=variables, cwd=ROOT, log=directory / "log")
        processes = [stack.enter_context(start(sys.executable, "-m", *each)) for each in commands]
        wait_until(lambda: len([*directory.glob("*.times")]) == workers, log=directory / "log")
        (directory / "start").touch()
        failures = [status for each in processes if (status := each.wait(SECONDS_MAX))]
        times = sorted(
            x for each in directory.glob("*.times") for x in array("d", each.read_bytes())
        )
        if failures or len(times) != count:
            log = (directory / "log").read_text()
            raise SystemExit(f"bench: {len(times)} of {count} jobs were handled\n{log}")
    steady = times[count // 10 : -count // 10]  # without the start and the stragglers
    return (len(steady) - 1) / (steady[-1] - steady[0])


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.queues.command", description=__doc__)
    add = parser.add_argument
    add("--forms", nargs="+", choices=[*BACKLOGS], default=[*BACKLOGS])
    add("--no-dramatiq", action="store_true", help="compare only with hand-written workers")
    add("--scale", type=float, default=1.0, help="factor for the length of the backlogs")
    add("--rounds", type=int, default=3, help="number of rounds after the warm-up")
    add("--data", type=Path, default=DATA, help="parent of the data directories")
    add("--programs", type=Path, default=DOWNLOADS, help="download directory")
    options = parser.parse_args()
    plan = Plan(options.programs.resolve(), options.data.resolve(), 0, 0.4, options.rounds)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with ExitStack() as stack:
        members = start_servers(stack.enter_context(open_launcher(plan)), "Unisono", plan)
        url = ",".join(map(str, members.addresses))
        systems: dict[str, Callable[[], float]] = {}
        for form in options.forms:
            measure = partial(measure_rate, url, form, round(BACKLOGS[form] * options.scale))
            systems[f"{form}, {COMMAND}"] = partial(measure, is_command=True)
            systems[f"{form}, {BY_HAND}"] = partial(measure, is_command=False)
        if not options.no_dramatiq:
            redis = start_servers(stack.enter_context(open_launcher(plan)), "Dramatiq", plan)
            dramatiq = Workers(stack, "Dramatiq", redis)
            systems["Dramatiq"] = partial(dramatiq.measure_rate, WORKERS, plan.seconds)
        rates = alternate(systems, lambda measure: measure(), plan.rounds)
    for name, samples in rates.items():
        print(f"{name:36}{statistics.median(samples):8,.0f} jobs/s")
    for form in options.forms:
        for peer in filter(rates.__contains__, (f"{form}, {BY_HAND}", "Dramatiq")):
            median, low, high = Ratio.of(rates[f"{form}, {COMMAND}"], rates[peer])
            ratio = f"{median:.2f} ({low:.2f} to {high:.2f})"
            print(f"{form}: {COMMAND} / {peer.removeprefix(f'{form}, ')} = {ratio}")


if __name__ == "__main__":
    main()
