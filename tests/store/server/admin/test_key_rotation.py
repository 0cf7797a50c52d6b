"""Keys and credentials change while members and their clients run."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.store.server.gateway.test_authentication import (
    HOST,
    KEY,
    Site,
    assert_refused,
    until,
    visit,
)
from unisono import Counter, PermissionDenied
from unisono._os.linux.key_file import write_key_file
from unisono.cli import keyring
from unisono.cli.health import count_key_faults
from unisono.store.client.aio.session import Session
from unisono.store.client.remote import channel, dial
from unisono.store.client.remote.dial import LoopDialer
from unisono.store.commands import credentials
from unisono.store.server import keyring as member_keyring
from unisono.store.server.admin import live
from unisono.store.server.certificates import NEVER, Authority
from unisono.store.wire.permissions import UNRESTRICTED

NEW = KEY[::-1]


@pytest.fixture(autouse=True)
def _hurry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dial, "CREDENTIALS_POLL_SECONDS", 0)
    monkeypatch.setattr(channel, "IDLE_TICKS", 1)
    monkeypatch.setattr(member_keyring, "POLL_SECONDS", 0.01)
    monkeypatch.setattr(live, "SETTLE_SECONDS", 0)
    monkeypatch.setattr(live, "SURVEY_SECONDS", 25)


def put(path: Path, data: bytes) -> Path:
    write_key_file(path, data, replace=True)
    return path


def issue(path: Path, key: bytes, *permissions: Any) -> Path:
    return put(path, Authority(key).issue_client(path.stem, NEVER, *permissions))


async def run(*arguments: object) -> int:
    return await asyncio.to_thread(keyring.run, [*map(str, arguments)])


@asynccontextmanager
async def working(client: unisono.Cluster) -> AsyncIterator[None]:
    """Hold a lock and write throughout a block. No call may fail, or take effect twice."""
    is_over = False

    async def write() -> None:
        counter = await client.open("writes", Counter)
        total = await counter.add()
        while not is_over:
            total += 1
            assert await counter.add() == total
            await asyncio.sleep(0.02)

    async with client, client.lock("leader") as lock, asyncio.TaskGroup() as tasks:
        tasks.create_task(write())
        yield
        is_over = True
        await lock.check()


@pytest.mark.long
async def test_client_keeps_its_lock_through_a_rotation(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The commands go to another member than the client does."""
    monkeypatch.setattr("unisono.engine.net.ust.peer.SESSION_RENEW_NS", 10**15)
    peers, there = [f"{HOST}:{17_690 + each}" for each in range(3)], ("--data-dir", tmp_path / "0")
    url, old = f"tls://{peers[1]}", issue(tmp_path / "old.pem", KEY)
    async with asyncio.timeout(120), AsyncExitStack() as stack:
        options: dict[str, Any] = {"key": KEY, "peers": peers, "failover_timeout": 0, "timeout": 60}
        members = [
            unisono.embedded("shop", listen=x, serve=[x], data_dir=tmp_path / str(n), **options)
            for n, x in enumerate(peers)
        ]
        await asyncio.gather(*map(stack.enter_async_context, members))
        await members[0].admin.end_lock_delay(timeout=60)
        pem = issue(tmp_path / "web.pem", KEY)
        async with working(unisono.connect(url, credentials=pem, lease=60, timeout=60)):
            assert await run("install", put(tmp_path / "new", NEW), *there) == 0
            assert await run("use", *there) == 0
            assert await run("remove", *there) == 1
            assert "clients still have its credentials: web at " in capsys.readouterr().err
            issue(pem, NEW)
            keys = members[1]._route.member.keyring
            await until(
                lambda: {x.key for x in keys.list_users() if x.host} == {keys.identify(NEW)}
            )
            assert await run("remove", *there) == 0
            await assert_refused(unisono.connect(url, credentials=old), "removed key")
            for member in members:  # their own sessions have moved too, or `status` would fail
                while count_key_faults((await member.admin.status())["daemon"]["transport"]):
                    await asyncio.sleep(0.05)


