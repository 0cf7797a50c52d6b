"""What a client does when its member or the whole cluster is no longer what it was."""

import asyncio
import shutil
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

import unisono
from tests.rigs.processes.members import members as real_members
from tests.store.support.simulated_members import Members, in_listed_order  # noqa: F401  # a fixture
from tests.support.empty_backup import restore_empty
from unisono import ConfigError, Counter, Dict, Queue, blocking
from unisono.store.client.remote.channel import NO_STATUS, ClusterPin
from unisono.store.client.remote.writer import CommandWriter
from unisono.testing import Cluster

pytestmark = pytest.mark.usefixtures("in_listed_order")


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.long)])
def test_open_objects_survive_an_empty_restore(
    size: int, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """A command that was sent has an unknown outcome. One issued during the outage succeeds."""
    cluster = Cluster(size)
    members = Members(cluster, directory=tmp_path)

    async def main() -> None:
        members.start()
        await members.wait_until_synced()
        async with unisono.connect(members.url) as one, unisono.connect("tls://node1:7000") as two:
            carts, total = await one.open("carts", Dict), await one.open("total", Counter)
            other = await two.open("total", Counter)
            await asyncio.gather(carts.set("ann", 1), total.add(5))
            async with one.lock("report"):
                pass
            await carts.count()
            sent = carts.set("eve", 100)
            members.kill()
            await asyncio.sleep(3)
            restore_empty(tmp_path / "1")
            for node in cluster.nodes[1:]:
                shutil.rmtree(tmp_path / str(node))
            waiting = carts.set("bob", 2)
            members.start()
            with pytest.raises(unisono.CommitUnknown):
                await sent
            assert await waiting
            assert await total.add(1) == 1
            assert [each async for each in carts.items()] == [("bob", 2)]
            assert await other.add(1) == await total.get() == 2
            async with one.lock("report"):
                assert not await two.lock("report").acquire(wait=False)

    cluster.run(main(), hours=0.1)
    assert "has been created again" in caplog.text


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.long)])
def test_running_client_refuses_a_cluster_that_has_started_empty(size: int) -> None:
    """Whatever waits is told, and a holder long before its lease ends."""
    cluster = Cluster(size)
    members = Members(cluster)

    async def main() -> None:
        members.start()
        await members.wait_until_synced()
        async with unisono.connect(members.url, lease=200) as client:
            carts, jobs = await client.open("carts", Dict), await client.open("jobs", Queue)
            await carts.set("ann", 1)
            held = await asyncio.create_task(client.lock("report").acquire())
            local = await carts.mirror()
            calls = anext(await carts.watch()), jobs.consume(asyncio.sleep)
            waiting = [*map(asyncio.ensure_future, (*calls, client.lock("report").acquire()))]
            await asyncio.sleep(1)
            members.wipe()
            members.start()
            async with asyncio.timeout(10):
                assert "unrelated" in await held.lost()
                for call in waiting:
                    with pytest.raises(ConfigError, match="unrelated"):
                        await call
            held.release()
            for _ in range(2):
                for call in carts.get("ann"), carts.set("bob", 2), local.latest():
                    with pytest.raises(ConfigError, match="unrelated"):
                        await call
                await asyncio.sleep(30)
        async with unisono.connect(members.url) as new:
            assert not await new.admin.objects()

    cluster.run(main(), hours=0.1)


@pytest.mark.long
def test_blocking_client_refuses_another_store_until_its_own_is_back() -> None:
    with (
        real_members(1) as cluster,
        blocking.connect(cluster.sockets[0]) as local,
        blocking.connect(cluster.url, credentials=cluster.credentials) as remote,
    ):
        counters = [each.open("invoices", blocking.Counter) for each in (local, remote)]
        assert [each.add() for each in counters] == [1, 2]
        data, record = cluster.directory / "0", cluster.directory / "0.sock.store"
        cluster.kill(0)
        original = data.rename(cluster.directory / "elsewhere")
        record.unlink()
        cluster.start(0)
        for each in counters:
            with pytest.raises(ConfigError, match="unrelated"):
                each.get()
            with pytest.raises(ConfigError, match="unrelated"):
                each.add()
        cluster.wipe(0)
        original.rename(data)
        cluster.start(0)
        assert [each.add() for each in counters] == [3, 4]


