"""A simulated cluster that uses the knet transport, as configured by `pcs cluster setup`.

knet protects the contents of packets but does not prevent replay, so replaying a packet is a
Byzantine fault. Without an HMAC, so are corruption and forgery.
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
"""The number of packets that the eavesdropper keeps."""


class KnetCluster(LinkedCluster):
    """A simulated cluster whose nodes communicate over knet."""

    nodes: dict[NodeId, KnetNode]  # type: ignore[assignment]  # `_make_node` creates only this type.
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
        """Whether the configuration has ever disabled the HMAC."""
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
        if lives_before:  # A twin shares the original's configuration file.
            made.file = self.nodes[node].file
        return made

    def _packet_type(self, _packet: bytes) -> IntEnum | None:
        return None

    def _find_kind(self, _name: str) -> IntEnum | None:
        return None

    def _crypto(self, cipher: str, hash_name: str, number: int) -> PacketCrypto:
        key = Random(f"{self.seed}/authkey/{number}").randbytes(AUTHKEY_BYTES)
        return PacketCrypto(cipher, hash_name, b"" if hash_name == "none" else key)

    # -- key changes -------------------------------------------------------------------------------

    def write_crypto(self, cipher: str, hash_name: str, number: int) -> None:
        """Write new crypto settings and authkey `number` to every file, for the next reload."""
        if any(machine.is_reloading for machine in self.nodes.values()):
            return
        self._fault(f"files: {cipher}/{hash_name} with key {number}")
        self._has_clear |= hash_name == "none"
        for machine in self.nodes.values():
            machine.write_crypto(self._crypto(cipher, hash_name, number))

    # -- Byzantine faults --------------------------------------------------------------------------

    def _lie_if_clear(self, what: str) -> None:
        if self._has_clear:
            self._lie(what)
        else:
            self._fault(what)

    def corrupt(self, share: float) -> None:
        """Corrupt or truncate the given fraction of packets."""
        self._lie_if_clear(f"corrupt {share:g}")
        self.fabric.change(corrupt=share)

    def eavesdrop(self) -> None:
        """Start capturing packets for `echo` and `tamper`."""
        self._fault("eavesdrop")
        if not self._is_heard:
            self._is_heard = True
            self.fabric.listeners.append(self._hear)

    def _hear(self, source: NodeId, _target: NodeId, link: int, packet: bytes) -> None:
        self._heard.append((packet, Origin(source, link, self.addresses.address(source, link))))

    def echo(self, target: NodeId, choice: int) -> None:
        """Replay a captured packet to `target`."""
        if self._heard:
            self._lie(f"echo {target}")
            self.nodes[target].arrive_from(*self._heard[choice % len(self._heard)])

    def tamper(self, target: NodeId, choice: int, word: int, value: int) -> None:
        """Replay a captured packet with one bit flipped."""
        if self._heard:
            self._lie_if_clear(f"tamper {target} word {word}")
            packet, origin = self._heard[choice % len(self._heard)]
            damaged = bytearray(packet)
            damaged[word % len(damaged)] ^= 1 << value % 8
            self.nodes[target].arrive_from(bytes(damaged), origin)

    def forge(
        self, target: NodeId, kind: str, sender: NodeId, rep: NodeId, ahead: int, number: int
    ) -> None:
        """Deliver a forged ring datagram to `target` in an unauthenticated packet."""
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

    # -- recovery ----------------------------------------------------------------------------------

    def calm(self, options: NetworkOptions) -> int:
        """End all faults, and restart any node that missed a key change."""
        for machine in self.nodes.values():
            if machine.running and not machine.is_up_to_date:
                machine.crash()
        return super().calm(options)
