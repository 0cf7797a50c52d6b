"""Measure `Queue` beside Procrastinate, Dramatiq and arq. See bench/README.md."""

import argparse
import signal
import statistics
import subprocess
import sys
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final

from bench.applications import pages, report
from bench.applications.fleet import WORKERS, call
from bench.applications.systems import (
    DATA,
    SECONDS_MAX,
    Launcher,
    Plan,
    Servers,
    client_libraries,
    find_versions,
    open_launcher,
    read_line,
)
from bench.pairs import ROUNDS, alternate
from bench.queues.libraries import PREFETCH
from bench.queues.worker import map_counts
from bench.results import ROOT, run_metadata, save
from tests.rigs.processes.downloads import DOWNLOADS
from tests.rigs.processes.programs import running, wait_until

LIBRARIES: Final = (
    *("procrastinate==3.12.0", "psycopg==3.3.11", "psycopg-binary==3.3.11"),
    *("dramatiq==2.2.1", "arq==0.28.0", "redis==5.3.1", "hiredis==3.5.0"),
)
"""arq needs an older redis-py than the other benchmarks use."""
SYSTEMS: Final = {
    "Unisono": report.CURRENT,
    "BlockingUnisono": report.BLOCKING,
    "PrefetchingUnisono": report.PREFETCHING,
    "Procrastinate": "Procrastinate",
    "Dramatiq": "Dramatiq",
    "Arq": "arq",
}
"""The classes in `libraries`, and their columns."""
FIRST_JOBS: Final = 300
PREFETCHES_MIN: Final = 5
SINGLE_JOBS: Final = 15
START_SECONDS: Final = 0.1


