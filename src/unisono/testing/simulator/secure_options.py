"""The options and keys of the secure transport in a simulated run.

All keys are derived from the seed and must not be used for anything else.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from unisono._base.crypto import ClusterKeys, derive
from unisono._base.ids import NodeId
from unisono.engine.net.ust.noise import StaticKeys
from unisono.testing.simulator.link_options import Addresses, LinkOptions

AUTHKEY_BYTES: Final = 256
CLUSTER: Final = "simulated"


@dataclass(frozen=True, slots=True)
class SecureOptions(LinkOptions):
    """The secure transport settings that all nodes share."""

    cipher: str = "aes256"
    has_node_keys: bool = False
    """Whether each node has its own key pair in addition to the authkey (security level 2)."""


class SimulatedKeys(Addresses):
    """The addresses, authkeys and node keys of one cluster."""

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
        """Return the authkey with the given number."""
        if number not in self._authkeys:
            self._authkeys[number] = self._random(f"authkey {number}").randbytes(AUTHKEY_BYTES)
        return self._authkeys[number]

    def keys(self, number: int) -> ClusterKeys:
        """Return the cluster keys derived from the authkey with the given number."""
        if number not in self._derived:
            self._derived[number] = derive(self.authkey(number), CLUSTER)
        return self._derived[number]

    def secrets(self, numbers: Sequence[int]) -> list[tuple[str, bytes]]:
        """Return the given authkeys, their derived keys and all node keys, with descriptions."""
        found = [
            (f"the private key of node {node}", secret) for node, secret in self._private.items()
        ]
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
        """Return the static keys that node `me` uses with each peer at security level 2."""
        return {
            node: StaticKeys(self._private[me], public)
            for node, public in self._public.items()
            if node != me
        }
