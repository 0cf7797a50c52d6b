"""The way of clients' writes, reads and renewals into a member's log."""

import asyncio
from collections.abc import Callable
from functools import partial
from math import inf
from time import thread_time
from typing import Final, TypeAlias

from unisono._base.errors import CommitUnknown
from unisono._base.inline_calls import run_inline
from unisono.replicated._limits import LEASES_PER_ENTRY_MAX
from unisono.replicated._log.protocol.client import CommitCallback
from unisono.replicated._server.member_session import MemberSession
from unisono.replicated._state.leases import Outcome
from unisono.replicated._state.operations import Renewal, Request, encode_operation
from unisono.replicated._state.requests import RequestObserver

RENEWAL_SPACING_SECONDS: Final = 0.02
"""The minimum time between a member's entries with renewals, so that many share one."""

_Key: TypeAlias = tuple[int, int, int]


class Execution:
    """What this member has seen of a request."""

    __slots__ = ("cpu_seconds", "outcome", "was_seen")

    def __init__(self) -> None:
        self.was_seen = False
        """Whether its entry was applied here, rather than skipped by a state transfer."""
        self.outcome: Outcome | None = None
        """None if the entry was void."""
        self.cpu_seconds = 0.0


class Submitter(RequestObserver):
    """Is shared by all connections of a member."""

    def __init__(self, session: MemberSession) -> None:
        self.cpu_time: Callable[[], float] = (lambda: 0.0) if run_inline.get() else thread_time
        """Unlike elapsed time, it does not blame a client for a pause of this process.

        In a simulation, which must be deterministic, it is always zero.
        """
        self._session = session
        self._loop = asyncio.get_running_loop()
        self._executions: dict[_Key, Execution] = {}
        self._current: Execution | None = None
        self._readers: list[CommitCallback] = []
        self._renewals: list[tuple[int, CommitCallback]] = []
        self._renewed_at = -inf
        session.catalog.requests.observer = self

    def submit(self, operation: object, callback: CommitCallback) -> None:
        """Log an operation. If the member has stopped, the callback gets CommitUnknown."""
        if self._session.is_stopping:
            self._loop.call_soon(callback, CommitUnknown("the member has stopped"))
        else:
            self._session.submit((encode_operation(operation),), callback)

    def write(self, request: Request, callback: Callable[[Execution], object]) -> None:
        """Log a request, and call back once that is over, whatever the outcome."""
        key = request.lease, request.attempt, request.number
        execution = self._executions[key] = Execution()

        def finish(_unknown: CommitUnknown | None) -> None:
            self._executions.pop(key, None)
            callback(execution)

        self.submit(request, finish)

    def before_request(self, request: Request) -> None:
        """Start measuring a request if it is one of this member's."""
        self._current = self._executions.get((request.lease, request.attempt, request.number))
        if self._current is not None:
            self._current.cpu_seconds = -self.cpu_time()

    def after_request(self, outcome: Outcome | None) -> None:
        """Record the outcome of that request."""
        if (execution := self._current) is not None:
            execution.cpu_seconds += self.cpu_time()
            execution.was_seen, execution.outcome, self._current = True, outcome, None

    def read(self, callback: CommitCallback) -> None:
        """Call back after a read barrier, which the reads of one loop iteration share."""
        if not self._readers:
            self._loop.call_soon(self._start_barrier)
        self._readers.append(callback)

    def _start_barrier(self) -> None:
        readers, self._readers = self._readers, []
        if self._session.is_stopping:
            _call_all(readers, CommitUnknown("the member has stopped"))
        else:
            self._session.read(partial(_call_all, readers))

    def renew(self, lease: int, callback: CommitCallback) -> None:
        """Log a renewal. It does not wait for earlier ones, or an expiry could overtake it."""
        if not self._renewals:
            due = max(self._loop.time(), self._renewed_at + RENEWAL_SPACING_SECONDS)
            self._loop.call_at(due, self._send_renewals)
        self._renewals.append((lease, callback))

    def _send_renewals(self) -> None:
        renewals, self._renewals, self._renewed_at = self._renewals, [], self._loop.time()
        for start in range(0, len(renewals), LEASES_PER_ENTRY_MAX):
            leases, callbacks = zip(*renewals[start : start + LEASES_PER_ENTRY_MAX], strict=True)
            self.submit(Renewal(leases), partial(_call_all, [*callbacks]))


def _call_all(callbacks: list[CommitCallback], unknown: CommitUnknown | None) -> None:
    for callback in callbacks:
        callback(unknown)
