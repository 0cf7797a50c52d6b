"""The daemon's side of a connection to an agent: handshake and response.

One deadline covers the whole handshake, however slowly the agent sends. No request is executed
until the agent has answered this connection's challenge, or after it has disconnected.

Corresponds to common/simple_auth.c and server/{mcast,tcp,vsock}.c in fence-agents' agents/virt.
"""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from hmac import compare_digest

from unisono.fencing.core.auth import Challenges, Key
from unisono.fencing.daemon.responder import Response
from unisono.fencing.limits import FENCING_HANDSHAKE_SECONDS_MAX, FENCING_SEND_SECONDS_MAX
from unisono.fencing.wire.protocol import BLOCK_BYTES, SUCCESS, answer_challenge


class HandshakeError(Exception):
    """The agent failed to authenticate or closed the connection too early."""


async def read_exactly(stream: socket.socket, size: int) -> bytes:
    """Read `size` bytes, raising HandshakeError at end of file. The caller must set a timeout."""
    loop = asyncio.get_running_loop()
    data = b""
    while len(data) < size:
        chunk = await loop.sock_recv(stream, size - len(data))
        if not chunk:
            raise HandshakeError(f"agent closed the connection after {len(data)} of {size} bytes")
        data += chunk
    return data


async def authenticate(
    stream: socket.socket, auth_type: int, key: Key, challenges: Challenges
) -> None:
    """Perform mutual authentication; raise HandshakeError or OSError on failure."""
    if not auth_type:
        return
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(FENCING_HANDSHAKE_SECONDS_MAX):
            peer_challenge = await read_exactly(stream, BLOCK_BYTES)
            answer = challenges.answer(auth_type, key, peer_challenge)
            if answer is None:
                raise HandshakeError("agent reflected one of our challenges")
            own_challenge = challenges.issue()
            await loop.sock_sendall(stream, answer + own_challenge)
            proof = await read_exactly(stream, BLOCK_BYTES)
    except TimeoutError:
        raise HandshakeError(
            f"handshake timed out after {FENCING_HANDSHAKE_SECONDS_MAX} s"
        ) from None
    if not compare_digest(proof, answer_challenge(auth_type, key.secret, own_challenge)):
        raise HandshakeError("agent sent an invalid challenge response")


@asynccontextmanager
async def while_connected(stream: socket.socket) -> AsyncIterator[None]:
    """Cancel the block and raise TimeoutError if the agent closes the connection."""
    loop = asyncio.get_running_loop()

    def on_readable() -> None:
        try:
            is_closed = not stream.recv(BLOCK_BYTES)  # any further data is discarded
        except BlockingIOError:
            return
        except OSError:
            is_closed = True
        if is_closed:
            loop.remove_reader(stream)
            timeout.reschedule(loop.time())

    async with asyncio.timeout(None) as timeout:
        loop.add_reader(stream, on_readable)
        try:
            yield
        finally:
            loop.remove_reader(stream)


async def send_response(stream: socket.socket, answer: Response) -> bool:
    """Send a response; return False if it has no result code or cannot be sent."""
    if answer.result is None:
        return False
    data = bytes((answer.result,)) + answer.warning
    if answer.machines:
        data += answer.machines + bytes((SUCCESS,))
    try:
        async with asyncio.timeout(FENCING_SEND_SECONDS_MAX):
            await asyncio.get_running_loop().sock_sendall(stream, data)
    except (OSError, TimeoutError):  # the agent has gone; the outcome is already logged
        return False
    return True
