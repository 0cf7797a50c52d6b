"""Locks of remote clients when a cluster without a store restarts, or does not answer."""

import errno
import time
from pathlib import Path
from unittest.mock import patch

import pytest

import unisono
from tests.client.remote.lab import members
from unisono.replicated._log import driver
from unisono.replicated._server import lease_horizon


async def test_successors_wait_for_a_holder_that_has_not_reconnected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    link = tmp_path / "link"
    link.symlink_to("0.sock")
    async with members(tmp_path) as cluster, unisono.connect(f"unix:{link}", lease=150) as old:
        held = old.lock("job")
        await held.acquire()
        link.unlink()
        monkeypatch.setattr(driver, "wall_time", lambda: 1)
        for _ in range(2):
            await cluster.stop()
            await cluster.start(0)
            async with unisono.connect(cluster.url) as new:
                assert not await new.lock("job").acquire(wait=False)
                with pytest.raises(unisono.Unavailable):  # a waiter overwrites the record
                    await new.lock("job").acquire(timeout=0.02)
            counters = cluster.gateways[0].member.catalog.locks.counters
            assert held.is_held
            assert counters.delay_seconds > held._acquired.hold.deadline - time.clock_gettime(
                time.CLOCK_BOOTTIME
            )
            assert counters.token >= held.token


@pytest.mark.long
async def test_failure_to_read_the_record_or_the_boot_id_does_not_free_a_lock(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    link = tmp_path / "link"
    link.symlink_to("0.sock")
    async with members(tmp_path) as cluster, unisono.connect(f"unix:{link}", lease=150) as old:
        await old.lock("job").acquire()
        link.unlink()
        await cluster.stop()
        error = OSError(errno.EIO, "Input/output error")
        with patch.object(lease_horizon.LeaseHorizon, "_adjust", side_effect=error):
            with pytest.raises(unisono.ConfigError, match=r"0\.sock\.leases: Input/output error"):
                await cluster.start(0)
        await cluster.stop()
        monkeypatch.setattr(lease_horizon, "boot_id", lambda: bytes(16))
        await cluster.start(0)
        async with unisono.connect(cluster.url) as new:
            assert not await new.lock("job").acquire(wait=False)


@pytest.mark.long
async def test_member_does_not_start_with_a_truncated_record(tmp_path: Path) -> None:
    record = tmp_path / "0.sock.leases"
    async with members(tmp_path) as cluster, unisono.connect(cluster.url, lease=150) as old:
        await old.lock("job").acquire()
        await cluster.stop()
        record.write_bytes(record.read_bytes()[:40])
        with pytest.raises(unisono.ConfigError, match="leases is damaged: it has 40 bytes"):
            await cluster.start(0)
        await cluster.stop()
        record.unlink()
        await cluster.start(0)


@pytest.mark.long
async def test_inherited_delay_ends(tmp_path: Path) -> None:
    async with members(tmp_path) as cluster, unisono.connect(cluster.url, lease=1.25) as old:
        await old.lock("job", grace=0).acquire()
        await cluster.stop()
        await cluster.start(0)
        async with unisono.connect(cluster.url) as new:
            assert await new.lock("job").acquire()


@pytest.mark.long
async def test_restart_without_holders_causes_no_delay(tmp_path: Path) -> None:
    async with members(tmp_path) as cluster:
        for _ in range(2):
            async with unisono.connect(cluster.url) as client:
                assert await client.lock("job").acquire(wait=False)
            await cluster.stop()
            await cluster.start(0)


@pytest.mark.long
async def test_record_is_not_written_through_a_link(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (victim := tmp_path / "victim").write_text("intact")
    (tmp_path / "0.sock.leases").symlink_to(victim)
    async with members(tmp_path) as cluster, unisono.connect(cluster.url) as client:
        await client.lock("job").acquire()
    assert victim.read_text() == "intact"
    assert any("two holders" in each for each in caplog.messages)


@pytest.mark.long
async def test_reconnected_holder_blocks_the_lock_until_it_has_stopped(tmp_path: Path) -> None:
    async with members(tmp_path) as cluster, unisono.connect(cluster.url, lease=150) as old:
        held = old.lock("job", grace=60)
        await held.acquire()
        await cluster.stop()
        (tmp_path / "0.sock.leases").unlink()
        await cluster.start(0)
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
        monkeypatch.setattr(cluster.nodes[0]._member.submitter, "write", lambda *_: None)
        with pytest.raises(unisono.Unavailable):
            await client.lock("job").acquire(wait=False)
        monkeypatch.undo()
        cluster.disconnect_clients()
