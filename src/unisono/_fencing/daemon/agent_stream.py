"""Agent stream: the connection with one agent, from the proof of both keys to the result.

Corosync:    fence-agents agents/virt/common/simple_auth.c, server/mcast.c, tcp.c, vsock.c.
Invariants:  the whole handshake has one deadline, however slowly the agent sends; nothing is done
             before it has proved its key, in answer to a challenge of this connection, nor for one
             that has given up.
"""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from hmac import compare_digest

from unisono._fencing.core.proof import Challenges, Key
from unisono._fencing.daemon.responder import Answer
from unisono._fencing.limits import FENCING_HANDSHAKE_SECONDS_MAX, FENCING_SEND_SECONDS_MAX
from unisono._fencing.wire.protocol import BLOCK_BYTES, SUCCESS, answer_challenge


class NotProved(Exception):
    """The agent has not proved its key; the text says what it did."""


async def read_exactly(stream: socket.socket, size: int) -> bytes:
    """So many bytes; NotProved when fewer come. To be called under a deadline."""
    loop = asyncio.get_running_loop()
    data = b""
    while len(data) < size:
        chunk = await loop.sock_recv(stream, size - len(data))
        if not chunk:
            raise NotProved(f"it closed the connection after {len(data)} of {size} bytes")
        data += chunk
    return data


async def prove(stream: socket.socket, auth_type: int, key: Key, challenges: Challenges) -> None:
    """Let both sides prove that they have the key. NotProved, OSError."""
    if not auth_type:
        return
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(FENCING_HANDSHAKE_SECONDS_MAX):
            theirs = await read_exactly(stream, BLOCK_BYTES)
            answer = challenges.answer(auth_type, key, theirs)
            if answer is None:
                raise NotProved("it sent a challenge of ours back")
            ours = challenges.issue()
            await loop.sock_sendall(stream, answer + ours)
            proof = await read_exactly(stream, BLOCK_BYTES)
    except TimeoutError:
        raise NotProved(f"it took more than {FENCING_HANDSHAKE_SECONDS_MAX} s") from None
    if not compare_digest(proof, answer_challenge(auth_type, key.secret, ours)):
        raise NotProved("its answer to our challenge is wrong")


@asynccontextmanager
async def while_connected(stream: socket.socket) -> AsyncIterator[None]:
    """Cancel what the block does, with a TimeoutError, once the agent has closed the connection."""
    loop = asyncio.get_running_loop()

    def look() -> None:
        try:
            is_closed = not stream.recv(BLOCK_BYTES)  # what else it says has no meaning
        except BlockingIOError:
            return
        except OSError:
            is_closed = True
        if is_closed:
            loop.remove_reader(stream)
            patience.reschedule(loop.time())

    async with asyncio.timeout(None) as patience:
        loop.add_reader(stream, look)
        try:
            yield
        finally:
            loop.remove_reader(stream)


async def send_answer(stream: socket.socket, answer: Answer) -> bool:
    """Send a result, if there is one; whether somebody took it."""
    if answer.result is None:
        return False
    data = bytes((answer.result,))
    if answer.machines:
        data += answer.machines + bytes((SUCCESS,))
    try:
        async with asyncio.timeout(FENCING_SEND_SECONDS_MAX):
            await asyncio.get_running_loop().sock_sendall(stream, data)
    except (OSError, TimeoutError):  # it has given up: what was done is in the log
        return False
    return True
