"""The control socket's permissions, limits and handling of bad clients, and downloads."""

import asyncio
import json
import os
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest

import unisono
from unisono import ClusterError, UsageError
from unisono._base.control import REQUEST_BYTES_MAX, make_header
from unisono._base.errors import WireError
from unisono._base.version import VERSION
from unisono._os.linux import control_server
from unisono._os.linux.control_client import ControlError, NotRunning, read_response, send_request
from unisono._os.linux.control_server import CONNECTIONS_MAX, OWNER, ControlServer
from unisono._os.linux.endpoint import shorten_path
from unisono.ais.daemon.admin_socket import serve_admin_socket
from unisono.replication.admin import (
    DOWNLOADS_MAX,
    PART_BYTES,
    SOCKET_NAME,
    Downloads,
    admin_endpoint,
    parse_request,
)
from unisono.store.embedded.server import Server
from unisono.store.server.gateway import local
from unisono.store.wire.addresses import OWNER_SOCKET

ECHO = json.dumps({**make_header(), "command": "echo", "text": "x"}).encode()


async def echo(request: dict[str, Any], _peer: object) -> dict[str, Any] | None:
    if request.get("command") == "refuse":
        raise UsageError("refused")
    return {"text": request["text"]} if request.get("command") == "echo" else None


def serve(data_dir: Path, execute: Any = echo) -> "closing[ControlServer]":
    server = ControlServer(admin_endpoint(data_dir), OWNER, execute=execute)
    server.start()
    return closing(server)


async def ask(data_dir: Path, **fields: object) -> object:
    request = {"command": "echo", "text": "x", **fields}
    return (await asyncio.to_thread(send_request, admin_endpoint(data_dir), 60, **request))["text"]


def connect(data_dir: Path) -> socket.socket:
    stream = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    with shorten_path(data_dir / SOCKET_NAME) as path:
        stream.connect(str(path))
    return stream


async def test_socket_is_private_and_works_at_a_long_path(tmp_path: Path) -> None:
    data_dir = tmp_path / ("d" * 200)
    data_dir.mkdir()
    with socket.socket(socket.AF_UNIX) as stale, shorten_path(data_dir / SOCKET_NAME) as path:
        stale.bind(str(path))
    with pytest.raises(NotRunning):
        await ask(data_dir)
    with closing(ControlServer(admin_endpoint(data_dir), OWNER, execute=echo)) as server:
        await asyncio.to_thread(server.listen)
        server.start()
        assert (data_dir / SOCKET_NAME).stat().st_mode & 0o777 == 0o600
        assert await ask(data_dir) == "x"
        with pytest.raises(ControlError, match=r"^refused$"):
            await ask(data_dir, command="refuse")
    assert not (data_dir / SOCKET_NAME).exists()


async def test_other_users_are_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    other = SimpleNamespace(uid=os.geteuid() + 1)
    monkeypatch.setattr(control_server, "peer_credentials", lambda _: other)
    with serve(tmp_path) as server, pytest.raises(ControlError, match="permission denied for user"):
        await ask(tmp_path)
    assert server.counters == {"rejected_peers": 1}


async def test_malformed_requests_are_counted_and_dropped(tmp_path: Path) -> None:
    requests = [
        b"\xff",
        b"[" * 5_000,
        b"{}",
        b"{" * REQUEST_BYTES_MAX,
        json.dumps(make_header()).encode(),
    ]
    loop = asyncio.get_running_loop()
    with serve(tmp_path) as server:
        for data in requests:
            with connect(tmp_path) as stream:
                await loop.sock_sendall(stream, data)
                assert b"malformed request" in await loop.sock_recv(stream, 1_000)
        assert await ask(tmp_path) == "x"
    assert server.counters == {"malformed_requests": len(requests)}


@pytest.mark.parametrize("fields", [["status", [], "\ud800"], ["download", ["\ud800", 0], None]])
def test_lone_surrogate_in_place_of_another_type_is_an_invalid_request(fields: list[Any]) -> None:
    """JSON can carry one, and msgspec reports it with an error of another class."""
    with pytest.raises(UsageError, match="invalid administrative request"):
        parse_request(fields)


async def test_idle_clients_are_limited_and_dropped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(control_server, "TRANSFER_SECONDS_MAX", 0.05)
    loop = asyncio.get_running_loop()
    with serve(tmp_path) as server, ExitStack() as stack:
        *_, last = [stack.enter_context(connect(tmp_path)) for _ in range(CONNECTIONS_MAX + 1)]
        await loop.sock_sendall(last, ECHO)
        assert await loop.sock_recv(last, 100)
        assert server.counters["lost_connections"] > 0


