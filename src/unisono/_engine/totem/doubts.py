"""Exponential back-off for nodes that repeatedly fail to join the ring.

Corosync reacts to every join (exec/totemsrp.c), so such a node keeps breaking the ring. We allow a
few attempts without penalty. After that the node is ignored for a period that doubles each time,
and is admitted only if its proposal includes all current members. Joining successfully resets the
back-off. When the ring loses a member, the waiting periods end, because those nodes may be needed
for quorum.
"""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from unisono._base.ids import Nanos, NodeId
from unisono._base.limits import NODES_MAX

FREE_TRIES: Final = 3
"""Failed attempts allowed before back-off starts; a ring may simply have formed too quickly."""
DOUBLINGS_MAX: Final = 4
"""The delay grows from one token plus consensus timeout to at most 16 times that."""


@dataclass(slots=True)
class _Doubt:
    tries: int
    until: Nanos
    """The time until which the node is ignored."""
    asked_at: Nanos | None = None
    """When the node was last probed for agreement with this ring."""
    is_told: bool = False
    """Whether the node's disagreement has been logged."""
    refusals: int = 0
    """Consecutive probes that the node answered with an unacceptable proposal."""
    is_answered: bool = True


class Doubts:
    """Tracks failed join attempts and decides which non-members to ignore."""

    __slots__ = ("_about", "heard", "named", "refused")

    def __init__(self) -> None:
        self._about: dict[NodeId, _Doubt] = {}
        self.heard: set[NodeId] = set()
        """Nodes whose joins were processed since the last ring formed."""
        self.named: dict[NodeId, set[NodeId]] = {}
        """The nodes that each non-member has included in its proposals, for logging."""
        self.refused: set[NodeId] = set()
        """Nodes that have sent an unacceptable proposal."""

    def settle(
        self, before: Collection[NodeId], members: Collection[NodeId], patience_ns: int, now: Nanos
    ) -> None:
        """Update the back-off state after a ring has formed.

        The initial delay, `base_delay_ns`, is the token timeout plus the consensus timeout.
        """
        for node in members:
            self._about.pop(node, None)
            self.named.pop(node, None)
        if not set(before) <= set(members):
            self.vouch(self._about.keys(), now)
        if len(members) > 1:  # a single node has no ring to protect
            self.refused |= self.heard
        for node in self.refused.difference(before, members):
            self._fail(node, patience_ns, now)
        self.heard.clear()
        self.refused.clear()

    def refuse(self, node: NodeId) -> None:
        """Record that `node` has sent an unacceptable proposal."""
        self.refused.add(node)
        doubt = self._about.get(node)
        if doubt is not None and not doubt.is_answered:
            doubt.is_answered = True
            doubt.refusals += 1

    def note(self, node: NodeId, proposed: Collection[NodeId]) -> None:
        """Record a valid proposal from `node`, even if it will be ignored."""
        if (doubt := self._about.get(node)) is not None:
            doubt.refusals = 0
        if node in self.named or len(self.named) < NODES_MAX:
            named = self.named.setdefault(node, set())
            if len(named) < NODES_MAX:  # bound the memory that forged node IDs can use
                named.update(proposed)

    def _fail(self, node: NodeId, patience_ns: int, now: Nanos) -> None:
        if node not in self._about and len(self._about) >= NODES_MAX:
            return  # without a nodelist, node IDs can be forged freely
        doubt = self._about.setdefault(node, _Doubt(0, now))
        doubt.tries += 1
        more = doubt.tries - FREE_TRIES - 1
        if more >= 0:
            doubt.until = Nanos(now + (patience_ns << min(more, DOUBLINGS_MAX)))

    def holds(self, node: NodeId, *, agrees: bool, now: Nanos) -> bool:
        """Return True if messages from `node` must be ignored for now."""
        doubt = self._about.get(node)
        if doubt is None or doubt.tries <= FREE_TRIES:
            return False
        return not agrees or now < doubt.until

    def may_ask(self, node: NodeId, pause_ns: int, now: Nanos) -> bool:
        """Return True, and record the probe, if it is time to ask `node` whether it now agrees.

        Each probe breaks the node's own ring if that has Corosync members, and is futile if the
        nodelists differ, so the interval doubles with each refusal.
        """
        doubt = self._about[node]
        pause_ns <<= min(doubt.refusals, DOUBLINGS_MAX)
        if now < doubt.until or (doubt.asked_at is not None and now < doubt.asked_at + pause_ns):
            return False
        doubt.asked_at = now
        doubt.is_answered = False
        return True

    def silence_ns(self, pause_ns: int) -> int:
        """Return how long to suppress merge detects because they provoke unacceptable proposals."""
        refusals = max((doubt.refusals for doubt in self._about.values()), default=0)
        return pause_ns << min(refusals, DOUBLINGS_MAX) if refusals else 0

    def has_refused(self, node: NodeId, wait_ns: int, now: Nanos) -> bool:
        """Return True, only once, if `node` was probed at least `wait_ns` ago."""
        doubt = self._about[node]
        if doubt.is_told or doubt.asked_at is None or now < doubt.asked_at + wait_ns:
            return False
        doubt.is_told = True
        return True

    def vouch(self, nodes: Collection[NodeId], now: Nanos) -> None:
        """End the waiting period for `nodes`."""
        for node, doubt in self._about.items():
            if node in nodes:
                doubt.until = min(doubt.until, now)

    @property
    def until(self) -> Nanos:
        """The time at which the last waiting period ends."""
        return max((doubt.until for doubt in self._about.values()), default=Nanos(0))
