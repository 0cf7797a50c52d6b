"""Fault generators for the network.

These faults drop, delay, duplicate and reorder datagrams, but never alter them. Compare
FoundationDB's RandomClogging and swizzle-clogging, and TigerBeetle's packet simulator.
"""

from random import Random
from typing import Final

from tests.simulation.fault import (
    Fault,
    FaultGenerator,
    FaultWindow,
    duration,
    log_uniform,
    two_nodes,
)
from unisono._base.ids import MS, SECOND, NodeId

LONG_TIMEOUTS: Final = 5.0
"""The maximum duration of a partition or network degradation, in token timeouts."""
KINDS_LOST: Final = ("token", "token", "mcast", "mcast", "join", "commit", "merge", "cancel", "")


def _end_time(random: Random, window: FaultWindow, begin: int) -> int:
    return begin + duration(random, window, LONG_TIMEOUTS)


# -- connectivity ----------------------------------------------------------------------------------


def _cut(random: Random, window: FaultWindow, begin: int, sides: list[list[NodeId]]) -> list[Fault]:
    frozen = tuple(tuple(side) for side in sides if side)
    return [
        Fault(begin, "partition", frozen),
        Fault(_end_time(random, window, begin), "rejoin", frozen),
    ]


def _split(random: Random, window: FaultWindow, count: int) -> list[list[NodeId]]:
    sides: list[list[NodeId]] = [[] for _ in range(count)]
    for node in window.nodes:
        random.choice(sides).append(node)
    return sides


