"""Functions that the tests run under a supervisor."""

import os
import signal
import sys
import time
from pathlib import Path

from unisono.sam import Worker


def count(worker: Worker) -> None:
    """Exit with a status that counts down from run to run."""
    left = int(worker.data or b"3")
    worker.store(str(left - 1).encode())
    sys.exit(left)


def hang_once(worker: Worker) -> None:
    """Hang until warned by SIGUSR1 in the first run; succeed in the second."""

    def on_warning(*_: object) -> None:
        worker.store(b"warned")
        sys.exit(0)

    if worker.run == 1:
        signal.signal(signal.SIGUSR1, on_warning)
        worker.set_warning_signal(signal.SIGUSR1)
        while True:
            time.sleep(1)


def check(worker: Worker) -> None:
    """Pass the health check twice, then fail it."""
    results = iter([True, True, False])
    worker.check(lambda: next(results))
    while True:
        time.sleep(1)


def give_up(worker: Worker) -> None:
    worker.give_up()


def work(worker: Worker) -> None:
    """Append the pid to the file named by `data`, then send heartbeats forever."""
    with Path(worker.data.decode()).open("a") as file:
        file.write(f"{os.getpid()}\n")
    while True:
        worker.report()
        time.sleep(0.02)
