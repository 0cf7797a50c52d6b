"""Increments a replicated counter, and prints its final value and the default lease of locks.

Usage: object_member.py MEMBERS ADDITIONS
"""

import asyncio
import sys
import tempfile

import unisono


async def main(members: int, additions: int, data_dir: str) -> None:
    async with unisono.embedded("daemon:", data_dir=data_dir, insecure=True) as cluster:
        await cluster.ready()
        await cluster.admin.end_lock_delay()
        counter = await cluster.open("counter", unisono.Counter)
        await asyncio.gather(*(counter.add(1) for _ in range(additions)))
        async with cluster.lock("one at a time") as lock:
            await counter.add(lock.token * 0)
        await cluster.barrier("added", members).wait()
        lease = cluster._session.lease_seconds
        print(cluster.admin.protocol, await counter.get(), f"{lease:.1f}", flush=True)
        await cluster.barrier("done", members).wait()


with tempfile.TemporaryDirectory() as directory:
    asyncio.run(main(int(sys.argv[1]), int(sys.argv[2]), directory))
