"""Unix socket server behind `unisono fence confirm`.

Each connection carries one JSON request and one JSON response. {"host": NAME} asks for the
consequences of a confirmation, and adding "is_sure": true confirms. The response contains either
"text" or "error". Only root and the daemon's own user are served, based on the peer credentials.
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
    """Serves confirmation requests one at a time."""

    def __init__(self, path: Path, confirmer: Confirmer) -> None:
        """Listen on `path`; raise ListenError on failure."""
        self._confirmer = confirmer
        self._listener = Listener(f"unix:{path}")
        path.chmod(MODE)
        self._accepted: asyncio.Queue[socket.socket] = asyncio.Queue()
        self._acceptor = Acceptor(
            self._listener.socket, lambda stream, _address: self._accepted.put_nowait(stream)
        )

    def close(self) -> None:
        """Close pending connections and remove the socket."""
        self._acceptor.stop()
        while not self._accepted.empty():
            self._accepted.get_nowait().close()
        self._listener.close()

    async def run(self) -> None:
        """Serve requests until cancelled."""
        loop = asyncio.get_running_loop()
        while True:
            self._acceptor.start(limit=1)
            with await self._accepted.get() as stream:
                answer = await self._answer(stream)
                try:
                    async with asyncio.timeout(1):
                        await loop.sock_sendall(stream, json.dumps(answer).encode())
                except (OSError, TimeoutError):
                    continue  # the client has disconnected

    async def _answer(self, stream: socket.socket) -> dict[str, Any]:
        uid = peer_credentials(stream).uid
        try:
            async with asyncio.timeout(FENCING_CONFIRMATION_SECONDS_MAX):
                data = await asyncio.get_running_loop().sock_recv(
                    stream, FENCING_CONFIRMATION_BYTES_MAX
                )
                if uid not in (0, os.geteuid()):
                    return {"error": f"permission denied for user {uid}: run the command as root"}
                match json.loads(data):
                    case {"host": str(host), "is_sure": True}:
                        await self._confirmer.confirm(host)
                        return {"text": f"{host} is confirmed as off"}
                    case {"host": str(host)}:
                        return {"text": self._confirmer.explain(host)}
        except (UsageError, CommitUnknown) as reason:
            return {"error": str(reason)}
        except TimeoutError:
            return {"error": "the confirmation timed out: check the log of unisono-fenced"}
        except (OSError, ValueError):
            pass
        return {
            "error": "malformed request: check that unisono and unisono-fenced are the same version"
        }
