"""The program that the demonstration starts three times: a member, a replica and a writer."""

import asyncio
import json
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Final

import unisono
from unisono._cli.demo.replica import GROUP, Replica
from unisono._cli.demo.source import read_items

REPORT_SECONDS: Final = 0.05


async def run(number: int, key_file: str, source: Path | None, peers: list[str]) -> None:
    """Serve until the demonstration ends, which closes standard input or sends SIGTERM."""
    me = asyncio.current_task()
    assert me is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, me.cancel)
    replica = Replica(read_items(source)[number - 1 :: len(peers)])
    node = unisono.embedded("demo", listen=peers[number - 1], peers=peers, key_file=key_file)
    async with node, unisono.replicate(node, GROUP, replica, watch=replica.watch) as copy:
        async with asyncio.TaskGroup() as tasks:
            running = [tasks.create_task(_report(replica, copy))]
            async for order in _orders():
                match order:
                    case "write":
                        running.append(tasks.create_task(replica.write(copy)))
                    case "finish":
                        replica.finish()
                    case "compare":
                        replica.compare()
            for task in running:
                task.cancel()


async def _orders() -> AsyncIterator[str]:
    """Lines of standard input."""
    orders = asyncio.StreamReader()
    loop = asyncio.get_running_loop()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(orders), sys.stdin)
    async for line in orders:
        yield line.decode().strip()


async def _report(replica: Replica, copy: unisono.Replica) -> None:
    while True:
        sys.stdout.write(json.dumps(asdict(replica.report(copy))) + "\n")
        sys.stdout.flush()
        await asyncio.sleep(REPORT_SECONDS)


def main(number: str, key_file: str, source: str, *peers: str) -> None:
    """Run it."""
    with suppress(asyncio.CancelledError):
        asyncio.run(run(int(number), key_file, Path(source) if source else None, list(peers)))


if __name__ == "__main__":
    main(*sys.argv[1:])
