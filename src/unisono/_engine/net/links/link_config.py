"""Link configuration: whom one node reaches over which links, as its configuration says.

Corosync:    corosync exec/totemknet.c, totemknet_member_add.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from unisono._base.config.settings import KnetSettings, LinkSettings, Settings
from unisono._base.ids import SECOND, NodeId

PINGS_PER_SILENCE: Final = 3
"""Least number of pings within the time after which a node that is not heard counts as gone."""


@dataclass(frozen=True, slots=True)
class Compression:
    """How transport knet makes messages shorter; the secure transport does not."""

    model: str = "none"
    """`totem.knet_compression_model`: `none`, `zlib`, `bzip2` or `lzma`."""
    threshold_bytes: int = 0
    """Only longer messages are compressed; 0 is libknet's 100."""
    level: int = 0
    """As the model has it."""


@dataclass(frozen=True, slots=True)
class LinkConfig:
    """Whom to reach over which links, and how to use them."""

    links: Mapping[NodeId, tuple[LinkSettings, ...]]
    """Every other node, with the links on which both have an address."""
    link_mode: str = "passive"
    mtu_bytes: int = 0
    mtu_interval_ns: int = 30 * SECOND
    votes: int = 1
    """This node's own: where not all hear each other, the side with more of them serves."""
    silence_ns: int = SECOND
    """The token time-out: who is not heard for so long is not there."""
    compression: Compression = field(default=Compression())

    def links_to(self, node: NodeId) -> tuple[LinkSettings, ...]:
        """The links to that node, none of them quiet for so long that the node seems gone."""
        most = self.silence_ns // PINGS_PER_SILENCE
        return tuple(
            replace(
                link,
                ping_interval_ns=min(link.ping_interval_ns, most),
                idle_interval_ns=min(link.idle_interval_ns, most),
            )
            for link in self.links[node]
        )


def link_config_of(settings: Settings) -> LinkConfig:
    """The plan that a configuration asks for; its transport is `ust` or `knet`."""
    how, knet = settings.transport.linked, settings.transport.knet
    assert how is not None
    addresses = {node.node_id: node.addresses for node in settings.nodes}
    own = addresses.pop(settings.node_id)
    return LinkConfig(
        {
            node: tuple(
                link for link in how.links if _at(own, link.number) and _at(theirs, link.number)
            )
            for node, theirs in addresses.items()
        },
        how.link_mode,
        how.mtu_bytes,
        how.mtu_interval_ns,
        next(node.votes for node in settings.nodes if node.node_id == settings.node_id),
        settings.ring.token_timeout_ns,
        _compression(knet) if knet is not None else Compression(),
    )


def _compression(knet: KnetSettings) -> Compression:
    return Compression(knet.compression_model, knet.compression_threshold, knet.compression_level)


def _at(addresses: Sequence[str], link: int) -> str:
    return addresses[link] if link < len(addresses) else ""
