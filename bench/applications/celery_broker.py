"""Measure Celery on three members, and on a Redis primary with two replicas.

`measure` provides the table "celery". As a program, this also reports what that table leaves out.
"""

import argparse
import os
import signal
import statistics
import subprocess
import sys
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from bench.applications import report
from bench.applications.systems import DATA, SECONDS_MAX, Launcher, Plan, Servers, read_line
from bench.jobs import prepare_process
from bench.pairs import ROUNDS, Ratio, alternate
from bench.results import ROOT
from tests.rigs.processes.downloads import DOWNLOADS
from tests.rigs.processes.programs import Process, running
from tests.rigs.processes.usage import cpu_seconds, list_children
from unisono import blocking

APP: Final = "bench.applications.celery_app"
WORKERS: Final = 2
CONCURRENCY: Final = 4
CALLERS: Final = 4
LOADS: Final = {"groups of 100": 100, report.ONE_TASK: 1}
RUN_SECONDS: Final = 2.0
IDLE_SECONDS: Final = 20
FIRST_SEND_ROUNDS: Final = 15
SETTLE_SECONDS: Final = 15
"""Enough for the sessions of processes that have stopped writing to expire."""


class Deployment:
    """Prefork workers and callers, which prefer the servers' addresses in turn."""

    def __init__(
        self, stack: ExitStack, servers: Servers, urls: list[str], *options: str, **variables: str
    ) -> None:
        self._stack, self._urls, self.servers = stack, urls, servers
        self._variables = variables
        worker = "celery", "-q", "-A", APP, "worker", f"-c{CONCURRENCY}", "-lERROR", *options
        self.workers = [self._start(n, *worker, f"-nw{n}") for n in range(WORKERS)]
        self.callers = [self._start(n, APP) for n in range(CALLERS)]
        self.measure_rate(10, 1)

    def _start(self, number: int, *command: str) -> Process:
        url, pipe = self._urls[number % len(self._urls)], subprocess.PIPE
        variables = {"BENCH_URL": url, "PYTHONPATH": f"{self.servers.library}:{ROOT}"}
        variables |= self._variables
        python, pipes = (sys.executable, "-Wignore", "-m"), {"stdin": pipe, "stdout": pipe}
        program = running(*python, *command, variables=variables, process_group=0, **pipes)
        return self._stack.enter_context(program)

    def _read_cpu(self) -> dict[str, float]:
        roles = {
            "servers": [each.pid for each in self.servers.processes],
            "workers": [each.pid for each in self.workers],
            "pools": [pid for each in self.workers for pid in list_children(each.pid)],
            "callers": [each.pid for each in self.callers],
        }
        return {role: sum(map(cpu_seconds, pids)) for role, pids in roles.items()}

    def measure_rate(self, size: int, seconds: float) -> dict[str, float]:
        """Return the tasks per second, and each role's CPU time per task."""
        before, start = self._read_cpu(), time.monotonic()
        count = sum(map(int, _ask(self.callers, f"{size} {seconds}")))
        rate, after = count / (time.monotonic() - start), self._read_cpu()
        return {"tasks/s": rate} | {f"µs {x}": (after[x] - before[x]) * 1e6 / count for x in after}

    def measure_takeover(self, file: Path, number: int, patience: float) -> str:
        """Send a signal to the worker that runs a task, and wait until the other one runs it."""
        file.write_text("")
        _ask(self.callers[:1], f"hang {file}")
        _wait_for_lines(file, 1, patience)
        os.killpg(int(file.read_text()), number)
        seconds = _wait_for_lines(file, 2, patience)
        return f"{seconds:.1f} s" if seconds < patience else f"more than {patience:.0f} s"


def _ask(callers: list[Process], line: str) -> list[bytes]:
    for caller in callers:
        assert caller.stdin is not None
        os.write(caller.stdin.fileno(), f"{line}\n".encode())
    return [*map(read_line, callers)]


def _wait_for_lines(file: Path, count: int, patience: float) -> float:
    start = time.monotonic()
    while file.read_text().count("\n") < count and time.monotonic() < start + patience:
        time.sleep(0.02)
    return time.monotonic() - start


def deploy(
    stack: ExitStack, product: str, plan: Plan, *flags: str, tree: Path = ROOT, **variables: str
) -> Deployment:
    """Start a product's servers, and Celery on top of them."""
    directory = Path(stack.enter_context(TemporaryDirectory(dir=plan.data)))
    launcher = Launcher(stack, directory, tree.resolve() / "src")
    if product != report.CURRENT:
        servers = launcher.redis_servers(plan.programs, durable=product == report.REDIS)
        return Deployment(stack, servers, [f"redis://127.0.0.1:{servers.addresses[0]}"], *flags)
    servers = launcher.members(tls=False)
    for address in servers.addresses:
        with blocking.connect(address, timeout=SECONDS_MAX) as cluster:
            cluster.ready(SECONDS_MAX)
    known = servers.addresses
    urls = [f"unisono://{','.join(known[n:] + known[:n])}" for n in range(len(known))]
    return Deployment(stack, servers, urls, *flags, **variables)


def measure(plan: Plan) -> report.Results:
    """Return the tasks per second in paired rounds, and print each role's CPU time."""
    with ExitStack() as stack:
        products = report.CURRENT, report.REDIS, report.DEFAULT_REDIS
        systems = {name: deploy(stack, name, plan) for name in products}
        run = partial(Deployment.measure_rate, size=1, seconds=plan.seconds)
        runs = alternate(systems, run, plan.rounds)
    for name, turns in runs.items():
        medians = (f"{statistics.median(x[u] for x in turns):6.0f} {u}" for u in turns[0])
        print(f"{name:15}", *medians, file=sys.stderr)
    rates = {name: [each["tasks/s"] for each in runs[name]] for name in runs}
    return {report.ONE_TASK: report.collect("/s", rates)}


