"""The daemon's state directory, and the replica that uses it."""

import os
import stat
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final

from unisono._base.errors import StorageError, UsageError
from unisono._base.inline_calls import run_inline
from unisono._client.discovery import AIS_RUN_DIR
from unisono.ais._services.daemons import DaemonProcess, Daemons
from unisono.ais._services.settings import DaemonSettings
from unisono.replicated._log.driver import ReplicaDriver
from unisono.replicated._log.events import Watch
from unisono.replicated._log.interfaces import GroupProvider
from unisono.replicated._log.protocol.executor import StateMachine
from unisono.replicated._log.protocol.log import ViewRecord
from unisono.replicated._log.replica import settings_for
from unisono.replicated._log.storage.layout import create_directory
from unisono.replicated._log.store import open_store
from unisono.replicated._server.admin.offline import AIS_LOG_NAME, NO_OBJECTS
from unisono.replicated._server.admin.requests import execute_request
from unisono.replicated._server.admin.socket_protocol import ListObjects, Quota, Request, ShowObject
from unisono.replicated._server.admin.socket_server import AdminServer
from unisono.replicated._state.catalog import Catalog

STATE_DIR: Final = Path("/var/lib/unisono-aisd")
INSTANCE_STATE_DIR: Final = "ais-state"
MEMORY_ONLY: Final = "ais.storage is memory: all objects are lost when the last daemon stops"


def find_state_dir(settings: DaemonSettings, socket_dir: Path) -> Path | None:
    """Return the directory in which to store the state, or None to keep it in memory."""
    if not settings.is_durable:
        return None
    if settings.state_dir:
        return Path(settings.state_dir)
    return STATE_DIR if socket_dir == AIS_RUN_DIR else socket_dir / INSTANCE_STATE_DIR


def check_directory(directory: Path) -> None:
    """Create the directory if necessary. Raises StorageError if it is unusable or unsafe."""
    if run_inline.get():  # simulations have their own disks
        return
    try:
        create_directory(directory)
    except OSError as error:
        problem = f"cannot be created ({error.strerror})"
    else:
        if directory.is_dir() and os.access(directory, os.R_OK | os.W_OK | os.X_OK):
            _check_permissions(directory)
            return
        problem = "is not a writable directory"
    raise StorageError(
        f"the state directory {directory} {problem}: create it for uid {os.geteuid()}, set "
        "ais.state_dir, or set ais.storage to memory if the data may be lost"
    )


def _check_permissions(directory: Path) -> None:
    """Refuse a directory in which another user could replace the state, including its policies."""
    status = directory.stat()
    if status.st_mode & stat.S_IWOTH or status.st_uid not in (0, os.geteuid()):
        raise StorageError(
            f"the state directory {directory} can be modified by other users (owner uid "
            f"{status.st_uid}, mode {stat.S_IMODE(status.st_mode):o}): give it to uid "
            f"{os.geteuid()} with mode 700"
        )


async def create_driver(
    node: GroupProvider,
    size: int | None,
    state_dir: Path | None,
    machine: StateMachine,
    watch: Watch,
) -> ReplicaDriver:
    """Return the driver of a replica that is stored in `state_dir`, or in memory if it is None."""
    store = None if state_dir is None else open_store(state_dir, AIS_LOG_NAME)
    settings = replace(await settings_for(node, size), is_durable=store is not None)
    return ReplicaDriver(settings, machine, store=store, watch=watch, needs_ring_quorum=True)


def describe_daemons(view: ViewRecord) -> Daemons:
    """Return the membership in a view record."""
    processes = {*view.lagging, *(each.process for each in view.participants)}
    # A directory that has been moved to another node may still vote under its old name.
    present = {each.member: str(each.process[0]) for each in view.participants}
    nodes = (
        present.get(voter.id, voter.name.removeprefix("node"))
        for voter in view.configuration.voters
    )
    return Daemons(
        tuple(DaemonProcess(*each) for each in sorted(processes)),
        tuple(sorted(int(node) for node in nodes if node.isdecimal())),
        {},
    )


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
