"""URLs, and the roles that `connect` and `embedded` give a process."""

import asyncio
import os
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest

import unisono
from unisono import Counter, UsageError, blocking, testing
from unisono.store.client.url import Url, format_url, private_socket, resolve_url
from unisono.store.wire.calls import AdminCalls
from unisono.store.wire.permissions import READ_WRITE


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("tls://a:1,[::1]:2,a:1/shop", Url("", ("a:1", "[::1]:2"), namespace="shop")),
        ("unix:/a,unix:b?member_uid=7", Url("", ("unix:/a", "unix:b"), member_uid=7)),
        (format_url(["unix:/a,b?%20", "c:1"]), Url("", ("unix:/a,b?%20", "c:1"))),
        (None, Url("", ("unix:/run/unisono-member/member.sock",), True)),
        ("daemon:", Url("", ("unix:/run/unisono-member/member.sock",), True)),
        (
            "daemon:/d?reconnect=1",
            Url("", ("unix:/d/member.sock",), True, Path("/d"), reconnect=True),
        ),
        (Path("/d?"), Url("", ("unix:/d?/member.sock",), True, Path("/d?"))),
        ("/run/d", Url("", ("unix:/run/d/member.sock",), True, Path("/run/d"))),
    ],
)
def test_url_is_parsed(url: Any, expected: Url, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("UNISONO_URL", "UNISONO_INSTANCE"):
        monkeypatch.delenv(name, raising=False)
    assert resolve_url(url, {})._replace(text="") == expected


def test_keywords_override_the_url_in_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("UNISONO_URL", text := "unix:?namespace=a")
    expected = Url(text, (f"unix:{private_socket()}",), namespace="b", member_uid=os.geteuid())
    assert resolve_url(None, {"namespace": "b", "member_uid": None}) == expected


@pytest.mark.parametrize(
    ("url", "options", "message"),
    [
        ("a", {}, "expected unisono://"),
        ("", {}, "invalid URL"),
        (["unix:a"], {}, "invalid URL"),
        ("tls://a", {}, "invalid address"),
        ("tls://a:1", {}, "requires credentials"),
        ("tls://a:1/x/y", {}, "without a slash"),
        ("unix:a?reconnect=1", {}, "only to a `daemon:`"),
        ("unix:a?reads=linearizable&reads=leased", {}, "two values"),
        ("daemon:?reconnect=maybe", {}, "true or false"),
        ("daemon:", {"data_dir": "d"}, "unknown option 'data_dir'"),
        ("daemon:", {"timeout": -1}, "timeout"),
    ],
)
def test_invalid_url_is_refused(url: Any, options: Any, message: str) -> None:
    for connect in (unisono.connect, blocking.connect):
        with pytest.raises(UsageError, match=message):
            connect(url, **options)


async def test_embedded_member_without_a_data_directory_has_only_groups() -> None:
    async with unisono.embedded("shop") as cluster:
        async with cluster.group("orders") as group:
            await group.send(b"order")
        items = await cluster.open("items", unisono.Dict)
        for call in (
            items.count,
            cluster.lock("job").acquire,
            cluster.ready,
            cluster.admin.objects,
        ):
            with pytest.raises(UsageError, match="need `data_dir`"):
                await call()
        assert "unisono_store" not in await cluster.admin.metrics()


def test_blocking_member_without_a_data_directory_refuses_locks() -> None:
    with blocking.embedded("shop") as cluster, pytest.raises(UsageError, match="need `data_dir`"):
        cluster.lock("job").acquire()
    with pytest.raises(UsageError, match="`serve` needs `data_dir`"):
        blocking.embedded("shop", serve=["unix:s"])


def test_second_member_in_one_process_is_refused() -> None:
    async def main() -> None:
        process = sim.process(1)
        async with process.member() as first, process.member(namespace="other"):
            with pytest.raises(UsageError, match="already runs a member"):
                await process.member().__aenter__()
            assert await (await first.open("visits", Counter)).add() == 1

    (sim := testing.Cluster(1)).run(main())


def test_groups_need_no_member_and_objects_wait_for_one() -> None:
    async def main() -> None:
        process = sim.process(1)
        async with process.connect() as first, process.connect() as second:
            async with first.group("orders"):
                with pytest.raises(unisono.Unavailable):
                    await first.ready(30)
            sim.start_members()
            await (await first.open("visits", Counter)).add()
            async with second.lock("report") as lock:
                assert not await first.lock("report").acquire(wait=False)
                await first.close()
                assert await (await second.open("visits", Counter)).add() == 2
                assert lock.is_held

    (sim := testing.Cluster(1)).run(main())


@pytest.mark.long
def test_simulated_members_restart_with_their_data(tmp_path: Path) -> None:
    async def main() -> None:
        members = sim.start_members(data_dir=tmp_path)
        async with unisono.connect(sim.url) as cluster:
            visits = await cluster.open("visits", Counter)
            await visits.add()
            await sim.stop_member(1)
            members[2].kill()
            sim.power_off(3)
            sim.start_members()
            sim.start(3)
            assert await visits.add() == 2

    (sim := testing.Cluster(3)).run(main())


def test_remote_client_may_inspect_but_not_change_the_cluster(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("unisono.testing.members.UNRESTRICTED", READ_WRITE)

    async def main() -> None:
        sim.start_members()
        async with unisono.connect(sim.url) as cluster:
            admin = cluster.admin
            await (await cluster.open("visits", Counter)).add()
            assert (await admin.status())["quorate"]
            assert [each.name for each in await admin.objects()] == ["visits"]
            with pytest.raises(unisono.PermissionDenied, match="may not remove_member"):
                await admin.remove_member("node2")
            for request in [("backup", ("file",), 1.0), ("quota", (1,), 1.0), ()]:
                with pytest.raises(UsageError, match="invalid administrative request"):
                    await cluster._session.read(AdminCalls.store, "", request)
            with pytest.raises(UsageError, match="needs embedded"):
                await admin.backup("file")
            with pytest.raises(UsageError, match="not on the ring"):
                cluster.group("orders")
            await sim.stop_member(2)
            await asyncio.sleep(1)
            with pytest.raises(unisono.Unavailable, match="no majority"):
                await admin.store_status()
        async with sim.connect(1) as local:
            status = await local.admin.store_status()
            assert (status.voters, status.is_available) == (("node1", "node2"), False)

    (sim := testing.Cluster(2)).run(main())


def test_local_client_of_the_same_user_may_change_the_cluster() -> None:
    with testing.Store() as store:
        assert store.connect_blocking().admin.set_quota(2**21).bytes_max == 2**21


WORKER = """
import sys
from unisono import blocking
with blocking.connect(sys.argv[1], timeout=60) as cluster, cluster.lock("report"):
    cluster.open("hits", blocking.Dict[str, int]).increment("ann", ttl=60)
    jobs = cluster.open("jobs", blocking.Queue[int])
    jobs.put(1)
    with jobs.reserve():
        print(*sys.modules)
"""


@pytest.mark.long
def test_blocking_client_loads_nothing_of_a_member() -> None:
    with testing.Store() as store:
        output = subprocess.check_output([sys.executable, "-c", WORKER, store.url], text=True)
    parts = ["_os.linux", "engine.core", "engine.net", "engine.services", "engine.totem"]
    parts += ["replication.driver", "replication.protocol", "replication.storage"]
    parts += [
        "store.embedded",
        "store.server.member",
        "store.state.catalog",
        "store.state.commands",
    ]
    heavy = {"asyncio", "cryptography", "ssl", *(f"unisono.{part}" for part in parts)}
    assert all(map(find_spec, heavy))
    assert not {*output.split()} & heavy
