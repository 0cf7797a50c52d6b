"""A simulated cluster that uses the secure transport, with key changes and an attacker.

Replay, corruption and forgery are not Byzantine faults here: the transport must neutralise them.
"""

from collections.abc import Sequence
from typing import Any

from tests.simulation.attacker import Attacker
from tests.simulation.byzantine_cluster import counterfeit
from unisono._base.ids import MS, NodeId, RingId, RingSeq
from unisono.testing.simulator.linked_cluster import Origin
from unisono.testing.simulator.network import NetworkOptions
from unisono.testing.simulator.secure_cluster import Keys, SecureCluster


class AttackedCluster(SecureCluster):
    """A secure cluster with the faults that involve its keys or an attacker."""

    def __init__(self, node_ids: Sequence[NodeId], **options: Any) -> None:
        super().__init__(node_ids, **options)
        self.attacker = Attacker(self.seed, self.scheduler, self.fabric, self.nodes, self.addresses)

    # -- keys and snapshots ------------------------------------------------------------------------

    def rekey(self, node: NodeId, active: int, next_key: int, previous: int, live: bool) -> None:
        """Install authkeys by number (0 for none). With `live`, a running daemon loads them now."""
        timing = "at once" if live else "for the next start"
        self._fault(f"keys of {node} {active}/{next_key}/{previous} {timing}")
        self.nodes[node].set_keys(Keys(active, next_key, previous), live=live)

    def snapshot(self, node: NodeId) -> None:
        """Take a snapshot of the node's transport state."""
        self._fault(f"snapshot of {node}")
        self.nodes[node].snapshot()

    def roll_back(self, node: NodeId, noticed: bool) -> None:
        """Restore the node's transport state from its snapshot."""
        self._fault(f"roll {node} back{'' if noticed else ' unnoticed'}")
        self.nodes[node].roll_back(noticed=noticed)

    # -- attacks -----------------------------------------------------------------------------------

    def eavesdrop(self) -> None:
        """Make the attacker start capturing packets."""
        self._fault("eavesdrop")
        self.attacker.listen()

    def replay(
        self, target: NodeId, choice: int, count: int, spoofing: int, kind: str = ""
    ) -> None:
        """Replay captured packets to `target`. See `Attacker.replay`."""
        self._fault(f"replay {target} {count} {kind or 'packets'} way {spoofing}")
        self.attacker.replay(target, choice, count, spoofing, kind)

    def flood(self, target: NodeId, count: int, pause_ns: int) -> None:
        """Flood `target` with captured HELLO packets."""
        self._fault(f"flood {target} {count} HELLOs, one each {pause_ns / MS:g} ms")
        self.attacker.flood(target, count, pause_ns)

    def forge_packets(self, target: NodeId, technique: str, choice: int, count: int) -> None:
        """Send `count` forged packets to `target`. See `attacker.FORGERIES`."""
        self._fault(f"forge {target} {count} {technique}")
        for step in range(count):
            self.attacker.forge(target, technique, choice + step)

    def redirect(self, fraction: float) -> None:
        """Copy the given fraction of frames to other nodes."""
        self._fault(f"redirect {fraction:g}")
        self.attacker.redirect(fraction)

    def spoil(self, fraction: float) -> None:
        """Follow the given fraction of fragments with forged ones."""
        self._fault(f"spoil {fraction:g}")
        self.attacker.spoil(fraction)

    def withhold(self, fraction: float) -> None:
        """Delay the given fraction of session packets by several seconds."""
        self._fault(f"withhold {fraction:g}")
        self.attacker.withhold(fraction)

    # -- faults that would be Byzantine without authentication -------------------------------------

    def corrupt(self, fraction: float) -> None:
        """Corrupt or truncate the given fraction of packets."""
        self._fault(f"corrupt {fraction:g}")
        self.fabric.change(corrupt=fraction)

    def echo(self, target: NodeId, choice: int) -> None:
        """Replay a captured packet to `target`."""
        self._fault(f"echo {target}")
        self.attacker.replay(target, choice, 1, choice % 4)

    def tamper(self, target: NodeId, choice: int, word: int, value: int) -> None:
        """Replay a corrupted copy of a captured packet to `target`."""
        self._fault(f"tamper {target}")
        self.attacker.forge(target, "flip", choice)

    def forge(
        self, target: NodeId, kind: str, sender: NodeId, rep: NodeId, ahead: int, number: int
    ) -> None:
        """Deliver a forged, unencrypted ring datagram to `target`."""
        host = self.nodes[target]
        if host.totem is not None:
            seq = RingSeq(max(0, host.totem.ring.seq + ahead))
            ring = RingId(rep or host.totem.ring.rep, seq)
            self._fault(f"forge {target} {kind} from {sender}")
            datagram = counterfeit(kind, sender, ring, self.world.members, number)
            origin = Origin(
                sender if sender != target else None, 0, self.addresses.address(sender, 0)
            )
            host.arrive_from(datagram, origin)

    # -- recovery ----------------------------------------------------------------------------------

    def clear_faults(self, options: NetworkOptions) -> int:
        """Stop the attacker, restore the original key on every node and end all other faults."""
        self.attacker.stop()
        for host in self.nodes.values():
            host.resume()
            if host.keys != Keys():
                host.set_keys(Keys(), live=True)
        return super().clear_faults(options)
