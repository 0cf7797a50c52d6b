"""The socket through which `unisono admin` reaches the daemon's replica."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

from unisono._base.errors import UnisonoError
from unisono._base.inline_calls import run_inline
from unisono._os.closing import close_in_thread
from unisono.replication.admin import AIS_LOG_NAME, LOG, NO_OBJECTS, LogAdmin, create_admin_server
from unisono.replication.driver import ReplicaDriver


@asynccontextmanager
async def serve_admin_socket(
    state_dir: Path | None, driver: ReplicaDriver
) -> AsyncGenerator[None, None]:
    """Let `unisono admin` back up the running replica and change its voters."""
    if state_dir is None or run_inline.get():  # simulations have no real sockets
        yield
        return
    server = create_admin_server(state_dir, LogAdmin(driver, AIS_LOG_NAME, NO_OBJECTS["ais"]))
    try:
        try:
            await asyncio.to_thread(server.listen)
            server.start()
        except UnisonoError as error:
            LOG.warning("Cannot listen for `unisono admin` in %s: %s", state_dir, error)
        yield
    finally:
        server.stop()
        await close_in_thread(server.close)
