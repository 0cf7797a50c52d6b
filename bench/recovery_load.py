"""One member of a three-member durable dictionary, controlled by `bench.recovery`.

    recovery_load.py NUMBER DIRECTORY

The member prints a line once its dictionary is open. It then evaluates one command per input line
and prints each result as JSON.
"""

import asyncio
import json
import os
import signal
import sys
import time
from pathlib import Path
from typing import Any

import unisono
from unisono import Dict

SECONDS_MAX = 1_200
PORT = 27_400
WINDOW = 250
KEYS = 10_000
VALUE = "x" * 100


class Load:
    """The commands. Each returns a value that can be printed as JSON."""

    def __init__(self, items: Dict) -> None:
        self._items = items
        self._written = 0
        self._writer: asyncio.Task[None] | None = None

    async def fill(self, count: int, size: int) -> None:
        """Store `count` incompressible values of `size` characters."""
        step = max(1, 500_000 // size)
        for start in range(0, count, step):
            keys = range(start, min(start + step, count))
            await asyncio.gather(
                *[self._items.set(key, os.urandom(size // 2).hex()) for key in keys]
            )

    async def write(self, count: int) -> None:
        """Make `count` small writes, one after another."""
        for index in range(count):
            await self._items.set(f"missed {index}", VALUE)

    async def start_writing(self) -> None:
        """Make small writes as fast as possible, in the background."""
        self._writer = asyncio.create_task(self._write_forever())

    async def _write_forever(self) -> None:
        while True:
            indexes = range(self._written, self._written + WINDOW)
            await [self._items.set(f"{index % KEYS}", VALUE) for index in indexes][-1]
            self._written += WINDOW

    async def progress(self) -> tuple[float, int]:
        """Return the time and the number of background writes so far."""
        return time.monotonic(), self._written

    async def count(self) -> int:
        """Return the number of keys."""
        return await self._items.count()


async def main(number: int, directory: str) -> None:
    peers = [f"127.0.0.1:{PORT + index}" for index in range(3)]
    node_options: dict[str, Any] = {
        "key_file": f"{directory}/key",
        "data_dir": f"{directory}/{number}",
    }
    async with unisono.embedded(
        "bench", listen=peers[number], peers=peers, **node_options
    ) as cluster:
        load = Load(await cluster.open("items", Dict))
        await cluster.ready()
        print(cluster._member.driver.core.counters["received_bytes"], flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            name, *arguments = json.loads(line)
            print(json.dumps(await getattr(load, name)(*arguments)), flush=True)


if __name__ == "__main__":
    signal.alarm(SECONDS_MAX)
    Path(sys.argv[2], sys.argv[1]).mkdir(mode=0o700, exist_ok=True)
    asyncio.run(main(int(sys.argv[1]), sys.argv[2]))
