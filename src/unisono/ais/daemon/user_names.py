"""Resolution of user and group names, for realms that compare names.

Lookups run in threads, so a slow directory service delays only new connections. Nothing is read
from a client until its names are known.
"""

import asyncio
from collections.abc import Callable
from os import fsencode
from socket import socket
from typing import Final, NamedTuple

from unisono._base.errors import UnisonoError
from unisono._daemon.host import group_name, user_name
from unisono._os.blocking_calls import BlockingCalls
from unisono.ais.wire.identity import Principal

LOOKUPS_MAX: Final = 4
"""The maximum number of concurrent lookups."""


class Names(NamedTuple):
    """Functions that map a user or group ID to its name, or to an empty string."""

    user: Callable[[int], str]
    group: Callable[[int], str]

    def describe(self, principal: Principal) -> Principal:
        """Return the principal with its names filled in. This may block."""
        groups = tuple(fsencode(name) for gid in principal.groups if (name := self.group(gid)))
        user, group = fsencode(self.user(principal.uid)), fsencode(self.group(principal.gid))
        return principal._replace(user=user, group=group, group_names=groups)


HOST_NAMES: Final = Names(user_name, group_name)


class UserNames:
    """A stage that adds names to admitted connections before passing them on."""

    def __init__(self, names: Names, on_admitted: Callable[[socket, Principal], None]) -> None:
        self._names = names
        self._forward = on_admitted
        self._calls = BlockingCalls("names", LOOKUPS_MAX)
        self._tasks: set[asyncio.Task[None]] = set()

    def on_admitted(self, stream: socket, principal: Principal) -> None:
        """Start resolving the names of an admitted client."""
        task = asyncio.create_task(self._look_up(stream, principal))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _look_up(self, stream: socket, principal: Principal) -> None:
        try:
            principal = await self._calls.run(self._names.describe, principal)
        except UnisonoError:
            pass  # too many lookups; without names, the client is treated as unmapped
        except asyncio.CancelledError:
            stream.close()
            raise
        self._forward(stream, principal)

    async def close(self) -> None:
        """Cancel the lookups in progress."""
        for task in (tasks := list(self._tasks)):
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._calls.close()
