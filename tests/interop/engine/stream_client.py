"""A group member that optionally sends at full speed, and reports its delivered bytes.

Usage: stream_client.py GROUP MEMBERS SIZE

With SIZE 0 it only receives. It prints `NANOSECONDS BYTES` ten times per second.
"""

import asyncio
import sys
import time

import unisono

TICK_SECONDS = 0.1
BATCH_BYTES = 32_768


async def report(delivered: list[int]) -> None:
    while True:
        await asyncio.sleep(TICK_SECONDS)
        print(time.monotonic_ns(), delivered[0], flush=True)


async def send(group: unisono.Group, size: int) -> None:
    payloads = [bytes(size)] * max(BATCH_BYTES // size, 1)
    while True:
        await group.send_many(payloads)


async def main(name: str, members: int, size: int) -> None:
    delivered = [0]
    present = 0
    tasks: list[asyncio.Task[None]] = []
    async with (
        unisono.connect(protocol="stream", timeout=30) as daemon,
        daemon.group(name) as group,
    ):
        async for batch in group.batches():
            if isinstance(batch, unisono.Batch):
                delivered[0] += sum(map(len, batch.payloads))
            elif isinstance(batch, unisono.View):
                present = len(batch.members)
            if present == members and not tasks:
                tasks.append(asyncio.create_task(report(delivered)))
                if size:
                    tasks.append(asyncio.create_task(send(group, size)))


asyncio.run(main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3])))
