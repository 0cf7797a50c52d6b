"""The execution of clients' requests, and of the operations that keep their leases."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from unisono._base.errors import (
    LeaseLost,
    QuotaExceeded,
    UnisonoError,
    UsageError,
    WireError,
)
from unisono._base.permissions import WRITES_NOTHING
from unisono.replicated import _limits as limits
from unisono.replicated._log.protocol.log import Entry
from unisono.replicated._state import operations
from unisono.replicated._state.command_batch import Run, split_run
from unisono.replicated._state.command_machine import decode_runs
from unisono.replicated._state.leases import LOCK_TABLE, LeaseRecord, Outcome
from unisono.replicated._state.operations import Request
from unisono.replicated._state.outcomes import Failure, encode_error, encode_results
from unisono.replicated._state.replicated_object import CommandContext
from unisono.replicated._state.tables import Tables

_OBJECT_COST: Final = 16
"""The number of holdings that take as long to remove as an object takes to unpack and visit."""


def check_seconds(seconds: object, *, is_session: bool) -> float:
    """Return the length of a lease. Raises UsageError if it is out of range."""
    limit = limits.REMOTE_LEASE_SECONDS_MAX if is_session else limits.TTL_SECONDS_MAX
    if not (isinstance(seconds, int | float) and 0 < seconds <= limit):
        raise UsageError(f"a lease must last more than 0 and at most {limit:.0f} seconds")
    return float(seconds)


class Requests:
    """The part of a catalog that clients use. It has no state of its own."""

    def __init__(self, catalog: Tables) -> None:
        self.on_inherit: Callable[[bytes], object] = bool
        """Called with the client ID of each member whose `Inherit` has been executed."""
        self.on_abandoned: Callable[[LeaseRecord, bool], object] = lambda session, has_exited: None
        """Called before the members end a session that its client has not closed."""
        self._catalog = catalog
        self._leases = catalog.leases

    def execute(self, entry: Entry, request: Request) -> Outcome | None:
        """Execute a request if it is the next one of its session's latest connection."""
        session = self._leases.live.get(request.lease)
        expected = session and session.client and (session.attempt, session.number + 1)
        if session is None or (request.attempt, request.number) != expected:
            return None
        session.number = request.number
        self._leases.renew(session)
        outcome = self._decide(entry, session, request)
        if not session.has_ended:
            self._leases.remember(session, request.received, outcome)
        return outcome

    def _decide(self, entry: Entry, session: LeaseRecord, request: Request) -> Outcome:
        if request.refusal:
            return False, request.refusal
        try:
            if request.fences:
                self._check_fences(request.fences)
            return True, encode_results(self._run(entry, session, request) if request.runs else [])
        except WireError:  # its text may depend on the version of a library
            self._catalog.malformed_operations += 1
            return False, encode_error(UsageError("the commands are malformed"))
        except UnisonoError as error:
            return False, encode_error(error)

    def _check_fences(self, tokens: Sequence[int]) -> None:
        for token in tokens:
            if not self._catalog.locks.is_current(token):
                text = f"the lock with fencing token {token} is no longer held"
                hint = "start a task that should outlive its lock inside `cluster.unfenced()`"
                raise LeaseLost(f"the write was rejected: {text} ({hint})")

    def _run(self, entry: Entry, session: LeaseRecord, request: Request) -> list[Any]:
        if not (runs := decode_runs(request.runs)):
            raise WireError("malformed batch")
        if request.kind == "locks":
            return _run_each(partial(self._catalog.locks.execute, session, request.name), runs)
        if request.kind == "leases":
            results = _run_each(partial(self._run_lease_command, session), runs)
            self._sweep()
            return results
        if request.kind == "objects":
            return _run_each(partial(self._run_object_command, request.name), runs)
        return self._run_builtin(entry, session, request, runs)

    def _run_object_command(self, name: bytes, command: str, arguments: Sequence[Any]) -> bool:
        if command != "delete" or arguments:
            raise UsageError(f"malformed object command {command[:40]!a}")
        return self._catalog.delete_object(name)

    def _run_builtin(
        self, entry: Entry, session: LeaseRecord, request: Request, runs: list[Run]
    ) -> list[Any]:
        catalog = self._catalog
        target = catalog.find_builtin(request.kind, request.name)
        is_new = target is None
        target = target or catalog.create_builtin(request.kind, request.name)
        context = CommandContext(
            entry.index,
            self._leases.token_base,
            lease=session.id,
            creation_bytes=target.measure() if is_new else 0,
        )
        room = catalog.quota_bytes - catalog.used_bytes
        empty = [*target.machine.snapshot()] if is_new else []
        results = target.machine.run_commands(context, runs, catalog.level, room)
        if is_new:
            if [*target.machine.snapshot()] == empty:
                return results
            catalog.add_object(target)
        catalog.settle(target)
        return results

    def _run_lease_command(
        self, session: LeaseRecord, command: str, arguments: Sequence[Any]
    ) -> float | None:
        table = self._leases
        match [command, *arguments]:
            case ["grant", seconds]:
                return self._grant(session, seconds)
            case ["renew", int(number)]:
                if lease := self._find_own(session, number):
                    table.renew(lease)
                return lease.seconds if lease else 0
            case ["revoke", int(number)]:
                if lease := self._find_own(session, number):
                    table.end(lease)
                return lease is not None
            case ["close"]:
                table.end_session(session.id)
                return None
            case _:
                raise UsageError(f"malformed lease command {command[:40]!a}")

    def _grant(self, session: LeaseRecord, seconds: object) -> int:
        table = self._leases
        if session.scope == WRITES_NOTHING:
            raise table.deny(session, "may not create a lease: it has no write permission")
        if len(table.live) - len(table.sessions) >= limits.GRANTED_LEASES_MAX:
            raise QuotaExceeded(f"too many leases (maximum {limits.GRANTED_LEASES_MAX})")
        lease = table.grant(check_seconds(seconds, is_session=False))
        lease.identity, lease.scope = session.identity, session.scope
        return lease.id

    def _find_own(self, session: LeaseRecord, number: int) -> LeaseRecord | None:
        lease = self._leases.find(number)
        if lease is not None and lease.client and lease is not session:
            problem = f"may not use lease {number}, which is the session of another client"
            raise self._leases.deny(session, problem)
        self._leases.check_use(session.id, number)
        return lease

    # -- the members' operations -------------------------------------------------------------------

    def maintain(self, entry: Entry, operation: operations.LeaseOperation) -> None:
        """Execute an operation that a member has composed."""
        table, locks = self._leases, self._catalog.locks
        match operation:
            case operations.Renewal(numbers):
                for lease in filter(None, map(table.find, numbers)):
                    table.renew(lease)
            case operations.Connect():
                self._connect(entry, operation)
            case operations.Expire():
                self._expire(operation)
            case operations.Evict(session):
                if gone := table.find(session):
                    self.on_abandoned(gone, True)
                    table.end(gone)
                self._sweep()
            case operations.EndDelay(began_at, seconds):
                locks.end_delay(began_at, seconds)
            case operations.Inherit(cluster, seconds, token):
                locks.inherit(cluster, seconds, token)
                self.on_inherit(entry.client)

    def _connect(self, entry: Entry, operation: operations.Connect) -> None:
        table = self._leases
        row = table.sessions.get(operation.client)
        if not operation.lease and operation.client:
            row = table.open_session(operation.client, operation.seconds, operation.identity)
        elif row is not None and (row.id != operation.lease or row.attempt >= operation.attempt):
            return
        if row is not None:
            row.attempt, row.gateway, row.origin = operation.attempt, entry.client, operation.origin
            row.process = entry.sender[0], operation.pid
            row.level_max, row.release = operation.level_max, operation.release
            row.host, row.scope = operation.host, operation.scope
            table.rename(row, operation.identity)
            table.renew(row)

    def _expire(self, operation: operations.Expire) -> None:
        if operation.view_index == self._catalog.view_index:
            for number, renewed_at in operation.leases:
                if (lease := self._leases.find(number)) and lease.renewed_at == renewed_at:
                    if lease.client:
                        self.on_abandoned(lease, False)
                    self._leases.end(lease)
        self._sweep()

    def end_sessions(self) -> None:
        """Handle a view that may have lost entries, and with them writes and renewals."""
        for lease in [*self._leases.live.values()]:
            if lease.client:
                self._leases.end(lease)
            else:
                self._leases.renew(lease)
        self._sweep()

    def _sweep(self) -> None:
        """Remove one step's worth of the holdings of ended leases, which take turns."""
        ending, allowance = self._leases.ending, limits.HOLDINGS_PER_STEP_MAX
        while ending and allowance > 0:
            _, lease = ending.popitem(last=False)
            while lease.holdings and allowance > 0:
                allowance -= _OBJECT_COST + self._release(lease, allowance)
            if lease.holdings:
                ending[lease.id] = lease

    def _release(self, lease: LeaseRecord, count_max: int) -> int:
        """Remove holdings from one object, starting with the locks, and return their number."""
        catalog = self._catalog
        if LOCK_TABLE in lease.holdings:
            count = catalog.locks.end_lease(lease.id, count_max)
            if not catalog.locks.has_lease(lease.id):
                del lease.holdings[LOCK_TABLE]
            return count
        target = catalog.objects[name := next(reversed(lease.holdings))]
        counts: list[int] = []
        target.machine.run_hook(
            self._leases.index,
            catalog.token_base,
            lambda state: counts.append(state._end_lease(lease.id, count_max)),
        )
        if not target.machine.object._has_lease(lease.id):
            del lease.holdings[name]
        catalog.settle(target)
        return counts[0]


def _run_each(execute: Callable[[str, Sequence[Any]], Any], runs: list[Run]) -> list[Any]:
    results = []
    for command, width, flat in runs:
        for arguments in split_run(width, flat):
            try:
                results.append(execute(command, arguments))
            except UnisonoError as error:
                results.append(Failure(error))
    return results
