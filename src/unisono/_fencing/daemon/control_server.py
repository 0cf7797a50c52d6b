"""Unix socket server behind the libvirt hook and `unisono fence confirm`, `retire` and `hook`.

Each connection carries one JSON request, which names its "command" and the client's "release" and
"levels", and one JSON response, which contains "error" if the command failed. Only root and the
daemon's own user are served, based on the peer credentials.
"""

import asyncio
import json
import os
import socket
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from unisono._base.errors import CommitUnknown, UsageError
from unisono._base.levels import Levels, common, describe_mismatch
from unisono._fencing.core.versions import CONTROL_LEVELS
from unisono._fencing.daemon.confirmation import Confirmer
from unisono._fencing.daemon.hook_service import HookService
from unisono._fencing.limits import (
    FENCING_CONTROL_BYTES_MAX,
    FENCING_CONTROL_CLIENTS_MAX,
    FENCING_CONTROL_SECONDS_MAX,
)
from unisono._linux.acceptor import Acceptor
from unisono._linux.credentials import peer_credentials
from unisono._linux.listen_socket import Listener

MODE: Final = 0o600
MALFORMED: Final = "malformed request"
REMEDY: Final = "Restart unisono-fenced, and install the hook again if this host has one"


class ControlServer:
    """Serves a bounded number of requests concurrently."""

    def __init__(self, path: Path, confirmer: Confirmer, hook: HookService) -> None:
        """Listen on `path`; raise ListenError on failure."""
        self._confirmer = confirmer
        self._hook = hook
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
        slots = asyncio.Semaphore(FENCING_CONTROL_CLIENTS_MAX)
        async with asyncio.TaskGroup() as tasks:
            while True:
                await slots.acquire()
                self._acceptor.start(limit=1)
                task = tasks.create_task(self._serve(await self._accepted.get()))
                task.add_done_callback(lambda _: slots.release())

    async def _serve(self, stream: socket.socket) -> None:
        with stream, suppress(OSError):  # the client has disconnected
            answer = json.dumps(await self._answer(stream)).encode()
            async with asyncio.timeout(1):
                await asyncio.get_running_loop().sock_sendall(stream, answer)

    async def _answer(self, stream: socket.socket) -> dict[str, Any]:
        uid = peer_credentials(stream).uid
        try:
            async with asyncio.timeout(FENCING_CONTROL_SECONDS_MAX):
                data = await asyncio.get_running_loop().sock_recv(stream, FENCING_CONTROL_BYTES_MAX)
                if uid not in (0, os.geteuid()):
                    return {"error": f"permission denied for user {uid}: run the command as root"}
                return await self._execute(json.loads(data))
        except (UsageError, CommitUnknown) as reason:
            return {"error": str(reason)}
        except TimeoutError:
            return {"error": "the request timed out: check the log of unisono-fenced"}
        except (ValueError, RecursionError):
            return {"error": MALFORMED}

    async def _execute(self, request: object) -> dict[str, Any]:
        _check_version(request)
        match request:
            case {"command": "confirm", "host": str(host), "is_sure": True}:
                return {"text": await self._confirmer.confirm(host)}
            case {"command": "retire", "host": str(host), "is_sure": True}:
                return {"text": await self._confirmer.retire(host)}
            case {"command": "confirm" | "retire" as command, "host": str(host)}:
                return {"text": self._confirmer.explain(host, is_retiring=command == "retire")}
            case {"command": "admit", "name": str(name), "uuid": str(uuid)}:
                await self._hook.admit(name, uuid)
                return {}
            case {"command": "hook status"}:
                return await self._hook.status()
            case {"command": "hook release"}:
                await self._hook.release()
                return {}
        return {"error": MALFORMED}


def _check_version(request: object) -> None:
    """Raise UsageError if the client has no level in common with this daemon."""
    match request:
        case {"release": str(release), "levels": [int(low), int(high)]}:
            theirs = Levels(low, high)
        case _:
            raise UsageError(MALFORMED)
    if common([theirs, CONTROL_LEVELS]) is None:
        raise UsageError(
            describe_mismatch(
                "fencing control protocol", "the command or libvirt hook", theirs=theirs,
                ours=CONTROL_LEVELS, their_release=release, remedy=REMEDY,
            )
        )  # fmt: skip
