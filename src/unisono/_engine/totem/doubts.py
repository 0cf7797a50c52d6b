"""Doubts: nodes that ask for a ring again and again, and it forms without them.

Interface:   `heard` while a ring forms, `settle` when it has; `holds` is asked before somebody who
             is not on the ring may disturb it.
Corosync:    none: Corosync listens to every join (totemsrp.c).
Invariants:  the first tries are free; then a node has to wait, each time twice as long, and must
             show that it agrees to all who are on the ring; who gets into a ring is trusted again.
             A ring that has lost a member waits for nobody who agrees: it may need him for quorum.
"""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from unisono._base.ids import Nanos, NodeId
from unisono._base.limits import NODES_MAX

FREE_TRIES: Final = 3
"""A ring that formed without a node that was heard may have been in a hurry."""
DOUBLINGS_MAX: Final = 4
"""From then on a node waits for one token and consensus time-out, and at last for 16 of them."""


@dataclass(slots=True)
class _Doubt:
    tries: int
    until: Nanos
    """Before that it is not listened to."""
    asked_at: Nanos | None = None
    """When it was asked last whether it agrees to this ring."""
    is_told: bool = False
    """Whether the log has said that it does not."""
    refusals: int = 0
    """Questions in a row that it answered with a ring that we cannot agree to."""
    is_answered: bool = True


class Doubts:
    """Those of one node."""

    __slots__ = ("_about", "heard", "named", "refused")

    def __init__(self) -> None:
        self._about: dict[NodeId, _Doubt] = {}
        self.heard: set[NodeId] = set()
        """Who has proposed a ring since the last one broke."""
        self.named: dict[NodeId, set[NodeId]] = {}
        """With whom each node that is not on the ring has proposed one, for the log."""
        self.refused: set[NodeId] = set()
        """Who has proposed one that this node cannot agree to."""

    def settle(
        self, before: Collection[NodeId], members: Collection[NodeId], patience_ns: int, now: Nanos
    ) -> None:
        """A ring has formed. `patience_ns`: a token and a consensus time-out."""
        for node in members:
            self._about.pop(node, None)
            self.named.pop(node, None)
        if not set(before) <= set(members):
            self.vouch(self._about.keys(), now)
        if len(members) > 1:  # who is alone has nothing to defend
            self.refused |= self.heard
        for node in self.refused.difference(before, members):
            self._fail(node, patience_ns, now)
        self.heard.clear()
        self.refused.clear()

    def refuse(self, node: NodeId) -> None:
        """The node proposes a ring that we cannot agree to."""
        self.refused.add(node)
        doubt = self._about.get(node)
        if doubt is not None and not doubt.is_answered:
            doubt.is_answered = True
            doubt.refusals += 1

    def note(self, node: NodeId, proposed: Collection[NodeId]) -> None:
        """The node proposes a ring with these, whether or not that counts."""
        if (doubt := self._about.get(node)) is not None:
            doubt.refusals = 0
        if node in self.named or len(self.named) < NODES_MAX:
            named = self.named.setdefault(node, set())
            if len(named) < NODES_MAX:  # one that makes up names does not fill our memory
                named.update(proposed)

    def _fail(self, node: NodeId, patience_ns: int, now: Nanos) -> None:
        if node not in self._about and len(self._about) >= NODES_MAX:
            return  # without a nodelist, anybody can make up ids
        doubt = self._about.setdefault(node, _Doubt(0, now))
        doubt.tries += 1
        more = doubt.tries - FREE_TRIES - 1
        if more >= 0:
            doubt.until = Nanos(now + (patience_ns << min(more, DOUBLINGS_MAX)))

    def holds(self, node: NodeId, *, agrees: bool, now: Nanos) -> bool:
        """Whether what the node says now is to be ignored."""
        doubt = self._about.get(node)
        if doubt is None or doubt.tries <= FREE_TRIES:
            return False
        return not agrees or now < doubt.until

    def may_ask(self, node: NodeId, pause_ns: int, now: Nanos) -> bool:
        """Whether it is time to ask a node in doubt if it agrees by now; counts as asked.

        Each question breaks the ring that the node is on, if that ring has Corosync members. Where
        the node lists differ it is of no use: so it comes twice as late each time.
        """
        doubt = self._about[node]
        pause_ns <<= min(doubt.refusals, DOUBLINGS_MAX)
        if now < doubt.until or (doubt.asked_at is not None and now < doubt.asked_at + pause_ns):
            return False
        doubt.asked_at = now
        doubt.is_answered = False
        return True

    def silence_ns(self, pause_ns: int) -> int:
        """How long not to call for others, as they answer with rings that we cannot agree to."""
        refusals = max((doubt.refusals for doubt in self._about.values()), default=0)
        return pause_ns << min(refusals, DOUBLINGS_MAX) if refusals else 0

    def has_refused(self, node: NodeId, wait_ns: int, now: Nanos) -> bool:
        """Whether it had time to agree and goes on asking for another ring; True once."""
        doubt = self._about[node]
        if doubt.is_told or doubt.asked_at is None or now < doubt.asked_at + wait_ns:
            return False
        doubt.is_told = True
        return True

    def vouch(self, nodes: Collection[NodeId], now: Nanos) -> None:
        """Somebody on the ring proposes these: they need not wait any more."""
        for node, doubt in self._about.items():
            if node in nodes:
                doubt.until = min(doubt.until, now)

    @property
    def until(self) -> Nanos:
        """When the last of them may try again."""
        return max((doubt.until for doubt in self._about.values()), default=Nanos(0))
