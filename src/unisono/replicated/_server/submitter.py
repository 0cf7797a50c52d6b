"""The way of clients' writes, reads and renewals into a member's log."""

import asyncio
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final, TypeAlias

from msgspec import Struct

from unisono._base.errors import CommitUnknown
from unisono.replicated._limits import LEASES_PER_ENTRY_MAX
from unisono.replicated._log.protocol.client import CommitCallback
from unisono.replicated._log.protocol.log import Entry
from unisono.replicated._server.gateway.budget import Demand
from unisono.replicated._server.member_session import MemberSession
from unisono.replicated._server.stopwatch import Stopwatch
from unisono.replicated._state.leases import Outcome
from unisono.replicated._state.operations import Renewal, Request, encode_operation

RENEWAL_SPACING_SECONDS: Final = 0.02
"""The minimum time between a member's entries with renewals, so that many share one."""

_Key: TypeAlias = tuple[int, int, int]


class Execution(Struct, gc=False):
    """What this member has seen of a request."""

    was_seen: bool = False
    """Whether its entry was applied here, rather than skipped by a state transfer."""
    outcome: Outcome | None = None
    """None if the entry was void."""
    cpu_seconds: float = 0.0


class Submitter:
    """Is shared by all connections of a member."""

    def __init__(self, session: MemberSession) -> None:
        self.stopwatch = Stopwatch()
        self.connection_demand, self.identity_demand = Demand(), Demand()
        self._session = session
        self._catalog = session.catalog
        self._loop = asyncio.get_running_loop()
        self._executions: dict[_Key, Execution] = {}
        self._renewals: list[tuple[int, CommitCallback]] = []
        self._renewed_at = -inf
        session.catalog.execute_request = self._execute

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

    def _execute(self, entry: Entry, request: Request) -> None:
        """Execute a request, and record its outcome and its cost if it is one of this member's."""
        execution = self._executions.get((request.lease, request.attempt, request.number))
        if execution is None:
            self.note_demand()
            self._catalog.run_request(entry, request)
            return
        started_at = self.stopwatch.start()
        execution.outcome = self._catalog.run_request(entry, request)
        execution.was_seen, execution.cpu_seconds = True, self.stopwatch.stop(started_at)

    def note_demand(self) -> None:
        """Record that a client without a budget here is waiting, such as one of another member."""
        self.connection_demand.party = self.identity_demand.party = None
        self.connection_demand.seen_at = self.identity_demand.seen_at = self._loop.time()

    def read(self, callback: CommitCallback) -> None:
        """Call back once all committed writes have run here. Pending ones are not waited for."""
        if self._session.is_stopping:
            self._loop.call_soon(callback, CommitUnknown("the member has stopped"))
        else:
            self._session.driver.read(callback)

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
