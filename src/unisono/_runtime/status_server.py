"""Status server: numbers of the daemon for everybody on this host, for `unisono metrics`.

Interface:   a Unix socket; whoever connects gets one JSON object, and the connection is closed.
Invariants:  nothing is read and nobody is waited for; what is told names no machine and no agent.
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
    """Answers until it is closed."""

    def __init__(self, path: Path, status: Callable[[], dict[str, Any]]) -> None:
        """ListenError."""
        self._status = status
        self._listener = Listener(f"unix:{path}")
        path.chmod(MODE)
        self._acceptor = Acceptor(self._listener.socket, self._on_accept)
        self._acceptor.start()

    def close(self) -> None:
        """Remove the socket."""
        self._acceptor.stop()
        self._listener.close()

    def _on_accept(self, stream: socket.socket, _address: object) -> None:
        with stream, suppress(OSError):  # the client may already have disconnected
            stream.send(json.dumps(self._status()).encode())
