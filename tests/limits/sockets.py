"""How to reach the limits of servers that need real sockets. Each runs on a `Host`."""

import asyncio
import os
import socket
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from errno import EACCES
from functools import cache
from itertools import count
from typing import Any
from unittest.mock import Mock

from tests.limits.checks import Host
from tests.store.server.gateway.test_floods import make_hello, make_unfinished_hello
from unisono._base import limits as base
from unisono._base.ids import Credentials, Pid
from unisono._daemon import http_server
from unisono._os.linux.endpoint import instance_endpoint
from unisono.engine.ipc import server as ipc_server
from unisono.engine.ipc import stream as ipc_stream
from unisono.engine.ipc.connection import DescriptorBudget
from unisono.engine.ipc.qb import QbServer
from unisono.engine.ipc_interface import Service
from unisono.engine.wire import stream_protocol
from unisono.engine.wire.ipc import qb
from unisono.store.server.gateway import budget, listeners

STRANGERS = range(60_000, 61_000)
"""The users who are not authorised."""
_numbers = count()


async def settle() -> None:
    """Return once nothing is left to do, since time passes only then."""
    await asyncio.sleep(1e-6)


def is_open(stream: socket.socket) -> bool:
    try:
        while stream.recv(65_536, socket.MSG_DONTWAIT):
            pass
    except BlockingIOError:
        return True
    except ConnectionError:
        pass
    return False


def count_open(streams: list[socket.socket]) -> int:
    return sum(map(is_open, streams))


def count_newest(streams: list[socket.socket]) -> int:
    """Return how many are open, and check that only the oldest have been closed."""
    states = [*map(is_open, streams)]
    assert states == sorted(states)
    return sum(states)


# -- Local clients ---------------------------------------------------------------------------------


class Daemon(ExitStack):
    """A server for local clients, with the daemon's budget and a service that ignores them."""

    def __init__(self, host: Host, kind: str = "stream") -> None:
        super().__init__()
        self.budget, self._uid = DescriptorBudget.for_process(), os.geteuid()
        self._endpoint = instance_endpoint(host.directory, f"s{next(_numbers)}")
        clients = ipc_server.Clients(self.budget)
        handler: Any = self
        self._server: ipc_server.Server[Any]
        if kind == "stream":
            self._server = ipc_stream.StreamServer(
                Service.STREAM, self._endpoint, handler, clients=clients
            )
            self._hello = stream_protocol.encode_hello()
        else:
            self._server = QbServer(Service.CPG, self._endpoint, kind, handler, clients=clients)
            self._hello = qb.encode_connect_request(base.IPC_MESSAGE_BYTES_MIN)
        for module in ipc_server, ipc_stream:
            host.patch.setattr(module, "peer_credentials", self._identify)
        self._server.start()
        self.callback(self._server.close)

    def _identify(self, _stream: socket.socket) -> Credentials:
        return Credentials(Pid(os.getpid()), self._uid, os.getegid())

    def admit(self, _service: Service, credentials: Credentials) -> int:
        return EACCES if credentials.uid in STRANGERS else 0

    def submit(self, *_: object) -> None:
        pass

    end_batch = submit

    async def connect(
        self, size: int = 1, uid: int | None = None, *, is_silent: bool = False
    ) -> list[socket.socket]:
        self._uid, streams = os.geteuid() if uid is None else uid, []
        for _ in range(size):
            stream = self._endpoint.connect(5.0)
            stream.setblocking(False)
            stream.send(b"" if is_silent else self._hello)
            await settle()
            if not is_open(stream):
                stream.close()
                continue
            streams.append(self.enter_context(stream))
        return streams


def count_descriptors() -> int:
    return len(os.listdir("/proc/self/fd"))


