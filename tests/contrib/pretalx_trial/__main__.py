"""Use pretalx while its store and workers fail, and exit with 1 if anything confirmed is lost.

OUTPUT gets the logs, report.json, and samples.jsonl with the resources of each process. To see the
checks fail, pass `--early-acks --faults kill_worker forget_sessions`.

With `--leaks --seconds 3600 --pause 60`, the trial also fails unless memory, disk use, descriptors
and threads level off. Restarts would hide a leak, so one member, one web worker and one Celery
worker are then restarted only at the end. Sessions and task results expire after ten minutes, so
the stored data must level off too.
"""

import json
import signal
import statistics
import sys
import time
import traceback
from argparse import ArgumentParser, Namespace
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from itertools import cycle
from pathlib import Path
from threading import Event
from typing import Any

from tests.contrib.pretalx_trial import leaks
from tests.contrib.pretalx_trial.deployment import FAULTS, PACKAGES, Deployment
from tests.contrib.pretalx_trial.visitors import Visitors
from tests.contrib.trial_rig.environments import ROOT, install
from tests.contrib.trial_rig.stores import STORES
from tests.rigs.processes.programs import wait_until

_SAMPLE_SECONDS = 5
_FAULT_SECONDS_MAX = 120


def parse_options() -> Namespace:
    parser = ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("output", type=Path, help="a directory that does not exist yet")
    add("--seconds", type=float, default=120, help="the duration; each fault occurs at least once")
    add("--leaks", action="store_true", help="also require resources to level off; needs an hour")
    add("--store", choices=STORES, default="unisono")
    add("--faults", nargs="*", choices=[*FAULTS, "forget_sessions"], default=FAULTS)
    add("--pause", type=float, default=5, help="the seconds between faults")
    add("--rate", type=float, default=1, help="the mails per second")
    add("--drain", type=float, default=240, help="the seconds after which a task counts as lost")
    add("--early-acks", action="store_true", help="use Celery's default instead of acks_late")
    add("--environment", type=Path, default=ROOT / "build/pretalx", help="created if it is missing")
    add("--python", default="python3.13", help="the interpreter for a new environment")
    options = parser.parse_args()
    if options.leaks and options.store != "unisono":
        parser.error("--leaks needs --store unisono")
    options.output, options.environment = options.output.resolve(), options.environment.resolve()
    return options


def visit(visitors: Visitors, steps: int, rate: float, stop: Event) -> None:
    for number in range(1, steps + 1):
        due = time.monotonic() + 1 / rate
        visitors.take_step(number)
        if stop.wait(due - time.monotonic()):
            return


def sample(deployment: Deployment, path: Path, stop: Event) -> None:
    start = time.monotonic()
    with path.open("w", buffering=1) as file:
        while not stop.wait(_SAMPLE_SECONDS):
            seconds = round(time.monotonic() - start)
            for source in *deployment.programs, deployment.store:
                for usage in source.measure():
                    print(json.dumps({"seconds": seconds, **usage}), file=file)


def inject_faults(
    deployment: Deployment, options: Namespace, counts: Counter[str], tasks: list[Future[None]]
) -> None:
    def inject(fault: str) -> None:
        assert not any(each.done() for each in tasks), "the visits or the samples have stopped"
        assert not deployment.list_exited(), "a program has exited, which a restart would hide"
        print(time.strftime("%X"), fault, file=sys.stderr)
        getattr(deployment, fault)()
        counts[fault] += 1

    end = time.monotonic() + options.seconds
    for fault in cycle(options.faults):
        deployment.prepare(fault)
        time.sleep(options.pause)
        if fault in counts and time.monotonic() >= end:
            break
        inject(fault)
    time.sleep(max(0, end - time.monotonic()))
    if deployment.spared:
        deployment.spared.clear()
        inject("restart_servers")
        inject("restart_application")


def check(deployment: Deployment, visitors: Visitors, seconds: float) -> dict[str, Any]:
    """Wait for the outstanding tasks, and compare what has happened with what was confirmed."""
    statuses, durations = zip(*visitors.requests, strict=True)
    end, mails, delivered = time.monotonic() + seconds, visitors.mails, deployment.deliveries
    while (visitors.pending_results or mails.keys() - {*delivered}) and time.monotonic() < end:
        visitors.poll_result()
        time.sleep(0.5)
    logged_out = {each for each in visitors.logins if not visitors.is_logged_in(each)}
    delays = [delivered[each][0] - at for each, at in mails.items() if each in delivered]
    return {
        "confirmed": {
            "logins": len(visitors.login_times),
            "mails": len(mails),
            "results": visitors.results + len(visitors.pending_results),
        },
        "lost": {
            "logins": sorted(visitors.lost_logins | logged_out),
            "mails": sorted(mails.keys() - {*delivered}),
            "results": visitors.pending_results,
            "programs": deployment.list_exited(),
        },
        "sessions_missing_at_end": len(logged_out),
        "repeated_mails": sum(len(times) - 1 for times in delivered.values()),
        "mail_seconds_max": round(max(delays, default=0), 1),
        "statuses": Counter(statuses),
        "request_seconds_median": round(statistics.median(durations), 3),
        "request_seconds_max": round(max(durations), 1),
    }


def run(options: Namespace) -> dict[str, Any]:
    seconds_max = options.seconds + len(options.faults) * (options.pause + _FAULT_SECONDS_MAX)
    steps, stop = int(options.rate * seconds_max), Event()
    faults, errors, samples = Counter[str](), [], options.output / "samples.jsonl"
    with ExitStack() as stack:
        deployment = Deployment(stack, options, steps)
        wait_until(lambda: Visitors(deployment.address).request("/orga/login/").status)
        visitors = Visitors(deployment.address)
        with ThreadPoolExecutor() as pool:
            load = pool.submit(visit, visitors, steps, options.rate, stop)
            usage = pool.submit(sample, deployment, samples, stop)
            try:
                inject_faults(deployment, options, faults, [load, usage])
            except Exception:  # noqa: BLE001  # a long run is still worth a report
                errors.append(traceback.format_exc())
            finally:
                stop.set()
        errors += [repr(error) for each in (load, usage) if (error := each.exception())]
        report = check(deployment, visitors, options.drain) | {"faults": faults, "errors": errors}
    return report | (leaks.judge(samples) if options.leaks else {})


def main() -> int:
    options = parse_options()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # stop the programs too
    options.output.mkdir(mode=0o700, parents=True)
    if not (options.environment / "bin/gunicorn").exists():
        install(options.environment, PACKAGES, options.python)
    report = run(options)
    (options.output / "report.json").write_text(json.dumps(report, indent=2))
    for name, value in report.items():
        print(f"{name}: {json.dumps(value)}")
    problems = [*report["lost"].values(), report["errors"], report.get("leaks")]
    return int(any(problems) or not all(report["confirmed"].values()))


if __name__ == "__main__":
    sys.exit(main())
