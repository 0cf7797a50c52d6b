"""The application that the tests' workers run. It reaches Unisono through its settings alone."""

import os
import signal
import time
from pathlib import Path
from typing import Any

from celery import Celery

app = Celery(set_as_current=False)
app.conf.update(
    broker_transport="unisono.contrib.celery:Transport",
    broker_url="unisono://",
    result_backend="unisono://",
    task_acks_late=True,
    beat_scheduler="unisono",
    beat_schedule={"often": {"task": "echo", "args": [1], "schedule": 0.5}},
)


@app.task(name="echo")
def echo(value: Any) -> Any:
    return value


@app.task(name="gated")
def gated(directory: str, name: str) -> str:
    """Record the run, and wait until the file `open` exists."""
    with Path(directory, name).open("a") as file:
        print(os.getpgrp(), file=file)
    while not Path(directory, "open").exists():
        time.sleep(0.05)
    return name


@app.task(name="early", acks_late=False, ignore_result=True)
def early(directory: str, name: str, body: str = "") -> None:
    """Record the run. If it is `fatal`, kill the worker, as a lack of memory would."""
    with Path(directory, name).open("a") as file:
        print(os.getpgrp(), file=file)
    if name == "fatal":
        os.killpg(0, signal.SIGKILL)
    while name == "gated" and not Path(directory, "open").exists():
        time.sleep(0.05)
