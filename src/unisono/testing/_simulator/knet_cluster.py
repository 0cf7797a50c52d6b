"""A simulated cluster whose nodes speak knet, with verbs to change its keys.

Interface:   what `LinkedCluster` speaks; other keys and ciphers in all files.
Corosync:    a cluster as `pcs cluster setup` makes it.
Invariants:  knet protects what is in its packets and not when they come: who listens may send them
             again, and that is a lie. Without a hash, so is all else.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from enum import IntEnum
from random import Random
from typing import Final

from unisono._base.config.settings import RingSettings
from unisono._base.ids import NodeId, RingId, RingSeq
from unisono._engine.core.node_core import Services
from unisono._engine.net.knet.packet_seal import PacketCrypto
from unisono._engine.net.knet.wire.packets import Data, encode_packet
from unisono.testing._simulator.checkers import Checker
from unisono.testing._simulator.knet_node import KnetNode, KnetOptions
from unisono.testing._simulator.link_options import Addresses
from unisono.testing._simulator.linked_cluster import LinkedCluster
from unisono.testing._simulator.linked_node import LinkedNode, Origin
from unisono.testing._simulator.network import NetworkOptions
from unisono.testing._simulator.packet_crafting import counterfeit
from unisono.testing._simulator.stub_services import StubServices

AUTHKEY_BYTES: Final = 256
HEARD_MAX: Final = 512
"""Packets that an eavesdropper remembers."""


class KnetCluster(LinkedCluster):
    """All that a run acts upon, with `knet_options` below the rings."""

    nodes: dict[NodeId, KnetNode]  # type: ignore[assignment]  # made by `_make_node`, and only there
    node_class = KnetNode
    link_options: KnetOptions

    def __init__(
        self,
        node_ids: Sequence[NodeId],
        *,
        seed: str,
        settings: RingSettings,
        options: NetworkOptions,
        checkers: Iterable[Checker],
        knet_options: KnetOptions,
        make_group: Callable[[NodeId, RingSettings], Services] = StubServices,
    ) -> None:
        self.link_options = knet_options
        self.addresses = Addresses(node_ids)
        self._heard: deque[tuple[bytes, Origin]] = deque(maxlen=HEARD_MAX)
        self._is_heard = False
        self._has_clear = knet_options.is_clear
        """Whether a file has ever asked for packets without an HMAC."""
        super().__init__(
            node_ids,
            seed=seed,
            settings=settings,
            options=options,
            checkers=checkers,
            make_group=make_group,
        )
        for machine in self.nodes.values():
            machine.write_crypto(self._crypto(knet_options.cipher, knet_options.hash, 1))

    def _make_node(self, node: NodeId, settings: RingSettings, lives_before: int = 0) -> LinkedNode:
        made = super()._make_node(node, settings, lives_before)
        if lives_before:  # a twin has the same file
            made.file = self.nodes[node].file
        return made

    def _packet_type(self, _packet: bytes) -> IntEnum | None:
        return None

    def _find_kind(self, _name: str) -> IntEnum | None:
        return None

    def _crypto(self, cipher: str, hash_name: str, number: int) -> PacketCrypto:
        key = Random(f"{self.seed}/authkey/{number}").randbytes(AUTHKEY_BYTES)
        return PacketCrypto(cipher, hash_name, b"" if hash_name == "none" else key)

    # -- verbs ------------------------------------------------------------------------------------

    def write_crypto(self, cipher: str, hash_name: str, number: int) -> None:
        """Every file has these settings, and the authkey of that number: a reload takes them up."""
        if any(machine.is_reloading for machine in self.nodes.values()):
            return
        self._fault(f"files: {cipher}/{hash_name} with key {number}")
        self._has_clear |= hash_name == "none"
        for machine in self.nodes.values():
            machine.write_crypto(self._crypto(cipher, hash_name, number))

    # -- verbs: lies ------------------------------------------------------------------------------

    def _lie_if_clear(self, what: str) -> None:
        if self._has_clear:
            self._lie(what)
        else:
            self._fault(what)

    def corrupt(self, share: float) -> None:
        """Flip bits in a share of the packets, or cut them short."""
        self._lie_if_clear(f"corrupt {share:g}")
        self.fabric.change(corrupt=share)

    def eavesdrop(self) -> None:
        """Somebody begins to listen."""
        self._fault("eavesdrop")
        if not self._is_heard:
            self._is_heard = True
            self.fabric.listeners.append(self._hear)

    def _hear(self, source: NodeId, _target: NodeId, link: int, packet: bytes) -> None:
        self._heard.append((packet, Origin(source, link, self.addresses.address(source, link))))

    def echo(self, target: NodeId, choice: int) -> None:
        """The eavesdropper sends `target` what some node sent before."""
        if self._heard:
            self._lie(f"echo {target}")
            self.nodes[target].arrive_from(*self._heard[choice % len(self._heard)])

    def tamper(self, target: NodeId, choice: int, word: int, value: int) -> None:
        """The same, but with a bit flipped."""
        if self._heard:
            self._lie_if_clear(f"tamper {target} word {word}")
            packet, origin = self._heard[choice % len(self._heard)]
            damaged = bytearray(packet)
            damaged[word % len(damaged)] ^= 1 << value % 8
            self.nodes[target].arrive_from(bytes(damaged), origin)

    def forge(
        self, target: NodeId, kind: str, sender: NodeId, rep: NodeId, ahead: int, number: int
    ) -> None:
        """A datagram of the ring that nobody sent, in a packet in clear."""
        machine = self.nodes[target]
        if machine.totem is None or sender == target:
            return
        ring = RingId(
            rep or machine.totem.ring.rep, RingSeq(max(0, machine.totem.ring.seq + ahead))
        )
        self._lie_if_clear(f"forge {target} {kind} from {sender}")
        datagram = counterfeit(kind, sender, ring, self.world.members, number)
        packet = encode_packet(Data(sender, 1 + number % 65_535, 0, True, 1, 0, datagram))
        machine.arrive_from(packet, Origin(sender, 0, self.addresses.address(sender, 0)))

    # -- the end ----------------------------------------------------------------------------------

    def calm(self, options: NetworkOptions) -> int:
        """End every fault, and start whoever missed a change of keys."""
        for machine in self.nodes.values():
            if machine.running and not machine.is_up_to_date:
                machine.crash()
        return super().calm(options)
