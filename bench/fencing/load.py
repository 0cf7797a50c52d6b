"""Load generator that sends concurrent fencing status requests from many addresses.

    load.py KEY GROUP REQUESTS ADDRESS...

Like fence_xvm, it retransmits each request every two seconds and gives up after 30 seconds. Latency
is measured from the first datagram to the result. The output is a single JSON object.
"""

import asyncio
import json
import os
import socket
import sys
import time
from pathlib import Path

from unisono.fencing.wire.protocol import (
    BLOCK_BYTES,
    FAMILY_IPV4,
    STATUS,
    SUCCESS,
    Request,
    answer_challenge,
    encode_request,
)

RETRANSMIT_SECONDS = 2.0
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
    loop: asyncio.AbstractEventLoop, sender: socket.socket, listener: socket.socket, *,
    request: Request, key: bytes, group: str,
) -> socket.socket:  # fmt: skip
    """Multicast the request until a host daemon connects back, and return the connection."""
    while True:
        request.random = os.urandom(6)
        await loop.sock_sendto(sender, encode_request(request, key), (group, PORT))
        try:
            async with asyncio.timeout(RETRANSMIT_SECONDS):
                return (await loop.sock_accept(listener))[0]
        except TimeoutError:
            continue


async def time_request(address: str, number: int, key: bytes, group: str) -> float | None:
    """Send one status request and return its latency in seconds, or None if it fails."""
    loop = asyncio.get_running_loop()
    with (
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sender,
        socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as listener,
    ):
        sender.bind((address, 0))
        sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(address))
        listener.bind((address, 0))
        listener.listen(1)
        request = Request(
            STATUS, "test", hash_type=SHA256, address=socket.inet_aton(address),
            port=listener.getsockname()[1], seqno=number, family=FAMILY_IPV4,
        )  # fmt: skip
        start = time.perf_counter()
        try:
            async with asyncio.timeout(SECONDS_MAX):
                stream = await accept(loop, sender, listener, request=request, key=key, group=group)
                with stream:
                    challenge = os.urandom(BLOCK_BYTES)
                    await loop.sock_sendall(stream, challenge)
                    response = await read(loop, stream, BLOCK_BYTES)
                    assert response == answer_challenge(SHA256, key, challenge)
                    peer_challenge = await read(loop, stream, BLOCK_BYTES)
                    await loop.sock_sendall(stream, answer_challenge(SHA256, key, peer_challenge))
                    result = await read(loop, stream, 1)
        except (TimeoutError, OSError):
            return None
        return time.perf_counter() - start if result[0] == SUCCESS else None


async def main(key: bytes, group: str, requests: int, addresses: list[str]) -> None:
    start = time.perf_counter()
    times = await asyncio.gather(
        *(time_request(addresses[n % len(addresses)], n, key, group) for n in range(requests))
    )
    answered = sorted(latency for latency in times if latency is not None)
    metrics = {
        "answered": len(answered),
        "p50_s": answered[len(answered) // 2] if answered else None,
        "p99_s": answered[len(answered) * 99 // 100] if answered else None,
        "all_s": time.perf_counter() - start,
    }
    print(json.dumps(metrics))


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]).read_bytes(), sys.argv[2], int(sys.argv[3]), sys.argv[4:]))
