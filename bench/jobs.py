"""Run measurements concurrently, show their progress and save each result as it arrives."""

import json
import queue
import threading
import time
import traceback
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

from bench.ring import Metrics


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

    The result of a job that raises has the key "error". If this process is interrupted, the kernel
    kills the processes that the jobs have started (see `Namespace.command`).
    """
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
