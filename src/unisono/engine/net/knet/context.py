"""The node ID, initial crypto settings and random source of a knet transport."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TypeAlias

from unisono._base.ids import NodeId
from unisono.engine.net.knet.packet_seal import PacketCrypto
from unisono.engine.wire.announcement import THIS_NODE, Announcement

Entropy: TypeAlias = Callable[[int], bytes]
"""A function that returns the given number of fresh random bytes."""


@dataclass(frozen=True, slots=True)
class KnetContext:
    """Everything that a `KnetTransport` needs apart from its link configuration."""

    me: NodeId
    """This node's ID, from 1 to 65535 because knet stores it in 16 bits."""
    crypto: PacketCrypto
    entropy: Entropy = field(repr=False)
    announcement: Announcement = THIS_NODE
