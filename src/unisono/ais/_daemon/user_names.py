"""User names: what the users and groups of programs are called, where nodes compare names.

Interface:   `UserNames.enter` takes a program as it was admitted, and hands it on with its names.
Invariants:  a directory that is slow delays new programs and nothing else; nothing is read from a
             program before.
"""

import asyncio
from collections.abc import Callable
from os import fsencode
from socket import socket
from typing import Final, NamedTuple

from unisono._base.errors import UnisonoError
from unisono._runtime.blocking_calls import BlockingCalls
from unisono._runtime.host import name_group, name_user
from unisono.ais._wire.identity import Principal

LOOKUPS_MAX: Final = 4
"""At the same time."""


class Names(NamedTuple):
    """By number; empty for one without a name."""

    user: Callable[[int], str]
    group: Callable[[int], str]

    def describe(self, who: Principal) -> Principal:
        """The same program, with names. It may block."""
        groups = tuple(fsencode(name) for each in who.groups if (name := self.group(each)))
        user, group = fsencode(self.user(who.uid)), fsencode(self.group(who.gid))
        return who._replace(user=user, group=group, group_names=groups)


HOST_NAMES: Final = Names(name_user, name_group)


class UserNames:
    """Of one node."""

    def __init__(self, names: Names, enter: Callable[[socket, Principal], None]) -> None:
        self._names = names
        self._enter = enter
        self._calls = BlockingCalls("names", LOOKUPS_MAX)
        self._tasks: set[asyncio.Task[None]] = set()

    def enter(self, stream: socket, who: Principal) -> None:
        """A program that is admitted."""
        task = asyncio.create_task(self._look_up(stream, who))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _look_up(self, stream: socket, who: Principal) -> None:
        try:
            who = await self._calls.run(self._names.describe, who)
        except UnisonoError:
            pass  # too many wait: without names it is nobody, and is told so
        except asyncio.CancelledError:
            stream.close()
            raise
        self._enter(stream, who)

    async def close(self) -> None:
        """Look nothing up any more."""
        for task in (tasks := list(self._tasks)):
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._calls.close()
