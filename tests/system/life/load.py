"""A background client that sends bursts of messages and verifies their delivery order."""

import os
import select
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import unisono.blocking
from tests.system.life.daemons import SECONDS_MAX, run_and_exit

BURST = 30
SIZE = 100
PAUSE_SECONDS = 0.005


@contextmanager
def load(instance: Path | None) -> Iterator[dict[str, int]]:
    """Send a few thousand messages per second through a daemon for the duration of the block.

    On exit, the yielded dictionary holds the number of messages `delivered` and the client's exit
    `status`, which is 0 if all of them arrived in order.
    """
    counts: dict[str, int] = {}
    stop_read, stop_write = os.pipe()
    report_read, report_write = os.pipe()
    sys.stdout.flush()
    pid = os.fork()
    if pid == 0:
        os.close(stop_write)
        os.close(report_read)
        run_and_exit(partial(_exchange, instance, stop_read, report_write))
    os.close(stop_read)
    os.close(report_write)
    assert os.read(report_read, 1) == b"!", "the client could not join"
    try:
        yield counts
    finally:
        os.close(stop_write)
        output = b""
        while chunk := os.read(report_read, 64):
            output += chunk
        os.close(report_read)
        counts["status"] = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        counts["delivered"] = int(output or b"0")


def _exchange(instance: Path | None, stop: int, report: int) -> int:
    number = 0
    with unisono.blocking.connect(instance) as node, node.group("load") as group:
        os.write(report, b"!")
        while not select.select([stop], [], [], PAUSE_SECONDS)[0]:
            sent = [b"%*d" % (SIZE, number + item) for item in range(BURST)]
            group.send_many(sent)
            received: list[bytes] = []
            while len(received) < BURST:
                event = group.next(timeout=SECONDS_MAX)
                if isinstance(event, unisono.Message) and event.sender.pid == os.getpid():
                    received.append(bytes(event.data))
            if received != sent:
                raise AssertionError(f"lost or out of order at {number}")
            number += BURST
    os.write(report, b"%d" % number)
    return 0
