"""Context: who this node is, with which keys it begins, and where its entropy comes from."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TypeAlias

from unisono._base.ids import NodeId
from unisono._engine.net.knet.packet_seal import PacketCrypto

Entropy: TypeAlias = Callable[[int], bytes]
"""So many fresh random bytes: the kernel's in a daemon, a seed's in the simulator."""


@dataclass(frozen=True, slots=True)
class KnetContext:
    """What a machine needs besides its links."""

    me: NodeId
    """1..65535: knet has 16 bits for it."""
    crypto: PacketCrypto
    entropy: Entropy = field(repr=False)
