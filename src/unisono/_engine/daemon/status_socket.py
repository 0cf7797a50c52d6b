"""A socket on which the daemon reports its status even while it serves no other request.

The stream service waits during a membership change, which is exactly when `unisono doctor` is
needed. Each permitted client receives one JSON object and is then disconnected; any other client is
disconnected immediately.
"""

import asyncio
import json
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from unisono._base.errors import ConfigError
from unisono._base.ipc_interface import Credentials
from unisono._linux.acceptor import Acceptor
from unisono._linux.credentials import peer_credentials
from unisono._linux.qb.endpoint import Endpoint

if TYPE_CHECKING:
    from unisono._base.status import Status

CLIENTS_MAX: Final = 4
SEND_TIMEOUT_SECONDS: Final = 5.0


class StatusSocket:
    """A server that sends `get_status()` to each client for which `is_allowed` returns True."""

    def __init__(
        self,
        endpoint: Endpoint,
        get_status: "Callable[[], Status]",
        is_allowed: Callable[[Credentials], bool],
    ) -> None:
        self._endpoint = endpoint
        self._get_status = get_status
        self._is_allowed = is_allowed
        self._listener: tuple[socket.socket, Acceptor] | None = None
        self._sends: set[asyncio.Task[None]] = set()

    def start(self) -> None:
        """Start listening. Raises ConfigError if the address cannot be bound."""
        try:
            listener = self._endpoint.listen()
        except OSError as error:
            raise ConfigError(f"cannot listen for clients: {error.strerror or error}") from error
        acceptor = Acceptor(listener, self._on_accept, batch_max=1)
        self._listener = listener, acceptor
        acceptor.start()

    def close(self) -> None:
        """Stop listening and disconnect the clients. This is idempotent."""
        if self._listener is not None:
            (listener, acceptor), self._listener = self._listener, None
            acceptor.stop()
            listener.close()
            self._endpoint.unlink()
        for task in self._sends:
            task.cancel()

    def _on_accept(self, stream: socket.socket, _address: object) -> None:
        if len(self._sends) >= CLIENTS_MAX or not self._is_allowed(peer_credentials(stream)):
            stream.close()
            return
        task = asyncio.get_running_loop().create_task(self._send(stream))
        self._sends.add(task)
        task.add_done_callback(self._sends.discard)
        task.add_done_callback(lambda _: stream.close())

    async def _send(self, stream: socket.socket) -> None:
        body = json.dumps(self._get_status(), separators=(",", ":")).encode()
        with suppress(OSError):  # includes TimeoutError
            async with asyncio.timeout(SEND_TIMEOUT_SECONDS):
                await asyncio.get_running_loop().sock_sendall(stream, body)
