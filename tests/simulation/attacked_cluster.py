"""A simulated cluster that uses the secure transport, with key changes and an attacker.

Replay, corruption and forgery are not Byzantine faults here: the transport must neutralise them.
"""

import gc
from collections.abc import Sequence
from copy import deepcopy
from functools import partial
from random import Random
from typing import Any, Final

from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305

from tests.simulation.attacker import Attacker
from tests.simulation.byzantine_cluster import counterfeit
from tests.simulation.campaign_cluster import SecureCampaignCluster
from unisono._base.ids import MS, NodeId, RingId, RingSeq
from unisono.engine.net.links.events import Paused
from unisono.engine.net.links.link_config import LinkConfig
from unisono.engine.net.ust.context import Context
from unisono.engine.net.ust.events import KeysChanged
from unisono.engine.net.ust.machine import SecureTransport
from unisono.testing.simulator import trace
from unisono.testing.simulator.linked_cluster import Origin
from unisono.testing.simulator.network import NetworkOptions
from unisono.testing.simulator.secure_cluster import Keys, RecordingCipher, SecureNode

_SHARED_CIPHERS: Final = (AESGCM, ChaCha20Poly1305)
"""Stateless cipher types that cannot be deep-copied, and are shared between snapshots instead."""


class AttackedNode(SecureNode):
    """A secure node that supports key changes and snapshots."""

    _snapshot: tuple[SecureTransport, Context] | None
    """The transport state saved by the last `snapshot`."""

    def _create_transport(
        self, process: trace.Process, plan: LinkConfig, random: Random
    ) -> SecureTransport:
        self._snapshot = None
        return super()._create_transport(process, plan, random)

    def set_keys(self, keys: Keys, *, live: bool) -> None:
        """Install keys for the next start and, with `live`, load them into the running daemon."""
        self.keys = keys
        if live and self.transport is not None and not self.paused:
            ring, held = self._keyring(), self._context.keyring
            held.active, held.next, held.previous = ring.active, ring.next, ring.previous
            self._report_keys(self.process)
            self.submit_to_transport(KeysChanged())

    def snapshot(self) -> None:
        """Save a copy of the transport's state."""
        if self.transport is not None:
            self._snapshot = self._copy((self.transport, self._context))

    def roll_back(self, *, noticed: bool) -> None:
        """Restore the transport's state from the snapshot. The entropy stream is not rewound."""
        if self.transport is None or self.paused or self._snapshot is None:
            return
        self.transport, self._context = self._copy(self._snapshot)
        self._recording.reset_attribution()
        self.world.trace.emit(trace.RolledBack(self._now, self.process, noticed))
        if noticed:
            self.submit_to_transport(Paused())
        self._clock_changed()

    def _copy(self, state: Any) -> Any:
        """Return a deep copy that shares all cipher objects with the original."""
        memo: dict[int, Any] = {}
        level: list[object] = [state]
        seen: set[int] = set()
        while level:
            unseen = [item for item in level if id(item) not in seen and not isinstance(item, type)]
            seen.update(map(id, unseen))
            memo.update((id(item), item) for item in unseen if isinstance(item, _SHARED_CIPHERS))
            level = gc.get_referents(*(item for item in unseen if not _is_external(item)))
        return deepcopy(state, memo)


def _is_external(item: object) -> bool:
    return isinstance(item, RecordingCipher | partial) or callable(item)


class AttackedCluster(SecureCampaignCluster):
    """A secure cluster with the faults that involve its keys or an attacker."""

    nodes: dict[NodeId, AttackedNode]  # type: ignore[assignment]  # `_create_node` creates only this type.
    node_class = AttackedNode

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