class Workers:
    """The processes of one library. They work only while they are being measured."""

    def __init__(
        self, stack: ExitStack, library: str, servers: Servers, count: int = WORKERS
    ) -> None:
        counts = stack.enter_context(NamedTemporaryFile(dir="/dev/shm"))  # noqa: SIM115  # the stack closes it
        counts.truncate(8 * WORKERS)
        self._counts, self._library = map_counts(Path(counts.name)), library
        self._rates: dict[int, float] = {}
        self._processes, self._next_job = [], 0
        variables = {"PYTHONPATH": f"{servers.library}:{ROOT}", "PYTHONDONTWRITEBYTECODE": ""}
        address = ",".join(map(str, servers.addresses))
        for number in range(count):
            command = sys.executable, "-Wignore", "-m", "bench.queues.worker", library, address
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
            program = running(*command, counts.name, number, variables=variables, **pipes)
            self._processes.append(stack.enter_context(program))
            if not number:
                read_line(self._processes[0])  # it creates the schema
        for process in self._processes[1:]:
            read_line(process)

    def _allot(self, count: int) -> range:
        self._next_job += count
        return range(self._next_job - count, self._next_job)

    def _finish(self, workers: int, jobs: range) -> list[list[float]]:
        """Stop the workers after the last job, and return when each job was put and handled."""
        wait_until(lambda: sum(self._counts) >= len(jobs), SECONDS_MAX, pause=0.02)
        results = call(self._processes[:workers], [["stop"]] * workers)
        handled = {number: times for each in results for number, *times in each}
        if missing := len({*jobs} - handled.keys()):
            raise SystemExit(f"bench: {self._library} has not handled {missing} jobs")
        return [handled[number] for number in jobs]

    def measure_rate(self, workers: int, seconds: float) -> float:
        """Return the jobs per second from a backlog that lasted `seconds` in the last round."""
        # With a short backlog, the first workers would prefetch all of it.
        prefetches = self._library in ("Dramatiq", "PrefetchingUnisono")
        least = PREFETCHES_MIN * PREFETCH * workers * prefetches
        jobs = self._allot(max(FIRST_JOBS, least, round(self._rates.get(workers, 0) * seconds)))
        count = len(self._processes)
        call(self._processes, [["put", jobs[n], jobs.stop, count] for n in range(count)])
        call(self._processes[:workers], [["start"]] * workers)
        times = sorted(handled_at for _, handled_at in self._finish(workers, jobs))
        steady = times[len(times) // 10 : -len(times) // 10]  # without the start and the stragglers
        rate = self._rates[workers] = (len(steady) - 1) / (steady[-1] - steady[0])
        print(f"{self._library:16}{workers:3} workers {rate:7,.0f} jobs/s", file=sys.stderr)
        return rate

    def measure_latency(self) -> float:
        """Return the median microseconds from a put to the handler of an idle worker."""
        jobs, (consumer, producer) = self._allot(SINGLE_JOBS), self._processes[:2]
        call([consumer], [["start"]])
        time.sleep(START_SECONDS)
        call([producer], [["trickle", jobs.start, jobs.stop]])
        return statistics.median(end - start for start, end in self._finish(1, jobs)) * 1e6


def start_servers(launcher: Launcher, library: str, plan: Plan) -> Servers:
    if library.endswith("Unisono"):
        return launcher.members(tls=False)
    start = launcher.postgres_servers if library == "Procrastinate" else launcher.redis_servers
    return start(plan.programs)._replace(library=client_libraries(plan.programs, LIBRARIES))


def measure(plan: Plan, libraries: list[str], only: str) -> report.Results:
    with ExitStack() as stack:
        systems = {}
        for each in libraries:
            servers = start_servers(stack.enter_context(open_launcher(plan)), each, plan)
            systems[SYSTEMS[each]] = Workers(stack, each, servers)
        rate = partial(Workers.measure_rate, seconds=plan.seconds)
        rows = {
            "one worker": ("/s", partial(rate, workers=1)),
            f"{WORKERS} workers": ("/s", partial(rate, workers=WORKERS)),
            "from the put to the handler": ("µs", Workers.measure_latency),
        }
        return {
            row: report.collect(unit, alternate(systems, run, plan.rounds))
            for row, (unit, run) in rows.items()
            if only in row
        }


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.queues", description=__doc__)
    add, add_mode = parser.add_argument, parser.add_mutually_exclusive_group().add_argument
    add_mode("--write-docs", action="store_true", help="save the figures, and update the manual")
    add_mode("--peers", nargs="*", choices=[*SYSTEMS][1:], default=[*SYSTEMS][1:])
    add("--only", default="", metavar="TEXT", help="repeat only the rows that contain this")
    add("--seconds", type=float, default=0.4, help="how long a backlog should last")
    add("--rounds", type=int, default=ROUNDS, help="number of rounds after the warm-up")
    add("--data", type=Path, default=DATA, help="parent of the data directories")
    add("--programs", type=Path, default=DOWNLOADS, help="download directory")
    options = parser.parse_args()
    if options.rounds < (least := ROUNDS if options.write_docs else 1):
        parser.error(f"--rounds must be at least {least}, got {options.rounds}")
    plan = Plan(
        options.programs.resolve(), options.data.resolve(), 0, options.seconds, options.rounds
    )
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    metadata = run_metadata(plan.data, is_published=options.write_docs)
    results = measure(plan, ["Unisono", *options.peers], options.only)
    print(report.comparison(results))
    if options.write_docs:
        if options.only:
            earlier = pages.read_published(benchmark="queues")["jobs"]
            if earlier["commit"] != metadata["commit"] or earlier["rounds"] != plan.rounds:
                raise SystemExit("bench: the other rows are of another commit or number of rounds")
            results = earlier["queues"]["jobs"] | results
        peers = (each.replace("==", " ") for each in LIBRARIES)
        versions = [*find_versions(plan.programs, "PostgreSQL", "Redis"), *peers]
        save(metadata | {"rounds": plan.rounds, "versions": versions, "queues": {"jobs": results}})
        pages.write()


if __name__ == "__main__":
    main()
