"""The deletion of `writes="always"` objects, which are not in the shared catalog.

Any copy that survives would bring the data back in a merge. A tombstone would have to stay forever,
and would also destroy what was written in ignorance of it. The shared log therefore asks all
members to erase their copies, and none opens the object again until all have answered.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from unisono._base.errors import CommitUnknown, Unavailable, UnisonoError
from unisono.replicated._server.admin.waiting import observe
from unisono.replicated._server.member_session import MemberSession
from unisono.replicated._state.operations import Discard, Discarded, encode_operation

ANSWER_SECONDS_MAX: Final = 10.0


@dataclass(slots=True)
class _Round:
    index: int
    missing: set[bytes]
    """The members that have not answered."""
    had_copy: bool = False
    error: str = ""
    answered: asyncio.Event = field(default_factory=asyncio.Event)
    task: asyncio.Task[None] = field(init=False)


class Discards:
    """One member's part in the deletions that are in progress."""

    def __init__(self, erase: Callable[[bytes], Awaitable[bool]]) -> None:
        self._erase = erase
        self._session: MemberSession
        self._rounds: dict[bytes, _Round] = {}

    def start(self, session: MemberSession) -> None:
        """Follow the shared log."""
        self._session = session
        session.catalog.on_discard = self._on_operation

    async def close(self) -> None:
        """Stop waiting for answers, but finish erasing."""
        for each in [*self._rounds.values()]:
            each.answered.set()
            await asyncio.wait([each.task])

    async def wait_until_free(self, name: bytes) -> None:
        """Wait until an object may be opened."""
        while name in self._rounds:
            await asyncio.wait([self._rounds[name].task])

    async def delete(self, name: bytes) -> bool:
        """Erase all copies, and return True if there were any."""
        await self.wait_until_free(name)
        view_index = self._session.catalog.view_index
        await self.require_all_members()
        started: list[_Round | None] = []
        is_committed = asyncio.Event()

        def on_committed(_unknown: object) -> None:
            started.append(self._rounds.get(name))
            is_committed.set()

        self._session.submit((encode_operation(Discard(name, view_index)),), on_committed)
        await is_committed.wait()
        if current := started[0]:
            await asyncio.wait([current.task])
        if current is None or current.missing or current.error:
            reason = (current and current.error) or "not every member has confirmed it"
            raise CommitUnknown(f"the deletion may be incomplete, so repeat it: {reason}")
        return current.had_copy

    async def require_all_members(self) -> None:
        """Raise Unavailable if a member is absent or lagging."""
        status = await observe(self._session.driver)
        if absent := [each.name for each in status.members if each.state != "present"]:
            raise Unavailable(
                "deleting a writes='always' object needs every member, since any may have a copy: "
                f"wait for {', '.join(absent)}"
            )

    def _on_operation(self, client: bytes, operation: Discard | Discarded) -> None:
        catalog, current = self._session.catalog, self._rounds.get(operation.name)
        if isinstance(operation, Discard):
            # A process that replays the log is in none of its views.
            is_ours = self._session.client in catalog.participants
            if current is None and is_ours and operation.view_index == catalog.view_index:
                current = _Round(catalog.leases.index, {*catalog.participants})
                current.task = asyncio.create_task(self._take_part(operation.name, current))
                self._rounds[operation.name] = current
        elif current is not None and current.index == operation.index:
            current.missing.discard(client)
            current.had_copy |= operation.had_copy
            current.error = current.error or operation.error
            if not current.missing:
                del self._rounds[operation.name]  # at the same point of the log on all members
                current.answered.set()

    async def _take_part(self, name: bytes, current: _Round) -> None:
        had_copy, error = False, ""
        try:
            try:
                had_copy = await self._erase(name)
            except (OSError, UnisonoError) as failure:
                error = f"a member cannot erase its copy: {str(failure)!a}"
            if not self._session.is_stopping:
                answer = Discarded(name, current.index, had_copy, error)
                self._session.submit((encode_operation(answer),), lambda _: None)
                with suppress(TimeoutError):
                    async with asyncio.timeout(ANSWER_SECONDS_MAX):
                        await current.answered.wait()
        finally:
            if self._rounds.get(name) is current:
                del self._rounds[name]
