"""A model of a cluster that consists only of its votes.

`World` holds one `QuorumState` per node and the current rings. `explore` enumerates the worlds that
are reachable through partitions, merges and restarts.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from copy import copy

from unisono._base.config.settings import (
    UDPU,
    NodeSettings,
    QuorumSettings,
    Settings,
    TransportSettings,
)
from unisono._base.ids import Nanos, NodeId
from unisono._engine.services.votequorum.state import QuorumState

Ring = frozenset[NodeId]
Event = Callable[["World"], "World"]


def settings(votes: Collection[int], options: QuorumSettings) -> Settings:
    """Return settings for a cluster whose nodes 1, 2, ... have the given votes."""
    nodes = tuple(
        NodeSettings(NodeId(n), f"n{n}", (f"10.0.0.{n}",), vote) for n, vote in enumerate(votes, 1)
    )
    return Settings(NodeId(1), nodes, TransportSettings(UDPU, ""), quorum=options)


class World:
    """The quorum state of all nodes. Each event returns a new world and leaves this one unchanged."""

    def __init__(self, common: Settings) -> None:
        self.common = common
        self.states: dict[NodeId, QuorumState] = {}
        self.rings: tuple[Ring, ...] = ()

    @classmethod
    def started(cls, common: Settings) -> "World":
        """Return a world in which every node has started on its own ring."""
        world = cls(common)
        nodes = [node.node_id for node in common.nodes]
        world.states = {node: QuorumState(node, common) for node in nodes}
        return world.parted([frozenset((node,)) for node in nodes])

    def copied(self) -> "World":
        world = World(self.common)
        world.rings = self.rings
        for node, state in self.states.items():
            other = world.states[node] = copy(state)
            other.voters = {one: copy(voter) for one, voter in state.voters.items()}
        return world

    # -- events ------------------------------------------------------------------------------------

    def parted(self, rings: Iterable[Ring], *, judged: bool = True) -> "World":
        """Form new rings. Unless `evaluated`, they break before all votes are collected."""
        world = self.copied()
        rings = tuple(rings)
        for ring in rings:
            for node in ring:
                survivors = next((old for old in self.rings if node in old), frozenset((node,)))
                world.states[node].install(survivors & ring, ring)
            told = {node: world.states[node].own_info() for node in sorted(ring)}
            for node in ring if judged else ():
                for origin, info in told.items():
                    world.states[node].hear(origin, info)
                world.states[node].judge(Nanos(0))
        world.rings = rings
        return world

    def restarted(self, node: NodeId) -> "World":
        """Restart a node on its own ring."""
        world = self.copied()
        world.states[node] = QuorumState(node, self.common)
        lone = frozenset((node,))
        others = [ring - lone for ring in self.rings if ring != lone]
        world.rings = tuple(ring for ring in self.rings if node not in ring)
        return world.parted([lone, *others])

    def expired(self, nodes: Collection[NodeId]) -> "World":
        """End the last_man_standing window on the given nodes."""
        world = self.copied()
        for node in nodes:
            if world.states[node].deadline() is not None:
                world.states[node].expire()
        return world

    # -- observations ------------------------------------------------------------------------------

    @property
    def quorate(self) -> list[Ring]:
        """The rings that have at least one quorate member."""
        return [ring for ring in self.rings if any(self.says(node) for node in ring)]

    def says(self, node: NodeId) -> bool:
        return self.states[node].verdict.quorate

    def key(self) -> object:
        """Return a hashable key. Worlds with equal keys behave identically."""
        return self.rings, tuple(
            (
                state.verdict.quorate,
                state.expected_votes,
                state.all_votes,
                state.highest_expected,
                state.shrinks_at is None,
                state.is_changing,
                state.is_pair,
                state._has_tie_breaker,
                state._left,
                tuple(state._before),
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
        for place, ring in enumerate(smaller):
            yield (*smaller[:place], ring | {first}, *smaller[place + 1 :])


def explore(start: World, events: Callable[[World], Iterable[World]], most: int) -> Iterator[World]:
    """Yield the reachable worlds breadth-first, stopping the search after `limit` states."""
    seen = {start.key()}
    waiting = [start]
    for world in waiting:
        yield world
        if len(seen) >= most:
            continue
        for other in events(world):
            key = other.key()
            if key not in seen:
                seen.add(key)
                waiting.append(other)
