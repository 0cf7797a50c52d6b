"""`unisono store` for the AIS daemon's log, which has voters and backups but no objects."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from unisono._base.errors import UsageError
from unisono._base.inline_calls import run_inline
from unisono.replicated._log.driver import ReplicaDriver
from unisono.replicated._server.admin.offline import AIS_LOG_NAME, NO_OBJECTS
from unisono.replicated._server.admin.requests import execute_request
from unisono.replicated._server.admin.socket_protocol import ListObjects, Quota, Request, ShowObject
from unisono.replicated._server.admin.socket_server import AdminServer
from unisono.replicated._state.catalog import Catalog

__all__ = ["AIS_LOG_NAME", "serve_admin_socket"]


@dataclass
class _Member:
    """The replica, as `unisono store` sees it."""

    data_dir: Path | None
    driver: ReplicaDriver
    drivers: dict[bytes, ReplicaDriver]
    catalogs: list[Catalog] = field(default_factory=list)

    def count_clients(self) -> dict[str, int]:
        """Return no counters, since the daemon has no remote clients."""
        return {}


@asynccontextmanager
async def serve_admin_socket(
    state_dir: Path | None, driver: ReplicaDriver
) -> AsyncGenerator[None, None]:
    """Let `unisono store` back up the running replica and change its voters."""
    if state_dir is None or run_inline.get():  # simulations have no real sockets
        yield
        return
    member = _Member(state_dir, driver, {AIS_LOG_NAME: driver})
    async with AdminServer(state_dir, partial(_execute, member)).run():
        yield


async def _execute(member: _Member, request: Request) -> object:
    if isinstance(request, ListObjects | Quota | ShowObject):
        raise UsageError(NO_OBJECTS)
    return await execute_request(member, request)
