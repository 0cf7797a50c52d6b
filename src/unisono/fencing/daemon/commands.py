"""The commands behind the libvirt hook and `unisono fence confirm`, `retire` and `hook`."""

import asyncio
from pathlib import Path
from typing import Any

from unisono._os.linux.control_server import OWNER, ControlServer, Response
from unisono._os.linux.endpoint import Endpoint
from unisono.fencing.daemon.confirmation import Confirmer
from unisono.fencing.daemon.hook_service import HookService
from unisono.fencing.limits import FENCING_CONTROL_CLIENTS_MAX, FENCING_CONTROL_SECONDS_MAX


def serve_commands(path: Path, confirmer: Confirmer, hook: HookService) -> ControlServer:
    """Serve root and the daemon's own user until the result is closed. Raises ListenError."""

    async def execute(request: dict[str, Any], _peer: object) -> Response | None:
        try:
            async with asyncio.timeout(FENCING_CONTROL_SECONDS_MAX):
                return await _execute(request, confirmer, hook)
        except TimeoutError:
            return {"error": "the request timed out: check the log of unisono-fenced"}
        except ValueError:
            return None

    endpoint = Endpoint("unisono-fenced", path)
    server = ControlServer(
        endpoint, OWNER, execute=execute, connections_max=FENCING_CONTROL_CLIENTS_MAX
    )
    server.start()
    return server


async def _execute(request: object, confirmer: Confirmer, hook: HookService) -> Response | None:
    match request:
        case {"command": "confirm", "host": str(host), "is_sure": True}:
            return {"text": await confirmer.confirm(host)}
        case {"command": "retire", "host": str(host), "is_sure": True}:
            return {"text": await confirmer.retire(host)}
        case {"command": "confirm" | "retire" as command, "host": str(host)}:
            return {"text": confirmer.explain(host, is_retiring=command == "retire")}
        case {"command": "admit", "name": str(name), "uuid": str(uuid)}:
            await hook.admit(name, uuid)
            return {}
        case {"command": "hook status"}:
            return await hook.status()
        case {"command": "hook release"}:
            await hook.release()
            return {}
    return None
