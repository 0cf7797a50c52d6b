"""Confirmation server: an administrator of this host says that a lost host is off.

Interface:   a Unix socket; one JSON object in, one out, and the connection is closed:
             {"host": NAME} asks what a confirmation would mean, with "is_sure": true it is one.
             The answer has "text", or "error".
Invariants:  the kernel says who is connected, and only root and the daemon's own user are heard.
"""

import asyncio
import json
import os
import socket
from pathlib import Path
from typing import Any, Final

from unisono._base.errors import CommitUnknown, UsageError
from unisono._fencing.daemon.confirmation import Confirmer
from unisono._fencing.limits import FENCING_CONFIRMATION_BYTES_MAX, FENCING_CONFIRMATION_SECONDS_MAX
from unisono._linux.acceptor import Acceptor
from unisono._linux.credentials import peer_credentials
from unisono._linux.listen_socket import Listener

MODE: Final = 0o600


class ConfirmationServer:
    """Answers one after the other until it is closed."""

    def __init__(self, path: Path, confirmer: Confirmer) -> None:
        """ListenError."""
        self._confirmer = confirmer
        self._listener = Listener(f"unix:{path}")
        path.chmod(MODE)
        self._accepted: asyncio.Queue[socket.socket] = asyncio.Queue()
        self._acceptor = Acceptor(
            self._listener.socket, lambda stream, _address: self._accepted.put_nowait(stream)
        )

    def close(self) -> None:
        """Remove the socket."""
        self._acceptor.stop()
        while not self._accepted.empty():
            self._accepted.get_nowait().close()
        self._listener.close()

    async def run(self) -> None:
        """Until cancelled."""
        loop = asyncio.get_running_loop()
        while True:
            self._acceptor.start(limit=1)
            with await self._accepted.get() as stream:
                answer = await self._answer(stream)
                try:
                    async with asyncio.timeout(1):
                        await loop.sock_sendall(stream, json.dumps(answer).encode())
                except (OSError, TimeoutError):
                    continue  # who has asked is gone

    async def _answer(self, stream: socket.socket) -> dict[str, Any]:
        uid = peer_credentials(stream).uid
        try:
            async with asyncio.timeout(FENCING_CONFIRMATION_SECONDS_MAX):
                data = await asyncio.get_running_loop().sock_recv(
                    stream, FENCING_CONFIRMATION_BYTES_MAX
                )
                if uid not in (0, os.geteuid()):
                    return {"error": f"user {uid} may not confirm anything: do it as root"}
                match json.loads(data):
                    case {"host": str(host), "is_sure": True}:
                        await self._confirmer.confirm(host)
                        return {"text": f"{host} counts as off now"}
                    case {"host": str(host)}:
                        return {"text": self._confirmer.explain(host)}
        except (UsageError, CommitUnknown) as reason:
            return {"error": str(reason)}
        except TimeoutError:
            return {"error": "the hosts do not agree in time: see the log of unisono-fenced"}
        except (OSError, ValueError):
            pass
        return {"error": "unisono and unisono-fenced are of different versions"}
