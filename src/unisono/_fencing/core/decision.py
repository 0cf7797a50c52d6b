"""Decision: what the hosts do next for a request about a machine, given all that is known of it.

Interface:   `decide` for one `Situation`; nothing else decides whether a machine is off.
Invariants:  "off" is said only when no host can run the machine: each has said so just now, or left
             empty, or was fenced after it was lost. Without quorum nobody acts.
Must not:    guess: who does not answer may run it.
"""

from enum import Enum, auto
from typing import Final, NamedTuple

from unisono._fencing.core.backend import Outcome
from unisono._fencing.wire.protocol import OFF, ON, REBOOT, STATUS


class Word(Enum):
    """What a host says about the machine when it is asked."""

    ON = auto()
    OFF = auto()
    """It has the machine's definition, and the machine is off."""
    ABSENT = auto()
    NONE = auto()
    """Its daemon or its hypervisor does not answer."""


class Host(NamedTuple):
    """A host of the cluster, with respect to one machine. Places are those of the common order."""

    node: int
    name: str
    word: Word = Word.NONE
    """Of its present daemon; what a former one has said does not count."""
    had_it: bool = False
    """Whether the last list of its machines, perhaps a former daemon's, has this one running."""
    gone: int = 0
    """Place at which its daemon was gone, or its node came back without one; 0: it is there."""
    left_empty: bool = False
    """Whether that daemon was stopped while nothing ran."""
    fenced: int = 0
    """Place at which the fencing of this host was confirmed last; 0: never."""

    @property
    def runs_it(self) -> bool:
        """Whether the host says that the machine runs there now."""
        return not self.gone and self.word is Word.ON

    @property
    def is_clear(self) -> bool:
        """Whether the machine certainly does not run there."""
        if self.gone:
            return self.left_empty or self.fenced > self.gone
        return self.word in (Word.OFF, Word.ABSENT)


class Situation(NamedTuple):
    """All that a decision depends on."""

    action: int
    hosts: tuple[Host, ...]
    is_quorate: bool = True
    is_known: bool = True
    """Whether any host has ever had the machine."""
    is_ambiguous: bool = False
    """Whether the request can mean several machines."""
    was_nowhere: bool = False
    """Whether the hosts were asked before, and none of them had it running then either."""
    ended: bool = False
    """Whether a host that had it running has switched it off, or restarted it, for this request."""
    restarted: frozenset[int] = frozenset()
    """Hosts that have restarted it for this request."""
    unknown_is_off: bool = False
    """The option for those who rely on fence_virtd's answer about machines that it never saw."""


class Step(Enum):
    """What comes next."""

    ANSWER = auto()
    """The host that took the request answers, and no other."""
    ACT = auto()
    """Hosts carry out an action; then all are asked again."""
    ASK = auto()
    """All are asked again: a machine that moves can be missed once."""
    WAIT = auto()
    """Nobody answers, until something changes."""


class Decision(NamedTuple):
    """What comes next, and why, for the log."""

    step: Step
    reason: str
    outcome: Outcome = Outcome.SILENT
    """Of ANSWER."""
    action: int = 0
    """Of ACT."""
    hosts: tuple[int, ...] = ()
    """Of ACT: node ids."""


UNKNOWN_TEXT: Final = "no host of this cluster has ever had this machine: is the name right?"
AMBIGUOUS_TEXT: Final = "it means several machines: ask with a UUID, or rename one"


def decide(situation: Situation) -> Decision:
    """The next step; the order of the questions is part of the rule."""
    if not situation.is_quorate:
        return Decision(Step.WAIT, "this part of the cluster has no quorum")
    if situation.is_ambiguous:
        return Decision(Step.ANSWER, AMBIGUOUS_TEXT, Outcome.FAILED)
    running = [host for host in situation.hosts if host.runs_it]
    if running:
        return _decide_on(situation, running)
    if not situation.is_known and not situation.unknown_is_off:
        return Decision(Step.ANSWER, UNKNOWN_TEXT, Outcome.FAILED)
    doubt = _find_doubt(situation)
    if doubt is not None:
        return doubt
    if not (situation.was_nowhere or situation.ended):
        return Decision(Step.ASK, "no host has it running")
    return _decide_off(situation)


def _decide_on(situation: Situation, running: list[Host]) -> Decision:
    """It runs, perhaps on two hosts: while it moves, or because something went wrong."""
    where = f"it runs on {' and '.join(host.name for host in running)}"
    if situation.action in (STATUS, ON):
        return Decision(Step.ANSWER, where, Outcome.DONE)
    old = tuple(host.node for host in running if host.node not in situation.restarted)
    if not old:
        return _find_doubt(situation) or Decision(Step.ANSWER, f"restarted: {where}", Outcome.DONE)
    is_restart = situation.action == REBOOT and len(running) == 1
    return Decision(Step.ACT, where, action=REBOOT if is_restart else OFF, hosts=old)


def _find_doubt(situation: Situation) -> Decision | None:
    """Why to wait for a host that may have it running, if there is one.

    Once a host has switched it off, it has not moved to another one: then only those count of which
    it is known that they had it.
    """
    for host in situation.hosts:
        if not (host.is_clear or host.runs_it) and (host.had_it or not situation.ended):
            return Decision(Step.WAIT, f"it may run on {host.name}, {describe(host)}")
    return None


def _decide_off(situation: Situation) -> Decision:
    """It is certainly off."""
    if situation.action == STATUS:
        return Decision(Step.ANSWER, "it is off on all hosts", Outcome.IS_OFF)
    if situation.action != ON:
        return Decision(Step.ANSWER, "it is off on all hosts", Outcome.DONE)
    for host in situation.hosts:
        if not host.gone and host.word is Word.OFF:
            return Decision(Step.ACT, "it is off on all hosts", action=ON, hosts=(host.node,))
    return Decision(Step.ANSWER, "no host that is there has its definition", Outcome.FAILED)


def describe(host: Host) -> str:
    """Why nobody knows whether the machine runs there, and what helps."""
    if not host.gone:
        return "which does not say: see the log of its unisono-fenced (fence_virtd never says)"
    confirm = f"`unisono fence confirm {host.name}` if it is off"
    if host.fenced:
        return f"which was fenced before it was lost, not after: {confirm}"
    return f"which is lost, and its fencing is not confirmed: {confirm}"
