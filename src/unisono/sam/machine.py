"""When a program is started, warned, killed and started again, and what is told about it.

Interface:   `receive`, `expire`, `deadline`, `drain`; the effects are for `supervisor`.
Corosync:    corosync lib/sam.c (sam_parent_handler, sam_register).
Invariants:  one process at a time; none is started without quorum if the policy asks for it;
             after its warning a process ends or is killed, whatever it reports.
Must not:    reads a clock, starts or signals anything itself.
"""

from enum import Enum
from signal import SIGKILL, SIGTERM
from typing import Final, NamedTuple, TypeAlias, assert_never

from unisono._base.event import event
from unisono._base.ids import Nanos
from unisono.sam._limits import SAM_CALM_NS, SAM_PAUSE_NS_MAX, SAM_PAUSE_NS_MIN


class Restart(Enum):
    """After which ends a program is started again."""

    NEVER = "never"
    ON_FAILURE = "on-failure"
    """When it failed, fell silent or was stopped for lack of quorum."""
    ALWAYS = "always"


class Reason(Enum):
    """Why a program was not started again."""

    EXITED = "exited"
    """It ended by itself, or by a signal from elsewhere."""
    SILENT = "silent"
    """It did not report in time."""
    NO_QUORUM = "no quorum"
    GAVE_UP = "gave up"
    """`Worker.give_up`."""
    STOPPED = "stopped"
    """`Supervisor.stop`."""


class Outcome(NamedTuple):
    """How supervision ended."""

    reason: Reason
    status: int | None
    """Exit status of the last process; negative: the signal that ended it. None: there was none."""
    runs: int
    """How many processes were started."""


class State(Enum):
    """Of the program."""

    PAUSING = "pausing"
    WAITING = "waiting"
    """For quorum."""
    RUNNING = "running"
    WARNED = "warned"
    KILLED = "killed"
    ENDED = "ended"


class Word(Enum):
    """State as it stands in the key map; the words are libsam's."""

    STOPPED = "stopped"
    WAITING = "waiting for quorum"
    RUNNING = "running"
    FAILED = "failed"


@event
class Policy:
    """What the user wants; 0 for no health checks."""

    restart: Restart = Restart.ON_FAILURE
    needs_quorum: bool = False
    interval_ns: int = 0
    first_report_ns: int = 0
    grace_ns: int = 0


# -- events ----------------------------------------------------------------------------------------


@event
class QuorumChanged:
    """Whether this node belongs to the quorate partition."""

    quorate: bool


@event
class Reported:
    """The process says that all is well."""


@event
class SignalChosen:
    """The process wants to be warned by this signal."""

    number: int


@event
class GaveUp:
    """The process wants an end without a restart."""


@event
class Exited:
    """The process is gone."""

    status: int


@event
class StopAsked:
    """The user wants an end."""


Event: TypeAlias = QuorumChanged | Reported | SignalChosen | GaveUp | Exited | StopAsked

# -- effects ---------------------------------------------------------------------------------------


@event
class Start:
    """Start process number `run`."""

    run: int


@event
class Signal:
    """Send this signal to the process."""

    number: int


@event
class Show:
    """Write the state into the key map; None: remove it from there."""

    word: Word | None


@event
class Finish:
    """Supervision is over."""

    outcome: Outcome


Effect: TypeAlias = Start | Signal | Show | Finish
_FAILURES: Final = (Reason.SILENT, Reason.NO_QUORUM)


