"""A simulated cluster that uses the secure transport (`ust`).

Each `SecureNode` of a `SecureCluster` runs the real transport with the shared `SimulatedKeys`. It
gets its entropy and ciphers from a `RecordingCipher`, which reports every key and nonce to the
checkers.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import IntEnum
from random import Random
from typing import Any, Final

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from unisono._base.crypto import ClusterKeys, derive
from unisono._base.ids import Buffer, NodeId
from unisono.engine.net.links.link_config import LinkConfig
from unisono.engine.net.ust.authkeys import Keyring
from unisono.engine.net.ust.context import Context
from unisono.engine.net.ust.events import KeyReceived, SessionEstablished
from unisono.engine.net.ust.machine import SecureTransport
from unisono.engine.net.ust.noise import StaticKeys
from unisono.engine.net.ust.sender_keys import CIPHERS, Aead, Cipher
from unisono.engine.ring_interface import KeyringView
from unisono.testing.simulator import trace
from unisono.testing.simulator.linked_cluster import (
    Addresses,
    LinkedCluster,
    LinkedNode,
    LinkOptions,
)
from unisono.testing.simulator.network import packet_type

CLUSTER: Final = "simulated"
AUTHKEY_BYTES: Final = 256
SECRET_BYTES: Final = 32
"""The size of entropy requests that become keys. Nonces, IDs and salts are shorter."""
PROBE_BYTES: Final = 16


@dataclass(frozen=True, slots=True)
class SecureOptions(LinkOptions):
    """The secure transport settings that all nodes share."""

    cipher: str = "aes256"
    has_node_keys: bool = False
    """Whether each node has its own key pair in addition to the authkey (security level 2)."""


@dataclass(frozen=True, slots=True)
class Keys:
    """A node's authkeys, by number (0 for none). Only `active` initiates handshakes."""

    active: int = 1
    next: int = 0
    previous: int = 0

    @property
    def numbers(self) -> tuple[int, ...]:
        """The numbers of all installed keys."""
        return tuple(item for item in (self.active, self.next, self.previous) if item)


class SecureNode(LinkedNode):
    """A simulated node that uses the secure transport."""

    link_options: SecureOptions
    addresses: SimulatedKeys
    keys = Keys()
    """The keys installed on the node, which a running daemon may not have loaded yet."""
    _context: Context
    _recording: RecordingCipher

    def _extra_handlers(self) -> dict[type, Callable[[Any], None]]:
        return {
            SessionEstablished: self._ignore,
            KeyReceived: self._ignore,
            KeyringView: self._ignore,
        }

    # -- lifecycle ---------------------------------------------------------------------------------

    def _create_transport(
        self, process: trace.Process, plan: LinkConfig, random: Random
    ) -> SecureTransport:
        """Create the transport with the currently installed keys."""
        event_trace, clock = self.world.trace, self.world.scheduler
        recording = self._recording = RecordingCipher(
            process, event_trace, lambda: clock.now, random, CIPHERS[self.link_options.cipher]
        )
        self._context = Context(
            self.node,
            CLUSTER,
            self._keyring(),
            recording.cipher,
            recording.entropy,
            random.randbytes(16),
            static_keys=self.addresses.static_keys(self.node)
            if self.link_options.has_node_keys
            else {},
        )
        transport = SecureTransport(plan, self._context, self._clock.now)
        self._report_keys(process)
        return transport

    def _keyring(self) -> Keyring:
        keys, find = self.keys, self.addresses.keys
        return Keyring(
            find(keys.active),
            find(keys.next) if keys.next else None,
            find(keys.previous) if keys.previous else None,
        )

    def _report_keys(self, process: trace.Process) -> None:
        event_trace, numbers = self.world.trace, self.keys.numbers
        if event_trace.subscribers(trace.Secret):
            for description, key in self.addresses.secrets(numbers):
                event_trace.emit(trace.Secret(process, description, key))
        kids = frozenset(self.addresses.keys(number).kid for number in numbers)
        event_trace.emit(trace.KeysHeld(self._now, process, kids))

    # -- input -------------------------------------------------------------------------------------

    def _begin_read(self) -> None:
        self._recording.decrypted.clear()

    def _seal_of(self, datagram: bytes) -> bytes:
        return self._recording.seal_of(datagram)


