"""The lease that covers a connection's locks, by the rules in `unisono._base.holds`. No I/O."""

from collections.abc import Callable
from math import inf
from operator import call

from unisono._base.holds import RENEWALS_PER_LEASE, Hold, LeaseKeeper, LeaseState
from unisono._base.ids import SECOND
from unisono.ais.limits import AIS_LEASE_SECONDS
from unisono.ais.wire.lck import Renewed
from unisono.ais.wire.stream import FrameKind, encode_frame


class Keeper(LeaseKeeper):
    """Renews the lease while locks are held or requested. The caller excludes other threads."""

    def __init__(self, now: Callable[[], float], send: Callable[[bytes], None]) -> None:
        super().__init__(now, call)
        self.state = LeaseState(0, AIS_LEASE_SECONDS, -inf)
        self.requested: dict[int, Hold] = {}
        """The hold of each lock request, by request number."""
        self.held: dict[int, Hold] = {}
        """The hold of each lock that the application has not released, by lock ID."""
        self.is_used = False
        self._send = send

    @property
    def has_expired(self) -> bool:
        """Whether the held locks, which share their deadline, are lost at this moment."""
        return bool(self.held) and not next(iter(self.held.values())).is_held

    @property
    def is_stalled(self) -> bool:
        """Whether a renewal has gone unanswered for half of the lease."""
        renewal = self._renewals.get(self.state.pending)
        return renewal is not None and self.now() - renewal[1] > self.state.seconds / 2

    def on_request(self, number: int) -> None:
        """Add a hold. A renewal that is due precedes the request, and shares its round trip."""
        state, now = self.state, self.now()
        hold = self.requested[number] = Hold(self, state, None, None)
        self.add(hold)
        self.is_used = True
        if now >= state.confirmed_at + state.seconds / RENEWALS_PER_LEASE:
            self._renew(state, now)

    def admit(self, number: int) -> bool:
        """Return True if the lease is fresh enough to pass a grant to the application."""
        if self.requested[number].arm():
            return True
        self._renew(self.state, self.now())
        return False

    def settle(self, number: int, lock: int = 0) -> None:
        """Pass a request's hold on to the lock that was granted, or else drop it."""
        if hold := self.requested.pop(number, None):
            if lock:
                self.held[lock] = hold
            else:
                self.remove(hold)

    def release(self, lock: int) -> None:
        """Drop a lock's hold. This is idempotent."""
        if hold := self.held.pop(lock, None):
            self.remove(hold)

    def confirm(self) -> int:
        """Renew now, and return a value that `state.answered` exceeds once that is confirmed."""
        mark = self.renew_now(self.state)
        self._renew(self.state, self.now())
        return mark

    def on_renewed(self, answer: Renewed) -> None:
        """Extend the lease. After a refusal, the next renewal is sent when it is due."""
        if answer.renewal not in self._renewals:
            return
        state, sent_at = self._renewals[answer.renewal]
        if answer.duration > 0:
            self._extend(state, sent_at)
            state.seconds, state.answered = answer.duration / SECOND, answer.renewal
            interval = state.seconds / RENEWALS_PER_LEASE
            state.renewal_due = min(state.renewal_due, sent_at + interval)
            for hold in state.holds:
                hold.grace = interval
        state.pending = 0
        del self._renewals[answer.renewal]

    def _renew(self, state: LeaseState, now: float) -> None:
        if not state.pending:
            self._send(encode_frame(FrameKind.RENEW, sequence=self._begin_renewal(state, now)))

    def _on_idle(self) -> None:
        """Do nothing, since renewals share the connection with requests."""
