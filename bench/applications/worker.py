"""The process that runs the workloads: `worker MODULE FUNCTION OPTIONS`.

It opens a store, prints an empty JSON list, and then answers each line `[row, seconds]` on its
standard input with `[figure, operations]`.
"""

import asyncio
import json
import signal
import sys
from importlib import import_module
from typing import Final

from bench.applications.workloads import ROWS

LIFETIME_SECONDS: Final = 1800
ROW_SECONDS_MAX: Final = 120


async def serve(module: str, function: str, options: str) -> None:
    """Open the store and measure rows until the standard input is closed."""
    rows = {row.name: row for row in ROWS}
    requests = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(requests)
    await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, sys.stdin)
    connect = getattr(import_module(f"bench.applications.{module}"), function)
    signal.alarm(ROW_SECONDS_MAX)
    async with connect(**json.loads(options)) as store:
        signal.alarm(LIFETIME_SECONDS)
        print("[]", flush=True)
        async for line in requests:
            name, seconds = json.loads(line)
            async with asyncio.timeout(seconds + ROW_SECONDS_MAX):
                print(json.dumps(await rows[name].measure(store, seconds)), flush=True)


if __name__ == "__main__":
    asyncio.run(serve(*sys.argv[1:]))
