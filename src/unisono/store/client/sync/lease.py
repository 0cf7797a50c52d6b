# Generated from ../aio/lease.py by tools/generate_blocking.py.
"""Leases as applications see them."""

from __future__ import annotations

from contextlib import suppress
from math import inf
from types import TracebackType
from typing import Final, Self

from unisono._base.errors import LeaseLost, Unavailable, UsageError
from unisono._base.holds import (
    INHERITED,
    LEASE_ENDED,
    LEASE_EXPIRED,
    RENEWALS_PER_LEASE,
    Hold,
    LeaseState,
)
from unisono._base.text import show_value
from unisono.store.client.fences import is_duration, seconds_left
from unisono.store.client.remote.requests import CLOSED
from unisono.store.client.stopping import StopFlag, Stopped, check_stop
from unisono.store.client.sync.session import Session
from unisono.store.limits import TTL_SECONDS_MAX
from unisono.store.wire.calls import LeaseCalls

_REVOKED: Final = "its lease was revoked"


class Lease:
    """A time limit that its holder keeps extending. What is attached to it ends with it.

    `Cluster.lease` is the lease of a connection, which covers its locks, reservations and ephemeral
    keys, and is renewed automatically. If it ends, the connection continues with a new one.

    A lease from `Cluster.grant_lease` outlives its process. Call `renew`, or use it with
    `with`, which renews it in the background and revokes it at the end of the block. The
    block is not interrupted if the lease ends early, but then raises `LeaseLost` at its end.

    A child that is forked inside that block can neither renew nor revoke the lease.

    Example:
        >>> workers = cluster.open("workers", blocking.Dict[str, str])
        >>> with cluster.grant_lease(10) as lease:
        ...     revision = workers.set("ann", "ready", lease=lease)
        >>> workers.count()
        0
    """

    def __init__(self, session: Session, lease: int = 0) -> None:
        self._session = session
        self._granted = LeaseState(lease, 0.0, -inf) if lease else None
        self._blocks: list[Hold] = []
        self._keeper = session.core.keeper
        self._has_left_parents_block = False

    @property
    def _is_inherited(self) -> bool:
        """Whether this process was forked inside a block of a granted lease."""
        is_in_parents_block = any(hold.is_inherited for hold in self._blocks)
        return not self.is_session and (is_in_parents_block or self._has_left_parents_block)

    @property
    def is_session(self) -> bool:
        """Whether this is the lease of the connection."""
        return self._granted is None

    @property
    def id(self) -> int:
        """The ID, which is unique in the cluster. It is 0 while a connection has no lease."""
        state = self._granted or self._session.core.writer.session
        return 0 if state is None else state.id

    def renew(self) -> None:
        """Restart the countdown, and wait until the cluster has confirmed that.

        Raises:
            LeaseLost: If the lease has ended, or the parent process holds it. For a connection,
                only the end of a lease that had ephemeral keys is reported, and only once.
            Unavailable: If no majority confirms the renewal in time.
        """
        (self._hold()).release()

    def revoke(self) -> bool:
        """End the lease now, together with everything that is attached to it.

        Returns:
            False if it had already ended, or if the parent process holds it and so keeps it.

        Raises:
            Unavailable: If the request could not be sent in time.
            CommitUnknown: If it was sent, but not answered in time.
        """
        session = self._session
        if (state := self._granted or session.core.writer.session) is None or self._is_inherited:
            return False
        if self.is_session:  # its holders must not learn of this after their successors
            session.step(session.core.keeper.lose_holds, state, _REVOKED)
        was_live = session.command(LeaseCalls.revoke, "", (state.id,), alone=True)
        session.step(session.core.keeper.end, state, _REVOKED)
        state.end_reason = _REVOKED if was_live else state.end_reason
        return was_live

    def lost(self, *, confirmed: bool = False, stop: StopFlag | None = None) -> str:
        """Wait until this process can no longer be sure that the lease is running.

        The lease may yet survive, because time without a majority does not count against it. Once
        a connection's lease has ended, this returns immediately until the next ephemeral key is
        written or `renew` is called.

        Args:
            confirmed: If True, wait until the cluster has ended the lease.
            stop: An event that ends the wait within 0.1 seconds.

        Returns:
            A description of the cause, or an empty string if `stop` is set. Closing the connection
            also ends the wait.

        Raises:
            WaitTimedOut: If an enclosing `timeout` block expires.
            Unavailable: If it expires in an outage. `WaitTimedOut` derives from it.
        """
        if self._is_inherited and not confirmed:
            return INHERITED
        with suppress(Stopped):
            return self._follow(confirmed, check_stop(stop))
        return ""

    def _follow(self, confirmed: bool, stop: StopFlag | None) -> str:
        writer = self._session.core.writer
        state = self._granted or writer.watched
        if state is not None and (self._granted or state.is_pinned or state.end_reason):
            return self._wait_for_loss(state, confirmed, stop)
        if (state := writer.session) is not None and state.holds:
            hold = self._session.hold_lease(state)
        else:
            hold = self._hold(waits=True, stop=stop)
        try:
            reason = self._wait_for_loss(hold.state, confirmed, stop)
            writer.watched = writer.watched or hold.state
            return reason
        finally:
            hold.release()

    def _wait_for_loss(self, state: LeaseState, confirmed: bool, stop: StopFlag | None) -> str:
        session = self._session
        while not state.end_reason:
            end = state.confirmed_at + state.seconds * (1 - 1 / RENEWALS_PER_LEASE)
            left = None if confirmed or end == -inf else end - session.now()
            if left is not None and left <= 0:
                return LEASE_EXPIRED
            try:
                session.read(LeaseCalls.ended, "", (state.id,), waits=True, timeout=left, stop=stop)
                session.step(session.core.keeper.end, state, LEASE_ENDED)
            except Unavailable:
                if seconds_left() == 0:
                    raise session.describe_timeout(f"lease {state.id} was still running") from None
            except UsageError:
                if not session.is_closed:
                    raise
                return CLOSED
        return state.end_reason

    def _hold(self, *, waits: bool = False, stop: StopFlag | None = None) -> Hold:
        """Return a confirmed hold. A session that has lapsed with nothing to lose is replaced."""
        if self._is_inherited:
            raise LeaseLost(f"cannot renew lease {self.id}: {INHERITED}")
        session, writer = self._session, self._session.core.writer
        while True:
            state = self._find_granted() or writer.watched
            hold = session.hold_lease(state) if state else session.hold(waits=waits, stop=stop)
            try:
                session.confirm(hold, waits=waits, stop=stop)
            except LeaseLost:
                if waits and state is not None:
                    return hold
                hold.release()
                if state is not None:
                    writer.watched = None if writer.watched is state else writer.watched
                    raise LeaseLost(f"lease {state.id} has expired or been revoked") from None
            except BaseException:
                hold.release()
                raise
            else:
                return hold

    def _find_granted(self) -> LeaseState | None:
        state, keeper = self._granted, self._session.core.keeper
        if state is not None and self._keeper is not keeper:  # leave the holds to the parent
            state = self._granted = LeaseState(state.id, state.seconds, state.confirmed_at)
            self._keeper = keeper
        if state is not None and not state.seconds:
            seconds = self._session.read(LeaseCalls.get, "", (state.id,))
            state.seconds = seconds or 0.0
            state.end_reason = "" if state.seconds else LEASE_ENDED
        return state

    def __enter__(self) -> Self:
        self._blocks.append(self._hold())
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        hold, session = self._blocks.pop(), self._session
        hold.release()
        self._has_left_parents_block |= hold.is_inherited
        if hold.is_inherited or hold.state.end_reason == _REVOKED:
            return
        loss = hold.loss
        if not (loss or self.is_session or self._blocks):
            done = session.clean_up(LeaseCalls.revoke, "", (hold.lease,), lease=0)
            if error is None or isinstance(error, Exception):
                session.settle(done)
            loss = LEASE_ENDED if done.result is False else ""
        if loss and error is None:
            raise LeaseLost(f"the block has outlasted lease {hold.lease}: {loss}")


def grant_lease(session: Session, ttl: float) -> Lease:
    """Create a lease that ends `ttl` seconds after its last renewal. Raises UsageError."""
    if not is_duration(ttl, 0, TTL_SECONDS_MAX):
        raise UsageError(
            f"invalid ttl {show_value(ttl)}: expected positive seconds, at most {TTL_SECONDS_MAX}"
        )
    sent_at = session.now()
    lease = Lease(session, session.command(LeaseCalls.grant, "", (float(ttl),), alone=True))
    lease._granted = LeaseState(lease.id, ttl, sent_at)
    return lease
