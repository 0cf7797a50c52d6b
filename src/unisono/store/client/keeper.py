"""The renewal of a client's leases, by the rules in `unisono._base.holds`. No I/O."""

from collections.abc import Callable, Iterable
from itertools import count
from math import inf
from typing import cast

from unisono._base.errors import PermissionDenied, WireError
from unisono._base.holds import RENEWALS_PER_LEASE, Hold, LeaseKeeper, LeaseState
from unisono.store.client.remote.channel import Channel, Roster, UnrelatedCluster
from unisono.store.client.remote.requests import CLOSED
from unisono.store.wire import messages
from unisono.store.wire.payloads import decode_error, decode_value


class Keeper(LeaseKeeper):
    """Renews the leases that have holds, on a connection that carries nothing else.

    A busy member may take longer than a lease to accept that connection. Until it has, a renewal
    that is overdue takes a detour over the connection for data.
    """

    def __init__(
        self, roster: Roster, data: Channel, ids: "count[int]", step: Callable[..., object]
    ) -> None:
        super().__init__(roster.host.clock, step)
        self.channel = Channel(roster, self, renews=True)
        self.detours: dict[int, tuple[LeaseState, float]] = {}
        """The lease and the sending time of each unanswered detour, by request ID."""
        self._ids = ids
        self._roster, self._data = roster, data

    def begin_closing(self) -> list[Hold]:
        """Lose all holds, and return those whose owners need their grace period."""
        self.is_closing = True
        for state in self.leases:
            self.lose_holds(state, CLOSED)
        return [hold for state in self.leases for hold in state.armed if hold.watchers]

    def _on_idle(self) -> None:
        self.channel.stop()

    @property
    def _may_forward(self) -> bool:
        """Whether a member that is out of sync can be expected to pass a renewal to the primary."""
        status = self.channel.status
        is_ours = self.channel.is_greeted and status.cluster == self._roster.cluster_id
        is_hopeless = status.lacks_majority or status.is_stopping
        return is_ours and bool(status.problem) and not is_hopeless

    def _renew(self, state: LeaseState, now: float) -> None:
        if not self.channel.is_started:
            self.channel.target = self._data.target
            self.channel.start()
        elif self.channel.is_ready or self._may_forward:
            self.channel.send(
                messages.Renew(self._begin_renewal(state, now), state.id, state.secret)
            )
        elif self._data.is_ready and self._needs_detour(state, now):
            self.detours[number := next(self._ids)] = state, now
            self._data.send(messages.Renew(number, state.id, state.secret))

    def _needs_detour(self, state: LeaseState, now: float) -> bool:
        is_overdue = now >= state.confirmed_at + 1.5 * state.seconds / RENEWALS_PER_LEASE
        return is_overdue and all(each is not state for each, _ in self.detours.values())

    def on_answer(self, answer: messages.Reply | messages.Failed) -> None:
        """Extend or end a lease. After a failure, the next renewal is sent when it is due."""
        renewals = self.detours if answer.id in self.detours else self._renewals
        if answer.id not in renewals:
            return
        state, sent_at = renewals[answer.id]
        if isinstance(answer, messages.Reply):
            if (notices := decode_value(answer.value)) is None:
                self.end(state)
            elif answer.id >= state.answered:  # or its notices are out of date
                self._confirm(state, sent_at, notices)
                state.answered = answer.id
        elif isinstance(error := decode_error(answer.error), PermissionDenied):
            self.lose_holds(state, str(error))
        if state.pending == answer.id:
            state.pending = 0
        del renewals[answer.id]

    def _confirm(self, state: LeaseState, sent_at: float, notices: Iterable[list[object]]) -> None:
        try:
            state.notices = cast("set[tuple[str, int]]", {*map(tuple, notices)})
        except TypeError as error:
            raise WireError(f"malformed renewal: {error}") from error
        self._extend(state, sent_at)

    def on_disconnected(self) -> None:
        """Repeat the unanswered renewals as soon as possible."""
        for state, _ in self._renewals.values():
            state.pending, state.renewal_due = 0, -inf
        self._renewals.clear()

    def on_refused(self, error: Exception) -> None:
        """Give up the locks that others may get at once. Other holds end at their deadlines."""
        if isinstance(error, PermissionDenied | UnrelatedCluster):
            for hold in [each for state in self.leases for each in state.armed]:
                hold.lose(str(error))
