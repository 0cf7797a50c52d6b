"""The background duties of a process that has a user-defined object open.

The holders vote on digests of the commands' effects, which exposes a replica that has diverged and
gives later replays something to check against. They also publish images, so that the history that
every member keeps stays bounded.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final

from unisono._base.errors import CommitUnknown, UnisonoError, UsageError
from unisono.replicated._client.session import Session
from unisono.replicated._limits import HISTORY_BYTES_MIN, STEPS_PER_VOTE_MAX
from unisono.replicated._state.catalog_object import CatalogObject
from unisono.replicated._state.leases import is_remote
from unisono.replicated._state.operations import Vote, encode_operation

VOTE_INTERVAL_SECONDS: Final = 0.1
"""The minimum time between ballots, unless a caller is waiting for one."""
BALLOT_INTERVALS_MAX: Final = 10
"""How long a ballot waits for a holder that does not vote."""
PUBLISH_DELAY_SECONDS: Final = 1.0
"""How long a holder waits for each older holder to publish an image."""
IDLE_SECONDS: Final = 10.0
"""The time without commands after which an image replaces a long history."""


class Auditor:
    """Votes and publishes on behalf of one open object."""

    def __init__(
        self,
        session: Session,
        target: CatalogObject,
        wait_until: Callable[[Callable[[], Any]], Awaitable[Any]],
    ) -> None:
        self._session = session
        self._target = target
        self._wait_until = wait_until
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._is_voting = False
        self._is_stopped = False
        self._ballot_start = self._ballot_age = 0
        self._publisher: asyncio.Task[None] | None = None
        self._idle_timer: asyncio.TimerHandle | None = None
        self._idle_at = -1
        """The position of a batch that has been followed by none for a while."""

    def poll(self) -> None:
        """Vote or start publishing, if either is due."""
        state = self._target.state
        if self._is_stopped or self._session.client not in state.holders:
            return
        if state.position > state.verified and not self._is_voting:
            is_due = bool(state.votes) or self._timer is None
            if self._target.awaited > state.verified or (is_due and self._is_regular_voter):
                self._vote()
        if self._publisher is None and self._should_publish and self._session.is_synced:
            self._publisher = self._loop.create_task(self._publish_when_due())
        if self._idle_timer is None and self._idle_at != state.written and state.has_long_history:
            self._idle_timer = self._loop.call_later(IDLE_SECONDS, self._on_idle, state.written)

    def _on_idle(self, written: int) -> None:
        self._idle_timer, self._idle_at = None, written
        self.poll()

    @property
    def _is_regular_voter(self) -> bool:
        """Whether to vote unasked. Clients can be many, so only one does, and only if it has to."""
        client, catalog = self._session.client, self._session.catalog
        return not (is_remote(client) and catalog.has_older_holders(self._target, client))

    @property
    def _may_publish(self) -> bool:
        return self._session.catalog.may_decide(self._target, self._session.client)

    @property
    def _should_publish(self) -> bool:
        state, machine = self._target.state, self._target.machine
        has_shrunk = machine is not None and machine.shrunk_at > state.published
        is_idle = self._idle_at == state.written and state.has_long_history
        return (state.needs_image or has_shrunk or is_idle) and self._may_publish

    def stop(self) -> None:
        """Cancel all background work."""
        self._is_stopped = True
        for pending in (self._timer, self._idle_timer, self._publisher):
            if pending is not None:
                pending.cancel()

    # -- voting ------------------------------------------------------------------------------------

    async def verify(self) -> None:
        """Wait for the verdict on all steps so far. Raises Diverged if it goes against us."""
        target = self._target
        target.awaited = position = target.state.position
        self.poll()
        # The state of another partition, if it replaces this one, may have fewer steps.
        await self._wait_until(
            lambda: target.state.verified >= min(position, target.state.position)
        )

    def _vote(self) -> None:
        session, state, machine = self._session, self._target.state, self._target.machine
        if machine is None or not session.is_synced:
            return
        if self._timer is None:
            self._timer = self._loop.call_later(VOTE_INTERVAL_SECONDS, self._on_timer)
        if self._ballot_start != state.verified:
            self._ballot_start, self._ballot_age = state.verified, 0
        is_final = self._ballot_age >= BALLOT_INTERVALS_MAX
        if is_final or session.client not in state.votes:
            size = state.required_ballot_size(session.client) or STEPS_PER_VOTE_MAX
            digests = machine.digests(state.verified, size)
            vote = Vote(state.name, state.verified, digests, is_final)
            self._is_voting = True
            session.submit((encode_operation(vote),), self._on_voted)

    def _on_voted(self, _unknown: CommitUnknown | None) -> None:
        self._is_voting = False
        self.poll()

    def _on_timer(self) -> None:
        self._timer = None
        self._ballot_age += bool(self._target.state.votes)
        self.poll()

    # -- images ------------------------------------------------------------------------------------

    async def wait_for_image(self) -> None:
        """Wait until an image has been published, if one is due."""
        self.poll()
        if self._publisher is not None:
            await asyncio.wait([self._publisher])

    async def _publish_when_due(self) -> None:
        target = self._target
        try:
            rank = self._session.catalog.rank_holder(target, self._session.client)
            progress = None
            while self._should_publish and progress != target.state.image_bytes:
                progress = target.state.image_bytes  # it changes while another holder publishes
                await asyncio.sleep(rank * PUBLISH_DELAY_SECONDS)
            if self._should_publish:
                with suppress(UnisonoError):  # the next poll starts over
                    await self.publish()
                    self._loop.call_soon(self.poll)  # the object may have shrunk again
        finally:
            self._publisher = None

    async def publish(self) -> None:
        """Send an image of the local replica through the log, once its state is verified."""
        target = self._target
        assert target.machine is not None
        try:
            position, records = target.machine.position, target.machine.snapshot()
        except Exception as error:  # noqa: BLE001  # without images, its history would only grow
            target.fail(UsageError(f"its state cannot be saved: {error}"))
            return
        replacements = target.replacements
        await self.verify()
        if replacements == target.replacements:  # otherwise the verdict was not about this image
            await self._session.publish(target.state.name, position, records)

    async def finish(self) -> None:
        """Verify the state, and publish it if it is small, so that no replay is needed later."""
        await self.verify()
        state = self._target.state
        is_small = state.image_bytes <= HISTORY_BYTES_MIN
        if state.written > state.published and is_small and self._may_publish:
            await self.publish()
