"""Secure options: how the secure transport is set up in one run, and what its nodes know.

Interface:   `SecureOptions`, a part of the plan; `SimulatedKeys`: authkeys, nodes' keys, addresses.
Invariants:  every key follows from the seed, and is of no use elsewhere.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from unisono._base.crypto.keys import ClusterKeys, derive
from unisono._base.crypto.noise import StaticKeys
from unisono._base.ids import NodeId
from unisono.testing._simulator.link_options import Addresses, LinkOptions

AUTHKEY_BYTES: Final = 256
CLUSTER: Final = "simulated"


@dataclass(frozen=True, slots=True)
class SecureOptions(LinkOptions):
    """What the configuration of every node says about the secure transport."""

    cipher: str = "aes256"
    has_node_keys: bool = False
    """Level 2: every node has a key of its own besides the authkey."""


class SimulatedKeys(Addresses):
    """The keys of one cluster."""

    def __init__(self, seed: str, nodes: Sequence[NodeId]) -> None:
        super().__init__(nodes)
        self._seed = seed
        self._authkeys: dict[int, bytes] = {}
        self._derived: dict[int, ClusterKeys] = {}
        self._private = {node: self._random(f"node {node}").randbytes(32) for node in nodes}
        self._public = {
            node: X25519PrivateKey.from_private_bytes(secret).public_key().public_bytes_raw()
            for node, secret in self._private.items()
        }

    def _random(self, purpose: str) -> Random:
        return Random(f"{self._seed}/keys/{purpose}")

    def authkey(self, number: int) -> bytes:
        """The bytes of the authkey of that number."""
        if number not in self._authkeys:
            self._authkeys[number] = self._random(f"authkey {number}").randbytes(AUTHKEY_BYTES)
        return self._authkeys[number]

    def keys(self, number: int) -> ClusterKeys:
        """What this authkey means in the cluster."""
        if number not in self._derived:
            self._derived[number] = derive(self.authkey(number), CLUSTER)
        return self._derived[number]

    def secrets(self, numbers: Sequence[int]) -> list[tuple[str, bytes]]:
        """All that nobody may see of these authkeys, and of the nodes' own keys."""
        found = [(f"key of node {node}", secret) for node, secret in self._private.items()]
        for number in numbers:
            keys = self.keys(number)
            found += [
                ("authkey", self.authkey(number)),
                ("psk", keys.psk),
                ("mac1 key", keys.mac1),
                ("cookie key", keys.cookie),
            ]
        return found

    def static_keys(self, me: NodeId) -> dict[NodeId, StaticKeys]:
        """The keys of level 2 that `me` uses with each other node."""
        return {
            node: StaticKeys(self._private[me], public)
            for node, public in self._public.items()
            if node != me
        }
