"""`unisono admin` for the AIS daemon's log, which has voters and backups but no objects."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

from unisono._base.inline_calls import run_inline
from unisono.replication.admin import AIS_LOG_NAME, LOG, NO_OBJECTS, LogAdmin, serve_admin
from unisono.replication.driver import ReplicaDriver

__all__ = ["AIS_LOG_NAME", "serve_admin_socket"]


@asynccontextmanager
async def serve_admin_socket(
    state_dir: Path | None, driver: ReplicaDriver
) -> AsyncGenerator[None, None]:
    """Let `unisono admin` back up the running replica and change its voters."""
    if state_dir is None or run_inline.get():  # simulations have no real sockets
        yield
        return
    admin = LogAdmin(driver, AIS_LOG_NAME, NO_OBJECTS["ais"])
    async with serve_admin(state_dir, admin, partial(LOG.warning, "Administrator %s: %s")):
        yield
