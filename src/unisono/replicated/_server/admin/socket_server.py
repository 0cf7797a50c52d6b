"""The member's end of the admin socket. Only the member's own user and root may use it."""

import asyncio
import logging
import os
import socket
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, TypeAlias

from msgspec import DecodeError, msgpack

from unisono._base.errors import UnisonoError, WireError
from unisono._base.levels import clean_release, common, describe_mismatch
from unisono._base.version import VERSION
from unisono._linux.acceptor import Acceptor
from unisono._linux.credentials import peer_credentials
from unisono._os import forks
from unisono.replicated._server.admin.socket_protocol import (
    LENGTH_BYTES,
    REQUEST_BYTES_MAX,
    RESPONSE_BYTES_MAX,
    SOCKET_NAME,
    VERSIONS,
    Request,
    Response,
    Sender,
    create_decoder,
    encode_frame,
    socket_address,
)

LOG: Final = logging.getLogger("unisono")
CONNECTIONS_MAX: Final = 8
"""The number of connections that are served at a time. Others wait in the kernel's backlog."""
TRANSFER_SECONDS_MAX: Final = 10.0
"""How long a client may take to send its request, and to read the response."""

Handler: TypeAlias = Callable[[Request], Awaitable[object]]


class AdminServer:
    """Serves the admin socket of a data directory, which the caller must have locked."""

    def __init__(self, data_dir: Path, handle: Handler) -> None:
        self.counters: Counter[str] = Counter()
        self._data_dir = data_dir.absolute()
        self._handle = handle
        self._connections: dict[asyncio.Task[None], socket.socket] = {}
        self._listener: socket.socket
        self._acceptor: Acceptor
        self._is_serving = False

    @asynccontextmanager
    async def run(self) -> AsyncGenerator[None, None]:
        """Serve for the duration of the block. A socket that cannot be created is only logged."""
        path = self._data_dir / SOCKET_NAME
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.setblocking(False)
        self._acceptor = Acceptor(self._listener, self._on_accept)
        forks.watch(self)
        with self._listener:
            try:
                await asyncio.to_thread(self._listen)
            except OSError as error:
                LOG.warning(
                    "Cannot listen on %s, so `unisono store` will not reach this member: %s",
                    path,
                    error.strerror,
                )
            else:
                self._is_serving = True
                self._acceptor.start(CONNECTIONS_MAX)
            try:
                yield
            finally:
                if self._is_serving:
                    await self._stop()
                    with suppress(OSError):
                        await asyncio.to_thread(path.unlink)

    def disown(self) -> None:
        """Close the sockets in a forked child, so that it does not pass for a running member."""
        self._is_serving = False
        for stream in (self._listener, *self._connections.values()):
            stream.close()

    def _listen(self) -> None:
        with socket_address(self._data_dir) as address:
            Path(address).unlink(missing_ok=True)  # left by a member that was killed
            self._listener.bind(address)
            Path(address).chmod(0o600)
        self._listener.listen(CONNECTIONS_MAX)

    async def _stop(self) -> None:
        self._is_serving = False
        self._acceptor.stop()
        for task in self._connections:
            task.cancel()
        if self._connections:
            await asyncio.wait([*self._connections])

    def _on_accept(self, stream: socket.socket, _address: object) -> None:
        task = asyncio.create_task(self._serve(stream))
        self._connections[task] = stream
        task.add_done_callback(self._on_served)

    def _on_served(self, task: asyncio.Task[None]) -> None:
        self._connections.pop(task).close()
        if self._is_serving:
            self._acceptor.start(CONNECTIONS_MAX - len(self._connections))
        if not task.cancelled() and task.exception() is not None:
            LOG.error("Failed to serve an admin request", exc_info=task.exception())

    async def _serve(self, stream: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        try:
            if peer_credentials(stream).uid not in {0, os.geteuid()}:
                self.counters["rejected_peers"] += 1
                return
            async with asyncio.timeout(TRANSFER_SECONDS_MAX):
                body = await _receive_request(stream)
            if mismatch := _find_mismatch(body):
                frame = encode_frame(Response(error=mismatch))
            else:
                frame = await self._respond(msgpack.decode(body, type=Request), stream)
            async with asyncio.timeout(TRANSFER_SECONDS_MAX):
                await loop.sock_sendall(stream, frame)
        except (WireError, DecodeError, UnicodeError, RecursionError):
            self.counters["malformed_requests"] += 1
        except OSError:
            self.counters["lost_connections"] += 1

    async def _respond(self, request: Request, stream: socket.socket) -> bytes:
        """Return the response frame. The request is cancelled if the client hangs up."""
        loop, task = asyncio.get_running_loop(), asyncio.current_task()
        assert task is not None
        loop.add_reader(stream, partial(_abandon, task, stream))
        try:
            frame = encode_frame(Response(await self._handle(request)))
        except UnisonoError as error:
            return encode_frame(Response(error=str(error)))
        finally:
            loop.remove_reader(stream)
        if len(frame) > RESPONSE_BYTES_MAX:
            problem = f"response too large: {len(frame)} bytes (maximum {RESPONSE_BYTES_MAX})"
            return encode_frame(Response(error=f"{problem}; use --offline to read the files"))
        return frame


def _abandon(task: asyncio.Task[object], stream: socket.socket) -> None:
    asyncio.get_running_loop().remove_reader(stream)
    task.cancel()


async def _receive_request(stream: socket.socket) -> memoryview:
    decoder = create_decoder(REQUEST_BYTES_MAX)
    while (frame := decoder.next()) is None:
        data = await asyncio.get_running_loop().sock_recv(stream, REQUEST_BYTES_MAX)
        if not data:
            raise ConnectionResetError
        decoder.feed(data)
    return frame[LENGTH_BYTES:]


def _find_mismatch(body: memoryview) -> str:
    """Return why a request of another release cannot be served, worded for its sender."""
    sender = msgpack.decode(body, type=Sender)
    release = clean_release(sender.release)
    if common((sender.versions, VERSIONS)) is None:
        return describe_mismatch(
            "admin protocol",
            "the member",
            theirs=VERSIONS,
            ours=sender.versions,
            their_release=VERSION,
            our_release=release,
        )
    try:
        msgpack.decode(body, type=Request)
    except DecodeError:
        if release != VERSION:
            return (
                f"version mismatch: the member (release {VERSION}) does not know this request of "
                f"release {release}. Restart the member with that release"
            )
    return ""
