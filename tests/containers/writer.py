"""An application for a pod, which writes numbered keys, holds a lock, and prints what happens."""

import asyncio
import itertools
import time

import unisono

PAUSE_SECONDS = 0.02


def report(event: str, detail: object = "") -> None:
    print(event, time.monotonic(), detail, flush=True)


async def write(cluster: unisono.Cluster) -> None:
    for number in itertools.count():
        try:
            writes = await cluster.open("writes", unisono.Dict[str, int])
            await writes.set(str(number), number)
            report("confirmed", number)
        except unisono.UnisonoError as error:
            report("failed", repr(error))
        await asyncio.sleep(PAUSE_SECONDS)


async def hold(cluster: unisono.Cluster) -> None:
    while True:
        try:
            async with cluster.lock("job"):
                report("locked")
                await asyncio.Event().wait()
        except unisono.LeaseLost as error:
            report("lost", repr(error))
        except unisono.UnisonoError as error:
            report("failed", repr(error))
        await asyncio.sleep(1)


async def main() -> None:
    async with unisono.connect() as cluster:
        await asyncio.gather(write(cluster), hold(cluster))


if __name__ == "__main__":
    asyncio.run(main())
