"""Running member: from what a program says to a member with its place, its key and its peers.

Interface:   `start_member`; `starter` puts another way in its place, where members are simulated.
Invariants:  what cannot be started is closed again; who stops leaves the ring: the others see no
             failure.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Protocol, TypeAlias

from unisono._base.config.settings import Settings
from unisono._base.errors import UnisonoError, UsageError
from unisono._client.aio.watched_socket import Socket
from unisono._engine.embedded.addresses import Addresses, Peer
from unisono._engine.embedded.changing_members import ChangingMembers
from unisono._engine.embedded.fixed_members import FixedMembers
from unisono._engine.embedded.key_file import make_key_file
from unisono._engine.embedded.member import Member
from unisono._engine.embedded.membership import Membership
from unisono._engine.embedded.names import Names
from unisono._engine.embedded.program_log import ProgramLog
from unisono._engine.embedded.settings import make_settings

NO_KEY_FILE: Final = Path("/nonexistent")
"""A member alone makes a key for itself."""
LOOK_SECONDS: Final = 0.5


@dataclass(frozen=True, slots=True)
class Plan:
    """What a program says of its member."""

    name: str
    members: FixedMembers | ChangingMembers
    hosts: frozenset[Peer]
    """Whose names have to be known."""
    key_file: Path = NO_KEY_FILE


class RunningMember(Protocol):
    """A member of the ring, as the program's node sees it."""

    @property
    def hang_seconds_max(self) -> float:
        """After so many seconds without a sign of it, the others go on without this member."""
        ...

    def connect(self) -> Socket:
        """A new connection to it; ConnectionLost once it has ended."""
        ...

    async def stop(self) -> None:
        """Leave the ring and end."""
        ...


Start: TypeAlias = Callable[[Plan, float], Awaitable[RunningMember]]
"""Takes what the program says, and the loop's time by which there must be a ring."""
starter: Final[ContextVar[Start | None]] = ContextVar("unisono_starter", default=None)


async def start_member(plan: Plan, deadline: float) -> RunningMember:
    """A member that is in a ring, perhaps with nobody else yet.

    UsageError, ConfigError when its address or key cannot be used; UnisonoError without a ring.
    """
    starting = _Starting(plan, deadline)
    try:
        return await starting.run()
    except BaseException:
        await starting.stop()
        raise


class _Starting:
    """The parts of one member, as far as they are made."""

    def __init__(self, plan: Plan, deadline: float) -> None:
        self._plan = plan
        self._deadline = deadline
        self._log = ProgramLog(plan.name)
        self._names = Names(plan.hosts)
        self._member: Member | None = None
        self._membership: Membership | None = None

    async def run(self) -> RunningMember:
        """Start them in turn."""
        settings = self._make_settings(await self._find_place())
        member = self._member = Member(settings, log=self._log)
        member.start()
        self._membership = Membership(member, self._plan.members, self._names, settings)
        await self._await_ring(member)
        return self

    @property
    def hang_seconds_max(self) -> float:
        """See RunningMember."""
        assert self._member is not None
        return self._member.hang_seconds_max

    def connect(self) -> Socket:
        """See RunningMember."""
        assert self._member is not None
        return self._member.connect()

    async def stop(self) -> None:
        """See RunningMember."""
        try:
            if self._membership is not None:
                await self._membership.close()
        finally:
            self._names.close()
            if self._member is not None:
                await self._member.stop()

    async def _find_place(self) -> Addresses:
        """What the hosts stand for, once this member is among them. UsageError."""
        now = asyncio.get_running_loop().time
        while True:
            addresses = await self._names.find()
            try:
                self._plan.members.place(addresses)
            except UsageError:  # in a new container, the own name is known a little later
                if all(addresses.values()) or now() + LOOK_SECONDS > self._deadline:
                    raise
                await asyncio.sleep(LOOK_SECONDS)
            else:
                return addresses

    def _make_settings(self, addresses: Addresses) -> Settings:
        plan = self._plan
        if plan.key_file != NO_KEY_FILE and make_key_file(plan.key_file):
            text = f"made a new key, {plan.key_file}: members on other machines need a copy"
            self._log.write(logging.INFO, text)
        return make_settings(plan.name, str(plan.key_file), plan.members, addresses)

    async def _await_ring(self, member: Member) -> None:
        waiting = (member.formed, member.stopped)
        seconds = self._deadline - asyncio.get_running_loop().time()
        await asyncio.wait(waiting, timeout=seconds, return_when="FIRST_COMPLETED")
        if member.stopped.done():
            raise UnisonoError(f"The embedded member has ended: {member.stopped.result()}")
        if not member.formed.done():
            raise UnisonoError(
                "There is no ring in time: other members answer, but not all hear each other. The "
                "warnings of the logger `unisono` say more"
            )