class Machine:
    """One supervised program. It is started by the first `expire`."""

    __slots__ = (
        "_due", "_effects", "_pause_ns", "_policy", "_quorate", "_reason", "_runs", "_shown_at",
        "_started_at", "_status", "_warn_signal", "state",
    )  # fmt: skip

    def __init__(self, policy: Policy, warn_signal: int = SIGTERM) -> None:
        self._policy = policy
        self._warn_signal = warn_signal
        self._quorate = not policy.needs_quorum
        self._effects: list[Effect] = [Show(Word.STOPPED)]
        self._due: Nanos | None = Nanos(0)
        self._reason: Reason | None = None
        """Why the running process is being ended by us."""
        self._pause_ns = SAM_PAUSE_NS_MIN
        self._started_at = self._shown_at = Nanos(0)
        self._status: int | None = None
        self._runs = 0
        self.state = State.PAUSING

    def deadline(self) -> Nanos | None:
        """When `expire` has something to do."""
        return self._due

    def drain(self) -> list[Effect]:
        """What is to be done, in this order."""
        effects, self._effects = self._effects, []
        return effects

    def receive(self, said: Event, now: Nanos) -> None:
        """Something happened."""
        if self.state is State.ENDED:
            return
        match said:
            case Reported():
                self._on_report(now)
            case QuorumChanged(quorate):
                self._on_quorum(now, quorate=quorate)
            case Exited(status):
                self._on_exit(status, now)
            case SignalChosen(number):
                self._warn_signal = number
            case GaveUp():
                self._give_up()
            case StopAsked():
                self._on_stop(now)
            case _:
                assert_never(said)

    def expire(self, now: Nanos) -> None:
        """Time has passed."""
        if self._due is None or now < self._due:
            return
        if self.state is State.PAUSING:
            self._begin(now)
        elif self.state is State.RUNNING:
            self._warn(Reason.SILENT, now)
        elif self.state is State.WARNED:
            self._kill()

    # -- the life of a process ---------------------------------------------------------------------

    def _begin(self, now: Nanos) -> None:
        """Start a process, or wait for quorum."""
        if not self._quorate:
            self.state, self._due = State.WAITING, None
            self._effects.append(Show(Word.WAITING))
            return
        self._runs += 1
        self._reason = None
        self.state = State.RUNNING
        self._started_at = self._shown_at = now
        # The first report takes longer: a program has to load before it can say anything.
        has_checks = self._policy.interval_ns > 0
        self._due = Nanos(now + self._policy.first_report_ns) if has_checks else None
        self._effects += [Show(Word.RUNNING), Start(self._runs)]  # who starts finds the word

    def _warn(self, reason: Reason, now: Nanos) -> None:
        self._reason = reason
        self.state, self._due = State.WARNED, Nanos(now + self._policy.grace_ns)
        self._effects.append(Signal(self._warn_signal))

    def _kill(self) -> None:
        self.state, self._due = State.KILLED, None
        self._effects.append(Signal(SIGKILL))

    def _on_report(self, now: Nanos) -> None:
        if self.state is not State.RUNNING or not self._policy.interval_ns:
            return
        self._due = Nanos(now + self._policy.interval_ns)
        # Whoever watches the key map takes 1.5 intervals without news for a failure.
        if now - self._shown_at >= self._policy.interval_ns // 2:
            self._shown_at = now
            self._effects.append(Show(Word.RUNNING))

    def _on_quorum(self, now: Nanos, *, quorate: bool) -> None:
        self._quorate = quorate or not self._policy.needs_quorum
        if self._quorate and self.state is State.WAITING:
            self._begin(now)
        elif not self._quorate and self.state is State.RUNNING:
            self._warn(Reason.NO_QUORUM, now)

    def _give_up(self) -> None:
        if self.state in (State.RUNNING, State.WARNED):
            self._reason = Reason.GAVE_UP
            self._kill()

    def _on_stop(self, now: Nanos) -> None:
        if self.state is State.RUNNING:
            self._warn(Reason.STOPPED, now)
        elif self.state in (State.WARNED, State.KILLED):
            self._reason = Reason.STOPPED
        else:
            self._finish(Reason.STOPPED)

    def _on_exit(self, status: int, now: Nanos) -> None:
        self._status = status
        reason = self._reason or Reason.EXITED
        if not self._is_restarted(reason, status):
            self._finish(reason)
            return
        is_calm = now - self._started_at >= SAM_CALM_NS
        pause_ns = SAM_PAUSE_NS_MIN if is_calm else self._pause_ns
        self._pause_ns = min(2 * pause_ns, SAM_PAUSE_NS_MAX)
        self.state, self._due = State.PAUSING, Nanos(now + pause_ns)
        self._effects.append(Show(Word.STOPPED))

    def _is_restarted(self, reason: Reason, status: int) -> bool:
        if reason in (Reason.STOPPED, Reason.GAVE_UP) or self._policy.restart is Restart.NEVER:
            return False
        return self._policy.restart is Restart.ALWAYS or status != 0 or reason in _FAILURES

    def _finish(self, reason: Reason) -> None:
        is_good = reason is Reason.STOPPED or (reason is Reason.EXITED and not self._status)
        self.state, self._due = State.ENDED, None
        outcome = Outcome(reason, self._status, self._runs)
        self._effects += [Show(None if is_good else Word.FAILED), Finish(outcome)]
