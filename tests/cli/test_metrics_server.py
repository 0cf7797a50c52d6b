"""In-process tests for the limits of the HTTP server and for the status cache."""

import asyncio
import math
import os
import resource
import select
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from unisono._daemon import http_server as server_module
from unisono._daemon.http_server import HTTP_REQUEST_BYTES_MAX, Server
from unisono._daemon.metrics import Measured
from unisono._daemon.scrape import serve_scrapes
from unisono._os.linux import acceptor
from unisono._os.linux.listen_socket import Listener
from unisono.cli import metrics
from unisono.cli.metrics import StatusCache
from unisono.store.metrics import measure_down, measure_status

SECONDS_MAX = 30
LOBBY_SIZE = 8
GET = b"GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n"


@pytest.fixture(autouse=True)
def long_request_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the server from closing connections just because the machine is slow."""
    monkeypatch.setattr(server_module, "HTTP_REQUEST_SECONDS_MAX", 2 * SECONDS_MAX)


async def _page(accept: str) -> tuple[bytes, str]:
    return b"page", accept or "text/plain"


@asynccontextmanager
async def _serving(
    path: Path, page: Callable[[str], Awaitable[tuple[bytes, str]]] = _page
) -> AsyncIterator[str]:
    """Serve `page` on a Unix socket and yield the socket's path."""
    listener = Listener(f"unix:{path / 'socket'}")
    try:
        async with asyncio.timeout(SECONDS_MAX), asyncio.TaskGroup() as tasks:
            server = Server(listener.socket, serve_scrapes(page), tasks)
            try:
                yield str(path / "socket")
            finally:
                server.close()
    finally:
        listener.close()


async def _exchange(path: str, request: bytes) -> bytes:
    """Send a request and return the complete response."""
    reader, writer = await asyncio.open_unix_connection(path)
    try:
        writer.write(request)
        return await reader.read()
    finally:
        writer.close()
        await writer.wait_closed()


async def test_response_is_complete_and_closes_connection(tmp_path: Path) -> None:
    async with _serving(tmp_path) as path:
        assert await _exchange(path, GET[:-2] + b"ACCEPT:  a/b \r\n\r\n") == (
            b"HTTP/1.1 200 OK\r\nContent-Type: a/b\r\nContent-Length: 4\r\nConnection: close\r\n"
            b"\r\npage"
        )


async def test_request_can_arrive_byte_by_byte(tmp_path: Path) -> None:
    async with _serving(tmp_path) as path:
        reader, writer = await asyncio.open_unix_connection(path)
        for byte in GET:
            writer.write(bytes([byte]))
            await writer.drain()
            await asyncio.sleep(0)
        assert (await reader.read()).endswith(b"page")
        writer.close()
        await writer.wait_closed()


async def test_request_size_limit_is_exact(
    tmp_path: Path,
) -> None:
    async with _serving(tmp_path) as path:
        start = b"GET /metrics HTTP/1.1\r\nHost: a\r\nX: "
        filled = start.ljust(HTTP_REQUEST_BYTES_MAX - 4, b"x")
        assert (await _exchange(path, filled + b"\r\n\r\n")).endswith(b"page")
        assert b" 431 " in await _exchange(path, filled + b"xxxxx")


async def _send_and_stall(path: str, request: bytes) -> int:
    """Send `request`, read nothing until the server hangs up, and return the bytes received."""
    loop = asyncio.get_running_loop()
    with socket.socket(socket.AF_UNIX) as stream, select.epoll() as poller:
        stream.setblocking(False)
        stream.connect(path)
        stream.send(request)
        poller.register(stream, select.EPOLLRDHUP)
        hung_up = asyncio.Event()
        loop.add_reader(poller.fileno(), hung_up.set)
        try:
            await hung_up.wait()
        finally:
            loop.remove_reader(poller.fileno())
        received = 0
        while chunk := await loop.sock_recv(stream, 1 << 20):
            received += len(chunk)
        return received


async def test_incomplete_request_times_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server_module, "HTTP_REQUEST_SECONDS_MAX", 0.001)
    async with _serving(tmp_path) as path:
        assert await _send_and_stall(path, b"GET /metr") == 0


async def test_unread_response_times_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_module, "HTTP_REQUEST_SECONDS_MAX", 0.001)
    size = 4 << 20  # more than the socket buffer holds

    async def page(_accept: str) -> tuple[bytes, str]:
        return bytes(size), "text/plain"

    async with _serving(tmp_path, page) as path:
        assert 0 < await _send_and_stall(path, GET) < size


@pytest.fixture
def small_lobby(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_module, "HTTP_REQUESTS_MAX", LOBBY_SIZE)


@pytest.mark.usefixtures("small_lobby")
@pytest.mark.parametrize("flood", [b"", b"GET /", GET])
async def test_flood_does_not_evict_a_request_that_is_being_answered(
    tmp_path: Path, flood: bytes
) -> None:
    started, finish = asyncio.Event(), asyncio.Event()

    async def page(accept: str) -> tuple[bytes, str]:
        started.set()
        if not accept:
            await finish.wait()
        return b"page", "text/plain"

    async with _serving(tmp_path, page) as path:
        slow = asyncio.create_task(_exchange(path, GET))
        await started.wait()
        pairs = []
        for _ in range(4 * LOBBY_SIZE):
            pairs.append(await asyncio.open_unix_connection(path))
            pairs[-1][1].write(flood)
        assert (await _exchange(path, GET[:-2] + b"Accept: a/b\r\n\r\n")).endswith(b"page")
        finish.set()
        assert (await slow).endswith(b"page")
        assert await pairs[2 * LOBBY_SIZE][0].read() == b""
        for _reader, writer in pairs:
            writer.close()
            await writer.wait_closed()


