"""The in-memory stream between an embedded member and its own client."""

import asyncio

import pytest

from unisono.replicated._server.gateway.pipe import UNREAD_WRITES_MAX, open_pipe


async def test_pipe_applies_back_pressure_and_delivers_everything_before_the_end() -> None:
    ours, theirs = open_pipe(asyncio.get_running_loop())
    for _ in range(UNREAD_WRITES_MAX):
        ours.sendmsg([b"ab", b"c"], (), 0)
    with pytest.raises(BlockingIOError):
        ours.sendmsg([b"d"], (), 0)
    writable, buffer, received = asyncio.Event(), memoryview(bytearray(2)), b""
    ours.watch_writable(writable.set)
    await asyncio.sleep(0)
    assert not writable.is_set()
    assert [theirs.recv_into(buffer), theirs.recv_into(buffer)] == [2, 1]
    await writable.wait()
    ours.close()
    while count := theirs.recv_into(buffer):
        received += buffer[:count]
    assert received == b"abc" * (UNREAD_WRITES_MAX - 1)
    with pytest.raises(BrokenPipeError):
        theirs.sendmsg([b"d"], (), 0)