class SecureCluster(LinkedCluster):
    """A simulated cluster whose nodes communicate over the secure transport."""

    nodes: dict[NodeId, SecureNode]  # type: ignore[assignment]  # `_create_node` creates only this type.
    node_class = SecureNode
    link_options: SecureOptions
    addresses: SimulatedKeys

    def __init__(
        self,
        node_ids: Sequence[NodeId],
        *,
        seed: str,
        secure_options: SecureOptions,
        **options: Any,
    ) -> None:
        """Create the cluster. The other arguments are those of `Cluster`."""
        self.link_options = secure_options
        self.addresses = SimulatedKeys(seed, node_ids)
        super().__init__(node_ids, seed=seed, **options)

    def _packet_type(self, packet: bytes) -> IntEnum | None:
        return packet_type(packet)


class SimulatedKeys(Addresses):
    """The addresses, authkeys and node keys of one cluster.

    All keys are derived from the seed and must not be used for anything else.
    """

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


class RecordingCipher:
    """The instrumented entropy source and ciphers of one process.

    The entropy stream stands in for the kernel's random device. It is not part of a snapshot, so a
    node that is rolled back never receives the same bytes twice.
    """

    def __init__(
        self,
        process: trace.Process,
        event_trace: trace.Trace,
        clock: Callable[[], int],
        random: Random,
        cipher: Cipher,
    ) -> None:
        self.decrypted: list[tuple[bytes, bytes]] = []
        """The (key + nonce, plaintext) of each decryption since this list was last cleared."""
        self._attributed: set[bytes] = set()
        self._process = process
        self._trace = event_trace
        self._clock = clock
        self._random = random
        self._cipher = cipher

    def __deepcopy__(self, memo: dict[int, Any]) -> RecordingCipher:
        """Return `self`, because this object is not part of a node's snapshot."""
        return self

    def entropy(self, count: int) -> bytes:
        """Return `count` random bytes, reporting them as a secret if they are key-sized."""
        drawn = self._random.randbytes(count)
        if count == SECRET_BYTES:
            self._trace.emit(trace.Secret(self._process, "a generated key", drawn))
        return drawn

    def cipher(self, key: bytes) -> Aead:
        """Return a cipher for `key` that records its use."""
        self._trace.emit(trace.Secret(self._process, "an encryption key", key))
        return _RecordingAead(self, self._cipher(key), bytes(key))

    def record_encryption(self, key: bytes, nonce: bytes) -> None:
        """Report an encryption to the checkers."""
        if self._trace.subscribers(trace.Sealed):
            self._trace.emit(trace.Sealed(self._clock(), self._process, key, nonce))

    def seal_of(self, frame: bytes) -> bytes:
        """Return the key and nonce from which `frame` was just decrypted, or b"" if not just one.

        If several decryptions had the same plaintext, prefer one that has not been returned before,
        since duplicates are decrypted before the receiver drops them.
        """
        repeated = b""
        for seal, content in self.decrypted:
            if content.endswith(frame):
                if seal not in self._attributed:
                    self._attributed.add(seal)
                    return seal
                repeated = repeated or seal
        is_fragmented = any(_is_fragment(content, frame) for _, content in self.decrypted)
        return b"" if is_fragmented else repeated

    def reset_attribution(self) -> None:
        """Forget which frames were accepted, after the node has been rolled back."""
        self._attributed.clear()


class _RecordingAead:
    """An AEAD wrapper that reports to a `RecordingCipher`."""

    __slots__ = ("_aead", "_key", "_recording")

    def __init__(self, recording: RecordingCipher, aead: Aead, key: bytes) -> None:
        self._recording = recording
        self._aead = aead
        self._key = key

    def __deepcopy__(self, memo: dict[int, Any]) -> _RecordingAead:
        return self

    def encrypt(self, nonce: bytes, data: Buffer, associated_data: Buffer, /) -> bytes:
        self._recording.record_encryption(self._key, nonce)
        return self._aead.encrypt(nonce, data, associated_data)

    def decrypt(self, nonce: bytes, data: Buffer, associated_data: Buffer, /) -> bytes:
        content = self._aead.decrypt(nonce, data, associated_data)
        self._recording.decrypted.append((self._key + nonce, content))
        return content


def _is_fragment(content: bytes, frame: bytes) -> bool:
    """Return True if `content` looks like a separately encrypted fragment of `frame`."""
    return len(content) < len(frame) and content[-PROBE_BYTES:] in frame
