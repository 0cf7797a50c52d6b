"""How certificates and Unix accounts get their permissions, on real sockets."""

import asyncio
import gc
import os
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.store.server.gateway import short_connections
from tests.store.server.gateway.test_authentication import HOST, KEY, Site, until, visit
from unisono import Counter, PermissionDenied, UsageError, blocking
from unisono._base.ids import Credentials, Pid
from unisono.store.commands import credentials as command
from unisono.store.server.certificates import NEVER, Authority, read_permissions
from unisono.store.server.clients import EMBEDDED_NAME, name_certificate
from unisono.store.server.gateway import connection, local, writes
from unisono.store.server.gateway.local import UnixAccounts
from unisono.store.state.operations import Evict
from unisono.store.wire import tls
from unisono.store.wire.permissions import READ_WRITE, UNRESTRICTED, Permissions, parse_uris


@pytest.fixture
def site(tmp_path: Path) -> Site:
    return Site(tmp_path)


def issue(site: Site, *options: str) -> int:
    return command.run(["web", "-k", str(site.key_file), "-o", str(site.pem), "--force", *options])


def test_command_says_what_it_has_granted(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    assert issue(site) == 0
    assert "web may read and write everything, and administer nothing" in capsys.readouterr().out
    assert issue(site, "--read", "a", "--read", "ab", "--write", "b:% é") == 0
    assert "web may read 'a*'; read and write 'b:% é*', and" in capsys.readouterr().out
    assert issue(site) == 1  # that would lift the restrictions
    prefix = "b:% é".encode()
    assert read_permissions(site.pem.read_bytes()) == Permissions((b"a", prefix), (prefix,))
    assert issue(site, "--admin") == 0
    assert read_permissions(site.pem.read_bytes()) == UNRESTRICTED


def test_certificates_of_other_authorities_fail_closed() -> None:
    assert parse_uris(["spiffe://shop/web"]) == READ_WRITE
    for uris in ["unisono:admin"], ["unisono:own:"], ["UNISONO:"], Permissions().to_uris():
        assert parse_uris(uris) == Permissions()
    assert all(name_certificate(each) != each for each in ("unix:root", EMBEDDED_NAME, "a\nb"))


def test_common_name_is_found_in_a_multi_valued_component() -> None:
    """Otherwise, revoking that name would have no effect."""
    stream = object.__new__(tls.TlsStream)
    subject = ((("organizationName", "shop"), ("commonName", "web")),)
    vars(stream)["_certificate"] = {"subject": subject, "serialNumber": "1F"}
    assert stream.peer_name == "web"


async def test_blocking_client_has_what_its_file_grants(site: Site, tmp_path: Path) -> None:
    def work() -> None:
        with blocking.connect(f"tls://{site.address}", credentials=site.pem) as client:
            visits = client.open("visits", blocking.Counter)
            with (lock := client.lock("own/a")):
                breaking = partial(client.admin.break_lock, "own/a")
                for call in visits.add, client.lock("visits").acquire, breaking:
                    with pytest.raises(PermissionDenied, match="client web may not"):
                        call()
                assert (visits.get(), client.open("own/n", blocking.Counter).add()) == (0, 1)
                assert [(x.client, x.host[:4]) for x in lock.holders()] == [("web", "127.")]

    assert await asyncio.to_thread(issue, site, "--read=visits", "--write=own/") == 0
    async with site.serve():
        await asyncio.to_thread(work)


async def test_older_credentials_write_but_do_not_administer(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Permissions, "to_uris", lambda _: [])
    site.pem.write_bytes(Authority(KEY).issue_client("web", NEVER))
    async with site.serve(), site.client() as client:
        await visit(client)
        with pytest.raises(PermissionDenied, match="admin permission"):
            await client.admin.break_lock("a")


async def test_expired_client_raises_while_a_member_is_down(
    site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    url, context = f"tls://{site.address},{HOST}:1", tls.load_credentials(site.pem)
    async with site.serve() as gateway, unisono.connect(url, credentials=context) as client:
        expired = Authority(KEY).issue_client("web", datetime(2021, 1, 1, tzinfo=UTC))
        await asyncio.to_thread(site.pem.write_bytes, expired)
        context.load_cert_chain(site.pem)
        next(iter(gateway.connections)).close("cut by the test")
        with pytest.raises(PermissionDenied, match="expired"):
            await client.ready()
    assert "certificate has expired" in caplog.text


async def test_grants_of_a_user_and_its_groups_add_up(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(local, "peer_credentials", lambda _: Credentials(Pid(1), 4242, 4242))
    monkeypatch.setattr(local, "peer_groups", lambda _: [77])
    options = {"users": ["4242:read=a:admin", 4243], "groups": ["77:write=v", "78:admin"]}
    async with site.serve(**options) as gateway, unisono.connect(site.local) as client:
        await visit(client)
        with pytest.raises(PermissionDenied, match="client unix:4242 may not"):
            await (await client.open("a:admin", Counter)).add()
        (info,) = gateway.member.list_clients()
        assert info.permissions.describe() == "read 'a:admin*'; read and write 'v*'"


@pytest.mark.parametrize(
    "users", [["7:"], ["7:all"], ["7:read=a:write=b"], {7: "read"}, [f"{os.geteuid()}:read"]]
)
def test_grant_that_would_not_apply_is_refused(users: Any) -> None:
    with pytest.raises(UsageError):
        UnixAccounts(users, ())


@pytest.mark.long
async def test_closed_connections_leave_nothing_behind(site: Site) -> None:
    """They are freed without the garbage collector, which does not know their true size."""
    kinds = {
        connection.Connection,
        connection.Reads,
        writes.Writes,
        connection.Stream,
        tls.TlsStream,
    }
    path, context = site.local.removeprefix("unix:"), tls.load_credentials(site.pem)
    doors = short_connections.Doors(path, (HOST, site.port), context)

    def count_objects() -> int:
        return sum(type(each) in kinds for each in gc.get_objects(generation=0))

    async with site.serve() as gateway:
        await visit(site.node)
        expiry, catalog = gateway.member.expiry, gateway.member.catalog
        own = {*catalog.leases.live}
        gc.disable()
        try:
            gc.collect(0)
            for number in range(24):
                await asyncio.to_thread(short_connections.visit, doors, number, 120)
            await until(lambda: not gateway.connections)
            vanished = catalog.leases.live.keys() - own
            assert len(vanished) == 8
            for lease in vanished:
                gateway.member.submit(Evict(lease), bool)
            await until(lambda: not catalog.locks.tickets)
            assert count_objects() == 0
        finally:
            gc.enable()
        assert {*catalog.leases.live, *expiry.connected, *expiry._countdowns} == own
        assert not [*catalog.locks.names, *catalog.locks.accounts, *catalog.leases.ending]
