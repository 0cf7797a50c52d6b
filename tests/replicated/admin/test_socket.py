"""The admin socket's permissions, limits and handling of bad clients."""

import asyncio
import os
import socket
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest

from unisono import UsageError
from unisono._base.levels import Levels
from unisono._base.version import VERSION
from unisono.replicated._server.admin import socket_server
from unisono.replicated._server.admin.socket_client import NotRunning, RequestFailed, send_request
from unisono.replicated._server.admin.socket_protocol import (
    SOCKET_NAME,
    Flush,
    Request,
    ShowObject,
    encode_frame,
    socket_address,
)
from unisono.replicated._server.admin.socket_server import CONNECTIONS_MAX, AdminServer


async def echo(request: Request) -> str:
    if not isinstance(request, ShowObject):
        raise UsageError("refused")
    return request.name


async def ask(data_dir: Path, name: str = "x") -> str:
    return await asyncio.to_thread(send_request, data_dir, ShowObject(60, name), str)


def connect(data_dir: Path) -> socket.socket:
    stream = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    with socket_address(data_dir) as address:
        stream.connect(address)
    return stream


async def test_socket_is_private_and_works_at_a_long_path(tmp_path: Path) -> None:
    data_dir = tmp_path / ("d" * 200)
    data_dir.mkdir()
    with socket.socket(socket.AF_UNIX) as stale, socket_address(data_dir) as address:
        stale.bind(address)
    with pytest.raises(NotRunning):
        await ask(data_dir)
    async with AdminServer(data_dir, echo).run():
        assert (data_dir / SOCKET_NAME).stat().st_mode & 0o777 == 0o600
        assert await ask(data_dir) == "x"
        with pytest.raises(RequestFailed, match=r"^refused$"):
            await asyncio.to_thread(send_request, data_dir, Flush(60), bool)
    assert not (data_dir / SOCKET_NAME).exists()


async def test_other_users_are_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    other = SimpleNamespace(uid=os.geteuid() + 1)
    monkeypatch.setattr(socket_server, "peer_credentials", lambda _: other)
    server = AdminServer(tmp_path, echo)
    async with server.run():
        with pytest.raises(RequestFailed, match="another user"):
            await ask(tmp_path)
    assert server.counters == {"rejected_peers": 1}


async def test_malformed_requests_are_counted_and_dropped(tmp_path: Path) -> None:
    requests = [b"\xff\xff\xff\xff", b"\0\0\0\0", b"\1\0\0\0\xc1", encode_frame(Flush(-1))]
    server, loop = AdminServer(tmp_path, echo), asyncio.get_running_loop()
    async with server.run():
        for data in requests:
            with connect(tmp_path) as stream:
                await loop.sock_sendall(stream, data)
                assert await loop.sock_recv(stream, 1) == b""
        assert await ask(tmp_path) == "x"
    assert server.counters == {"malformed_requests": len(requests)}


async def test_idle_clients_are_limited_and_dropped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(socket_server, "TRANSFER_SECONDS_MAX", 0.05)
    server, loop = AdminServer(tmp_path, echo), asyncio.get_running_loop()
    async with server.run():
        with ExitStack() as stack:
            *_, last = [stack.enter_context(connect(tmp_path)) for _ in range(CONNECTIONS_MAX + 1)]
            await loop.sock_sendall(last, encode_frame(ShowObject(60, "x")))
            assert await loop.sock_recv(last, 100)
            assert server.counters["lost_connections"] > 0


async def test_request_is_cancelled_when_the_client_hangs_up(tmp_path: Path) -> None:
    started, cancelled = asyncio.Event(), asyncio.Event()

    async def hang(_: Request) -> None:
        started.set()
        try:
            await asyncio.Future()
        finally:
            cancelled.set()

    async with AdminServer(tmp_path, hang).run():
        with connect(tmp_path) as stream:
            await asyncio.get_running_loop().sock_sendall(stream, encode_frame(Flush(60)))
            await started.wait()
        await cancelled.wait()


async def test_oversized_response_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(socket_server, "RESPONSE_BYTES_MAX", 100)
    async with AdminServer(tmp_path, echo).run():
        with pytest.raises(RequestFailed, match="--offline"):
            await ask(tmp_path, "x" * 100)


async def test_unusable_socket_is_only_logged(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / SOCKET_NAME).mkdir()
    async with AdminServer(tmp_path, echo).run():
        assert "Cannot listen" in caplog.text


async def test_request_of_another_release_is_refused_with_both_releases(tmp_path: Path) -> None:
    class NewRequest(Flush, frozen=True, tag="NewRequest"):
        pass

    requests = Flush(60, versions=Levels(7, 8), release="9.0"), NewRequest(60, release="9.0")
    async with AdminServer(tmp_path, echo).run():
        for request in requests:
            with pytest.raises(RequestFailed, match=rf"member \(release {VERSION}\).*release 9\.0"):
                await asyncio.to_thread(send_request, tmp_path, request, bool)
