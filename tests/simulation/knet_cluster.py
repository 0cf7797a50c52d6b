"""A simulated cluster that uses the knet transport, as configured by `pcs cluster setup`.

knet protects the contents of packets but does not prevent replay, so replaying a packet is a
Byzantine fault. Without an HMAC, so are corruption and forgery.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from enum import IntEnum
from random import Random
from typing import Final

from tests.simulation.byzantine_cluster import counterfeit
from tests.simulation.campaign_cluster import LinkedCampaignCluster
from tests.simulation.knet_node import KnetNode, KnetOptions
from tests.simulation.stub_services import StubServices
from unisono._base.ids import NodeId, RingId, RingSeq
from unisono.engine.config.settings import RingSettings
from unisono.engine.core import Services
from unisono.engine.net.knet.crypto import PacketCrypto
from unisono.engine.net.knet.wire import Data, encode_packet
from unisono.testing.simulator.checkers import Checker
from unisono.testing.simulator.linked_cluster import Addresses, LinkedNode, Origin
from unisono.testing.simulator.network import NetworkOptions

AUTHKEY_BYTES: Final = 256
CAPTURED_MAX: Final = 512
"""The number of packets that the eavesdropper keeps."""


class KnetCluster(LinkedCampaignCluster):
    """A simulated cluster whose nodes communicate over knet."""

    nodes: dict[NodeId, KnetNode]  # type: ignore[assignment]  # `_create_node` creates only this type.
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
        create_services: Callable[[NodeId, RingSettings], Services] = StubServices,
    ) -> None:
        self.link_options = knet_options
        self.addresses = Addresses(node_ids)
        self._captured: deque[tuple[bytes, Origin]] = deque(maxlen=CAPTURED_MAX)
        self._is_capturing = False
        self._has_clear = knet_options.is_clear
        """Whether the configuration has ever disabled the HMAC."""
        super().__init__(
            node_ids,
            seed=seed,
            settings=settings,
            options=options,
            checkers=checkers,
            create_services=create_services,
        )
        for host in self.nodes.values():
            host.write_crypto(self._crypto(knet_options.cipher, knet_options.hash, 1))

    def _create_node(
        self, node: NodeId, settings: RingSettings, previous_incarnations: int = 0
    ) -> LinkedNode:
        host = super()._create_node(node, settings, previous_incarnations)
        if previous_incarnations:  # A twin shares the original's configuration file.
            host.file = self.nodes[node].file
        return host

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
        if any(host.is_reloading for host in self.nodes.values()):
            return
        self._fault(f"files: {cipher}/{hash_name} with key {number}")
        self._has_clear |= hash_name == "none"
        for host in self.nodes.values():
            host.write_crypto(self._crypto(cipher, hash_name, number))

    # -- Byzantine faults --------------------------------------------------------------------------

    def _byzantine_fault_if_clear(self, description: str) -> None:
        if self._has_clear:
            self._byzantine_fault(description)
        else:
            self._fault(description)

    def corrupt(self, fraction: float) -> None:
        """Corrupt or truncate the given fraction of packets."""
        self._byzantine_fault_if_clear(f"corrupt {fraction:g}")
        self.fabric.change(corrupt=fraction)

    def eavesdrop(self) -> None:
        """Start capturing packets for `echo` and `tamper`."""
        self._fault("eavesdrop")
        if not self._is_capturing:
            self._is_capturing = True
            self.fabric.listeners.append(self._capture)

    def _capture(self, source: NodeId, _target: NodeId, link: int, packet: bytes) -> None:
        self._captured.append((packet, Origin(source, link, self.addresses.address(source, link))))

    def echo(self, target: NodeId, choice: int) -> None:
        """Replay a captured packet to `target`."""
        if self._captured:
            self._byzantine_fault(f"echo {target}")
            self.nodes[target].arrive_from(*self._captured[choice % len(self._captured)])

    def tamper(self, target: NodeId, choice: int, word: int, value: int) -> None:
        """Replay a captured packet with one bit flipped."""
        if self._captured:
            self._byzantine_fault_if_clear(f"tamper {target} word {word}")
            packet, origin = self._captured[choice % len(self._captured)]
            damaged = bytearray(packet)
            damaged[word % len(damaged)] ^= 1 << value % 8
            self.nodes[target].arrive_from(bytes(damaged), origin)

    def forge(
        self, target: NodeId, kind: str, sender: NodeId, rep: NodeId, ahead: int, number: int
    ) -> None:
        """Deliver a forged ring datagram to `target` in an unauthenticated packet."""
        host = self.nodes[target]
        if host.totem is None or sender == target:
            return
        ring = RingId(rep or host.totem.ring.rep, RingSeq(max(0, host.totem.ring.seq + ahead)))
        self._byzantine_fault_if_clear(f"forge {target} {kind} from {sender}")
        datagram = counterfeit(kind, sender, ring, self.world.members, number)
        packet = encode_packet(Data(sender, 1 + number % 65_535, 0, True, 1, 0, datagram))
        host.arrive_from(packet, Origin(sender, 0, self.addresses.address(sender, 0)))

    # -- recovery ----------------------------------------------------------------------------------

    def clear_faults(self, options: NetworkOptions) -> int:
        """End all faults, and restart any node that missed a key change."""
        stale = [host for host in self.nodes.values() if host.running and not host.is_up_to_date]
        for host in stale:
            host.crash()
        if stale:
            # A node that restarts without an HMAC would read the HMAC of a late packet as payload.
            self.run_until(max(self.now, self.network.last_arrival))
        return super().clear_faults(options)
