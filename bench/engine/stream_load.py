"""Process group load generator that uses the Python client; the counterpart of cpg_load.c.

    stream_load.py batches|events tput MEMBERS SENDERS IS_SENDER SIZE SECONDS COUNT GROUP
    stream_load.py batches|events ping MEMBERS SENDERS IS_SENDER SIZE GAP_US  COUNT GROUP

`batches` uses send_many() and batches(), while `events` sends and receives one message at a time.
To use an embedded member instead of a daemon, set LOAD_EMBEDDED to the JSON array `[listen, peers,
key_file]`.
"""

import asyncio
import json
import os
import resource
import sys
import time
from collections.abc import Callable
from struct import Struct
from zlib import crc32

import unisono

HEADER = Struct("<IIQ")
CRC_BYTES = 1024
BATCH_BYTES = 32_768
WARM_UP = 20


class Load:
    """A group member that sends test messages and keeps statistics on those it receives."""

    def __init__(self, group: unisono.Group, node: int, size: int, senders: int) -> None:
        self.group, self.node, self.size = group, node, size
        self.active_senders = senders
        self.members = 0
        self.delivered = self.crc = self.first_ns = self.last_ns = 0
        self.padding = bytes(size - HEADER.size)
        self.changed = asyncio.Event()
        self.pending_ping: asyncio.Future[int] | None = None

    def report(self, kind: str, **fields: object) -> None:
        print(json.dumps({"ev": kind, **fields}), flush=True)

    # -- receiving --------------------------------------------------------------------------------

    def count(self, data: bytes, sender: unisono.GroupMember) -> None:
        """Update the statistics for one delivered message."""
        self.crc = crc32(data if len(data) <= CRC_BYTES else data[:CRC_BYTES], self.crc)
        if len(data) == HEADER.size:
            self.active_senders -= 1
            return
        self.last_ns = time.monotonic_ns()
        if not self.delivered:
            self.first_ns = self.last_ns
        self.delivered += 1
        if self.pending_ping and sender == self.group.me:
            self.pending_ping.set_result(self.last_ns - HEADER.unpack_from(data)[2])
            self.pending_ping = None

    def on_batch(self, batch: unisono.Batch) -> None:
        """Update the statistics for a batch. Only its last message can be an end marker."""
        payloads = batch.payloads
        if self.pending_ping or len(payloads[-1]) == HEADER.size:
            for data in payloads:
                self.count(data, batch.sender)
            return
        if not self.delivered:
            self.first_ns = time.monotonic_ns()
        crc = self.crc
        if self.size <= CRC_BYTES:
            for data in payloads:
                crc = crc32(data, crc)
        else:
            for data in payloads:
                crc = crc32(data[:CRC_BYTES], crc)
        self.crc = crc
        self.delivered += len(payloads)
        self.last_ns = time.monotonic_ns()

    def on_view(self, event: object) -> None:
        """Track the group size from view events."""
        if isinstance(event, unisono.View):
            self.members = len(event.members)
            self.changed.set()

    async def receive_batches(self) -> None:
        async for event in self.group.batches():
            if isinstance(event, unisono.Batch):
                self.on_batch(event)
                if not self.active_senders:
                    return
            else:
                self.on_view(event)

    async def receive_events(self) -> None:
        count = self.count
        async for event in self.group:
            if isinstance(event, unisono.Message):
                count(event.data, event.sender)
                if not self.active_senders:
                    return
            else:
                self.on_view(event)

    # -- sending ----------------------------------------------------------------------------------

    async def send_batches(self, should_continue: Callable[[int], bool]) -> None:
        per_batch, sent = max(1, BATCH_BYTES // self.size), 0
        pack, node, padding = HEADER.pack, self.node, self.padding
        while should_continue(sent):
            now = time.monotonic_ns()
            payloads = [pack(node, seq, now) + padding for seq in range(sent, sent + per_batch)]
            await self.group.send_many(payloads)
            sent += per_batch
            await asyncio.sleep(0)

    async def send_events(self, should_continue: Callable[[int], bool]) -> None:
        pack, node, padding, send = HEADER.pack, self.node, self.padding, self.group.send
        burst_size, sent = max(1, BATCH_BYTES // self.size), 0
        while should_continue(sent):
            now = time.monotonic_ns()
            for seq in range(sent, sent + burst_size):
                await send(pack(node, seq, now) + padding)
            sent += burst_size
            await asyncio.sleep(0)

    async def ping(self, gap_s: float, count: int) -> None:
        latencies = []
        for seq in range(count + WARM_UP):
            self.pending_ping = asyncio.get_running_loop().create_future()
            pending_ping = self.pending_ping
            await self.group.send(HEADER.pack(self.node, seq, time.monotonic_ns()) + self.padding)
            latencies.append(await pending_ping / 1000)
            if gap_s:
                await asyncio.sleep(gap_s)
        latencies = sorted(latencies[WARM_UP:])
        self.report(
            "ping",
            p50_us=round(latencies[count // 2], 1),
            p99_us=round(latencies[count * 99 // 100], 1),
        )


async def read_line() -> str:
    """Read a line from standard input, or return "" at end of file."""
    loop = asyncio.get_running_loop()
    future: asyncio.Future[str] = loop.create_future()

    def on_readable() -> None:
        loop.remove_reader(0)
        future.set_result(os.read(0, 4096).decode())

    loop.add_reader(0, on_readable)
    return await future


def connect() -> unisono.Cluster:
    if embedded := os.environ.get("LOAD_EMBEDDED"):
        listen, peers, key_file = json.loads(embedded)
        return unisono.embedded("load", listen=listen, peers=peers, key_file=key_file, timeout=60)
    return unisono.connect(timeout=60)


async def main(style: str, mode: str, *rest: str) -> None:
    members, senders, is_sender, size = map(int, rest[:4])
    pace, count, name = float(rest[4]), int(rest[5]), rest[6]
    async with connect() as cluster, cluster.group(name) as group:
        load = Load(group, cluster.admin.node_id, size, senders)
        receive = load.receive_batches if style == "batches" else load.receive_events
        receiving = asyncio.create_task(receive())
        while load.members < members:
            load.changed.clear()
            await load.changed.wait()
        load.report("ready", node=cluster.admin.node_id)
        start = int((await read_line()).split()[1])
        await asyncio.sleep(max(0, start - time.monotonic_ns()) / 1e9)
        if is_sender and mode == "ping":
            await load.ping(pace / 1e6, count)
        elif is_sender:
            end = start + int(pace * 1e9)
            send = load.send_batches if style == "batches" else load.send_events
            await send(
                (lambda sent: sent < count) if count else lambda _: time.monotonic_ns() < end
            )
        if is_sender:
            await group.send(HEADER.pack(cluster.admin.node_id, 0, 0))
        await asyncio.wait_for(receiving, 90)
        usage = resource.getrusage(resource.RUSAGE_SELF)
        load.report(
            "result",
            delivered=load.delivered,
            bytes=load.delivered * size,
            crc=f"{load.crc:08x}",
            span_s=(load.last_ns - load.first_ns) / 1e9,
            cpu_s=round(usage.ru_utime + usage.ru_stime, 3),
        )
        await read_line()


asyncio.run(main(*sys.argv[1:]))
