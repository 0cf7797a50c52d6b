"""Warnings about credentials that expire, on a simulated clock."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from math import inf
from typing import Any
from unittest.mock import patch

import pytest
from msgspec import msgpack

import unisono
from tests.store.server.gateway import test_authentication as real
from tests.store.server.gateway.test_authentication import KEY, site
from tests.store.support.raw_client import RawClient, until
from tests.store.support.simulated_members import Members
from unisono import Dict, QuotaExceeded
from unisono._base.ids import NodeId
from unisono._base.levels import Levels
from unisono.cli.admin import command as admin_command
from unisono.cli.doctor.store_rules import find_risks
from unisono.store import limits
from unisono.store.client.remote import dial
from unisono.store.metrics import measure_store
from unisono.store.server import client_expiry
from unisono.store.server.admin.overview import Overview, decode_overview
from unisono.store.server.certificates import NEVER, Authority, read_permissions
from unisono.store.server.clients import Principal
from unisono.store.server.gateway.server import Gateway
from unisono.store.server.queries import monitoring
from unisono.store.state.expiries import merge_expiries
from unisono.store.state.operations import RememberClients, SeenCertificate, encode_operation
from unisono.store.state.revocations import Revocations
from unisono.store.wire.permissions import READ_WRITE, Permissions
from unisono.store.wire.tls import read_expiry
from unisono.testing import Cluster
from unisono.testing.cluster import EPOCH_NS

__all__ = ["site"]
DAY = 86_400


class Shop(Members):
    """Three members, whose clients may only monitor them."""

    client: Principal
    day = 0

    async def connect(self, node: int, name: str, last_day: int, **more: Any) -> RawClient:
        expiry_ns, certificate = EPOCH_NS + last_day * DAY * 10**9, f"{name}:{last_day}"
        self.client = Principal(
            name, Permissions(), "host", expiry_ns=expiry_ns, certificate=certificate, **more
        )
        return await RawClient.connect(node, seconds=0)

    async def visit(self, node: int, name: str, last_day: int, **more: Any) -> None:
        await self.connect(node, name, last_day, **more)
        RawClient.close_all()
        member = self.gateways[node].member
        await until(lambda: not member.list_clients())
        await until(lambda: not (member.client_expiry._is_logging and member.is_synced))

    def now_ns(self) -> int:
        return EPOCH_NS + (self.day * DAY + 1) * 10**9

    async def read(self, node: int) -> Overview:
        store = await self.nodes[node].admin._read_overview()
        assert store
        return store

    async def warnings(self, *nodes: int) -> list[str]:
        """Return what the doctor finds, which each member and its gauge must agree on."""
        found = set()
        for node in nodes or self.processes:
            await self.nodes[node].admin.quota()  # a read barrier
            store = await self.read(node)
            texts = tuple(x.text.removeprefix("The credentials of ") for x in find_risks(store))
            gauges = [x for x in measure_store(store) if "credentials_expiry" in x.family.name]
            assert any(x.samples[0].value < 30 * DAY for x in gauges) == bool(texts)
            found.add(texts)
        (texts,) = found
        return [*texts]


def simulate(test: Callable[[Shop], Awaitable[None]]) -> None:
    shop, accept = Shop(cluster := Cluster(3)), Gateway.accept

    async def scenario() -> None:
        shop.start()
        await shop.wait_until_synced()
        try:
            async with asyncio.timeout(600):
                await test(shop)
        finally:
            RawClient.close_all()

    with (
        patch.object(Gateway, "accept", lambda self, link, _: accept(self, link, shop.client)),
        patch.object(client_expiry, "wall_time", shop.now_ns),
        patch.object(monitoring, "wall_time", shop.now_ns),
    ):
        cluster.run(scenario())


@pytest.mark.long
def test_thirteen_months(caplog: pytest.LogCaptureFixture) -> None:
    """Each night has a backup and two jobs. One is renewed every 30 days, and one never."""

    async def run(shop: Shop) -> None:
        for day in range(396):
            node, renewed = day % 3 + 1, day - day % 30 + 365
            if day < 365:
                await shop.connect(node, "cron", 365)
            await shop.connect(node, f"backup-{day}", day + 1, is_single_use=True)
            await shop.visit(node, "web", renewed)
            if day % 5 == 0:
                found = [each[:11] for each in await shop.warnings(node % 3 + 1)]
                assert found == (["cron expire"] if day >= 335 else []), day
            shop.day += 1
        assert await shop.warnings() == ["cron expired 31 days ago"]
        await shop.visit(1, "cron", 760)
        assert await shop.warnings() == []

    simulate(run)
    assert "The credentials of client cron" in caplog.text
    assert "client web" not in caplog.text and "client backup" not in caplog.text


@pytest.mark.long
def test_warning_lasts_until_renewal_revocation_or_dismissal(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_expiry, "REVIEW_SECONDS", 1.0)

    async def run(shop: Shop) -> None:
        await shop.visit(3, "cron", 4)
        catalog = shop.gateways[3].member.catalog
        index = catalog.leases.index
        for node in 1, 2, 3:
            await shop.visit(node, "cron", 4)
        await asyncio.sleep(2.5)
        assert catalog.leases.index == index
        line = "The credentials of client cron expire within 4 day(s): renew them"
        assert caplog.messages.count(line) == 3
        shop.kill()
        shop.day = 7
        shop.start()
        await shop.wait_until_synced()
        assert await shop.warnings() == ["cron expired 3 days ago"]

        admin = shop.nodes[2].admin
        await shop.visit(1, "cron", 400)
        await shop.visit(2, "cron", 20)
        assert await shop.warnings() == []
        await admin.revoke("cron:400")
        await shop.visit(2, "cron", 20)
        assert await shop.warnings() == ["cron expire in 12 days"]
        assert [await admin.dismiss("cron"), await admin.dismiss("cron")] == [True, False]
        assert await shop.warnings() == []
        await shop.connect(1, "cron", 20)
        await admin.dismiss("cron")
        await asyncio.sleep(1.5)
        assert await shop.warnings(2, 3) == ["cron expire in 12 days"]
        assert await shop.warnings(1) == ["cron on host expire in 12 days"]
        await admin.revoke("cron")
        await shop.connect(1, "backup", 8, is_single_use=True)
        assert await shop.warnings() == []

    simulate(run)


@pytest.mark.long
def test_isolated_member_of_a_full_store_reports_its_clients_later() -> None:
    async def run(shop: Shop) -> None:
        await shop.nodes[1].admin.set_quota(limits.QUOTA_BYTES_MIN)
        values = await shop.nodes[1].open("values", Dict)
        with suppress(QuotaExceeded):
            for number in range(9):
                await values.set(number, bytes(300_000))
        assert (await shop.nodes[1].admin.quota()).used_bytes >= limits.QUOTA_BYTES_MIN
        shop.cluster.partition([1, 2], [3])
        await until(lambda: shop.gateways[NodeId(3)].member.lacks_majority)
        await shop.visit(3, "cron", 4)
        assert [*(await shop.read(3)).credentials_expire_in_seconds] == ["cron"]
        shop.cluster.heal()
        catalog = shop.gateways[1].member.catalog
        await until(lambda: "cron" in catalog.expiries)
        receiver = (copy := type(catalog)()).begin_restore()
        for record in catalog.snapshot():
            receiver.add(record)
        receiver.finish()
        assert copy.expiries == catalog.expiries

    simulate(run)


@pytest.mark.long
def test_members_warn_by_themselves_until_the_level_is_raised(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def run(shop: Shop) -> None:
        monkeypatch.undo()
        shop.kill()
        shop.start()
        await shop.wait_until_synced()
        member = shop.gateways[1].member
        await shop.visit(1, "cron", 4)
        await shop.visit(1, "retired", 4)
        assert await shop.nodes[1].admin.dismiss("retired")
        assert (await shop.warnings(1), await shop.warnings(2)) == (["cron expire in 3 days"], [])
        assert (member.catalog.level, member.catalog.malformed_operations) == (4, 0)
        early = RememberClients((SeenCertificate("web:1", 0, ""),), ())
        await member.driver.commit(encode_operation(early))
        assert not member.catalog.expiries
        await shop.nodes[2].admin.raise_level()
        await asyncio.sleep(0.5)
        assert await shop.warnings() == ["cron expire in 3 days"]

        fields = msgpack.decode(msgpack.encode(store := await shop.read(1)))
        del fields["credentials_expire_in_seconds"]
        expected = replace(store, credentials_expire_in_seconds={})
        assert decode_overview(msgpack.encode(fields)) == expected

    monkeypatch.setattr("unisono.store.server.member.LEVELS", Levels(4, 4))
    simulate(run)


def test_full_record_keeps_what_expires_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "EXPIRIES_MAX", 2)
    a, b, c, d = (SeenCertificate(f"{name}:1", n, "") for n, name in enumerate("abcd"))
    table = merge_expiries({}, [d, a, c, b], (), Revocations())
    assert table == merge_expiries(table, [c], (), Revocations()) == {"a": a, "b": b}
    assert merge_expiries(table, [a, d], (), Revocations({"a": None})) == {"b": b, "d": d}


def test_certificate_of_a_removed_key_does_not_hide_its_successor() -> None:
    old, new = SeenCertificate("web:1", 9, "old"), SeenCertificate("web:2", 5, "new")
    for seen in [old, new], [new, old]:
        assert merge_expiries({}, seen, ("old", "new"), Revocations()) == {"web": old}
        assert merge_expiries({}, seen, ("new",), Revocations()) == {"web": new}


def test_client_reads_the_expiry_of_its_file(site: real.Site) -> None:
    expires = datetime(2031, 2, 3, 4, 5, 6, tzinfo=UTC)
    for data, expected in [
        (Authority(KEY).issue_client("web", expires), expires.timestamp()),
        (Authority(KEY).issue_client("web", expires, is_single_use=True), inf),
        (Authority(KEY).issue_client("web", NEVER), inf),
        (b"-----BEGIN CERTIFICATE-----\nA", inf),
    ]:
        site.pem.write_bytes(data)
        assert read_expiry(site.pem) == expected


@pytest.mark.long
async def test_real_certificates(
    site: real.Site, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    once = site.pem.with_name("backup.pem")
    assert site.run("backup", "-o", str(once), "--days", "1", "--single-use") == 0
    assert read_permissions(once.read_bytes()) == READ_WRITE
    site.pem.write_bytes(Authority(KEY).issue_client("web", datetime.now(UTC) + timedelta(40)))
    monkeypatch.setattr(dial, "CREDENTIALS_POLL_SECONDS", 0)
    async with site.serve() as gateway:
        async with site.client() as client:
            await real.visit(client)
            assert "expire on" not in caplog.text
            monkeypatch.setattr(dial, "EXPIRY_WARNING_SECONDS", 41 * DAY)
            while "web.pem: they expire on" not in caplog.text:
                await real.visit(client)
        for file in once, site.pem:
            async with unisono.connect(f"tls://{site.address}", credentials=file) as client:
                await real.visit(client)
        assert caplog.text.count("expire on") == 1
        assert [*gateway.member.catalog.expiries] == ["web"]
        # A key rotation waits for the users without a host, which are the remembered ones.
        assert [x.name for x in gateway.member.keyring.list_users() if not x.host] == ["web"]

        monkeypatch.setattr(client_expiry, "wall_time", lambda: 2**63)
        site.pem.write_bytes(Authority(KEY).issue_client("web", datetime(2021, 1, 1, tzinfo=UTC)))
        await real.assert_refused(site.client(), "certificate expired")
        await real.until(lambda: "has expired (known to have expired: web)" in caplog.text)


@pytest.mark.long
async def test_commands_warn_and_dismiss(
    site: real.Site, capsys: pytest.CaptureFixture[str]
) -> None:
    site.pem.write_bytes(Authority(KEY).issue_client("web", datetime.now(UTC) + timedelta(2)))
    remote = ["--url", f"tls://{site.address}", "--credentials", str(site.pem)]
    async with site.serve() as gateway:
        assert await asyncio.to_thread(admin_command.run, ["quota", *remote]) == 0
        assert "web.pem: they expire on" in capsys.readouterr().err
        await real.until(lambda: gateway.member.catalog.expiries)
        arguments = ["dismiss", "web", "--url", site.local, "--json"]
        assert await asyncio.to_thread(admin_command.run, arguments) == 0
        assert json.loads(capsys.readouterr().out) == {"name": "web", "dismissed": True}
        assert not gateway.member.catalog.expiries
