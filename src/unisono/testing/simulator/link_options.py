"""Link settings and node addresses for transports that support several links."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from unisono._base.ids import MS, SECOND, NodeId
from unisono.engine.config.settings import LinkSettings
from unisono.engine.net.links.link_config import LinkConfig

PORT: Final = 5405


@dataclass(frozen=True, slots=True)
class LinkOptions:
    """The link settings that all nodes share."""

    links: int = 1
    link_mode: str = "passive"
    priorities: tuple[int, ...] = (1,)
    """The link priorities, indexed by link number."""
    ping_interval_ns: int = 50 * MS
    ping_timeout_ns: int = 200 * MS
    mtu_interval_ns: int = 30 * SECOND
    path_bytes: int = 1_472
    """The largest UDP payload that the paths carry. The default corresponds to an MTU of 1500."""
    interface_bytes: int = 1_472
    """The largest UDP payload that the local interfaces accept, which the nodes know."""
    single_link_every: int = 0
    """If non-zero, every n-th node has an address on link 0 only."""
    hints: float = 1.0
    """The fraction of packets to a closed port that trigger a port-unreachable error."""
    failover_ns: int = 0
    """The value of `totem.failover_timeout`; 0 leaves failure detection to Totem's timers."""

    def links_of(self, position: int) -> int:
        """Return the number of links of the node at this position in the nodelist."""
        return (
            1 if self.single_link_every and position % self.single_link_every == 0 else self.links
        )

    def plan(self, me: NodeId, positions: Mapping[NodeId, int], silence_ns: int) -> LinkConfig:
        """Return the link configuration of node `me`, given the nodelist positions."""
        links = tuple(
            LinkSettings(
                number,
                PORT + number,
                priority=self.priorities[number % len(self.priorities)],
                ping_interval_ns=self.ping_interval_ns,
                ping_timeout_ns=self.ping_timeout_ns,
                idle_interval_ns=self.ping_timeout_ns,
            )
            for number in range(self.links)
        )
        own = self.links_of(positions[me])
        return LinkConfig(
            {
                node: links[: min(own, self.links_of(position))]
                for node, position in positions.items()
                if node != me
            },
            self.link_mode,
            0,
            self.mtu_interval_ns,
            silence_ns=silence_ns,
            failover_ns=self.failover_ns,
        )


class Addresses:
    """The network addresses of a cluster's nodes."""

    def __init__(self, nodes: Sequence[NodeId]) -> None:
        self.positions: Final = {node: position for position, node in enumerate(nodes, 1)}

    def address(self, node: NodeId, link: int) -> str:
        """Return the node's address and port on the given link."""
        return f"10.{link}.0.{self.positions[node]}:{PORT + link}"