@pytest.mark.long
async def test_forced_removal_closes_connections(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    site = Site(tmp_path)
    there = "--url", site.local
    async with site.serve():
        assert (await run("install", "--generate", *there), await run("use", *there)) == (0, 0)
        async with site.client() as client:
            await visit(client)
        assert await run("remove", *there) == 1
        assert "credentials: web " in capsys.readouterr().err
        async with site.client() as client:
            assert await run("remove", "--force", *there) == 0
            with pytest.raises(PermissionDenied, match="removed key"):
                await client.ready()
            issue(site.pem, site.key_file.read_bytes())
            await visit(client)


@pytest.mark.long
async def test_remote_administrator_cannot_choose_the_key(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    site, admin = Site(tmp_path), issue(tmp_path / "ops.pem", KEY, UNRESTRICTED)
    remote = "--url", f"tls://{site.address}", "--credentials"
    async with site.serve():
        assert await run("install", "--generate", *remote, site.pem) == 1
        assert await run("install", put(tmp_path / "new", NEW), *remote, admin) == 1
        assert "may not choose the cluster key" in capsys.readouterr().err
        for step in ("install", "--generate"), ("use",), ("show",):
            assert await run(*step, *remote, admin) == 0
        assert "previous key: ops at " in capsys.readouterr().out


async def test_separate_key_file_is_followed(tmp_path: Path) -> None:
    site, file = Site(tmp_path), put(tmp_path / "tls.key", NEW)
    previous = put(tmp_path / "tls.key.previous", KEY)
    async with site.serve(key_file=file) as gateway, site.client():
        previous.unlink()
        await until(lambda: not gateway.connections)
        await assert_refused(site.client(), "removed key")


@pytest.mark.long
async def test_wrong_replacement_and_revoked_predecessor_cost_no_lock(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    site = Site(tmp_path)
    leaked = put(tmp_path / "leaked.pem", site.pem.read_bytes())
    async with site.serve(), working(site.client(lease=60, timeout=60)):
        issue(site.pem, NEW)
        await until(lambda: caplog.text.count("Keeping the previous credentials"))
        issue(site.pem, KEY)
        async with site.client(credentials=leaked) as thief:
            await visit(thief)
            assert await asyncio.to_thread(site.revoke, "web", "--only", str(leaked)) == 0
            await until(lambda: not thief._session.is_synced)
        await assert_refused(site.client(credentials=leaked), "revoked")


def test_credentials_from_a_key_in_base64(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("UNISONO_KEY", "base64:" + "AAAA" * 50)
    assert credentials.run(["web", "-o", str(tmp_path / "web.pem")]) == 0
    assert (tmp_path / "web.pem").read_bytes().endswith(Authority(bytes(150)).certificate)


async def test_rotation_is_refused_beside_another_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    arguments = "install", "--generate", "--data-dir", tmp_path
    async with unisono.embedded("shop", key=KEY, data_dir=tmp_path) as node:
        await node.ready()
        monkeypatch.setattr(type(node._route.member.driver), "mismatches", ("two is foreign",))
        assert await run(*arguments) == 1
        assert "two is foreign" in capsys.readouterr().err
        assert await run(*arguments, "--force") == 0


async def test_clients_share_the_checks_of_a_file_but_not_its_previous_contents(
    tmp_path: Path,
) -> None:
    async def dial(dialer: LoopDialer) -> None:
        session = Session([site.address], dialer)
        try:
            await session.start()
        finally:
            await session.close()

    site, pem = Site(tmp_path), tmp_path / "shared.pem"
    first, second = LoopDialer(pem, None), LoopDialer(pem, None)
    async with site.serve():
        for _ in range(2):
            issue(pem, KEY)
            await dial(first)
        assert second.poll_credentials() > 0
        put(pem, b"garbage" * 20)
        await dial(first)
        with pytest.raises(unisono.ConfigError, match="not a credentials file"):
            await dial(second)