def report_rates(options: argparse.Namespace) -> None:
    results = measure(options.plan)
    print(report.comparison(results))
    print(report.targets_table(report.list_targets({"celery": results})))


def report_claims(options: argparse.Namespace) -> None:
    """Compare late acknowledgement with early, and with that of another tree."""
    rivals = {"early": (ROOT, "1")}
    if options.baseline:
        rivals["late in the baseline"] = options.baseline, ""
    for rival, (tree, is_early) in rivals.items():
        with ExitStack() as stack:
            start = partial(deploy, stack, report.CURRENT, options.plan)
            systems = {"late": start(), rival: start(tree=tree, BENCH_ACKS_EARLY=is_early)}
            for load, size in LOADS.items():
                run = partial(Deployment.measure_rate, size=size, seconds=options.seconds)
                runs = alternate(systems, run, options.repeats)
                rates = {name: [each["tasks/s"] for each in runs[name]] for name in runs}
                medians = ", ".join(f"{x} {statistics.median(rates[x]):.0f}/s" for x in rates)
                ratio = Ratio.of(rates["late"], rates[rival]).describe()
                print(f"{load}: {medians}; the first divided by the second: {ratio}", flush=True)


def report_takeover(options: argparse.Namespace) -> None:
    kill, stop = signal.SIGKILL, signal.SIGSTOP
    cases = (report.CURRENT, kill), (report.CURRENT, stop), (report.REDIS, kill)
    for name, number in cases:
        with ExitStack() as stack:
            file = Path(stack.enter_context(TemporaryDirectory()), "runs")
            deployment = deploy(stack, name, options.plan)
            outcome = deployment.measure_takeover(file, number, options.patience)
            print(f"{name}: after {number.name}, the task runs again in {outcome}", flush=True)


def report_idle(options: argparse.Namespace) -> None:
    for flags in ["--without-heartbeat"], []:
        with ExitStack() as stack:
            address = deploy(stack, report.CURRENT, options.plan, *flags).servers.addresses[0]
            cluster, indexes = stack.enter_context(blocking.connect(address)), []
            for seconds in SETTLE_SECONDS, IDLE_SECONDS:
                time.sleep(seconds)
                cluster.ready()
                indexes.append(cluster._session.core.index)
            count = indexes[1] - indexes[0]
            print(f"{count} log entries in {IDLE_SECONDS} s with {WORKERS} idle workers", *flags)


def report_first_send(options: argparse.Namespace) -> None:
    with ExitStack() as stack:
        launcher = Launcher(stack, Path(stack.enter_context(TemporaryDirectory(dir=options.data))))
        redis = launcher.redis_servers(options.programs.resolve())
        urls = {"redis": f"redis://127.0.0.1:{redis.addresses[0]}"}
        for name, tls in ("socket", False), ("TLS", True):
            addresses = ",".join(launcher.members(tls=tls).addresses)
            query = f"credentials={launcher.issue_credentials(name)}&timeout={SECONDS_MAX}"
            urls[name] = f"unisono://{addresses}?{query}"
        compare_first_sends(urls, redis.library)


def compare_first_sends(urls: dict[str, str], library: Path) -> None:
    """Print the CPU time of a new process's first send, with and without importing the client."""
    variables = os.environ | {"PYTHONPATH": f"{library}:{ROOT}", "PYTHONDONTWRITEBYTECODE": ""}
    command = [sys.executable, "-m", "bench.applications.celery_first_send"]
    command += [str(FIRST_SEND_ROUNDS), *urls.values()]
    lines = subprocess.check_output(command, env=variables).splitlines()
    cases = [(name, state) for state in ("new", "imported") for name in urls]
    times = {case: [*map(float, line.split())] for case, line in zip(cases, lines, strict=True)}
    for case in cases:
        milliseconds = 1e3 * statistics.median(times[case])
        print(f"first send, {case[0]}, client {case[1]}: {milliseconds:.0f} ms", end="")
        for state in ("new", "imported") if case[0] != "redis" else ():
            ratio = Ratio.of(times[case], times["redis", state])
            print(f"; to Redis's with its client {state}: {ratio.describe()}", end="")
        print()


def main() -> None:
    reports = {
        "rates": report_rates,
        "claims": report_claims,
        "takeover": report_takeover,
        "idle": report_idle,
        "first-send": report_first_send,
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=reports, nargs="+", default=[*reports])
    parser.add_argument("--seconds", type=float, default=RUN_SECONDS, help="length of one run")
    parser.add_argument("--repeats", type=int, default=ROUNDS)
    parser.add_argument(
        "--patience", type=float, default=120, help="seconds to wait for a takeover"
    )
    parser.add_argument("--baseline", type=Path, help="another checkout, for --only claims")
    parser.add_argument("--data", type=Path, default=DATA, help="parent of the data directories")
    parser.add_argument("--programs", type=Path, default=DOWNLOADS, help="where Redis is unpacked")
    options = parser.parse_args()
    programs, data = options.programs.resolve(), options.data.resolve()
    options.plan = Plan(programs, data, 0, options.seconds, options.repeats)
    prepare_process()
    for name in options.only:
        reports[name](options)


if __name__ == "__main__":
    main()
