"""Coordination: locks and barriers as one replicated object, shared by all programs of a cluster.

Interface:   commands for `unisono.replicated._aio.locks`;
             `find_holder`, `find_token`, `count_opened`,
             `is_waiting` to read.
Invariants:  who comes first gets the lock first; tokens only grow, also when the object begins
             anew, as far as clocks are right; whoever has left the group holds nothing.
"""

from typing import Any, Final, NamedTuple

from unisono.replicated._core.replicated_object import Replicated, command
from unisono.replicated._limits import BARRIERS_REMEMBERED_MAX
from unisono.replicated._protocol.configuration import ProcessId as Member

GROUP: Final = "unisono/coordination"
TOKENS_PER_SECOND: Final = 1_000_000
"""A new object begins with tokens above those of an old one, if that gave fewer."""


class Holder(NamedTuple):
    """Who has a lock."""

    member: Member
    token: int
    """Larger than that of every holder before."""
    ttl: float | None
    """After so many seconds others may take the lock away; None: as long as the holder lives."""


class Coordination(Replicated, version=2):
    """Who holds or waits for which lock, and who has come to which barrier."""

    def __init__(self) -> None:
        self._locks: dict[str, list[list[Any]]] = {}
        """By name: a ticket, writer's name, member, ttl and token of the holder, then of others."""
        self._barriers: dict[str, list[Any]] = {}
        """By name: how often it has opened, then ticket and writer's name of each who waits."""
        self._token = 0

    # -- locks -------------------------------------------------------------------------------------

    @command
    def enter(self, name: str, ticket: int, ttl: float | None, waits: bool) -> int:
        """Get the lock: its token, or 0 if another one has it. Then wait for one's turn, or not."""
        queue = self._locks.get(name, [])
        if queue and not waits:
            return 0
        entry = [ticket, self._writer_name, self.writer, ttl, 0]
        self._locks[name] = [*queue, entry]
        return self._grant(name, int(self.now * TOKENS_PER_SECOND))

    @command
    def leave(self, name: str, ticket: int) -> None:
        """Give the lock back, or wait no more."""
        writer = self._writer_name
        queue = self._locks.get(name, [])
        self._keep(name, [each for each in queue if each[:2] != [ticket, writer]])

    @command
    def expire(self, name: str, token: int) -> None:
        """The holder with this token has had the lock for longer than it may."""
        self._keep(name, [each for each in self._locks.get(name, []) if each[4] != token])

    def find_holder(self, name: str) -> Holder | None:
        """Who has the lock."""
        for _, _, member, ttl, token in self._locks.get(name, []):
            return Holder(member, token, ttl)
        return None

    def find_token(self, name: str, ticket: int, writer: str) -> int | None:
        """Of this ticket: 0 as long as it waits, None if it has lost its place."""
        for each in self._locks.get(name, []):
            if each[:2] == [ticket, writer]:
                return int(each[4])
        return None

    def _keep(self, name: str, queue: list[list[Any]]) -> None:
        """Only these are left."""
        if queue:
            self._locks[name] = queue
            self._grant(name, 0)
        else:
            self._locks.pop(name, None)

    def _grant(self, name: str, token: int) -> int:
        """The first one has the lock; the token of the last."""
        queue = self._locks[name]
        if not queue[0][4]:
            self._token = max(self._token + 1, token)
            queue[0][4] = self._token
        return int(queue[-1][4])

    # -- barriers ----------------------------------------------------------------------------------

    @command
    def arrive(self, name: str, ticket: int, parties: int) -> int:
        """Come to the barrier; how often it has to have opened before one may go on."""
        opened, *waiting = self._barriers.get(name, [0])
        waiting = [*waiting, [ticket, self._writer_name]]
        if len(waiting) < parties:
            self._barriers[name] = [opened, *waiting]
        else:
            self._barriers.pop(name, None)
            self._barriers[name] = [opened + 1]  # the last one now
            self._forget_barriers()
        return int(opened) + 1

    def _keep_barrier(self, name: str, opened: int, waiting: list[Any]) -> None:
        """Only these wait there."""
        if opened or waiting:
            self._barriers[name] = [opened, *waiting]
        else:
            self._barriers.pop(name, None)

    def _forget_barriers(self) -> None:
        """Those that have opened longest ago: who waited there has gone on."""
        while len(self._barriers) > BARRIERS_REMEMBERED_MAX:
            idle = next((name for name, entry in self._barriers.items() if len(entry) == 1), None)
            if idle is None:
                return
            del self._barriers[idle]

    @command
    def depart(self, name: str, ticket: int) -> None:
        """Wait at the barrier no more."""
        opened, *waiting = self._barriers.get(name, [0])
        entry = [ticket, self._writer_name]
        self._keep_barrier(name, opened, [each for each in waiting if each != entry])

    def count_opened(self, name: str) -> int:
        """How often the barrier has opened."""
        return int(self._barriers.get(name, [0])[0])

    def is_waiting(self, name: str, ticket: int, writer: str) -> bool:
        """Whether this ticket counts at the barrier."""
        return [ticket, writer] in self._barriers.get(name, [0])

    # -- members -----------------------------------------------------------------------------------

    @property
    def _writer_name(self) -> str:
        return self._context.writer_name

    def _on_members(self, names: frozenset[str]) -> None:
        for name, queue in [*self._locks.items()]:
            if any(each[1] not in names for each in queue):
                self._keep(name, [each for each in queue if each[1] in names])
        for name, (opened, *waiting) in [*self._barriers.items()]:
            if any(writer not in names for _, writer in waiting):
                left = [each for each in waiting if each[1] in names]
                self._keep_barrier(name, opened, left)
