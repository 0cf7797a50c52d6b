"""What a client does when its member or the whole cluster is no longer what it was."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

import unisono
from tests.store.support.simulated_members import Members, in_listed_order  # noqa: F401  # a fixture
from unisono import Counter, Dict
from unisono.store.client.remote.channel import NO_STATUS, ClusterPin
from unisono.store.client.remote.writer import CommandWriter
from unisono.testing import Cluster

pytestmark = pytest.mark.usefixtures("in_listed_order")


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.long)])
def test_open_objects_survive_an_empty_restart(size: int, caplog: pytest.LogCaptureFixture) -> None:
    """A command that was sent has an unknown outcome. One issued during the outage succeeds."""
    cluster = Cluster(size)
    members = Members(cluster)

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
            members.wipe()
            await asyncio.sleep(3)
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

    def meet(address: str, cluster: bytes, is_last_resort: bool = True, **changes: Any) -> str:
        status = replace(NO_STATUS, **{"cluster": cluster, "voters": 3, **changes})
        return str(pin.admit(address, status, 0, is_last_resort=is_last_resort) or "")

    assert not meet("a", b"1")
    assert "cluster 'bank'" in meet("a", b"1", cluster_name="bank")
    assert "namespace 'billing'" in meet("a", b"1", namespace="billing")
    assert "unrelated" in meet("b", b"2")
    assert "drill" in meet("a", b"2", voters=1)
    assert "another cluster" in meet("a", b"2", is_last_resort=False)
    assert not meet("a", b"2")
    assert not meet("b", b"2")
    assert not meet("c", b"3", predecessor=b"2", is_restored=True)
    assert not meet("d", b"4", predecessor=b"2", is_restored=True)
    assert "from which" in meet("a", b"2")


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
