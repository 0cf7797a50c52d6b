"""The in-memory stream between an embedded member and its own client."""

import asyncio
from pathlib import Path
from unittest.mock import Mock

import pytest

import unisono
from unisono.store.server.gateway.server import UNREAD_WRITES_MAX, open_pipe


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


def test_error_in_the_client_does_not_reach_the_member() -> None:
    loop = Mock(is_closed=lambda: False)
    member, client = open_pipe(loop)
    client.watch_readable(Mock(side_effect=KeyError))
    loop.call_soon.call_args.args[0]()
    assert member.sendmsg([b"a"], (), 0) == 1
    loop.call_exception_handler.assert_called_once()


async def test_first_call_from_another_thread_runs_on_the_loop_of_the_member(
    tmp_path: Path,
) -> None:
    async def add() -> int:
        return await visits.add()

    async with unisono.embedded("threads", data_dir=tmp_path) as cluster:
        visits = await cluster.open("visits", unisono.Counter)
        assert await asyncio.to_thread(asyncio.run, add()) == 1
        assert [*cluster._session._pollers] == [asyncio.get_running_loop()]
