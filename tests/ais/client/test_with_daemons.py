"""Tests for the client library with three real in-process daemons on a real ring."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.ais.client.simulated import holding
from tests.ais.daemon.conftest import services_on
from tests.ais.daemon.serving import Services
from unisono import ais
from unisono._base.errors import ClusterError, CsError


@pytest.fixture
async def daemons(tmp_path: Path) -> AsyncIterator[Services]:
    async with services_on(tmp_path, 3) as made:
        await made.start(1, 2, 3)
        yield made


@pytest.mark.long
async def test_services_work_across_nodes_and_survive_node_loss(
    daemons: Services,
) -> None:
    path = daemons.ring.path
    async with ais.connect(path(1)) as one, ais.connect(path(2)) as two:
        assert (await one.view()).members == 3
        async with one.checkpoint("sessions") as mine, two.checkpoint("sessions") as same:
            await mine.set("anna", b"1")
            assert await same["anna"] == b"1"
            assert await same.keys() == (b"anna",)
        async with (
            one.channel("alarms") as alarms,
            two.channel("alarms") as heard,
            heard.subscribe("disk") as events,
        ):
            await alarms.publish(b"full", "disk")
            event = await events.next(timeout=30)
            assert (event.data, event.sender.node) == (b"full", 1)
        async with one.queue("jobs") as jobs:
            asking = asyncio.create_task(two.call("jobs", b"?", timeout=30))
            message = await jobs.get(timeout=30)
            await message.reply(b"!")
            assert (await asking).data == b"!"
        async with holding(one.lock("master")) as lock:
            waiting = asyncio.create_task(two.lock("master").acquire())
            await lock.wanted()
            assert not waiting.done()
            stopping = asyncio.create_task(daemons.stop(1))
            lost = await one.wait_lost(timeout=30)
            assert "shutting down" in str(lost)
        await stopping
        await asyncio.wait_for(waiting, 30)


@pytest.mark.long
async def test_quorum_loss_revokes_lock_and_rejects_requests(
    daemons: Services,
) -> None:
    ring = daemons.ring
    async with ais.connect(ring.path(1)) as one, holding(one.lock("master")) as lock:
        await daemons.stop(2, 3)
        for node in (2, 3):
            ring.nodes[node].close()
        reason = await one.wait_lost(timeout=60)
        assert reason.code is CsError.TRY_AGAIN
        assert not lock.is_held
        await lock.release()
        one.timeout = 2
        while True:  # on a busy machine, the deadline can pass during the last attempt
            with pytest.raises(ClusterError) as caught:
                await one.checkpoint("sessions").open()
            if caught.value.code is not CsError.TIMEOUT:
                break
        assert "quorum" in str(caught.value)
        assert (await one.view()).members


async def test_holder_with_a_blocked_loop_notices_that_its_daemon_is_gone(tmp_path: Path) -> None:
    async with services_on(tmp_path, 1) as daemons:
        await daemons.start(1)
        async with ais.connect(daemons.ring.path(1)) as one, holding(one.lock("master")) as lock:
            assert lock.is_held
            for client in [*daemons.services[1]._clients.values()]:
                client._close("the daemon has crashed")
            assert not lock.is_held
