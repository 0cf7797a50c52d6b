"""Relay Ethernet frames between two new TAP devices, and delay those of one direction.

    delay_line.py INNER OUTER

Frames from INNER to OUTER are delayed, except for ARP. Each line of input sets the delay in
seconds, and the program exits at end of input. Unlike netem, this needs no kernel module.
"""

import fcntl
import os
import select
import struct
import sys
import time
from collections import deque
from contextlib import suppress

TUNSETIFF = 0x400454CA
IFF_TAP_NO_PI = 0x1002
ETHERTYPE_ARP = b"\x08\x06"
FRAME_BYTES_MAX = 65536
QUEUE_FRAMES_MAX = 20_000


def open_tap(name: str) -> int:
    descriptor = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(descriptor, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP_NO_PI))
    return descriptor


def forward(descriptor: int, frame: bytes) -> None:
    with suppress(OSError):  # The device is not up yet.
        os.write(descriptor, frame)


def relay(inner: int, outer: int) -> None:
    control, delay = sys.stdin.fileno(), 0.0
    queue: deque[tuple[float, bytes]] = deque(maxlen=QUEUE_FRAMES_MAX)
    while True:
        timeout = max(0, queue[0][0] - time.monotonic()) if queue else None
        for ready in select.select([control, inner, outer], [], [], timeout)[0]:
            data = os.read(ready, FRAME_BYTES_MAX)
            if ready == control:
                if not data:
                    return
                delay = float(data.split()[-1])
            elif ready == outer:
                forward(inner, data)
            elif data[12:14] == ETHERTYPE_ARP:
                forward(outer, data)
            else:
                queue.append((time.monotonic() + delay, data))
        while queue and queue[0][0] <= time.monotonic():
            forward(outer, queue.popleft()[1])


if __name__ == "__main__":
    ends = [open_tap(name) for name in sys.argv[1:]]
    print("ready", flush=True)
    relay(*ends)
