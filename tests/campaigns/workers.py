"""The worker processes on which all searches for seeds run."""

import faulthandler
import gc
import logging
import os
import shutil
import signal
import tempfile
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from multiprocessing import get_context
from multiprocessing.connection import Connection, wait
from typing import Any, NamedTuple


class Finished(NamedTuple):
    """The end of a task. `error` is empty unless the task raised, crashed or hung."""

    task: Any
    result: Any
    error: str
    seconds: float


class Workers:
    """Up to `jobs` forked processes that call `function` with one task at a time.

    Unlike `multiprocessing.Pool`, this survives a task that crashes or hangs, and `close` also ends
    the programs that a task has started.
    """

    def __init__(self, function: Callable[[Any], object], jobs: int) -> None:
        self._function, self._jobs = function, jobs
        self._idle: list[_Worker] = []
        self._busy: dict[Any, _Worker] = {}

    @property
    def running(self) -> list[Any]:
        """The tasks that have been started, and that `wait` has not returned yet."""
        return [worker.task for worker in self._busy.values()]

    @property
    def has_room(self) -> bool:
        return len(self._busy) < self._jobs

    def start(self, task: object, seconds_max: float) -> None:
        """Start a task, which counts as hung after `seconds_max`."""
        worker = self._idle.pop() if self._idle else _Worker(self._function)
        self._busy[worker.pipe] = worker
        worker.start(task, seconds_max)

    def wait(self, timeout: float | None = None) -> Finished | None:
        """Return the next task to finish, or None after `timeout` seconds."""
        if not (ready := wait(self._busy, timeout)):
            return None
        worker = self._busy.pop(ready[0])
        finished = worker.receive()
        if finished.error:
            worker.close()  # its remains could fail the next task
        else:
            self._idle.append(worker)
        return finished

    def close(self) -> None:
        for worker in (*self._idle, *self._busy.values()):
            worker.close()


class _Worker:
    def __init__(self, function: Callable[[Any], object]) -> None:
        context = get_context("fork")
        self.pipe, theirs = context.Pipe()
        self._scratch = tempfile.mkdtemp(prefix="fuzz-")
        self._process = context.Process(target=self._serve, args=(theirs, function))
        with theirs:
            self._process.start()

    def _serve(self, pipe: Connection, function: Callable[[Any], object]) -> None:
        self.pipe.close()
        # With a session and a temporary directory of its own, a worker is out of reach of Ctrl-C,
        # and `close` can remove all that an unfinished task leaves behind.
        os.setsid()
        os.chmod(self._scratch, 0o1777)  # noqa: S103  # like /tmp, for programs of other users
        os.environ["TMPDIR"] = tempfile.tempdir = self._scratch
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        logging.getLogger().addHandler(logging.NullHandler())
        gc.freeze()
        gc.set_threshold(20_000, 20, 20)
        while True:
            task, seconds_max = pipe.recv()
            faulthandler.dump_traceback_later(seconds_max, exit=True, file=2)
            try:
                pipe.send((function(task), ""))
            except BaseException:  # noqa: BLE001  # reported as a failure
                pipe.send((None, traceback.format_exc()))
            faulthandler.cancel_dump_traceback_later()

    def start(self, task: object, seconds_max: float) -> None:
        self.task, self._started = task, time.monotonic()
        self.pipe.send((task, seconds_max))

    def receive(self) -> Finished:
        seconds = time.monotonic() - self._started
        try:
            return Finished(self.task, *self.pipe.recv(), seconds)
        except (EOFError, ConnectionError):
            self._process.join()
            status = self._process.exitcode
            error = f"the run crashed or hung (exit status {status} after {seconds:.0f} s)"
            return Finished(self.task, None, error, seconds)

    def close(self) -> None:
        self._process.kill()
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.join()
        self._process.close()
        self.pipe.close()
        shutil.rmtree(self._scratch, ignore_errors=True)
