"""Members whose socket or directory disappears, and clients whose name server does."""

import asyncio
import socket
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.store.server.gateway.test_authentication import HOST, Site, visit
from unisono._base.errors import ConfigError, StorageError
from unisono.replication import store
from unisono.store.server.gateway import listeners


@pytest.fixture(autouse=True)
def _poll_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listeners, "SOCKET_POLL_SECONDS", 0.01)
    monkeypatch.setattr(store, "FILE_CHECK_SECONDS", 0.01)


async def until(condition: Callable[[], object]) -> None:
    while not condition():
        await asyncio.sleep(0.01)


async def test_socket_returns_with_its_directory(tmp_path: Path) -> None:
    (run := tmp_path / "run").mkdir(0o711)
    url, mode = f"unix:{run}/m.sock", run.stat().st_mode
    async with (
        unisono.embedded("shop", data_dir=tmp_path / "data", timeout=100) as member,
        member.admin.serve(url),
        unisono.connect(url, timeout=100, lease=100) as old,
        old.lock("job"),
    ):
        run.rename(tmp_path / "old")
        async with unisono.connect(url, timeout=100) as new:
            assert len(await new.admin.locks()) == 1
        assert run.stat().st_mode == mode


async def test_member_stops_and_keeps_its_successor_waiting_for_the_holders(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    url = f"unix:{tmp_path}/m.sock"
    async with (
        unisono.embedded("shop", data_dir=tmp_path / "data", timeout=100) as member,
        AsyncExitStack() as serving,
    ):
        running = (await serving.enter_async_context(member.admin.serve(url))).member
        async with unisono.connect(url, timeout=100, lease=200) as client:
            held = await client.lock("job").acquire()
            (tmp_path / "data").rename(tmp_path / "moved")
            (tmp_path / "data").mkdir(0o755)
            await until(lambda: running.has_ended)
            assert isinstance(running.error, StorageError)
            stopping = asyncio.create_task(serving.aclose())
            await until(lambda: "for the leases of lock holders" in caplog.text)
            assert stopping.cancel()
            await asyncio.wait([stopping])
            held.release()
    assert not [*(tmp_path / "data").iterdir()]


async def test_member_stops_if_its_socket_cannot_be_restored(tmp_path: Path) -> None:
    path = tmp_path / "m.sock"
    async with (
        unisono.embedded("shop", data_dir=tmp_path / "data", timeout=100) as member,
        member.admin.serve(f"unix:{path}") as gateway,
    ):
        path.unlink()
        path.mkdir()
        await until(lambda: gateway.member.has_ended)
        assert isinstance(gateway.member.error, ConfigError)


@pytest.mark.long
async def test_client_fails_over_while_names_do_not_resolve(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = await asyncio.to_thread(Site, tmp_path)
    resolve, known = socket.getaddrinfo, {"one.test", "two.test"}

    def answer_once(host: str, *rest: Any, **options: Any) -> list[Any]:
        if host != HOST and host not in known:
            raise socket.gaierror(socket.EAI_AGAIN, "no answer")
        known.discard(host)
        return resolve(HOST, *rest, **options)

    monkeypatch.setattr(socket, "getaddrinfo", answer_once)
    url = f"tls://one.test:{site.port},two.test:{site.port}"
    async with AsyncExitStack() as stack:
        async with site.serve():
            client = unisono.connect(url, credentials=site.pem, timeout=100)
            await stack.enter_async_context(client)
            await until(lambda: not known)
        async with site.serve():
            await visit(client)
            await stack.aclose()
