"""The control socket in a member's directory, through which root and its own user administer it."""

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final

from msgspec import to_builtins

from unisono._base.errors import UnisonoError, UsageError
from unisono._base.ipc_interface import Credentials
from unisono._base.levels import Levels
from unisono._linux.control_server import OWNER, ControlServer, Response
from unisono._linux.qb.endpoint import Endpoint
from unisono._os import forks
from unisono.replicated._server.admin.live import REQUESTS, LogAdmin, parse_request
from unisono.replicated._server.audit import describe_call

LOG: Final = logging.getLogger("unisono")
SOCKET_NAME: Final = "admin.sock"
ADMIN_LEVELS: Final = Levels(2, 2)
"""The levels of the requests and their results."""


def admin_endpoint(directory: Path) -> Endpoint:
    """Return the control socket of the member in a directory."""
    path = directory.absolute() / SOCKET_NAME
    return Endpoint(f"the member in {directory}", path, has_account=True)


@asynccontextmanager
async def serve_admin(
    directory: Path, admin: LogAdmin, audit: Callable[[str, str], object]
) -> AsyncGenerator[None, None]:
    """Serve for the duration of the block. A socket that cannot be created is only logged."""

    async def execute(request: dict[str, Any], peer: Credentials) -> Response | None:
        fields = [*map(request.get, ("command", "arguments", "timeout"))]
        try:
            method, arguments, timeout = parse_request(fields)
        except UsageError:
            return None
        if REQUESTS[method].is_restricted:
            audit(f"unix:{peer.uid} on the control socket", describe_call(method, arguments))
        return {"result": to_builtins(await admin.call(method, arguments, timeout))}

    server = ControlServer(admin_endpoint(directory), OWNER, execute=execute, levels=ADMIN_LEVELS)
    process = forks.current()
    try:
        try:
            await asyncio.to_thread(server.listen)
            server.start()
        except UnisonoError as error:
            LOG.warning("Cannot listen for `unisono admin` in %s: %s", directory, error)
        yield
    finally:
        server.stop()
        if not process.is_ancestor():  # a child has no worker threads, and must leave the socket
            try:
                await asyncio.to_thread(server.close)
            except RuntimeError:  # the interpreter is exiting, and starts no more threads
                server.close()
