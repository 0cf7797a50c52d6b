"""A simulated cluster whose nodes speak over the secure transport, with verbs to attack it.

Interface:   what `LinkedCluster` speaks; keys, snapshots, and an attacker's deeds.
Invariants:  what is a lie to a ring without authentication is none here: it must do no harm.
"""

from collections.abc import Callable, Iterable, Sequence
from enum import IntEnum
from typing import Final

from unisono._base.config.settings import RingSettings
from unisono._base.ids import MS, NodeId, RingId, RingSeq
from unisono._engine.core.node_core import Services
from unisono._engine.net.ust.wire.header import PacketType
from unisono.testing._simulator.attacker import Attacker
from unisono.testing._simulator.checkers import Checker
from unisono.testing._simulator.fabric import packet_type
from unisono.testing._simulator.linked_cluster import LinkedCluster
from unisono.testing._simulator.linked_node import Origin
from unisono.testing._simulator.network import NetworkOptions
from unisono.testing._simulator.packet_crafting import counterfeit
from unisono.testing._simulator.secure_node import Keys, SecureNode
from unisono.testing._simulator.secure_options import SecureOptions, SimulatedKeys
from unisono.testing._simulator.stub_services import StubServices

_TYPES: Final = {kind.name.lower(): kind for kind in PacketType}


class SecureCluster(LinkedCluster):
    """All that a run acts upon, with `secure_options` below the rings."""

    nodes: dict[NodeId, SecureNode]  # type: ignore[assignment]  # made by `_make_node`, and only there
    node_class = SecureNode
    link_options: SecureOptions
    addresses: SimulatedKeys

    def __init__(
        self,
        node_ids: Sequence[NodeId],
        *,
        seed: str,
        settings: RingSettings,
        options: NetworkOptions,
        checkers: Iterable[Checker],
        secure_options: SecureOptions,
        make_group: Callable[[NodeId, RingSettings], Services] = StubServices,
    ) -> None:
        self.link_options = secure_options
        self.addresses = SimulatedKeys(seed, node_ids)
        super().__init__(
            node_ids,
            seed=seed,
            settings=settings,
            options=options,
            checkers=checkers,
            make_group=make_group,
        )
        self.attacker = Attacker(seed, self.scheduler, self.fabric, self.nodes, self.addresses)

    def _packet_type(self, packet: bytes) -> IntEnum | None:
        return packet_type(packet)

    def _find_kind(self, name: str) -> IntEnum | None:
        """The ring's types are all frames here."""
        return _TYPES.get(name, PacketType.GROUP)

    # -- verbs: keys and memory -------------------------------------------------------------------

    def rekey(self, node: NodeId, active: int, following: int, previous: int, live: bool) -> None:
        """Put authkeys there, by number (0: none); `live` tells a daemon that runs."""
        how = "at once" if live else "for the next start"
        self._fault(f"keys of {node} {active}/{following}/{previous} {how}")
        self.nodes[node].set_keys(Keys(active, following, previous), live=live)

    def snapshot(self, node: NodeId) -> None:
        """Keep what the node's secure transport knows."""
        self._fault(f"snapshot of {node}")
        self.nodes[node].snapshot()

    def roll_back(self, node: NodeId, noticed: bool) -> None:
        """It knows that again and nothing else."""
        self._fault(f"roll {node} back{'' if noticed else ' unnoticed'}")
        self.nodes[node].roll_back(noticed=noticed)

    # -- verbs: the attacker ----------------------------------------------------------------------

    def eavesdrop(self) -> None:
        """Somebody begins to listen."""
        self._fault("eavesdrop")
        self.attacker.listen()

    def replay(self, target: NodeId, choice: int, count: int, way: int, kind: str = "") -> None:
        """Recorded packets come again (`Attacker.replay`)."""
        self._fault(f"replay {target} {count} {kind or 'packets'} way {way}")
        self.attacker.replay(target, choice, count, way, kind)

    def flood(self, target: NodeId, count: int, pause_ns: int) -> None:
        """Recorded HELLOs come one after the other."""
        self._fault(f"flood {target} {count} HELLOs, one each {pause_ns / MS:g} ms")
        self.attacker.flood(target, count, pause_ns)

    def forge_packets(self, target: NodeId, how: str, choice: int, count: int) -> None:
        """Packets that nobody made (`attacker.FORGERIES`)."""
        self._fault(f"forge {target} {count} {how}")
        for step in range(count):
            self.attacker.forge(target, how, choice + step)

    def redirect(self, share: float) -> None:
        """A share of the frames arrives at others, too."""
        self._fault(f"redirect {share:g}")
        self.attacker.redirect(share)

    def spoil(self, share: float) -> None:
        """A share of the pieces is followed by forged ones."""
        self._fault(f"spoil {share:g}")
        self.attacker.spoil(share)

    def withhold(self, share: float) -> None:
        """A share of what is said in sessions comes seconds later."""
        self._fault(f"withhold {share:g}")
        self.attacker.withhold(share)

    # -- what would be lies without authentication ------------------------------------------------

    def corrupt(self, share: float) -> None:
        """Flip bits in a share of the packets, or cut them short."""
        self._fault(f"corrupt {share:g}")
        self.fabric.change(corrupt=share)

    def echo(self, target: NodeId, choice: int) -> None:
        """The eavesdropper sends `target` what some node sent before."""
        self._fault(f"echo {target}")
        self.attacker.replay(target, choice, 1, choice % 4)

    def tamper(self, target: NodeId, choice: int, word: int, value: int) -> None:
        """The same with bits flipped."""
        self._fault(f"tamper {target}")
        self.attacker.forge(target, "flip", choice)

    def forge(
        self, target: NodeId, kind: str, sender: NodeId, rep: NodeId, ahead: int, number: int
    ) -> None:
        """A datagram of the ring in clear, which nobody sent."""
        machine = self.nodes[target]
        if machine.totem is not None:
            seq = RingSeq(max(0, machine.totem.ring.seq + ahead))
            ring = RingId(rep or machine.totem.ring.rep, seq)
            self._fault(f"forge {target} {kind} from {sender}")
            datagram = counterfeit(kind, sender, ring, self.world.members, number)
            origin = Origin(
                sender if sender != target else None, 0, self.addresses.address(sender, 0)
            )
            machine.arrive_from(datagram, origin)

    # -- the end ----------------------------------------------------------------------------------

    def calm(self, options: NetworkOptions) -> int:
        """End every fault, give everybody the same key, start what is down."""
        self.attacker.rest()
        for machine in self.nodes.values():
            machine.resume()
            if machine.keys != Keys():
                machine.set_keys(Keys(), live=True)
        return super().calm(options)