def _partition(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    return _cut(random, window, begin, _split(random, window, random.randint(2, 3)))


def _regroup(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Move directly from one partition to the next, each lasting long enough for rings to form."""
    faults: list[Fault] = []
    before: tuple[tuple[NodeId, ...], ...] = ()
    for _ in range(random.randint(2, 6)):
        sides = _split(random, window, random.randint(2, 3))
        frozen = tuple(tuple(side) for side in sides if side)
        faults.append(Fault(begin, "partition", frozen))
        if before:
            faults.append(Fault(begin, "rejoin", before))
        before = frozen
        begin += int((window.token_ns + window.consensus_ns) * random.uniform(1.5, 4))
    return [*faults, Fault(begin, "rejoin", before)]


def _bridge(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Partition the nodes into two cliques that share one node."""
    bridge = random.choice(window.nodes)
    sides = _split(random, window, 2)
    return _cut(random, window, begin, [sorted({*side, bridge}) for side in sides])


def _cliques(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Arrange the nodes in a circle in which each can reach only its neighbours."""
    circle = random.sample(list(window.nodes), len(window.nodes))
    width = random.randint(2, 3)
    around = [*circle, *circle[: width - 1]]
    sides = [sorted(set(around[index : index + width])) for index in range(len(circle))]
    return _cut(random, window, begin, sides)


def _one_way(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    pair = two_nodes(random, window)
    return [
        Fault(begin, "cut_one_way", pair),
        Fault(begin + duration(random, window), "rejoin_one_way", pair),
    ]


def _broken_pair(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Cut one or both directions between two nodes for the rest of the fault phase."""
    first, second = two_nodes(random, window)
    cuts = [Fault(begin, "cut_one_way", (first, second))]
    if random.random() < 0.5:
        cuts.append(Fault(begin, "cut_one_way", (second, first)))
    return cuts


def _flap(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Toggle a partition, or the link between two nodes, with a period of 1 ms to 5 s."""
    first, second = two_nodes(random, window)
    sides = _split(random, window, 2)
    if random.random() < 0.5:
        sides = [[n for n in window.nodes if n != excluded] for excluded in (first, second)]
    frozen = tuple(tuple(side) for side in sides if side)
    period = int(MS * log_uniform(random, 1, 5_000))
    return [
        Fault(begin, "flap", (period, *frozen)),
        Fault(_end_time(random, window, begin), "unflap", frozen),
    ]


# -- delay -----------------------------------------------------------------------------------------


def _clog(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    node = random.choice(window.nodes)
    links = (random.choice([two_nodes(random, window), (node, node)]),)
    return [
        Fault(begin, "clog", links),
        Fault(begin + duration(random, window), "unclog", links),
    ]


def _swizzle(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Clog several nodes one after another, then unclog them in a random order."""
    nodes = random.sample(list(window.nodes), random.randint(1, len(window.nodes)))
    step = duration(random, window, 1.0)
    faults = []
    for index, node in enumerate(nodes):
        faults.append(Fault(begin + index * step, "clog", ((node, node),)))
    end = begin + len(nodes) * step
    for index, node in enumerate(random.sample(nodes, len(nodes))):
        faults.append(Fault(end + index * step, "unclog", ((node, node),)))
    return faults


def _capacity(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    rate = int(log_uniform(random, 20_000, 5_000_000))
    backlog = random.choice((8_192, 65_536, 262_144))
    return _degraded_network(
        random, window, begin, {"capacity_bytes_s": rate, "backlog_bytes": min(backlog, 4 * rate)}
    )


def _tail(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    mean = int(MS * log_uniform(random, 0.05, 5))
    return _degraded_network(
        random, window, begin, {"tail_shape": random.choice((1.1, 1.5, 2.5)), "delay_mean_ns": mean}
    )


def _lag(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Add 0.05 ms to 3 s of latency to one node or one direction."""
    node = random.choice(window.nodes)
    link = random.choice([two_nodes(random, window), (node, node)])
    delay = ("delay_min_ns", int(MS * log_uniform(random, 0.05, 3_000)))
    return [
        Fault(begin, "set_network_of_pair", (link, delay)),
        Fault(_end_time(random, window, begin), "set_network_of_pair", (link,)),
    ]


# -- loss and duplication --------------------------------------------------------------------------


def _degraded_network(
    random: Random, window: FaultWindow, begin: int, degraded: dict[str, float]
) -> list[Fault]:
    restored = tuple((name, getattr(window.quiet, name)) for name in degraded)
    return [
        Fault(begin, "network", tuple(degraded.items())),
        Fault(_end_time(random, window, begin), "network", restored),
    ]


def _degradation(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Apply one or two of loss, reordering, duplication and delay to the whole network."""
    changes: dict[str, tuple[float, ...]] = {
        "loss": (0.01, 0.05, 0.2, 0.3, 0.4),
        "reorder": (0.01, 0.1, 0.3),
        "duplicate": (0.01, 0.1, 0.3),
        "delay_mean_ns": (1 * MS, 5 * MS, 20 * MS),
    }
    names = random.sample(sorted(changes), random.randint(1, 2))
    degraded: dict[str, float] = {name: random.choice(changes[name]) for name in names}
    return _degraded_network(random, window, begin, degraded)


def _bursts(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Drop datagrams in bursts (Gilbert-Elliott model)."""
    return _degraded_network(
        random,
        window,
        begin,
        {
            "burst": log_uniform(random, 0.001, 0.1),
            "burst_length": int(log_uniform(random, 2, 100)),
            "burst_loss": random.choice((0.5, 0.9, 1.0)),
        },
    )


def _replays(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Replay datagrams up to 60 s later, long after their ring has gone."""
    fraction = log_uniform(random, 0.003, 0.1)
    delay_ns = int(SECOND * log_uniform(random, 1.1, 60))
    return _degraded_network(random, window, begin, {"replay": fraction, "replay_ns": delay_ns})


def _selective_loss(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Drop one kind of datagram everywhere, from one node, to one node or between two."""
    source, target = two_nodes(random, window)
    if random.random() < 0.5:
        source = NodeId(0)
    if random.random() < 0.5:
        target = NodeId(0)
    loss = random.choice((0.3, 0.8, 1.0))
    loss_filter = (random.choice(KINDS_LOST), source, target, loss)
    return [
        Fault(begin, "add_loss_filter", loss_filter),
        Fault(_end_time(random, window, begin), "remove_loss_filter", loss_filter),
    ]


NETWORK_FAULTS: Final[dict[str, FaultGenerator]] = {
    "partition": _partition,
    "regroup": _regroup,
    "bridge": _bridge,
    "cliques": _cliques,
    "one_way": _one_way,
    "broken_pair": _broken_pair,
    "flap": _flap,
    "clog": _clog,
    "swizzle": _swizzle,
    "capacity": _capacity,
    "tail": _tail,
    "lag": _lag,
    "rain": _degradation,
    "bursts": _bursts,
    "replays": _replays,
    "sieve": _selective_loss,
}
