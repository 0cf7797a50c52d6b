"""Status server: numbers of the daemon for everybody on this host, for `unisono metrics`.

Interface:   a Unix socket; whoever connects gets one JSON object, and the connection is closed.
Invariants:  nothing is read and nobody is waited for; what is told names no machine and no agent.
"""

import asyncio
import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from unisono._linux.listen_socket import Listener

MODE: Final = 0o666
CONNECTIONS_MAX: Final = 16
"""Answered before others get their turn."""
PAUSE_SECONDS: Final = 1.0
"""After a connection that could not be accepted, because no descriptor was free."""


class StatusServer:
    """Answers until it is closed."""

    def __init__(self, path: Path, status: Callable[[], dict[str, Any]]) -> None:
        """NotListening."""
        self._status = status
        self._listener = Listener(f"unix:{path}")
        path.chmod(MODE)
        self._loop = asyncio.get_running_loop()
        self._pause: asyncio.TimerHandle | None = None
        self._listen()

    def close(self) -> None:
        """Remove the socket."""
        if self._pause is not None:
            self._pause.cancel()
        self._loop.remove_reader(self._listener.socket)
        self._listener.close()

    def _listen(self) -> None:
        self._loop.add_reader(self._listener.socket, self._on_readable)

    def _on_readable(self) -> None:
        for _ in range(CONNECTIONS_MAX):
            try:
                stream, _ = self._listener.socket.accept()
            except (BlockingIOError, ConnectionError):  # nobody is left
                return
            except OSError:  # it would be said again at once
                self._loop.remove_reader(self._listener.socket)
                self._pause = self._loop.call_later(PAUSE_SECONDS, self._listen)
                return
            with stream, suppress(OSError):  # who has not waited
                stream.setblocking(False)
                stream.send(json.dumps(self._status()).encode())
