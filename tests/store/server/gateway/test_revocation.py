"""Revoked clients at members that have missed the revocation."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import pytest

import unisono
from tests.store.support.raw_client import RawClient, until
from tests.store.support.simulated_members import Members, in_listed_order
from unisono import Counter, Dict, PermissionDenied, QuotaExceeded, Unavailable, UsageError
from unisono._base.ids import NodeId
from unisono.store import limits
from unisono.store.server.clients import Principal, name_certificate
from unisono.store.server.gateway.server import Gateway
from unisono.store.state.operations import Connect, EndDelay, Revoke, SetQuota, encode_operation
from unisono.store.wire import messages
from unisono.store.wire.permissions import READ_WRITE, UNRESTRICTED, Permissions
from unisono.testing import Cluster

__all__ = ["in_listed_order"]


class Site(Members):
    """Three members. New remote clients show `certificate`, and have `permissions`."""

    certificate, permissions = "web:1f", UNRESTRICTED
    log: pytest.LogCaptureFixture

    @property
    def admin(self) -> Any:
        return self.nodes[1].admin

    async def isolate(self, node: int) -> None:
        self.cluster.partition([each for each in (1, 2, 3) if each != node], [node])
        await until(lambda: self.gateways[node].member.lacks_majority)


def simulated(test: Callable[[Site], Awaitable[None]]) -> Any:
    accept = Gateway.accept

    async def scenario(site: Site) -> None:
        site.start()
        await site.wait_until_synced()
        try:
            async with asyncio.timeout(600):
                await test(site)
        finally:
            RawClient.close_all()

    def run(
        caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, in_listed_order: None
    ) -> None:
        def authenticate(gateway: Gateway, stream: Any, client: Principal) -> None:
            name = site.certificate.partition(":")[0]
            who = Principal(name, site.permissions, client.host, certificate=site.certificate)
            accept(gateway, stream, who)

        monkeypatch.setattr(Gateway, "accept", authenticate)
        caplog.set_level(logging.INFO, "unisono.audit")
        site = Site(cluster := Cluster(3))
        site.log = caplog
        cluster.run(scenario(site))

    return run


def ask_everything(raw: RawClient) -> None:
    for request in ("status", []), ("begin_backup", [True]), ("keys", []), ("unrevoke", ["web"]):
        raw.read("admin", b"", "store", *request, 500.0)
    raw.read("admin", b"", "overview")
    raw.read("admin", b"", "ring", False)
    raw.read("Counter", b"n", "get")


@simulated
async def test_all_members_drop_a_revoked_client_until_that_is_undone(site: Site) -> None:
    clients = [await RawClient.connect(node) for node in (1, 2, 3)]
    site.certificate = "web:20"
    renewed = await RawClient.connect(3)
    await site.admin.revoke("web:1f")
    await until(lambda: not any(each.link.is_open for each in clients))
    assert await renewed.answer(renewed.read("Counter", b"n", "get")) == 0
    await site.admin.revoke("web")
    await until(lambda: not renewed.link.is_open)
    assert await site.nodes[2].admin.revocations() == ("web", "web:1f")
    with pytest.raises(PermissionDenied, match="'web' have been revoked"):
        await unisono.connect(site.url).__aenter__()
    await site.admin.revoke("web", undo=True)
    async with unisono.connect(site.url) as client:
        assert await client.admin.revocations() == ("web:1f",)
    for action in "revoke 'web:1f'", "unrevoke 'web'":
        assert f"Administrative action by (embedded): {action}" in site.log.messages


@simulated
async def test_partitioned_member_neither_answers_nor_commits_for_a_revoked_client(
    site: Site,
) -> None:
    reader, writer = await RawClient.connect(3), await RawClient.connect(3, seconds=300)
    ask_everything(reader)
    await until(lambda: len(reader.answers) == 7)
    assert {*map(type, reader.answers.values())} == {messages.Reply}
    reader.answers.clear()
    await site.isolate(3)
    await site.admin.revoke("web")
    newcomer = await RawClient.connect(3, seconds=0)
    newcomer.send(messages.OpenSession(100, newcomer.secret, 60))
    ask_everything(reader)
    ask_everything(newcomer)
    writer.write("Counter", b"n", "add", 1)
    await asyncio.sleep(0.5)
    site.cluster.heal()
    await until(lambda: not site.gateways[3].connections)
    await (await site.nodes[3].open("later", Counter)).add()
    assert site.gateways[1].member.catalog.leases.find(writer.lease)
    assert await (await site.nodes[1].open("n", Counter)).get() == 0
    assert reader.answers == writer.answers == newcomer.answers == {}
    assert await site.admin.revocations() == ("web",)


@simulated
async def test_operations_that_are_logged_after_their_senders_revocation_are_void(
    site: Site,
) -> None:
    member = site.gateways[2].member
    catalog, quota = member.catalog, await site.admin.quota()
    await site.admin.revoke("ops")
    late = Revoke("ops", False, "ops:1"), Revoke("web", True, "ops:1"), SetQuota(2**20, "ops:1")
    session = Connect(b"verifier", 0, 0, 60.0, certificate="ops:1")
    await member.driver.commit(*map(encode_operation, (*late, session)))
    assert (await site.admin.revocations(), await site.admin.quota()) == (("ops",), quota)
    assert b"verifier" not in catalog.leases.sessions


@simulated
async def test_administrative_operations_name_their_sender(site: Site) -> None:
    member, logged = site.gateways[1].member, []
    maintain = member.catalog._maintain

    def record(entry: Any, operation: Any) -> None:
        if isinstance(operation, Revoke | SetQuota | EndDelay | Connect):
            logged.append(operation.certificate)
        maintain(entry, operation)

    vars(member.catalog)["_maintain"] = record
    async with unisono.connect("tls://node1:7000") as client:
        await client.admin.set_quota(2**21)
        await client.admin.revoke("other")
        await client.admin.revoke("other", undo=True)
    await site.admin.revoke("other")
    assert logged == ["web:1f"] * 3 + [""]


async def check_restarted_member(site: Site, *, is_wiped: bool) -> None:
    site.kill(3)
    if is_wiped:
        site.cluster._disks[NodeId(3)].wipe()
    await site.admin.revoke("web")
    for node in 1, 2:
        site.gateways[node].member.driver.compact()  # so that it arrives in a snapshot
    site.cluster.partition([1, 2], [3])
    await asyncio.sleep(10)
    site.start(3)
    await until(lambda: 3 in site.gateways)
    ask_everything(thief := await RawClient.connect(3, seconds=0))
    await asyncio.sleep(10)
    assert thief.link.is_open
    site.cluster.heal()
    await until(lambda: not thief.link.is_open)
    assert not thief.answers
    assert "revoked" in str(thief.received[-1])


test_member_with_old_data_waits = simulated(partial(check_restarted_member, is_wiped=False))
test_member_without_data_waits = simulated(partial(check_restarted_member, is_wiped=True))


@simulated
async def test_valid_client_learns_why_and_moves_on(site: Site) -> None:
    """The isolated member has even missed that the second client is no longer revoked."""
    await site.admin.revoke("cron")
    await site.nodes[3].admin.revocations()
    await site.isolate(3)
    await site.admin.revoke("cron", undo=True)
    for site.certificate in "web:1", "cron:1":
        alone = unisono.connect("tls://node3:7000", timeout=3)
        with pytest.raises(Unavailable, match="no majority"):
            await alone.admin.store_status()
        await alone.close()
        async with unisono.connect("tls://node3:7000,node2:7000") as client:
            assert (await client.admin.store_status()).is_available
    assert "no majority" in (await site.nodes[3].admin.store_status()).reason


@simulated
async def test_status_reports_a_lost_majority_without_waiting_for_it(site: Site) -> None:
    site.cluster.partition([1], [2], [3])
    await until(lambda: all(each.member.lacks_majority for each in site.gateways.values()))
    for url in "tls://node3:7000", site.url:
        client = unisono.connect(url, timeout=3_000)
        async with asyncio.timeout(30):
            for call in client.admin.store_status, client.admin.status:
                with pytest.raises(Unavailable, match="no majority"):
                    await call()
        await client.close()
    client = unisono.connect(site.url)
    waiting = asyncio.ensure_future(client.admin.revocations(timeout=None))
    await asyncio.sleep(30)
    site.cluster.heal()
    assert await waiting == ()
    await client.close()


@simulated
async def test_status_reports_a_majority_that_is_lost_during_the_request(site: Site) -> None:
    client = unisono.connect("tls://node3:7000", timeout=3_000)
    await client.ready()
    site.cluster.partition([1], [2], [3])
    async with asyncio.timeout(30):
        with pytest.raises(Unavailable, match="no majority"):
            await client.admin.status()
    await client.close()


@simulated
async def test_names_from_other_authorities_can_be_revoked_as_they_are_shown(site: Site) -> None:
    """Logs and listings show such a name with percent escapes."""
    for name in "svc:web", "unix:ann", "Zo\u00eb", "100%41":
        site.certificate = f"{name}:1f"
        await RawClient.connect(2)
        assert site.gateways[2].connections
        await site.admin.revoke(name_certificate(name))
        await until(lambda: not site.gateways[2].connections)
        await site.admin.revoke(name_certificate(name), undo=True)
    assert await site.admin.revocations() == ()
    await site.admin.revoke("\U00020000" * 64 + ":" + "f" * 40)


@simulated
async def test_only_administrators_of_the_cluster_see_or_change_the_list(site: Site) -> None:
    await site.admin.revoke("cron")
    for site.permissions in READ_WRITE, Permissions.from_grants([("admin", b"own/")]):
        async with unisono.connect(site.url) as client:
            admin = client.admin
            for call in admin.revocations(), admin.revoke("ops"), admin.revoke("cron", undo=True):
                with pytest.raises(PermissionDenied, match="the whole cluster"):
                    await call
        raw, operation = await RawClient.connect(), encode_operation(Revoke("cron", False))
        for kind in "", "admin", "leases", "objects", "Dict":
            await asyncio.gather(
                raw.answer(raw.write(kind, b"own/", "revoke", "ops", operation)),
                raw.ask(messages.Write, next(raw.numbers), 0, (), kind, b"own/", operation),
                return_exceptions=True,
            )
    assert await site.admin.revocations() == ("cron",)


@simulated
async def test_list_is_bounded_and_needs_no_room_in_the_store(site: Site) -> None:
    table = await site.nodes[1].open("table", Dict)
    for key in "abc":
        await table.set(key, bytes(500_000))
    await site.admin.set_quota(2**20)
    with pytest.raises(QuotaExceeded):
        await table.set("d", 1)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(limits, "REVOCATIONS_MAX", 2)
        for name in "a", "b", "b":
            await site.admin.revoke(name)
        with pytest.raises(UsageError, match="too many revocations"):
            await site.admin.revoke("c")
    for name in "", "x" * 321, "a\nb", "unix:ann", 5:
        with pytest.raises(UsageError):
            await site.admin.revoke(name)
    assert await site.admin.revocations() == ("a", "b")
