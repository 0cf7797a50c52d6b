"""Fault: what a fault is, and what those who draw faults have to go by.

Interface:   `Fault`, `FaultWindow`; durations on the ring's own time scale.
Invariants:  a fault is plain numbers and texts: it can be printed, repeated and left out.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any, TypeAlias

from unisono._base.ids import MS, NodeId
from unisono.testing._simulator.network import NetworkOptions


@dataclass(frozen=True, slots=True)
class Fault:
    """At `time` nanoseconds, do `verb` with `arguments` (numbers, texts, and tuples of them).

    Faults of one `pair` belong together, such as a crash and the start after it; 0 is alone.
    """

    time: int
    verb: str
    arguments: tuple[Any, ...] = ()
    pair: int = 0


@dataclass(frozen=True, slots=True)
class FaultWindow:
    """What a plan may use: the nodes, how long the faults last, and the ring's own time scale."""

    nodes: Sequence[NodeId]
    length_ns: int
    token_ns: int
    consensus_ns: int
    quiet: NetworkOptions


FaultGenerator: TypeAlias = Callable[[Random, FaultWindow, int], list[Fault]]
"""Draws one fault that begins at the given time, and what ends it."""


def duration(random: Random, window: FaultWindow, most: float = 3.0) -> int:
    """From a millisecond to `most` times the token time-out; about half are beyond a time-out."""
    return int(MS * (window.token_ns * most / MS) ** random.random() ** 0.5)


def spread(random: Random, least: float, most: float) -> float:
    """Between `least` and `most`, every power of ten as likely as the next."""
    return float(least * (most / least) ** random.random())


def two(random: Random, window: FaultWindow) -> tuple[NodeId, NodeId]:
    """Two nodes, different where there are two."""
    if len(window.nodes) < 2:
        return window.nodes[0], window.nodes[0]
    first, second = random.sample(list(window.nodes), 2)
    return first, second
