"""How a call sends its transactions and waits for its turn. `state.turns` has the rules."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from math import ceil
from typing import Final, TypeAlias

from unisono._base.errors import CommitUnknown, Unavailable, UnisonoError, UsageError
from unisono.store.client.aio.session import Session
from unisono.store.client.key_buffer import KeyBuffer
from unisono.store.client.remote.requests import WriteDestination
from unisono.store.limits import TURN_SECONDS_MIN
from unisono.store.wire.calls import Step, StepResult, TransactionCalls, TurnCalls, to_wire
from unisono.store.wire.keys import StoredKey
from unisono.store.wire.transactions import Cause, CommitRefusal, KeyAccess, TurnRequest

Results: TypeAlias = list[list[StepResult]]
AGES_REMEMBERED_MAX: Final = 32
"""Each block looks at all of them."""


class Turn:
    """The age of one call, and its place in line while it has one.

    Attributes:
        runs_again: Whether the call reads again after a conflict, as `transact` does.
        age: What the cluster has answered to its first refused commit, or 0.
    """

    def __init__(self, session: Session, *, runs_again: bool) -> None:
        self.runs_again = runs_again
        self.age = 0
        self._session = session
        self._number = session.next_number()
        self._lease = 0
        """The session in which it may have a ticket."""
        self._must_wait = False
        self._began_at = session.now()
        self._run_seconds = 0.0
        """The duration of its longest run."""

    @property
    def has_place(self) -> bool:
        """Whether the cluster keeps younger transactions from writing what the call has read."""
        return self._lease != 0

    async def commit(
        self,
        to: WriteDestination,
        steps: list[Step],
        accesses: Mapping[bytes, KeyAccess],
        *,
        is_fenced: bool,
    ) -> Results | CommitRefusal:
        """Send a transaction, and return its results or why it has to be sent again."""
        allowance_ms = ceil((TURN_SECONDS_MIN + 2 * self._measure_run()) * 1000)
        request = TurnRequest(self._number, self.age, allowance_ms, self.runs_again)
        rows = {name: access.to_row() for name, access in accesses.items()}
        arguments = [*map(to_wire, steps)], rows, list[object](request)
        try:
            results, row = await self._session.write(
                to, TransactionCalls.commit_in_turn, arguments, is_fenced=is_fenced
            )
        except BaseException as error:
            is_answered = isinstance(error, UnisonoError) and not isinstance(error, CommitUnknown)
            if not is_answered and (state := self._session.core.writer.session):
                self._lease = state.id  # the commit may yet get a ticket
            raise
        if row is None:
            self._lease = 0
            return results
        self._measure_run()
        cause, *rest = row
        refusal = CommitRefusal._make([Cause(cause), *rest])
        self.age = refusal.age
        self._lease = refusal.lease
        self._must_wait = refusal.must_wait
        return refusal

    def begin_run(self) -> None:
        """Start to measure a run, from which the cluster learns how long to wait for the next."""
        self._began_at = self._session.now()

    def _measure_run(self) -> float:
        self._run_seconds = max(self._run_seconds, self._session.now() - self._began_at)
        return self._run_seconds

    async def wait(self, deadline: float) -> bool:
        """Wait for the older transactions. Return False if the time `deadline` comes first.

        Raises:
            Unavailable: If the time runs out during an outage.
        """
        session = self._session
        if not self._must_wait:
            return session.now() < deadline
        ticket = self._lease, self._number
        try:
            stalled = await session.read(
                TurnCalls.wait, "", ticket, waits=True, timeout=deadline - session.now()
            )
        except Unavailable:
            if session.explain_unavailability():
                raise
            return False
        if stalled:
            arguments = self._number, stalled
            done = session.clean_up(TurnCalls.dissolve, "", arguments, lease=self._lease)
            await session.settle(done, deadline - session.now())
        self._must_wait = False
        return session.now() < deadline

    def leave(self) -> None:
        """Give up the place in line in the background, so that the next call need not wait."""
        if self._lease and not self._session.is_closed:
            with suppress(UsageError):  # another thread has closed it, which ends the session
                self._session.clean_up(TurnCalls.leave, "", (self._number,), lease=self._lease)
        self._lease = 0
        self._must_wait = False


class LostAges:
    """The ages of a connection's `async with` blocks that have lost a race, by the contested key.

    The application repeats such a block, and the next one that uses the key takes over the age. As
    the youngest each time, it would always find its reads stale once the others had gone first.
    """

    def __init__(self) -> None:
        self._ages: dict[tuple[bytes, StoredKey], int] = {}

    def remember(self, refusal: CommitRefusal) -> None:
        """Keep the age of a refusal, at the expense of those that nobody has asked for."""
        for oldest in [*self._ages][:-AGES_REMEMBERED_MAX]:  # other threads may change it
            self._ages.pop(oldest, None)
        contested = refusal.name, refusal.key
        self._ages[contested] = min(refusal.age, self._ages.get(contested, refusal.age))

    def take(self, buffers: Mapping[bytes, KeyBuffer]) -> int:
        """Return and forget the age for something that a transaction has read, or return 0."""
        for name, key in [*self._ages]:
            if name in buffers and buffers[name].has_read(key):
                return self._ages.pop((name, key), 0)
        return 0