def test_durable_restart_is_transparent(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    cluster = Cluster(1)
    members = Members(cluster, directory=tmp_path)

    async def main() -> None:
        members.start()
        async with unisono.connect(members.url) as client:
            visits = await client.open("visits", Counter)
            await client.ready()
            for number in range(1, 5):
                result = visits.add()
                await asyncio.sleep((number - 1) ** 3 * 0.0005)
                members.kill()
                members.start()
                assert await result == number

    cluster.run(main(), hours=0.1)
    assert "lost" not in caplog.text


@pytest.mark.long
def test_client_leaves_a_member_whose_daemon_hangs() -> None:
    """That member answers pings, and never learns that the others have continued without it."""
    cluster = Cluster(3)
    members = Members(cluster)

    async def main() -> None:
        members.start()
        await members.wait_until_synced()
        async with unisono.connect(members.url) as client:
            visits = await client.open("visits", Counter)
            cluster.pause(1)
            assert await visits.add() == 1
            cluster.resume(1)

    cluster.run(main(), hours=0.1)


def test_early_failures_do_not_slow_down_a_later_failover() -> None:
    cluster = Cluster(2)
    members = Members(cluster)

    async def program(_process: object) -> None:
        async with unisono.connect("tls://node1:7000,nowhere:7000", timeout=60) as client:
            visits = await client.open("visits", Counter)
            await client.ready()
            cluster.partition([1], [2])
            result = visits.add()
            await asyncio.sleep(2)
            assert not client._session.is_synced
            cluster.heal()
            assert await result == 1

    async def main() -> None:
        process = cluster.spawn(2, program)
        await asyncio.sleep(2)
        members.start()
        await process.wait()

    cluster.run(main(), hours=0.1)


def test_client_stays_with_its_cluster() -> None:
    pin = ClusterPin(None)

    def meet(cluster: bytes, is_last_resort: bool = True, **changes: Any) -> str:
        status = replace(NO_STATUS, **{"cluster": cluster, "voters": 3, **changes})
        return str(pin.admit(status, 0, is_last_resort=is_last_resort) or "")

    assert not meet(b"1")
    assert "cluster 'bank'" in meet(b"1", cluster_name="bank")
    assert "namespace 'billing'" in meet(b"1", namespace="billing")
    assert "unrelated" in meet(b"2")
    assert "unrelated" in meet(b"2", predecessor=b"0")
    assert "drill" in meet(b"2", predecessor=b"1", is_restored=True, voters=1)
    assert "another cluster" in meet(b"2", predecessor=b"1", is_last_resort=False)
    assert not meet(b"2", predecessor=b"1")
    assert not meet(b"3", predecessor=b"2", is_restored=True)
    assert not meet(b"4", predecessor=b"2", is_restored=True)
    assert "from which" in meet(b"2")


def test_session_that_ends_while_it_is_resumed_is_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    """The connection for renewals can report the end before the other has its answer."""
    cluster, attach = Cluster(1), CommandWriter._attach

    def attach_and_end(writer: CommandWriter) -> None:
        attach(writer)
        if writer.session and writer.handshake and not writer.session.end_reason:
            writer._keeper.end(writer.session)
            writer.flush(writer._keeper.now(), needs_session=True)

    async def main() -> None:
        cluster.start_members()
        async with unisono.connect(cluster.url) as client:
            visits = await client.open("visits", Counter)
            await visits.add()
            session, lease = client._session, client.lease.id
            monkeypatch.setattr(CommandWriter, "_attach", attach_and_end)
            session.step(session.core.channel.on_failure, OSError("cut by the test"))
            assert await visits.add() == 2
            assert client.lease.id != lease

    cluster.run(main(), hours=0.1)
