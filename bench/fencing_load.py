"""Load: many requests for the status of a machine at once, as 50 machines would send them.

Interface:   `python fencing_load.py KEY GROUP REQUESTS ADDRESS...`; one JSON object.
Invariants:  the same for every host daemon: a request is sent again every two seconds, as fence_xvm
             does, and has 30 seconds; its time is from its first datagram to the result.
"""

import asyncio
import json
import os
import socket
import sys
import time
from pathlib import Path

from unisono._fencing.wire.protocol import (
    BLOCK_BYTES,
    FAMILY_IPV4,
    STATUS,
    SUCCESS,
    Request,
    answer_challenge,
    encode_request,
)

REPEAT_SECONDS = 2.0
SECONDS_MAX = 30.0
SHA256 = 2
PORT = 1229


async def read(loop: asyncio.AbstractEventLoop, stream: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        chunk = await loop.sock_recv(stream, size - len(data))
        if not chunk:
            raise ConnectionResetError
        data += chunk
    return data


async def accept(
    loop: asyncio.AbstractEventLoop, sender: socket.socket, waiting: socket.socket, *,
    request: Request, key: bytes, group: str,
) -> socket.socket:  # fmt: skip
    """Send until somebody connects."""
    while True:
        request.random = os.urandom(6)
        await loop.sock_sendto(sender, encode_request(request, key), (group, PORT))
        try:
            async with asyncio.timeout(REPEAT_SECONDS):
                return (await loop.sock_accept(waiting))[0]
        except TimeoutError:
            continue


async def ask(address: str, number: int, key: bytes, group: str) -> float | None:
    """Seconds until the result; None without one."""
    loop = asyncio.get_running_loop()
    with (
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sender,
        socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as waiting,
    ):
        sender.bind((address, 0))
        sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(address))
        waiting.bind((address, 0))
        waiting.listen(1)
        request = Request(
            STATUS, "test", hash_type=SHA256, address=socket.inet_aton(address),
            port=waiting.getsockname()[1], seqno=number, family=FAMILY_IPV4,
        )  # fmt: skip
        begun = time.perf_counter()
        try:
            async with asyncio.timeout(SECONDS_MAX):
                stream = await accept(loop, sender, waiting, request=request, key=key, group=group)
                with stream:
                    challenge = os.urandom(BLOCK_BYTES)
                    await loop.sock_sendall(stream, challenge)
                    answer = await read(loop, stream, BLOCK_BYTES)
                    assert answer == answer_challenge(SHA256, key, challenge)
                    theirs = await read(loop, stream, BLOCK_BYTES)
                    await loop.sock_sendall(stream, answer_challenge(SHA256, key, theirs))
                    result = await read(loop, stream, 1)
        except (TimeoutError, OSError):
            return None
        return time.perf_counter() - begun if result[0] == SUCCESS else None


async def main(key: bytes, group: str, requests: int, addresses: list[str]) -> None:
    begun = time.perf_counter()
    times = await asyncio.gather(
        *(ask(addresses[n % len(addresses)], n, key, group) for n in range(requests))
    )
    answered = sorted(each for each in times if each is not None)
    figures = {
        "answered": len(answered),
        "p50_s": answered[len(answered) // 2] if answered else None,
        "p99_s": answered[len(answered) * 99 // 100] if answered else None,
        "all_s": time.perf_counter() - begun,
    }
    print(json.dumps(figures))


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]).read_bytes(), sys.argv[2], int(sys.argv[3]), sys.argv[4:]))
