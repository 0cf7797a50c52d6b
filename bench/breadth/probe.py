"""Runs `unisono`, and records the long pauses of its event loop.

    python -m bench.breadth.probe FILE ARGUMENT...

A pause is one iteration of the loop, during which the process answers nobody. Each one over
`SECONDS_MIN` adds a line of JSON to FILE. Its `cpu` is the time that the loop's thread has used,
which holds on a busy machine too. Its `wall` also covers waits for the disk and for the GIL.
"""

import asyncio
import atexit
import gc
import json
import os
import runpy
import selectors
import signal
import sys
import time
from collections import Counter
from pathlib import Path
from traceback import walk_stack
from types import FrameType
from typing import Any, Final

SECONDS_MIN: Final = 0.02
SAMPLE_SECONDS: Final = 0.005
FRAMES_SHOWN: Final = 5
TRACE_VARIABLE: Final = "BREADTH_TRACE"
"""If this is set, a pause also has the stacks on which a sampling timer found it most often."""


class Probe:
    def __init__(self, file: Path) -> None:
        self._file = file
        self._idle = self._collecting = 0.0
        self._stacks: list[str] = []

    def install(self) -> None:
        iterate, select = asyncio.BaseEventLoop._run_once, selectors.DefaultSelector.select

        def timed_select(selector: Any, timeout: float | None = None) -> Any:
            start = time.perf_counter()
            events = select(selector, timeout)
            waited = time.perf_counter() - start
            self._idle = waited if timeout is None else min(waited, timeout)
            return events

        def timed_iterate(loop: asyncio.BaseEventLoop) -> None:
            self._collecting = 0.0
            self._stacks.clear()
            cpu, start = time.thread_time(), time.perf_counter()
            iterate(loop)
            if (wall := time.perf_counter() - start - self._idle) > SECONDS_MIN:
                self._record(time.thread_time() - cpu, wall)

        asyncio.BaseEventLoop._run_once = timed_iterate
        selectors.DefaultSelector.select = timed_select
        if os.environ.get(TRACE_VARIABLE):
            gc.callbacks.append(self._on_collection)
            signal.signal(signal.SIGPROF, self._sample)
            signal.setitimer(signal.ITIMER_PROF, SAMPLE_SECONDS, SAMPLE_SECONDS)
            atexit.register(signal.setitimer, signal.ITIMER_PROF, 0)  # it outlives its handler

    def _on_collection(self, phase: str, _details: dict[str, int]) -> None:
        self._collecting += time.thread_time() * (1 if phase == "stop" else -1)

    def _sample(self, _number: int, frame: FrameType | None) -> None:
        names = [each.f_code.co_qualname for each, _ in walk_stack(frame)]
        self._stacks.append(" < ".join(names[:FRAMES_SHOWN]))

    def _record(self, cpu: float, wall: float) -> None:
        stacks = dict(Counter(self._stacks).most_common(3))
        pause = {"cpu": cpu, "wall": wall, "gc": self._collecting, "stacks": stacks}
        with self._file.open("a") as file:
            print(json.dumps(pause), file=file)


if __name__ == "__main__":
    Probe(Path(sys.argv.pop(1))).install()
    runpy.run_module("unisono", run_name="__main__")
