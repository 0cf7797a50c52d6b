"""One member of a three-member replicated dictionary, started by `bench.objects`.

    object_load.py unisono|unisono-file|pysyncobj NUMBER SECONDS WRITERS WINDOW DIRECTORY

Member 0 first measures the latency of sequential writes. The first WRITERS members then write as
fast as they can. When all have finished, each member prints a line of JSON and waits for end of
input.
"""

import asyncio
import json
import signal
import statistics
import sys
import threading
import time

SECONDS_MAX = 60
LANES = 4
KEYS = 10_000
VALUE = "x" * 100
PORT = 27_300


def report(rate: float, alone_us: float) -> None:
    print(json.dumps({"rate": rate, "alone_us": alone_us}), flush=True)
    sys.stdin.read()


async def measure_objects(
    number: int, seconds: float, writers: int, window: int, directory: str
) -> None:
    import unisono
    from unisono import Dict

    peers = [f"127.0.0.1:{PORT + index}" for index in range(3)]
    key = f"{directory}/key"
    async with unisono.embedded(
        "bench",
        listen=peers[number],
        peers=peers,
        key_file=key,
        data_dir=f"{directory}/{number}",
    ) as cluster:
        items = await cluster.open("items", Dict)
        await cluster.ready()
        times = []
        if number == 0:
            end = time.perf_counter() + seconds
            while (begin := time.perf_counter()) < end:
                await items.set("key", VALUE)
                times.append(time.perf_counter() - begin)
        await cluster.barrier("begin", 3).wait()
        written = 0
        begin = time.perf_counter()

        async def write(lane: int) -> None:
            nonlocal written
            while time.perf_counter() < begin + seconds:
                indices = range(written, written + window // LANES)
                written += len(indices)
                done = [items.set(f"{number} {lane} {index % KEYS}", VALUE) for index in indices]
                await done[-1]  # Writes complete in order, so this covers the batch.

        if number < writers:
            await asyncio.gather(*map(write, range(LANES)))
        rate = written / (time.perf_counter() - begin)
        await cluster.barrier("end", 3).wait()
        line = rate, statistics.median(times) * 1e6 if times else 0
        await asyncio.to_thread(report, *line)


def measure_pysyncobj(number: int, seconds: float, window: int) -> None:
    from pysyncobj import SyncObj  # type: ignore[import-not-found]  # Downloaded by `bench.objects`.
    from pysyncobj.batteries import ReplDict  # type: ignore[import-not-found]  # Downloaded by `bench.objects`.

    peers = [f"127.0.0.1:{PORT + 10 + index}" for index in range(3)]
    items = ReplDict()
    others = [peer for index, peer in enumerate(peers) if index != number]
    system = SyncObj(peers[number], others, consumers=[items])
    while not system.isReady() or system._getLeader() is None:
        time.sleep(0.01)
    if number:
        while items.get("end") is None:
            time.sleep(0.01)
        report(0, 0)
        return
    times = []
    end = time.perf_counter() + seconds
    while (begin := time.perf_counter()) < end:
        items.set("key", VALUE, sync=True)
        times.append(time.perf_counter() - begin)
    written = 0
    free = threading.Semaphore(window)
    begin = time.perf_counter()
    while time.perf_counter() < begin + seconds:
        free.acquire()
        items.set(f"{written % KEYS}", VALUE, callback=lambda *_: free.release())
        written += 1
    for _ in range(window):
        free.acquire()
    rate = written / (time.perf_counter() - begin)
    items.set("end", 1, sync=True)
    report(rate, statistics.median(times) * 1e6)


if __name__ == "__main__":
    signal.alarm(SECONDS_MAX)
    system, number, seconds, writers, window, directory = sys.argv[1:]
    if system == "pysyncobj":
        measure_pysyncobj(int(number), float(seconds), int(window))
    else:
        numbers = int(number), float(seconds), int(writers), int(window)
        asyncio.run(measure_objects(*numbers, directory))
