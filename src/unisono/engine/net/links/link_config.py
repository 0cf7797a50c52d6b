"""The links from one node to its peers, derived from the configuration.

See totemknet_member_add in Corosync's exec/totemknet.c.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from unisono._base.ids import SECOND, NodeId
from unisono.engine.config.settings import KnetSettings, LinkSettings, Settings

PINGS_PER_SILENCE: Final = 3
"""The minimum number of pings per silence timeout."""


@dataclass(frozen=True, slots=True)
class Compression:
    """The compression settings of the knet transport; ust does not compress."""

    model: str = "none"
    """The value of `totem.knet_compression_model`: `none`, `zlib`, `bzip2` or `lzma`."""
    threshold_bytes: int = 0
    """Only longer messages are compressed; 0 selects libknet's default of 100."""
    level: int = 0
    """The compression level, whose range depends on the model."""


@dataclass(frozen=True, slots=True)
class LinkConfig:
    """A node's peers, the links to each of them, and the policy for using the links."""

    links: Mapping[NodeId, tuple[LinkSettings, ...]]
    """For each peer, the links on which both nodes have an address."""
    link_mode: str = "passive"
    mtu_bytes: int = 0
    mtu_interval_ns: int = 30 * SECOND
    votes: Mapping[NodeId, int] = field(default_factory=dict)
    """The quorum votes of this node and its peers. Unlisted nodes have one."""
    silence_ns: int = SECOND
    """The token timeout, after which a silent peer is considered absent."""
    compression: Compression = field(default=Compression())
    failover_ns: int = 0
    """The silence after which a member is excluded, or 0 to leave that to Totem's timers."""
    consensus_ns: int = SECOND
    """The consensus timeout."""

    @property
    def node_count(self) -> int:
        """The number of configured nodes, including this one."""
        return len(self.links) + 1

    def links_to(self, node: NodeId) -> tuple[LinkSettings, ...]:
        """Return the links to `node`, with ping intervals capped well below the silence timeout."""
        limit = self.silence_ns // PINGS_PER_SILENCE
        return tuple(
            replace(
                link,
                ping_interval_ns=min(link.ping_interval_ns, limit),
                idle_interval_ns=min(link.idle_interval_ns, limit),
            )
            for link in self.links[node]
        )


def make_link_config(settings: Settings) -> LinkConfig:
    """Build the link configuration from settings whose transport is `ust` or `knet`."""
    linked, knet = settings.transport.linked, settings.transport.knet
    assert linked is not None
    addresses = {node.node_id: node.addresses for node in settings.nodes}
    own = addresses.pop(settings.node_id)
    return LinkConfig(
        {
            node: tuple(
                link
                for link in linked.links
                if _address_on(own, link.number) and _address_on(theirs, link.number)
            )
            for node, theirs in addresses.items()
        },
        linked.link_mode,
        linked.mtu_bytes,
        linked.mtu_interval_ns,
        {node.node_id: node.votes for node in settings.nodes},
        settings.ring.token_timeout_ns,
        _compression(knet) if knet is not None else Compression(),
        settings.failover.timeout_ns,
        settings.ring.consensus_ns,
    )


def _compression(knet: KnetSettings) -> Compression:
    return Compression(knet.compression_model, knet.compression_threshold, knet.compression_level)


def _address_on(addresses: Sequence[str], link: int) -> str:
    return addresses[link] if link < len(addresses) else ""
