"""Lets tasks record what they do, and wait to be killed, without going through the store."""

import os
import time
from pathlib import Path

from tests.rigs.processes.programs import wait_until

_TRAP = "trap"
_TRAP_SECONDS_MAX = 300


def record(event: str, task: object) -> None:
    """Append to the file that JOURNAL names, whose lines are in the order of the calls."""
    with Path(os.environ["JOURNAL"]).open("a") as file:
        file.write(f"{event} {task}\n")


def read(journal: Path, *events: str) -> list[tuple[str, str]]:
    """Return the event and the task of each line that has one of `events`."""
    lines = (line.partition(" ") for line in journal.read_text().splitlines())
    return [(event, task) for event, _, task in lines if event in events]


def stop_if_trapped(task: object) -> None:
    """Wait to be killed if `trap` is waiting for this worker, whose directory is WORKER."""
    directory = Path(os.environ["WORKER"])
    if (directory / _TRAP).exists():
        record("trapped", task)
        (directory / _TRAP).unlink()
        time.sleep(_TRAP_SECONDS_MAX)
        raise TimeoutError("the trial has not killed this task")


def trap(directory: Path) -> None:
    """Wait until a task of the worker in `directory` has stopped in `stop_if_trapped`."""
    (directory / _TRAP).touch()
    wait_until(lambda: not (directory / _TRAP).exists(), _TRAP_SECONDS_MAX)
