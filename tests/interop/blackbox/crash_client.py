"""A stream client for test_crash.py that outlives its daemon and prints JSON events.

`crash_client.py aio|blocking GROUP` waits for events and prints `lost` when the daemon dies.
`crash_client.py load GROUP PER_SECOND` also sends 64-byte messages and reports the delivery count.
"""

import asyncio
import json
import sys
import threading
import time
from contextlib import suppress

import unisono
from unisono import blocking

BATCH = [bytes(64)] * 25
REPORT_SECONDS = 0.1
CONNECT_SECONDS_MAX = 60


def emit(kind: str, **fields: object) -> None:
    print(json.dumps({"ev": kind, "t": time.monotonic_ns(), **fields}), flush=True)


async def wait(name: str) -> None:
    async with unisono.connect(timeout=CONNECT_SECONDS_MAX) as node, node.group(name) as group:
        emit("ready")
        try:
            async for _ in group:
                pass
        except unisono.ConnectionLost:
            emit("lost")


def send(group: blocking.Group, per_second: int) -> None:
    """Send at a constant rate. This runs in a thread because event loop timers are too coarse."""
    due = time.monotonic()
    with suppress(unisono.ConnectionLost):
        while True:
            group.send_many(BATCH)
            due = max(due + len(BATCH) / per_second, time.monotonic())
            time.sleep(max(0.0, due - time.monotonic()))


def receive(group: blocking.Group) -> None:
    delivered, due = 0, time.monotonic()
    try:
        for event in group.batches():
            if isinstance(event, unisono.Batch):
                delivered += len(event.payloads)
            if time.monotonic() >= due:
                emit("delivered", count=delivered)
                due = time.monotonic() + REPORT_SECONDS
    except unisono.ConnectionLost:
        emit("lost", count=delivered)


def run(name: str, per_second: int = 0) -> None:
    with blocking.connect(timeout=CONNECT_SECONDS_MAX) as node, node.group(name) as group:
        emit("ready")
        sender = threading.Thread(target=send, args=(group, per_second))
        if per_second:
            sender.start()
        receive(group)
        if per_second:
            sender.join()


if __name__ == "__main__":
    _, style, group_name, *pace = sys.argv
    if style == "aio":
        asyncio.run(wait(group_name))
    else:
        run(group_name, *map(int, pace))
