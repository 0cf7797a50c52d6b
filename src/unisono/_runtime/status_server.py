"""A world-readable Unix socket that serves daemon statistics to `unisono metrics`.

Each client receives one JSON object and is then disconnected. The server never reads from a client
or waits for one. Since any local user can connect, the status must not name VMs or fence agents.
"""

import json
import socket
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from unisono._linux.acceptor import Acceptor
from unisono._linux.listen_socket import Listener

MODE: Final = 0o666


class StatusServer:
    """A server that sends the result of `status()` to each client as JSON."""

    def __init__(self, path: Path, status: Callable[[], dict[str, Any]]) -> None:
        """Listen on `path`. Raises ListenError on failure."""
        self._status = status
        self._listener = Listener(f"unix:{path}")
        path.chmod(MODE)
        self._acceptor = Acceptor(self._listener.socket, self._on_accept)
        self._acceptor.start()

    def close(self) -> None:
        """Stop accepting connections and remove the socket."""
        self._acceptor.stop()
        self._listener.close()

    def _on_accept(self, stream: socket.socket, _address: object) -> None:
        with stream, suppress(OSError):  # the client may already have disconnected
            stream.send(json.dumps(self._status()).encode())
