"""In-process AIS daemons on real rings, and a raw client that can violate the protocol."""

import asyncio
import socket
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

from tests.engine.daemon.conftest import Ring
from unisono._base.errors import CsError
from unisono._daemon.host import SystemResolver
from unisono.ais.daemon.facilities import Facilities, Names
from unisono.ais.daemon.service import AisService
from unisono.ais.services.configuration import load
from unisono.ais.services.state import State
from unisono.ais.wire.messages import decode_message, encode_message
from unisono.ais.wire.objects import Response
from unisono.ais.wire.stream import (
    HEADER,
    Frame,
    FrameKind,
    FrameReader,
    Goodbye,
    Hello,
    decode_body,
    encode_frame,
)

SECONDS_MAX = 60
RELAY = str(Path(__file__).with_name("relay.py"))
SECRET = bytes(200)
FILE = "ais {{\n allow_insecure_ring: yes\n {}\n}}\n{}"


def request_frame(message: bytes, sequence: int) -> bytes:
    """Wrap arbitrary bytes in a REQUEST frame."""
    size = HEADER.size + len(message)
    return HEADER.pack(size, FrameKind.REQUEST, bytes(3), sequence) + message


class RawClient:
    """A client connection that bypasses the library."""

    def __init__(self, stream: socket.socket) -> None:
        stream.setblocking(False)
        self.stream = stream
        self.reader = FrameReader()
        self.frames: list[Frame] = []
        self.responses: dict[int, Response] = {}
        self.notifications: list[Any] = []
        self.goodbye: Goodbye | None = None
        self.sequence = 0

    @classmethod
    async def connect(cls, path: Path, hello: bytes | None = None) -> Self:
        """Connect and send HELLO, or the bytes in `hello` instead."""
        client = cls(socket.socket(socket.AF_UNIX))
        await asyncio.get_running_loop().sock_connect(client.stream, str(path))
        with suppress(ConnectionError):  # already rejected; the GOODBYE can still be read
            await client.send(encode_frame(FrameKind.HELLO, Hello()) if hello is None else hello)
        return client

    def close(self) -> None:
        self.stream.close()

    async def send(self, data: bytes) -> None:
        await asyncio.get_running_loop().sock_sendall(self.stream, data)

    async def read(self) -> bool:
        """Read and decode one chunk. Return False at the end of the stream."""
        try:
            data = await asyncio.get_running_loop().sock_recv(self.stream, 1 << 20)
        except ConnectionError:
            return False
        for frame in self.reader.feed(data):
            body = decode_body(frame)
            match frame.kind:
                case FrameKind.RESULT:
                    self.responses[frame.sequence] = body
                case FrameKind.NOTICE:
                    self.notifications.append(body)
                case FrameKind.GOODBYE:
                    self.goodbye = body
                case _:
                    self.frames.append(frame)
        return bool(data)

    async def until(self, condition: Callable[[], Any]) -> None:
        async with asyncio.timeout(SECONDS_MAX):
            while not condition():
                assert await self.read(), f"the connection has ended: {self.goodbye}"

    async def until_end(self) -> None:
        async with asyncio.timeout(SECONDS_MAX):
            while await self.read():
                pass

    async def begin(self, request: Any) -> int:
        """Send a request without waiting, and return its sequence number."""
        return await self.begin_raw(encode_message(request))

    async def begin_raw(self, message: bytes) -> int:
        """Send raw request bytes without waiting, and return the sequence number."""
        self.sequence += 1
        await self.send(request_frame(message, self.sequence))
        return self.sequence

    async def ask(self, request: Any) -> Any:
        """Send a request and return its result or error code."""
        sequence = await self.begin(request)
        await self.until(lambda: sequence in self.responses)
        response = self.responses.pop(sequence)
        return (
            decode_message(response.body) if response.code == CsError.OK else CsError(response.code)
        )


class Users:
    """A fake user and group database for one node."""

    def __init__(self, numbers: Mapping[str, int]) -> None:
        self.numbers = numbers

    def user(self, name: str) -> int | None:
        return self.numbers.get(name)

    group = user

    def name(self, number: int) -> str:
        return next((name for name, item in self.numbers.items() if item == number), "")


