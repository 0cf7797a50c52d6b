"""Link options: the links of a transport that has several, in one run; and where its nodes are.

Interface:   `LinkOptions`, a part of the plan; `Addresses`.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from unisono._base.config.settings import LinkSettings
from unisono._base.ids import MS, SECOND, NodeId
from unisono._engine.net.links.link_config import LinkConfig

PORT: Final = 5405


@dataclass(frozen=True, slots=True)
class LinkOptions:
    """What the configuration of every node says about its links."""

    links: int = 1
    link_mode: str = "passive"
    priorities: tuple[int, ...] = (1,)
    """By link number."""
    ping_interval_ns: int = 50 * MS
    ping_timeout_ns: int = 200 * MS
    mtu_interval_ns: int = 30 * SECOND
    path_bytes: int = 1_472
    """The largest UDP payload that passes the paths: an MTU of 1500."""
    interface_bytes: int = 1_472
    """What the interfaces take, which their owners know."""
    lame_every: int = 0
    """Every so manyth node has an address on link 0 only; 0: none."""
    hints: float = 1.0
    """The share of packets for a closed port that the kernel there answers."""

    def links_of(self, place: int) -> int:
        """On how many links the node at that place of the list has an address."""
        return 1 if self.lame_every and place % self.lame_every == 0 else self.links

    def plan(self, me: NodeId, places: Mapping[NodeId, int], silence_ns: int) -> LinkConfig:
        """What the machine of `me` is told when these nodes, with their places, are in its file."""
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
        own = self.links_of(places[me])
        return LinkConfig(
            {
                node: links[: min(own, self.links_of(place))]
                for node, place in places.items()
                if node != me
            },
            self.link_mode,
            0,
            self.mtu_interval_ns,
            silence_ns=silence_ns,
        )


class Addresses:
    """Where the nodes of one cluster are."""

    def __init__(self, nodes: Sequence[NodeId]) -> None:
        self.places: Final = {node: place for place, node in enumerate(nodes, 1)}

    def address(self, node: NodeId, link: int) -> str:
        """Where the node's packets of that link come from."""
        return f"10.{link}.0.{self.places[node]}:{PORT + link}"
