"""The `Fault` type, and helpers shared by the fault generators.

A fault consists only of numbers and strings, so that it can be printed, replayed, and removed
during shrinking.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any, TypeAlias

from unisono._base.ids import MS, NodeId
from unisono.testing.simulator.network import NetworkOptions


@dataclass(frozen=True, slots=True)
class Fault:
    """A call of the cluster method `verb` with `arguments`, scheduled at `time` nanoseconds.

    Related faults, such as a crash and the following restart, share a non-zero `pair`.
    """

    time: int
    verb: str
    arguments: tuple[Any, ...] = ()
    pair: int = 0


@dataclass(frozen=True, slots=True)
class FaultWindow:
    """The inputs of a fault generator: nodes, length of the fault phase, and ring timeouts."""

    nodes: Sequence[NodeId]
    length_ns: int
    token_ns: int
    consensus_ns: int
    quiet: NetworkOptions


FaultGenerator: TypeAlias = Callable[[Random, FaultWindow, int], list[Fault]]
"""A function that generates one fault starting at a given time, along with its repair."""


def duration(random: Random, window: FaultWindow, maximum: float = 3.0) -> int:
    """Return a random duration from 1 ms to `maximum` token timeouts, skewed towards long ones."""
    return int(MS * (window.token_ns * maximum / MS) ** random.random() ** 0.5)


def log_uniform(random: Random, minimum: float, maximum: float) -> float:
    """Return a log-uniform random number between `minimum` and `maximum`."""
    return float(minimum * (maximum / minimum) ** random.random())


def two_nodes(random: Random, window: FaultWindow) -> tuple[NodeId, NodeId]:
    """Return two random nodes, which are distinct unless the cluster has only one."""
    if len(window.nodes) < 2:
        return window.nodes[0], window.nodes[0]
    first, second = random.sample(list(window.nodes), 2)
    return first, second
