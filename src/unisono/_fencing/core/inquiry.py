"""Inquiry: one request at the host that answers it, from question to question until all is certain.

Interface:   `ask`, then `hear` each answer; when `is_answered`, `decide`; `begin` and `finish` for
             what the hosts are told to do.
Invariants:  answers count for the question that they belong to; who has not answered may run it.
"""

from collections.abc import Collection, Iterable

from unisono._fencing.core.backend import Outcome
from unisono._fencing.core.decision import Decision, Host, Situation, Step, Word, decide
from unisono._fencing.core.operations import Act, Ask, Done, Say
from unisono._fencing.core.records import Records
from unisono._fencing.wire.protocol import REBOOT


class Inquiry:
    """What is known of one request."""

    def __init__(self, key: str, action: int, target: str, *, unknown_is_off: bool = False) -> None:
        self.key = key
        self.action = action
        self.target = target
        self.number = 0
        """Of the newest question."""
        self._unknown_is_off = unknown_is_off
        self._words: dict[int, tuple[Say, int]] = {}
        """By host; with the incarnation of the daemon that said it."""
        self._last_step: Step | None = None
        self._was_nowhere = False
        self._ended = False
        self._restarted: set[int] = set()
        self._awaited: dict[int, Act] = {}
        self.failure = ""
        """Why a host could not do what it was told to."""
        self.doubt = "the hosts have not been asked yet"
        """Why the last answers were not enough."""

    def ask(self, number: int) -> Ask:
        """The next question; it has to be everybody's last one from this host."""
        self.number = number
        self._was_nowhere = self._last_step is Step.ASK
        self._words.clear()
        self._awaited.clear()
        return Ask(number, self.key, self.target)

    def hear(self, node: int, incarnation: int, operation: Say | Done) -> None:
        """The answer of a host."""
        if operation.number != self.number:
            return
        if isinstance(operation, Say):
            self._words[node] = operation, incarnation
        elif node in self._awaited:
            self._finish(self._awaited.pop(node), operation)

    @property
    def is_running(self) -> bool:
        """Whether a host has said that it runs the machine."""
        return any(say.word is Word.ON for say, _ in self._words.values())

    def is_answered(self, nodes: Collection[int]) -> bool:
        """Whether these hosts have answered the question."""
        return self._words.keys() >= {*nodes}

    def is_carried_out(self, nodes: Collection[int]) -> bool:
        """Whether none of these hosts still has something to do."""
        return self._awaited.keys().isdisjoint(nodes)

    def is_nowhere(self, records: Records, members: Iterable[int]) -> bool:
        """Whether the machine certainly runs on none of these hosts, nor on one that was lost."""
        return all(host.is_clear for host in self._situate(records, members))

    def _situate(self, records: Records, members: Iterable[int]) -> tuple[Host, ...]:
        """What the hosts have said so far; the word of a former daemon does not count."""
        words = {
            node: say.word
            for node, (say, incarnation) in self._words.items()
            if records.is_newest(node, incarnation)
        }
        return records.situate(self.target, words, members)

    def decide(self, records: Records, members: Collection[int], *, is_quorate: bool) -> Decision:
        """The next step, after the answers so far; `members`: nodes that have daemons now."""
        says = {node: say for node, (say, _) in self._words.items()}
        known = {say.uuid or say.name for say in says.values() if say.name}
        meant = known | records.find_lost(self.target, members)
        nameless = [say for say in says.values() if say.word is Word.ON and not say.uuid]
        decision = decide(
            Situation(
                self.action,
                self._situate(records, members),
                is_quorate=is_quorate,
                is_known=bool(known) or records.is_known(self.target),
                is_ambiguous=len(meant) > 1
                or len(nameless) > 1  # with a UUID, it would be one machine that moves
                or any(say.is_several for say in says.values()),
                was_nowhere=self._was_nowhere,
                ended=self._ended,
                restarted=frozenset(self._restarted),
                unknown_is_off=self._unknown_is_off,
            )
        )
        self._last_step = decision.step
        self.doubt = decision.reason
        return decision

    def begin(self, decision: Decision) -> list[Act]:
        """What to tell the hosts after ACT."""
        for node in decision.hosts:
            say, _ = self._words[node]
            self._awaited[node] = Act(self.number, node, decision.action, say.uuid or say.name)
        return list(self._awaited.values())

    def _finish(self, act: Act, done: Done) -> None:
        """What became of it. A host that does not have the machine any more has not failed."""
        if done.has_ended_it:
            self._ended = True
            if act.action == REBOOT:
                self._restarted.add(act.node)
        elif done.outcome in (Outcome.FAILED, Outcome.DENIED):
            self.failure = done.reason