async def fill_descriptors(host: Host) -> None:
    """Each user takes half of what is left, until nothing is."""
    with Daemon(host) as daemon:
        assert daemon.budget.limit == base.CLIENT_DESCRIPTORS_MAX
        before, streams = count_descriptors(), []
        for uid in range(1, 21):
            streams += await daemon.connect(3_000 // uid, uid)
        assert daemon.budget.free < 4
        assert count_open(streams) == len(streams) == (base.CLIENT_DESCRIPTORS_MAX - 3) // 2
        assert count_descriptors() - before - len(streams) <= base.CLIENT_DESCRIPTORS_MAX
        streams[0].close()
        await settle()
        assert await daemon.connect(uid=21)
    host.limit_open_files(1_024)
    assert DescriptorBudget.for_process().limit == 1_024 - base.DESCRIPTORS_RESERVED


async def connect_as_one_user(host: Host, size: int, kind: str = "stream") -> int:
    """Return how many clients are admitted, and check that they hold no more than is charged."""
    with Daemon(host, kind) as daemon:
        before = count_descriptors()
        streams = await daemon.connect(size)
        charged = daemon.budget.limit - daemon.budget.free
        assert count_descriptors() - before - len(streams) <= charged <= daemon.budget.free
        assert kind != "stream" or await daemon.connect(uid=STRANGERS.stop)
        return count_open(streams)


async def connect_silently(host: Host, size: int) -> int:
    with Daemon(host) as daemon:
        others = await daemon.connect(uid=1, is_silent=True) + await daemon.connect(uid=2)
        kept = count_newest(await daemon.connect(size, 2, is_silent=True))
        assert count_open(others + await daemon.connect(uid=2)) == 3
        return kept


async def start_silent_clients(host: Host, size: int) -> Callable[[], int]:
    streams = await host.stack.enter_context(Daemon(host)).connect(size, is_silent=True)
    return lambda: count_open(streams)


async def connect_as_strangers(host: Host, size: int) -> int:
    with Daemon(host) as daemon:
        streams = []
        for number in range(size):
            streams += await daemon.connect(uid=STRANGERS[number], is_silent=True)
        assert daemon.budget.free == daemon.budget.limit
        assert await daemon.connect()
        return count_newest(streams)


# -- TLS handshakes --------------------------------------------------------------------------------


class Door(ExitStack):
    """The handshakes of a member's TLS port."""

    def __init__(self, host: Host) -> None:
        super().__init__()
        host.patch.setattr(listeners, "monotonic", asyncio.get_running_loop().time)
        self.counters = Counter[str]()
        self._listener = self.enter_context(socket.create_server(("127.0.0.1", 0)))
        self._handshakes = listeners.Handshakes(
            lambda _: _create_context(), Mock(), Mock(counters=self.counters), budget.HANDSHAKES_MAX
        )
        self.callback(self._handshakes.close)

    async def connect(self, data: bytes, source: str = "busy") -> socket.socket:
        stream = self.enter_context(socket.create_connection(self._listener.getsockname()))
        accepted, _ = self._listener.accept()
        for each in stream, accepted:
            each.setblocking(False)
        self._handshakes.accept(accepted, (source, 0))
        with suppress(ConnectionError):
            await asyncio.get_running_loop().sock_sendall(stream, data)
        await settle()
        return stream


@cache
def _create_context() -> Any:
    return listeners.create_member_context(bytes(128))


def make_part_of_a_hello(size: int) -> bytes:
    return make_unfinished_hello(size)[:size]


async def begin_handshakes(host: Host, size: int, make: Callable[[], bytes] = make_hello) -> int:
    """Return how many are kept, one of which is from a quiet address."""
    with Door(host) as door:
        quiet = await door.connect(data := make(), "quiet")
        kept = 1 + count_newest([await door.connect(data) for _ in range(size - 1)])
        assert is_open(quiet)
        assert door.counters == Counter(dropped_handshakes=size - kept)
        return kept


async def send_handshake(host: Host, data: bytes) -> None:
    with Door(host) as door:
        other, stream = await door.connect(b""), await door.connect(data)
        assert is_open(other)
        if not is_open(stream):
            raise ConnectionError(*door.counters)


async def start_handshakes(host: Host, size: int) -> Callable[[], int]:
    door, hello = host.stack.enter_context(Door(host)), make_hello()
    streams = [await door.connect(hello if each % 2 else b"") for each in range(size)]
    return lambda: count_open(streams)


# -- HTTP ------------------------------------------------------------------------------------------


@contextmanager
def _serving_http(tasks: asyncio.TaskGroup) -> Iterator[Callable[[str], Any]]:
    async def answer(request: http_server.Request) -> http_server.Response:
        await asyncio.sleep(1 if request.path == "/slow" else 0)
        return http_server.Response(b"", http_server.PLAIN_TEXT)

    async def get(path: str) -> socket.socket:
        stream = stack.enter_context(socket.create_connection(listener.getsockname()))
        stream.sendall(f"GET {path} HTTP/1.1\r\nHost: a\r\n\r\n".encode() if path else b"")
        await settle()
        return stream

    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        listener.setblocking(False)
        stack.enter_context(closing(http_server.Server(listener, answer, tasks)))
        yield get


async def open_http(_host: Host, size: int, path: str = "") -> int:
    """Return how many connections are kept. Those that ask for `path` face a flood of idle ones."""
    async with asyncio.TaskGroup() as tasks:
        with _serving_http(tasks) as get:
            streams = [await get(path) for _ in range(size)]
            for _ in range(2 * http_server.HTTP_REQUESTS_MAX if path else 0):
                await get("")
            kept = count_open(streams)
            assert (await get("/")).recv(12, socket.MSG_DONTWAIT) == b"HTTP/1.1 200"
    return kept
