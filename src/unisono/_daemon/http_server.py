"""A minimal HTTP/1.1 server that answers one GET request per connection. h11 parses the request.

Slow or malicious clients cannot exhaust it. A connection is limited to `HTTP_REQUEST_SECONDS_MAX`
and `HTTP_REQUEST_BYTES_MAX`, and waits in a `Lobby` until it has sent its request.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import Any, Final, NamedTuple, TypeAlias

import h11

from unisono._base.limits import KIB
from unisono._os.linux.acceptor import Acceptor, name_peer
from unisono._os.lobby import Lobby, limit_descriptors, source_of
from unisono._os.peer_guard import PeerGuard

HTTP_REQUESTS_MAX: Final = 128
"""The size of the lobby, and the number of requests that can be answered outside it."""
HTTP_REQUEST_BYTES_MAX: Final = 8 * KIB
"""Maximum size of an HTTP request line and its headers."""
HTTP_REQUEST_SECONDS_MAX: Final = 5
"""Time limit for a whole HTTP exchange. It must exceed the timeouts for metrics."""


PLAIN_TEXT: Final = "text/plain; charset=utf-8"


class HttpError(Exception):
    """An error that is sent to the client as a response with the given status code."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


class Request(NamedTuple):
    """The parts of an HTTP request that the handlers use."""

    method: str
    path: str
    accept: str = ""
    host: str = ""


class Response(NamedTuple):
    """The content of a response. `headers` are sent in addition to the standard ones."""

    body: bytes
    content_type: str
    headers: tuple[tuple[str, str], ...] = ()
    status: int = 200


Handler: TypeAlias = Callable[[Request], Awaitable[Response]]
"""A coroutine function that answers a GET request or raises HttpError."""


class Server:
    """An HTTP server that runs in the caller's task group until it is closed."""

    __slots__ = ("_acceptor", "_answering", "_handler", "_lobby", "_loop", "_tasks")

    def __init__(self, listener: socket.socket, handler: Handler, tasks: asyncio.TaskGroup) -> None:
        self._handler = handler
        self._tasks = tasks
        self._lobby: Lobby[asyncio.Task[None]] = Lobby(limit_descriptors(HTTP_REQUESTS_MAX, 1 / 32))
        self._answering: set[asyncio.Task[None]] = set()
        self._loop = asyncio.get_running_loop()
        listener.listen(socket.SOMAXCONN)  # a dropped SYN would cost a probe its whole timeout
        self._acceptor = Acceptor(listener, self._on_accept, batch_max=self._lobby.batch_max)
        self._acceptor.start()

    def close(self) -> None:
        """Stop accepting connections and cancel the open ones."""
        self._acceptor.stop()
        for task in (*self._lobby.sources, *self._answering):
            task.cancel()

    # -- connections -------------------------------------------------------------------------------

    def _on_accept(self, stream: socket.socket, address: Any) -> None:
        task = self._tasks.create_task(self._serve(stream, name_peer(stream, address)))
        task.add_done_callback(partial(self._on_done, stream))
        host = address[0] if isinstance(address, tuple) else ""
        if victim := self._lobby.enter(task, source_of(host)):
            victim.cancel()

    def _on_done(self, stream: socket.socket, task: asyncio.Task[None]) -> None:
        self._lobby.leave(task)
        self._answering.discard(task)
        stream.close()

    def _protect(self) -> None:
        """Take the current request out of the lobby, or else leave it to be answered there.

        Anybody can send requests. Refusing those beyond the limit would let a flood fail a probe.
        """
        task = asyncio.current_task()
        if task is not None and len(self._answering) < self._lobby.count_max:
            self._lobby.leave(task)
            self._answering.add(task)

    async def _serve(self, stream: socket.socket, peer: object) -> None:
        with PeerGuard(peer), suppress(OSError):  # the client disconnected or was too slow
            async with asyncio.timeout(HTTP_REQUEST_SECONDS_MAX):
                response = await self._build_response(stream)
                await self._loop.sock_sendall(stream, response)

    # -- requests ----------------------------------------------------------------------------------

    async def _build_response(self, stream: socket.socket) -> bytes:
        try:
            request = await self._read_request(stream)
            self._protect()
            response = await self._handler(request)
        except HttpError as error:
            return _encode(error.status, Response(f"{error}\n".encode(), PLAIN_TEXT))
        return _encode(response.status, response)

    async def _read_request(self, stream: socket.socket) -> Request:
        """Read the request line and headers.

        Raises:
            HttpError: Unless they form a valid GET request within the size limit.
            ConnectionError: If the client disconnects first.
        """
        parser = h11.Connection(h11.SERVER, max_incomplete_event_size=HTTP_REQUEST_BYTES_MAX)
        try:
            while not isinstance(request := parser.next_event(), h11.Request):
                if not (chunk := await self._loop.sock_recv(stream, HTTP_REQUEST_BYTES_MAX)):
                    raise ConnectionResetError
                parser.receive_data(chunk)
        except h11.RemoteProtocolError as error:
            raise HttpError(error.error_status_hint, f"invalid request: {error}") from None
        except ValueError:  # h11 0.14 passes a Content-Length of any size to `int`
            raise HttpError(400, "invalid request: bad Content-Length") from None
        if request.method != b"GET":
            raise HttpError(405, "method not allowed: only GET is supported")
        headers = {name: value.decode("latin-1") for name, value in request.headers}
        path = request.target.decode("ascii").partition("?")[0]
        return Request("GET", path, headers.get(b"accept", ""), headers.get(b"host", ""))


def _encode(status: int, response: Response) -> bytes:
    headers = [
        ("Content-Type", response.content_type),
        ("Content-Length", str(len(response.body))),
        ("Connection", "close"),
        *response.headers,
    ]
    if status == 405:
        headers.append(("Allow", "GET"))
    lines = [
        f"HTTP/1.1 {status} {HTTPStatus(status).phrase}",
        *(f"{name}: {text}" for name, text in headers),
    ]
    return "\r\n".join((*lines, "", "")).encode("latin-1") + response.body
