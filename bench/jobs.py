"""Run measurements concurrently, show their progress and save each result as it arrives."""

import json
import os
import queue
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from bench.results import ROOT, Metrics

_INTERRUPTED: Final = threading.Event()


def prepare_process() -> None:
    """Make SIGTERM clean up like Ctrl-C, and cache bytecode for child processes as `make` does."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    os.environ.update(PYTHONDONTWRITEBYTECODE="", PYTHONPYCACHEPREFIX=f"{sys.prefix}/pycache")
    subprocess.run([sys.executable, "-m", "compileall", "-q", ROOT / "src"], check=True)


def sleep(seconds: float) -> None:
    """Sleep, but end the calling job as soon as the run is interrupted."""
    if _INTERRUPTED.wait(max(0, seconds)):
        raise SystemExit  # In a thread, this only unwinds the stack.


def sleep_until(deadline: float) -> None:
    sleep(deadline - time.monotonic())


class Job(NamedTuple):
    labels: Metrics
    """Identifies the job, and is included in its result."""
    measure: Callable[[], Metrics]
    slots: int = 1
    """The number of slots that the job occupies. Jobs that need much CPU time take several."""


def _execute(job: Job, finished: "queue.Queue[tuple[Job, Metrics]]") -> None:
    try:
        result = job.measure()
    except Exception as error:  # noqa: BLE001  # One failed job must not end the others.
        traceback.print_exc()
        result = {"error": f"{type(error).__name__}: {error}"}
    finished.put((job, job.labels | result))


def run_jobs(
    jobs: Sequence[Job], slots: int, file: Path, describe: Callable[[Metrics], str]
) -> list[Metrics]:
    """Run the jobs in order, and append their results to `file` as lines of JSON.

    The result of a job that raises has the key "error". If the run is interrupted, the running jobs
    clean up before this function raises.
    """
    try:
        return _schedule(jobs, slots, file, describe)
    except BaseException:
        _INTERRUPTED.set()
        for thread in threading.enumerate():
            if thread is not threading.current_thread():
                thread.join()
        raise


def _schedule(
    jobs: Sequence[Job], slots: int, file: Path, describe: Callable[[Metrics], str]
) -> list[Metrics]:
    finished: queue.Queue[tuple[Job, Metrics]] = queue.Queue()
    waiting, results, used, start = deque(jobs), [], 0, time.monotonic()
    while len(results) < len(jobs):
        while waiting and (not used or used + waiting[0].slots <= slots):
            job = waiting.popleft()
            used += job.slots
            threading.Thread(target=_execute, args=(job, finished), daemon=True).start()
        job, result = finished.get()
        used -= job.slots
        results.append(result)
        append(file, [result])
        minutes, seconds = divmod(round(time.monotonic() - start), 60)
        name = ", ".join(map(str, job.labels.values()))
        summary = result.get("error") or describe(result)
        print(f"[{len(results)}/{len(jobs)} {minutes}:{seconds:02}] {name}: {summary}", flush=True)
    return results


def append(file: Path, results: Iterable[Metrics]) -> None:
    with file.open("a") as output:
        output.writelines(json.dumps(result) + "\n" for result in results)


def load(file: Path) -> list[Metrics]:
    return [json.loads(line) for line in file.read_text().splitlines()] if file.exists() else []


def markdown_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in [header, ["---"] * len(header), *rows])
