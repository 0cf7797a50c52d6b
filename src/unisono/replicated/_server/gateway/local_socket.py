"""Keeps a member's Unix socket, and the files beside it, in place.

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
from unisono._base.lease_timing import CLOCK_RATE_RATIO_MAX
from unisono._linux.listen_socket import PathSocket
from unisono._linux.open_files import protect_from_cleaning
from unisono._os.exhaustion import EXHAUSTED
from unisono._os.trusted_path import Role, check_path
from unisono.replicated._log.driver import LOG
from unisono.replicated._log.interfaces import FilesLost
from unisono.replicated._server.gateway.server import Gateway
from unisono.replicated._server.lease_horizon import may_outlive_table

POLL_SECONDS: Final = 0.5


class SocketLost(ConfigError):
    """The member has stopped because its socket is gone for good."""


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
        while not member.session.is_stopping:
            is_lost = False
            try:
                is_lost = await asyncio.to_thread(self._is_anything_lost)
                if is_lost and was_lost:  # a recursive removal has had time to finish
                    await self._repair(adopt)
            except RuntimeError:  # no thread can start at the moment
                pass
            except OSError as error:
                if error.errno not in EXHAUSTED:
                    problem = f"the socket {self._path} or a file beside it has gone"
                    member.driver.abort(SocketLost(f"{problem}: {error.strerror or error}"))
            was_lost = is_lost and not was_lost
            await asyncio.sleep(POLL_SECONDS)

    def _is_anything_lost(self) -> bool:
        return self._listener.is_lost() or self._gateway.member.expiry.is_horizon_lost

    async def _repair(self, adopt: Callable[[socket.socket], None]) -> None:
        member = self._gateway.member
        await asyncio.to_thread(self._restore_files)
        if await asyncio.to_thread(self._listener.is_lost):
            await self._listener.restore(adopt)
        member.expiry.restore_horizon()
        LOG.warning("The socket %s or a file beside it had gone, and is restored", self._path)

    def _restore_files(self) -> None:
        directory = self._path.parent
        for each, mode in self._modes.items():
            if not each.exists():
                each.mkdir(0o700, exist_ok=True)
                check_path(each, Role.PARENT)
                each.chmod(mode)
            check_path(each, Role.PARENT)
        if (admin_directory := self._gateway.member.admin_directory) is not None:
            admin_directory.mkdir(0o700, parents=True, exist_ok=True)  # its socket follows
        self._protection.close()
        self._protection.enter_context(protect_from_cleaning(directory))


async def outlast_holders(gateway: Gateway) -> None:
    """Wait for the leases of lock holders to end, if a successor could not learn of them."""
    member = gateway.member
    if not (
        member.expiry.is_horizon_lost or isinstance(member.session.error, FilesLost | SocketLost)
    ):
        return
    gateway.close()  # no lease may be renewed through this member any more
    leases = filter(may_outlive_table, member.catalog.leases.sessions.values())
    seconds = max((each.seconds for each in leases), default=0.0) * CLOCK_RATE_RATIO_MAX
    if len(member.catalog.participants) > 1:  # the others know the holders, and need this vote
        seconds = min(seconds, member.lease_seconds)
    if seconds:
        LOG.warning("Files are lost: waiting %.0f s for the leases of lock holders to end", seconds)
        await asyncio.sleep(seconds)
