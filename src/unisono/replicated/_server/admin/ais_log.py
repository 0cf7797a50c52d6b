"""`unisono admin` for the AIS daemon's log, which has voters and backups but no objects."""

from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from unisono._base.errors import UsageError
from unisono._base.inline_calls import run_inline
from unisono.replicated._log.driver import ReplicaDriver
from unisono.replicated._log.status import StoreWait, list_waits
from unisono.replicated._server.admin.control_socket import LOG, serve_admin
from unisono.replicated._server.admin.downloads import Downloads
from unisono.replicated._server.admin.offline import AIS_LOG_NAME, NO_OBJECTS
from unisono.replicated._server.keyring import Keyring
from unisono.replicated._state.catalog import Catalog

__all__ = ["AIS_LOG_NAME", "serve_admin_socket"]


@dataclass
class _Member:
    """The replica, as `unisono admin` sees it."""

    driver: ReplicaDriver
    log_name: bytes = AIS_LOG_NAME
    downloads: Downloads = field(default_factory=Downloads)
    keyring: Keyring = field(default_factory=Keyring)
    read_blackbox: Callable[[bool], bytes] | None = None

    @property
    def catalog(self) -> Catalog:
        """Raise UsageError. Requests that concern objects get this before they change anything."""
        raise UsageError(NO_OBJECTS["ais"])

    def list_waits(self) -> tuple[StoreWait, ...]:
        """Return what keeps the replica from committing."""
        return list_waits(self.driver)

    def count_clients(self) -> dict[str, int]:
        """Return no counters, since the daemon has no remote clients."""
        return {}


@asynccontextmanager
async def serve_admin_socket(
    state_dir: Path | None, driver: ReplicaDriver
) -> AsyncGenerator[None, None]:
    """Let `unisono admin` back up the running replica and change its voters."""
    if state_dir is None or run_inline.get():  # simulations have no real sockets
        yield
        return
    member = _Member(driver)
    async with serve_admin(state_dir, member, partial(LOG.warning, "Administrator %s: %s")):
        yield
