"""Increments a replicated counter, and prints its final value and the default lease of locks.

Usage: object_member.py MEMBERS ADDITIONS
"""

import asyncio
import sys

import unisono
from unisono.replicated import Counter


async def main(members: int, additions: int) -> None:
    async with unisono.connect(reconnect=True) as node:
        counter = await node.replicated("counter", Counter)
        await asyncio.gather(*(counter.add(1) for _ in range(additions)))
        async with node.lock("one at a time") as lock:
            await counter.add(lock.token * 0)
        await counter.until(lambda: counter.value == members * additions)
        lease = (await (await node._member()).locks.open()).lease
        print(node.protocol, (await counter.latest()).value, f"{lease:.1f}", flush=True)
        await node.barrier("done", members).wait()


asyncio.run(main(int(sys.argv[1]), int(sys.argv[2])))
