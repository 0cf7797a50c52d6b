"""The service of the disaster recovery page. It runs in the root directory of its machine.

The first member also writes continuously, and appends each acknowledged key to a file.
"""

import asyncio
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import TextIO
from uuid import uuid4

import unisono
from unisono import Dict


async def write(node: unisono.Cluster, acknowledged: TextIO) -> None:
    if not acknowledged.tell():
        await (await node.open("orders", Dict)).set("1001", "one coffee")
    load = await node.open("load", Dict)
    while True:
        await load.set(key := uuid4().hex, True)
        print(key, file=acknowledged, flush=True)
        await asyncio.sleep(0.02)


async def serve(listen: str, peers: list[str], acknowledged: TextIO) -> None:
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    node = unisono.embedded(
        "shop",
        listen=listen,
        peers=peers,
        key_file="../shop.key",
        data_dir="var/lib/shop",
        timeout=None,
    )
    with suppress(asyncio.CancelledError):
        async with node:
            print("ready", flush=True)
            await (write(node, acknowledged) if listen == peers[0] else asyncio.Future())


if __name__ == "__main__":
    with Path("acknowledged").open("a") as file:
        asyncio.run(serve(sys.argv[1], Path("etc/shop/peers").read_text().split(), file))