@pytest.mark.usefixtures("small_lobby")
async def test_oldest_connection_is_evicted_at_limit(tmp_path: Path) -> None:
    async with _serving(tmp_path) as path:
        pairs = [await asyncio.open_unix_connection(path) for _ in range(LOBBY_SIZE)]
        assert (await _exchange(path, GET)).endswith(b"page")
        assert await pairs[0][0].read() == b""
        for reader, writer in pairs[1:]:
            writer.write(GET)
            assert (await reader.read()).endswith(b"page")
        for _reader, writer in pairs:
            writer.close()
            await writer.wait_closed()


async def test_close_drops_open_connections(tmp_path: Path) -> None:
    async with _serving(tmp_path) as path:
        reader, writer = await asyncio.open_unix_connection(path)
        writer.write(b"GET")
        assert (await _exchange(path, GET)).endswith(b"page")  # ensures the first one was accepted
    assert await reader.read() == b""
    writer.close()
    await writer.wait_closed()


async def test_closed_server_stops_accepting(
    tmp_path: Path,
) -> None:
    listener = Listener(f"unix:{tmp_path / 'socket'}")
    try:
        async with asyncio.TaskGroup() as tasks:
            Server(listener.socket, serve_scrapes(_page), tasks).close()
            _reader, writer = await asyncio.open_unix_connection(tmp_path / "socket")
            for _ in range(5):
                await asyncio.sleep(0)
            listener.socket.accept()[0].close()
            writer.close()
            await writer.wait_closed()
    finally:
        listener.close()


async def test_server_resumes_accepting_after_emfile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backed_off = asyncio.Event()
    back_off = acceptor.Acceptor._back_off

    def record_back_off(self: acceptor.Acceptor, error: OSError) -> None:
        back_off(self, error)
        backed_off.set()

    monkeypatch.setattr(acceptor.Acceptor, "_back_off", record_back_off)
    monkeypatch.setattr(acceptor, "BACKOFF_SECONDS", 0.001)
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    async with _serving(tmp_path) as path:
        reader, writer = await asyncio.open_unix_connection(path)
        second = socket.socket(socket.AF_UNIX)
        resource.setrlimit(resource.RLIMIT_NOFILE, (3, limits[1]))
        try:
            second.connect(path)
            await backed_off.wait()
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        second.send(GET)
        second.setblocking(False)
        response = b""
        while chunk := await asyncio.get_running_loop().sock_recv(second, 4096):
            response += chunk
        assert response.endswith(b"page")
        second.close()
        writer.write(GET)
        assert (await reader.read()).endswith(b"page")
        writer.close()
        await writer.wait_closed()


# -- status cache ----------------------------------------------------------------------------------


async def test_cancelled_caller_does_not_cancel_shared_query(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(metrics, "QUERY_INTERVAL_SECONDS", math.inf)
    measured_up = measure_status({})

    async def measure() -> list[Measured]:
        await asyncio.sleep(0)
        return list(measured_up)

    reported: list[str] = []
    async with asyncio.TaskGroup() as tasks:
        cache = StatusCache(tasks, reported.append, measure)
        first, second = (tasks.create_task(cache.get()) for _ in range(2))
        await asyncio.sleep(0)
        first.cancel()
        measured = await second
        assert await cache.get() is measured  # served from the cache
    assert measured == measured_up
    assert reported == []


async def test_queries_are_limited_to_ten_per_second() -> None:
    queries = 0

    async def measure() -> list[Measured]:
        nonlocal queries
        queries += 1
        return []

    loop = asyncio.get_running_loop()
    start = loop.time()
    async with asyncio.TaskGroup() as tasks:
        cache = StatusCache(tasks, print, measure)
        for _ in range(60):
            await cache.get()
    assert 1 <= queries <= (loop.time() - start) * 10 + 1


async def test_expired_result_is_refreshed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metrics, "QUERY_INTERVAL_SECONDS", 0)
    reported: list[str] = []
    async with asyncio.TaskGroup() as tasks:
        cache = StatusCache(tasks, reported.append, lambda: metrics.measure_daemon(tmp_path))
        results = [await cache.get() for _ in range(3)]
    assert results == [measure_down()] * 3
    assert results[0] is not results[1]
    assert len(reported) == 1


async def test_emfile_is_reported_as_daemon_down(tmp_path: Path) -> None:
    reported: list[str] = []
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    async with asyncio.TaskGroup() as tasks:
        cache = StatusCache(tasks, reported.append, lambda: metrics.measure_daemon(tmp_path))
        resource.setrlimit(resource.RLIMIT_NOFILE, (3, limits[1]))
        try:
            assert await cache.get() == measure_down()
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    assert os.strerror(24) in reported[0]


async def test_close_cancels_pending_query() -> None:
    async def never() -> None:
        await asyncio.Event().wait()

    async with asyncio.timeout(SECONDS_MAX), asyncio.TaskGroup() as tasks:
        cache = StatusCache(tasks, print, never)
        waiting = tasks.create_task(cache.get())
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        cache.close()
    assert waiting.cancelled()
