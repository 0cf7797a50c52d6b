"""A model of a cluster that consists only of its votes.

`QuorumModel` holds one `QuorumState` per node and the current rings. `explore` enumerates the
worlds that are reachable through partitions, merges and restarts.
"""

from collections.abc import Callable, Collection, Iterable, Iterator

from unisono._base.ids import Nanos, NodeId
from unisono.engine.config.settings import (
    UDPU,
    NodeSettings,
    QuorumSettings,
    Settings,
    TransportSettings,
)
from unisono.engine.services.votes import QuorumState, Voter

Ring = frozenset[NodeId]
Event = Callable[["QuorumModel"], "QuorumModel"]


def settings(votes: Collection[int], options: QuorumSettings) -> Settings:
    """Return settings for a cluster whose nodes 1, 2, ... have the given votes."""
    nodes = tuple(
        NodeSettings(NodeId(n), f"n{n}", (f"10.0.0.{n}",), vote) for n, vote in enumerate(votes, 1)
    )
    return Settings(NodeId(1), nodes, TransportSettings(UDPU, ""), quorum=options)


class QuorumModel:
    """The quorum state of all nodes. Each event returns a new world."""

    def __init__(self, common: Settings) -> None:
        self.common = common
        self.states: dict[NodeId, QuorumState] = {}
        self.rings: tuple[Ring, ...] = ()

    @classmethod
    def started(cls, common: Settings) -> "QuorumModel":
        """Return a world in which every node has started on its own ring."""
        world = cls(common)
        nodes = [node.node_id for node in common.nodes]
        world.states = {node: QuorumState(node, common) for node in nodes}
        return world.with_rings([frozenset((node,)) for node in nodes])

    def clone(self) -> "QuorumModel":
        world = QuorumModel(self.common)
        world.rings = self.rings
        for node, state in self.states.items():
            # Copied by hand, because `copy.copy` would dominate the running time.
            other = world.states[node] = QuorumState.__new__(QuorumState)
            vars(other).update(vars(state))
            other.voters = {
                node_id: Voter(
                    voter.votes, voter.expected_votes, voter.flags, voter.state, voter.has_announced
                )
                for node_id, voter in state.voters.items()
            }
        return world

    # -- events ------------------------------------------------------------------------------------

    def with_rings(self, rings: Iterable[Ring], *, evaluated: bool = True) -> "QuorumModel":
        """Form new rings. Unless `evaluated`, they break before all votes are collected."""
        world = self.clone()
        rings = tuple(rings)
        for ring in rings:
            for node in ring:
                survivors = next((old for old in self.rings if node in old), frozenset((node,)))
                world.states[node].install(survivors & ring, ring)
            notifications = {node: world.states[node].own_info() for node in sorted(ring)}
            for node in ring if evaluated else ():
                for origin, info in notifications.items():
                    world.states[node].record_votes(origin, info)
                world.states[node].evaluate(Nanos(0))
        world.rings = rings
        return world

    def restarted(self, node: NodeId) -> "QuorumModel":
        """Restart a node on its own ring."""
        world = self.clone()
        world.states[node] = QuorumState(node, self.common)
        lone = frozenset((node,))
        others = [ring - lone for ring in self.rings if ring != lone]
        world.rings = tuple(others)
        return world.with_rings([lone, *others])

    def expired(self, nodes: Collection[NodeId]) -> "QuorumModel":
        """End the last_man_standing window on the given nodes."""
        world = self.clone()
        for node in nodes:
            if world.states[node].deadline() is not None:
                world.states[node].expire()
        return world

    # -- observations ------------------------------------------------------------------------------

    @property
    def quorate(self) -> list[Ring]:
        """The rings that have at least one quorate member."""
        return [ring for ring in self.rings if any(self.is_quorate(node) for node in ring)]

    def is_quorate(self, node: NodeId) -> bool:
        return self.states[node].verdict.quorate

    def key(self) -> object:
        """Return a hashable key. Worlds with equal keys behave identically."""
        return self.rings, tuple(
            (
                state.verdict.quorate,
                state.expected_votes,
                state.all_votes,
                frozenset(state._borrowed.items()),
                state.highest_expected,
                state.last_man_deadline is None,
                state.is_collecting,
                state.is_two_node,
                state._has_tie_breaker,
                state._survivors,
                tuple(state._last_quorate_votes),
            )
            for state in self.states.values()
        )


def partitions(nodes: Collection[NodeId]) -> Iterator[tuple[Ring, ...]]:
    """Yield every partition of the nodes into rings."""
    first, *rest = nodes
    if not rest:
        yield (frozenset((first,)),)
        return
    for smaller in partitions(rest):
        yield (frozenset((first,)), *smaller)
        for index, ring in enumerate(smaller):
            yield (*smaller[:index], ring | {first}, *smaller[index + 1 :])


def explore(
    start: QuorumModel, events: Callable[[QuorumModel], Iterable[QuorumModel]], limit: int
) -> Iterator[QuorumModel]:
    """Yield the reachable worlds breadth-first, stopping the search after `limit` states."""
    seen = {start.key()}
    waiting = [start]
    for world in waiting:
        yield world
        if len(seen) >= limit:
            continue
        for other in events(world):
            key = other.key()
            if key not in seen:
                seen.add(key)
                waiting.append(other)