async def test_request_is_cancelled_when_the_client_hangs_up(tmp_path: Path) -> None:
    started, cancelled = asyncio.Event(), asyncio.Event()

    async def hang(*_: object) -> None:
        started.set()
        try:
            await asyncio.Future()
        finally:
            cancelled.set()

    with serve(tmp_path, hang):
        with connect(tmp_path) as stream:
            await asyncio.get_running_loop().sock_sendall(stream, ECHO)
            await started.wait()
        await cancelled.wait()


async def test_oversized_response_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(control_server, "RESPONSE_BYTES_MAX", 200)
    with serve(tmp_path), pytest.raises(ControlError, match="too large"):
        await ask(tmp_path, text="x" * 200)


async def test_unusable_socket_is_only_logged(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / SOCKET_NAME).mkdir()
    unused: Any = None
    async with serve_admin_socket(tmp_path, unused):
        assert "Cannot listen" in caplog.text


async def test_member_runs_without_its_owners_socket(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / OWNER_SOCKET).touch()
    async with unisono.embedded("shop", data_dir=tmp_path) as cluster:
        await cluster.ready()
        assert "Cannot listen" in caplog.text


@pytest.mark.parametrize("name", [SOCKET_NAME, OWNER_SOCKET])
async def test_socket_is_closed_if_its_removal_is_cancelled(tmp_path: Path, name: str) -> None:
    """A replica that fails cancels the task that is closing it, here while all threads are busy."""
    loop, is_free = asyncio.get_running_loop(), threading.Event()
    loop.set_default_executor(ThreadPoolExecutor(1))
    (directory := tmp_path / "other").mkdir()

    async def serve_briefly(member: Any) -> None:
        is_store = name == OWNER_SOCKET
        async with local.serve_owner(member) if is_store else serve_admin_socket(directory, member):
            assert (directory / name).exists()
            loop.run_in_executor(None, is_free.wait)
            loop.call_soon(task.cancel)

    async with Server("shop", data_dir=tmp_path / "data") as server:
        settings = server.member.settings._replace(data_dir=directory)
        with patch.object(server.member, "settings", settings):
            task = asyncio.create_task(serve_briefly(server.member))
            await asyncio.wait([task])
        is_free.set()
    await asyncio.to_thread(bool)  # the thread has finished its earlier jobs
    assert task.cancelled() and not (directory / name).exists()


async def test_owners_socket_is_private(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path, other = tmp_path / OWNER_SOCKET, SimpleNamespace(uid=os.geteuid() + 1, gid=1, pid=1)
    async with unisono.embedded("shop", data_dir=tmp_path):
        assert path.stat().st_mode & 0o777 == 0o600
        async with unisono.connect(f"unix:{path}") as cluster:
            await cluster.admin.set_quota(2**21)
        monkeypatch.setattr(local, "peer_credentials", lambda _: other)
        with pytest.raises(unisono.PermissionDenied, match="may not use this member"):
            async with unisono.connect(f"unix:{path}"):
                pass
    assert not path.exists()


async def test_request_of_another_release_is_refused_with_both_releases(tmp_path: Path) -> None:
    requests: list[dict[str, object]] = [{"levels": [7, 8]}, {"command": "new"}]
    with serve(tmp_path):
        for fields in requests:
            with pytest.raises(ControlError, match=rf"\(release {VERSION}\).*release 9\.0"):
                await ask(tmp_path, release="9.0", **fields)


def test_response_is_checked_for_its_version() -> None:
    def read(response: object) -> object:
        ours, theirs = socket.socketpair()
        with ours:
            with theirs:
                theirs.sendall(json.dumps(response).encode())
            return read_response(ours, "unisonod", 60)

    with pytest.raises(WireError, match="states no version"):
        read({"a": 1})
    assert read({"a": 1, "control": make_header()}) == {"a": 1}
    with pytest.raises(ClusterError, match=r"unisonod \(release 9\.0\)"):
        read({"control": {"release": "9.0", "levels": [8, 9]}})


async def test_download_can_be_repeated_but_never_ends_early() -> None:
    def produce() -> Iterator[bytes]:
        yield bytes(PART_BYTES + 1)
        raise UsageError("broken")

    downloads = Downloads()
    evicted, *_, ticket = [downloads.open(produce()) for _ in range(DOWNLOADS_MAX + 1)]
    assert downloads.read(ticket, 0) == downloads.read(ticket, 0) == bytes(PART_BYTES)
    for reason in ("broken", "interrupted"):
        with pytest.raises(UsageError, match=reason):
            downloads.read(ticket, 1)
    with pytest.raises(UsageError, match="interrupted"):
        downloads.read(evicted, 0)
