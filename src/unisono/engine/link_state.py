"""The state of the links, as every transport reports it to the CFG and CMAP services."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple, TypeAlias

from unisono._base.ids import NodeId


@dataclass(slots=True)
class Latency:
    """The round-trip times of a link's heartbeats. All are 0 until there is a sample."""

    samples: int = 0
    shortest_ns: int = 0
    mean_ns: int = 0
    """The moving average over `knet_ping_precision` samples, as libknet defines it."""
    longest_ns: int = 0

    def add(self, round_trip_ns: int, samples_max: int) -> None:
        """Account for one more round trip."""
        if round_trip_ns < self.shortest_ns or not self.samples:
            self.shortest_ns = round_trip_ns
        self.longest_ns = max(self.longest_ns, round_trip_ns)
        self.samples = min(self.samples + 1, samples_max)
        self.mean_ns += (round_trip_ns - self.mean_ns) // self.samples


class LinkState(NamedTuple):
    """The state of one link to a peer."""

    is_up: bool
    mtu_bytes: int
    """The largest message that fits into one packet."""
    changes: int = 0
    """How often heartbeats have brought the link up or down. It starts as down."""
    latency: Latency | None = None
    """None if the transport has no heartbeats."""


LinkStates: TypeAlias = Mapping[NodeId, Mapping[int, LinkState]]
"""The links by peer and link number."""
