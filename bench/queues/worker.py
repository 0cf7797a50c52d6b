"""One process that puts or handles jobs: `worker LIBRARY ADDRESS COUNTS NUMBER`.

It prints an empty JSON list once it has connected. It then answers each line `[method, *arguments]`
on its standard input with the result of that method of `Worker`.
"""

import json
import mmap
import random
import signal
import sys
import time
from pathlib import Path
from typing import Final

from bench.queues import libraries

LIFETIME_SECONDS: Final = 1800
GAP_SECONDS: Final = 0.01, 0.03
"""The pauses between single jobs, random so that they are not in step with any polling."""


def map_counts(file: Path) -> memoryview:
    """Return each worker's number of handled jobs, in memory that all processes share."""
    with file.open("r+b") as opened:
        return memoryview(mmap.mmap(opened.fileno(), 0)).cast("q")


class Worker:
    def __init__(self, library: str, address: str, counts: str, number: str) -> None:
        self._counts, self._number = map_counts(Path(counts)), int(number)
        self._handled: list[tuple[int, float, float]] = []
        self._library: libraries.Library = getattr(libraries, library)(address, self._handle)

    def _handle(self, number: int, put_at: float) -> None:
        self._handled.append((number, put_at, time.monotonic()))
        self._counts[self._number] = len(self._handled)

    def put(self, *numbers: int) -> None:
        self._library.put(range(*numbers))

    def trickle(self, *numbers: int) -> None:
        for number in range(*numbers):
            time.sleep(random.uniform(*GAP_SECONDS))
            self.put(number, number + 1)

    def start(self) -> None:
        self._library.start()

    def stop(self) -> list[tuple[int, float, float]]:
        """Return each job's number, and when it was put and handled."""
        self._library.stop()
        handled, self._handled, self._counts[self._number] = self._handled, [], 0
        return handled


def main(*arguments: str) -> None:
    signal.alarm(LIFETIME_SECONDS)
    worker = Worker(*arguments)
    print("[]", flush=True)
    for line in sys.stdin:
        method, *values = json.loads(line)
        print(json.dumps(getattr(worker, method)(*values)), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
