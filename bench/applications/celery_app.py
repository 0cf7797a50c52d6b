"""The Celery application of the benchmark. As a program, it sends tasks for each line of input."""

import os
import sys
import time
from pathlib import Path

from celery import Celery, group

import unisono.contrib.celery  # noqa: F401  # registers the transport

app = Celery(broker=os.environ["BENCH_URL"], backend=os.environ["BENCH_URL"])
app.conf.task_acks_late = not os.environ.get("BENCH_ACKS_EARLY")


@app.task(name="double")
def double(number: int) -> int:
    return 2 * number


@app.task(name="hang")
def hang(path: str) -> None:
    """Record the worker's process group, and never finish."""
    with Path(path).open("a") as file:
        print(os.getpgrp(), file=file)
    time.sleep(24 * 3600)


def send(size: int, seconds: float) -> int:
    """Send `size` tasks at a time and check their results. Return the number of tasks."""
    count, end = 0, time.monotonic() + seconds
    while time.monotonic() < end:
        if size == 1:
            results = [double.delay(0).get(timeout=60)]
        else:
            results = group(map(double.s, range(size)))().get(timeout=60)
        assert results == [*range(0, 2 * size, 2)]
        count += size
    return count


if __name__ == "__main__":
    for first, second in map(str.split, sys.stdin):
        print(
            hang.delay(second) if first == "hang" else send(int(first), float(second)), flush=True
        )
