"""The other side of a lease: deciding when a silent holder can no longer be using its locks."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Final, Protocol, TypeAlias

from unisono._linux.lease_host import LeaseHost, ProcessIdentity
from unisono.replicated._core.coordination import Coordination, SessionRecord

CLOCK_RATE_RATIO_MAX: Final = 1.1
"""How much faster one member's clock may run than another's. Mutual exclusion depends on this."""
EXIT_POLL_SECONDS: Final = 0.1
"""The interval between checks whether an absent process on this host has exited."""
RETRY_SECONDS: Final = 1.0
TIMER_SECONDS_MIN: Final = 0.001

Submit: TypeAlias = Callable[[Callable[[], Awaitable[object]], Callable[[object], object]], None]


class Membership(Protocol):
    """What a member knows about the current view."""

    @property
    def lacks_majority(self) -> bool:
        """Whether no view can start."""
        ...

    def is_present(self, client: str) -> bool:
        """Return True if a client takes part in the latest view."""
        ...


@dataclass(slots=True)
class _Countdown:
    index: int
    """The log index of the renewal or view whose age is being measured."""
    started: float
    seconds: float = 0.0
    """The length of a lock delay, as last seen in the table."""
    is_submitted: bool = False


class LeaseExpiry:
    """Expires silent sessions and ends lock delays. Every member runs one.

    A countdown starts when this member first sees a renewal, which is after the holder sent it.
    Countdowns are not stored or transferred, so a member that has restarted begins afresh.
    """

    def __init__(
        self,
        table: Coordination,
        submit: Submit,
        membership: Membership,
        host: LeaseHost,
        node_id: int,
        delay_seconds_min: float,
    ) -> None:
        self._table = table
        self._submit = submit
        self._membership = membership
        self._host = host
        self._node_id = node_id
        self._scope = host.identify().scope
        self._delay_seconds_min = delay_seconds_min
        self._countdowns: dict[str, _Countdown] = {}
        """By session ID. The lock delay has the empty ID."""
        self._is_local: dict[str, bool] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = 0.0

    def poll(self) -> None:
        """Bring the countdowns up to date with the table, and act on those that have run out."""
        table, now = self._table, self._host.now()
        previous, self._countdowns = self._countdowns, {}
        was_local, self._is_local = self._is_local, {}
        for key, session in table.sessions():
            self._is_local[key] = was_local[key] if key in was_local else self._runs_here(session)
            self._countdowns[key] = countdown = _resume(previous.get(key), session.renewed_at, now)
            seconds = 0.0 if self._has_exited(key, session, now) else session.seconds
            self._run(countdown, seconds, now, partial(table.expire, key, session.renewed_at))
        if delay := table.delay:
            self._countdowns[""] = countdown = _resume(previous.get(""), delay.began_at, now)
            if countdown.seconds != delay.seconds:  # a request with a longer lease has arrived
                countdown.seconds, countdown.is_submitted = delay.seconds, False
            seconds = max(delay.seconds, self._delay_seconds_min)
            self._run(countdown, seconds, now, partial(table.end_delay, *delay))

    def close(self) -> None:
        """Stop all countdowns."""
        if self._timer is not None:
            self._timer.cancel()

    def _runs_here(self, session: SessionRecord) -> bool:
        """Return True if the session's process ID refers to this host's processes.

        The scope alone is not proof, because VMs cloned from a running one share its boot ID.
        """
        origin = ProcessIdentity(*session.origin)
        if not self._scope or origin.scope != self._scope:
            return False
        return session.process[0] == self._node_id or self._host.is_running(origin)

    def _has_exited(self, key: str, session: SessionRecord, now: float) -> bool:
        if not self._is_local[key] or self._membership.is_present(session.client):
            return False
        if self._host.has_exited(ProcessIdentity(*session.origin)):
            return True
        self._wake_at(now + EXIT_POLL_SECONDS, now)
        return False

    def _run(
        self,
        countdown: _Countdown,
        seconds: float,
        now: float,
        command: Callable[[], Awaitable[None]],
    ) -> None:
        due = countdown.started + seconds * CLOCK_RATE_RATIO_MAX
        if due > now:
            self._wake_at(due, now)
        elif not countdown.is_submitted:
            countdown.is_submitted = True
            self._submit(command, partial(self._on_done, countdown))

    def _on_done(self, countdown: _Countdown, result: object) -> None:
        if isinstance(result, Exception):
            now = self._host.now()
            countdown.is_submitted = False
            self._wake_at(now + RETRY_SECONDS, now)

    def _wake_at(self, due: float, now: float) -> None:
        if self._timer is None or due < self._timer_due:
            self.close()
            self._timer_due = due
            self._timer = asyncio.get_running_loop().call_later(
                max(due - now, TIMER_SECONDS_MIN), self._on_timer
            )

    def _on_timer(self) -> None:
        self._timer = None
        self.poll()


def _resume(countdown: _Countdown | None, index: int, now: float) -> _Countdown:
    """Return `countdown` if it measures the age of the entry at `index`, or else a new one."""
    if countdown is not None and countdown.index == index:
        return countdown
    return _Countdown(index, now)
