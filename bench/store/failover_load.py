"""One embedded member or one etcd client, started by `bench.store.failover`.

    failover_load.py member SECONDS idle|paced|flood DIRECTORY NUMBER ADDRESS...
    failover_load.py etcd SECONDS PORT

The process exits after SECONDS. See observations.py for its output.
"""

import asyncio
import signal
import sys
import time
from contextlib import suppress

INTERVAL_SECONDS = 0.02
REPORT_SECONDS = 0.01
FLOOD_WRITERS = 1_000
ETCD_TIMEOUT_SECONDS = 1.0
VALUE = "x" * 100


class Commits:
    """Counts successful writes, and reports them at most every `REPORT_SECONDS`."""

    def __init__(self) -> None:
        self._total = 0
        self._reported_at = 0.0

    def add(self, started_at: float) -> None:
        self._total += 1
        now = time.monotonic()
        if now - self._reported_at >= REPORT_SECONDS:
            self._reported_at = now
            print(f"{now:.4f} commit {self._total} {now - started_at:.4f}", flush=True)


async def report_pauses() -> None:
    """Report each new maximum of the event loop's lag."""
    longest = 0.0
    while True:
        due = time.monotonic() + INTERVAL_SECONDS
        await asyncio.sleep(INTERVAL_SECONDS)
        now = time.monotonic()
        if now - due > longest:
            longest = now - due
            print(f"{now:.4f} pause {longest:.4f}", flush=True)


async def run_member(load: str, directory: str, number: str, *peers: str) -> None:
    import unisono
    from unisono import Dict

    async def report_rings() -> None:
        async with cluster.group("rings", rings=True) as group:
            async for event in group:
                if isinstance(event, unisono.Ring):
                    is_majority = int(len(event.members) > len(peers) / 2)
                    fields = event.ring_id.seq, is_majority, *event.members
                    print(f"{time.monotonic():.4f} ring", *fields, flush=True)

    async def write(key: str, interval: float) -> None:
        while True:
            start = time.monotonic()
            await items.set(key, VALUE)
            commits.add(start)
            if interval:
                await asyncio.sleep(start + interval - time.monotonic())

    commits = Commits()
    async with unisono.embedded(
        "bench",
        listen=peers[int(number) - 1],
        peers=peers,
        key_file=f"{directory}/key",
        data_dir=f"{directory}/{number}",
        timeout=120,
    ) as cluster:
        items = await cluster.open("items", Dict)
        await cluster.barrier("start", len(peers)).wait()
        tasks = [report_rings()]
        if load == "paced":
            tasks.append(write(number, INTERVAL_SECONDS))
        elif load == "flood":
            tasks += [report_pauses(), *(write(f"{number} {i}", 0) for i in range(FLOOD_WRITERS))]
        await asyncio.gather(*tasks)


async def run_etcd_client(port: str) -> None:
    """Start a write at every interval, without waiting for earlier ones.

    etcd drops a proposal that it has forwarded to a dead leader, so a client that waited for a
    response would measure its own timeout instead of the election.
    """
    body = b'{"key": "a2V5", "value": "%s"}' % (b"eHh4" * 33)
    request = b"POST /v3/kv/put HTTP/1.0\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body)
    commits = Commits()

    async def put() -> None:
        start = time.monotonic()
        with suppress(OSError):  # Includes TimeoutError.
            async with asyncio.timeout(ETCD_TIMEOUT_SECONDS):
                reader, writer = await asyncio.open_connection("127.0.0.1", int(port))
                try:
                    writer.write(request)
                    if b" 200 " in await reader.readline():
                        commits.add(start)
                finally:
                    writer.close()

    async with asyncio.TaskGroup() as requests:
        while True:
            requests.create_task(put())
            await asyncio.sleep(INTERVAL_SECONDS)


if __name__ == "__main__":
    system, seconds, *arguments = sys.argv[1:]
    signal.alarm(round(float(seconds)))
    asyncio.run(run_member(*arguments) if system == "member" else run_etcd_client(*arguments))