class Services:
    """The AIS daemons on the nodes of a ring."""

    def __init__(self, ring: Ring) -> None:
        self.ring = ring
        self.services: dict[int, AisService] = {}
        self.tasks: dict[int, asyncio.Task[None]] = {}
        self.clients: list[RawClient] = []
        self.processes: list[asyncio.subprocess.Process] = []
        self.lines: list[str] = []
        self.create_service: Callable[..., AisService] = AisService

    async def start(
        self,
        *nodes: int,
        keys: str = "admit: everybody",
        sections: str = "",
        users: Mapping[int, Mapping[str, int]] | None = None,
    ) -> None:
        """Start daemons on an established ring and wait until they serve requests.

        `users` gives each node's user IDs by name. Groups have the same names and IDs as users.
        """
        for node in nodes:
            self.prepare(node, keys, sections, Users(users[node]) if users else None)
        await self.until(
            lambda: all(self.services[node].status()["ais"]["serves"] for node in nodes)
        )

    def prepare(
        self, node: int, keys: str = "", sections: str = "", users: Users | None = None
    ) -> None:
        """Start one daemon without waiting for it."""
        text = FILE.format(f"instance: {self.ring.path(node)}\n {keys}", sections)
        settings, _ = load(text, "x", users or SystemResolver())
        facilities = Facilities(Names(users.name, users.name)) if users else None
        service = self.create_service(settings, [SECRET], self.path(node), self._log, facilities)
        self.services[node] = service
        self.tasks[node] = asyncio.create_task(service.serve())

    def _log(self, _level: int, subsystem: str, text: str) -> None:
        self.lines.append(f"{subsystem}: {text}")

    async def until(self, condition: Callable[[], Any]) -> None:
        async with asyncio.timeout(SECONDS_MAX):
            while not condition():
                ended = [task for task in self.tasks.values() if task.done()]
                assert not ended, (ended, self.lines)
                await asyncio.sleep(0.002)

    def path(self, node: int) -> Path:
        return self.ring.path(node) / "ais.sock"

    async def connect(self, node: int, hello: bytes | None = None) -> RawClient:
        client = await RawClient.connect(self.path(node), hello)
        self.clients.append(client)
        return client

    async def connect_as(
        self,
        node: int,
        uid: int,
        gid: int = 100,
        *,
        real: int | None = None,
        start: Sequence[str] = (),
    ) -> RawClient:
        """Connect as another user, through a `relay.py` subprocess."""
        ours, theirs = socket.socketpair()
        words = (self.path(node), uid if real is None else real, uid, gid, "")
        argv = (*start, sys.executable, "-IS", RELAY, *map(str, words))
        with theirs:
            process = await asyncio.create_subprocess_exec(*argv, stdin=theirs)
        self.processes.append(process)
        client = RawClient(ours)
        self.clients.append(client)
        await client.send(encode_frame(FrameKind.HELLO, Hello()))
        return client

    def audit(self, *words: str) -> list[str]:
        """Return the audit log lines that contain all of `words`."""
        lines = (line for line in self.lines if line.startswith("AUDIT: "))
        return [line for line in lines if all(word in line.split() for word in words)]

    async def stop(self, *nodes: int) -> None:
        tasks = [self.tasks.pop(node) for node in nodes]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def close(self) -> None:
        for client in self.clients:
            client.close()
        for process in self.processes:
            await process.wait()
        await self.stop(*self.tasks)

    async def agree(self) -> None:
        """Wait until all nodes have applied the same operations, and compare their states."""

        def orders() -> set[str]:
            return {str(service.status()["ais"]["order"]) for service in self.services.values()}

        await self.until(lambda: len(orders()) == 1)
        digests = [self.state(node).digests() for node in self.tasks]
        assert all(digest == digests[0] for digest in digests)
        assert not any(line.startswith("AIS: Internal error") for line in self.lines), self.lines

    def state(self, node: int) -> State:
        shared = self.services[node]._state
        assert shared is not None
        return shared.state
