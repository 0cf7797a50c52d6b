"""The control socket in a member's directory, through which root and its own user administer it."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NamedTuple

from msgspec import ValidationError, convert, to_builtins

from unisono._base.control import Credentials
from unisono._base.errors import UnisonoError, UsageError
from unisono._base.levels import Levels
from unisono._os import forks
from unisono._os.linux.control_server import OWNER, ControlServer, Response
from unisono._os.linux.endpoint import Endpoint
from unisono.replication.admin import backup
from unisono.replication.admin.backup import Downloads
from unisono.replication.admin.reconfiguration import change_voters, move_primary
from unisono.replication.admin.waiting import observe, time_limit
from unisono.replication.driver import ReplicaDriver
from unisono.replication.protocol.configuration import Reconfiguration
from unisono.replication.status import StoreStatus, list_waits


def describe_call(method: str, arguments: object) -> str:
    """Return a request as it is logged. Bytes may be secret, so only their size is shown."""
    values = arguments if isinstance(arguments, list | tuple) else [arguments]
    return " ".join([method, *map(_describe_argument, values[:8])])


def _describe_argument(value: object) -> str:
    if isinstance(value, bytes):
        return f"<{len(value)} bytes>"
    is_plain = isinstance(value, str | float | None) or (
        isinstance(value, int) and value.bit_length() <= 64
    )
    return f"{value!r:.200}" if is_plain else f"<{type(value).__name__}>"


TIMEOUT_SECONDS: Final = 30.0


class AdminRequest(NamedTuple):
    """The types of a request's arguments, and whether it is only for administrators."""

    arguments: object = tuple[()]
    is_restricted: bool = True


REQUESTS: Final = {
    "status": AdminRequest(is_restricted=False),
    "objects": AdminRequest(tuple[bytes], is_restricted=False),
    "delete_object": AdminRequest(tuple[str]),
    "quota": AdminRequest(is_restricted=False),
    "download": AdminRequest(tuple[bytes, int], is_restricted=False),  # it needs a ticket instead
    "show": AdminRequest(tuple[str]),
    "flush": AdminRequest(),
    "begin_backup": AdminRequest(tuple[bool]),
    "blackbox": AdminRequest(tuple[bool]),
    "add_member": AdminRequest(tuple[str]),
    "remove_member": AdminRequest(tuple[str]),
    "replace_member": AdminRequest(tuple[str, str]),
    "move_primary": AdminRequest(tuple[str]),
    "raise_level": AdminRequest(),
    "end_lock_delay": AdminRequest(),
    "keys": AdminRequest(),
    "rotate_key": AdminRequest(tuple[str, bytes, bool]),
    "set_quota": AdminRequest(tuple[int]),
}
"""The methods of `StoreAdmin` that clients and the control socket may call."""


def parse_request(request: object) -> tuple[str, tuple[Any, ...], float | None]:
    """Return the method, the arguments and the timeout of a request. Raises UsageError."""
    try:
        method, arguments, timeout = convert(request, tuple[str, object, float | None])
        return method, convert(arguments, REQUESTS[method].arguments), timeout
    except (KeyError, ValidationError) as error:
        raise UsageError(f"invalid administrative request: {error}") from None


class LogAdmin:
    """The requests that every durable log answers: its status, its voters and its backups."""

    def __init__(self, driver: ReplicaDriver, log_name: bytes, refusal: str = "") -> None:
        """Prepare to administer a replica. `refusal` is the error for all other requests."""
        self._driver = driver
        self._log_name = log_name
        self._refusal = refusal
        self._downloads = Downloads()

    async def call(self, method: str, arguments: Any, timeout: float | None) -> Any:
        """Call a method by its name."""
        if not hasattr(self, method):
            raise UsageError(self._refusal)
        if method in ("status", "download", "blackbox"):  # these never wait for a majority
            return await getattr(self, method)(*arguments)
        return await getattr(self, method)(*arguments, timeout=timeout)

    async def status(self) -> StoreStatus:
        """Return the state of the cluster as this member sees it, even without a majority."""
        return replace(await observe(self._driver), waits=list_waits(self._driver))

    async def add_member(
        self, name: str, *, timeout: float | None = TIMEOUT_SECONDS
    ) -> StoreStatus:
        """Make a running member a voter, as soon as it has caught up."""
        return await change_voters(self._driver, Reconfiguration(add=(name,)), timeout)

    async def remove_member(
        self, name: str, *, timeout: float | None = TIMEOUT_SECONDS
    ) -> StoreStatus:
        """Take away a member's vote, so that it can be switched off."""
        return await change_voters(self._driver, Reconfiguration(remove=(name,)), timeout)

    async def replace_member(
        self, old: str, new: str, *, timeout: float | None = TIMEOUT_SECONDS
    ) -> StoreStatus:
        """Atomically remove one voter and add another."""
        return await change_voters(
            self._driver, Reconfiguration(add=(new,), remove=(old,)), timeout
        )

    async def move_primary(
        self, name: str, *, timeout: float | None = TIMEOUT_SECONDS
    ) -> StoreStatus:
        """Make a voter the primary, as soon as it has caught up."""
        async with time_limit(self._driver, timeout, "move the primary"):
            await move_primary(self._driver, name)
        return await self.status()

    async def flush(self, *, timeout: float | None) -> int:
        """Wait until the member has stored all committed writes, and return the last index."""
        async with time_limit(self._driver, timeout, "start a backup"):
            return await backup.flush(self._driver)

    async def begin_backup(self, is_stale: bool, *, timeout: float | None) -> bytes:
        """Return a ticket for a backup."""
        if not is_stale:
            await self.flush(timeout=timeout)
        return self._downloads.open(backup.stream_backup(self._driver, self._log_name))

    async def backup(
        self,
        path: str | os.PathLike[str],
        *,
        stale: bool = False,
        timeout: float | None = TIMEOUT_SECONDS,
        progress: Callable[[int, int], None] | None = None,
    ) -> None:
        """Write all objects and the lock table to a file, while the cluster goes on serving."""
        if not stale:
            await self.flush(timeout=timeout)
        await backup.write_backup(self._driver, self._log_name, Path(path), progress)

    async def download(self, ticket: bytes, number: int) -> bytes:
        """Return a part of the result for which another request has returned a ticket."""
        return self._downloads.read(ticket, number)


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


AIS_LOG_NAME: Final = b"unisono-aisd"
"""The name of the AIS daemon's log, whose entries only that daemon can execute."""
NO_OBJECTS: Final = {
    "ais": "this is the state of unisono-aisd: use `unisono ais list` to see its objects",
    "application": "this is the state of a `replicate()` group: only its application can read it",
}
