"""Keeps a member's Unix socket in place.

Without its socket, a healthy member is unreachable. A shared lock on the directory keeps
systemd-tmpfiles away, and whatever is deleted nevertheless is created again.
"""

import asyncio
import socket
import stat
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from unisono._base.errors import ConfigError
from unisono._base.holds import CLOCK_RATE_RATIO_MAX
from unisono._os.exhaustion import EXHAUSTED
from unisono._os.linux.files import protect_from_cleaning
from unisono._os.linux.listen_socket import PathSocket
from unisono._os.trusted_path import Role, check_path
from unisono.replication.driver import LOG
from unisono.replication.interfaces import FilesLost
from unisono.store.server.gateway.server import Gateway
from unisono.store.state.leases import LOCK_TABLE

POLL_SECONDS: Final = 0.5


class SocketKeeper:
    """Watches one socket. The constructor blocks, and the caller must `close` the keeper."""

    def __init__(self, gateway: Gateway, listener: PathSocket) -> None:
        self._gateway = gateway
        self._listener = listener
        path = self._path = Path(listener.path)
        self._modes = {each: stat.S_IMODE(each.stat().st_mode) for each in reversed(path.parents)}
        self._protection = ExitStack()
        self._protection.enter_context(protect_from_cleaning(path.parent))

    def close(self) -> None:
        """Release the directory."""
        self._protection.close()

    async def run(self, adopt: Callable[[socket.socket], None]) -> None:
        """Repair each loss, or else stop the member. `adopt` receives each new socket."""
        member, was_lost = self._gateway.member, False
        while not member.is_stopping:
            is_lost = False
            try:
                is_lost = await asyncio.to_thread(self._listener.is_lost)
                if is_lost and was_lost:  # a recursive removal has had time to finish
                    await self._repair(adopt)
            except RuntimeError:  # no thread can start at the moment
                pass
            except OSError as error:
                if error.errno not in EXHAUSTED:
                    problem = f"the socket {self._path} has gone"
                    member.driver.abort(ConfigError(f"{problem}: {error.strerror or error}"))
            was_lost = is_lost and not was_lost
            await asyncio.sleep(POLL_SECONDS)

    async def _repair(self, adopt: Callable[[socket.socket], None]) -> None:
        await asyncio.to_thread(self._restore_directory)
        if await asyncio.to_thread(self._listener.is_lost):
            await self._listener.restore(adopt)
        LOG.warning("The socket %s had gone, and is restored", self._path)

    def _restore_directory(self) -> None:
        directory = self._path.parent
        for each, mode in self._modes.items():
            if not each.exists():
                each.mkdir(0o700, exist_ok=True)
                check_path(each, Role.PARENT)
                each.chmod(mode)
            check_path(each, Role.PARENT)
        self._protection.close()
        self._protection.enter_context(protect_from_cleaning(directory))


async def outlast_holders(gateway: Gateway) -> None:
    """Wait for the leases of lock holders to end, if the data directory has gone.

    A successor would start empty, and could grant their locks a second time.
    """
    member = gateway.member
    if not isinstance(member.error, FilesLost):
        return
    gateway.close()  # no lease may be renewed through this member any more
    sessions = member.catalog.leases.sessions.values()
    # A holder with an `origin` runs in a member's process, and cannot outlive it.
    leases = (each for each in sessions if LOCK_TABLE in each.holdings and each.origin is None)
    seconds = max((each.seconds for each in leases), default=0.0) * CLOCK_RATE_RATIO_MAX
    if len(member.catalog.participants) > 1:  # the others know the holders, and need this vote
        seconds = min(seconds, member.lease_seconds)
    if seconds:
        LOG.warning("Files are lost: waiting %.0f s for the leases of lock holders to end", seconds)
        await asyncio.sleep(seconds)
