"""Locks of remote clients when a cluster restarts, loses its data or does not answer."""

from pathlib import Path

import pytest

import unisono
from tests.store.support.real_members import members


@pytest.mark.long
async def test_holder_keeps_its_lock_while_all_members_restart(tmp_path: Path) -> None:
    """The holder cannot reconnect, so only the data directory knows of it."""
    link = tmp_path / "link"
    link.symlink_to("0.sock")
    async with members(tmp_path) as cluster, unisono.connect(f"unix:{link}", lease=150) as old:
        held = await old.lock("job").acquire()
        link.unlink()
        await cluster.stop()
        await cluster.start(0)
        async with unisono.connect(cluster.url) as new:
            assert not await new.lock("job").acquire(wait=False)
            assert await new.lock("other").acquire(wait=False)
        assert held.is_held
        link.symlink_to("0.sock")


@pytest.mark.long
async def test_restart_without_holders_causes_no_delay(tmp_path: Path) -> None:
    async with members(tmp_path) as cluster:
        for _ in range(2):
            async with unisono.connect(cluster.url) as client:
                assert await client.lock("job").acquire(wait=False)
            await cluster.stop()
            await cluster.start(0)


@pytest.mark.long
async def test_reconnected_holder_blocks_the_lock_until_it_has_stopped(tmp_path: Path) -> None:
    async with members(tmp_path) as cluster, unisono.connect(cluster.url, lease=150) as old:
        held = await old.lock("job", grace=60).acquire()
        await cluster.restart_forgetful()
        await held.lost()
        while not await old.admin.locks():
            pass
        assert not await cluster.nodes[0].lock("job").acquire(wait=False)
        held.release()
        await cluster.nodes[0].lock("job").acquire()


async def test_long_lease_does_not_prolong_a_call_that_must_not_wait(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with members(tmp_path) as cluster, unisono.connect(cluster.url, lease=250) as client:
        await client.lease.renew()
        client._session.timeout = 0.01
        monkeypatch.setattr(cluster.nodes[0]._route.member, "submit", lambda *_: None)
        with pytest.raises(unisono.Unavailable):
            await client.lock("job").acquire(wait=False)
        monkeypatch.undo()
        cluster.disconnect_clients()
