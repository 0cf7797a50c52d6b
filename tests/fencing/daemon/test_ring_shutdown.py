"""The host daemon's part in the shutdown vote of a real unisonod."""

import asyncio
import os
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from tests.engine.wire.extra_codecs import encode_reply_to_shutdown
from tests.sam.trees import wait_until
from unisono._base.errors import ClusterError, CsError
from unisono.cli.demo.local_cluster import Daemon, await_members, make_daemons
from unisono.engine.client.service import Service
from unisono.engine.wire.ipc import cfg
from unisono.fencing.daemon import cluster_mode

pytestmark = pytest.mark.long


class Group:
    """A host group that resigns when the test lets it."""

    def __init__(self) -> None:
        self.is_asked, self.may_resign, self.is_resumed = (asyncio.Event() for _ in range(3))

    async def suspend(self) -> None:
        self.is_resumed.clear()
        self.is_asked.set()
        await self.may_resign.wait()

    def resume(self) -> None:
        self.is_resumed.set()


@pytest.fixture
def daemon(tmp_path: Path) -> Iterator[Daemon]:
    (daemon,) = make_daemons(tmp_path, 1)
    daemon.start()
    try:
        await_members([daemon])
        yield daemon
        daemon.send_signal(signal.SIGTERM)  # SIGKILL would leave shared memory behind
        wait_until(lambda: not daemon.pid)
    finally:
        daemon.kill()


@pytest.fixture
async def group(daemon: Daemon, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Group]:
    monkeypatch.setattr(cluster_mode, "VOTE_SECONDS_MAX", 0.05)
    group: Any = Group()
    task = asyncio.create_task(cluster_mode.follow_shutdowns(group, str(daemon.directory)))
    await group.is_resumed.wait()  # it has subscribed, and no vote is under way
    yield group
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


def request_shutdown(daemon: Daemon) -> None:
    with Service("cfg", str(daemon.directory)) as service:
        service.execute(cfg.encode_tryshutdown(cfg.ShutdownFlag.REQUEST))


@pytest.mark.parametrize("is_signal", [False, True])
async def test_ring_stops_after_the_resignation(
    daemon: Daemon, group: Group, is_signal: bool
) -> None:
    stop = (os.kill, daemon.pid, signal.SIGTERM) if is_signal else (request_shutdown, daemon)
    stopping = asyncio.create_task(asyncio.to_thread(*stop))
    await group.is_asked.wait()
    assert daemon.pid
    group.may_resign.set()
    await stopping
    await asyncio.to_thread(wait_until, lambda: not daemon.pid)
    assert daemon.exit_status == 0
    await group.is_resumed.wait()


async def test_group_resumes_after_a_veto(daemon: Daemon, group: Group) -> None:
    with await asyncio.to_thread(Service, "cfg", str(daemon.directory)) as other:
        await asyncio.to_thread(other.execute, cfg.encode_trackstart())
        stopping = asyncio.create_task(asyncio.to_thread(request_shutdown, daemon))
        await group.is_asked.wait()
        await asyncio.to_thread(other.execute, encode_reply_to_shutdown(0))
        group.may_resign.set()
        with pytest.raises(ClusterError) as raised:
            await stopping
    assert raised.value.code is CsError.BUSY
    await group.is_resumed.wait()
