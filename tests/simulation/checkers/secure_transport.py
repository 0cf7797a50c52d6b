"""Checkers for the secure transport: confidentiality, authenticity and replay protection.

See docs/explanation/security.md, section 8 of NIST SP 800-38D, and RFC 6479.
"""

from collections import defaultdict
from struct import Struct
from typing import Final

from unisono._base.ids import NodeId
from unisono.engine.net.ust.wire import ANSWER_BYTES, HEADER_BYTES, HELLO_BYTES, MAGIC, PacketType
from unisono.testing.simulator.checkers.checker import Checker
from unisono.testing.simulator.network import packet_type
from unisono.testing.simulator.trace import (
    Booted,
    Crashed,
    FrameAccepted,
    FrameSubmitted,
    Installed,
    KeysHeld,
    MessageSent,
    PacketSent,
    Process,
    Ring,
    RolledBack,
    Sealed,
    Secret,
    Synced,
)

PROBE_BYTES: Final = 16
VARIED_MIN: Final = 6
"""The number of distinct byte values that a probe needs in order to be distinctive."""
_WORD: Final = 8
_PROBES_MAX: Final = 20_000
"""The maximum number of probes. Messages later in the run are not searched for."""


class WireSecrecy(Checker):
    """Detects packets that leak plaintext or key material, or that have no transport header.

    It searches for probes of 16 varied bytes, which are too long to appear in a packet by chance.
    """

    name = "wire secrecy"
    properties = (("secrecy", "no packet reveals a message, an authkey or a generated key"),)

    def __init__(self) -> None:
        self._probes: dict[int, tuple[str, bytes]] = {}
        """The probes, indexed by each 8-byte substring. One of these is 8-byte aligned in any leak.
        """
        self._known: set[bytes] = set()
        self._clean: set[bytes] = set()
        """Packets already checked at this instant. The same packet goes to every peer and link."""
        self._time = -1

    def on_secret(self, fact: Secret) -> None:
        """Add a probe for each 16-byte block of the key."""
        for begin in range(0, len(fact.key) - PROBE_BYTES + 1, PROBE_BYTES):
            self._add_probe(fact.description, fact.key[begin : begin + PROBE_BYTES])

    def on_message_sent(self, fact: MessageSent) -> None:
        """Add a probe for the bytes that follow the message's serial number."""
        if len(self._known) < _PROBES_MAX:
            self._add_probe("a message", fact.payload[_WORD : _WORD + PROBE_BYTES])

    def _add_probe(self, description: str, probe: bytes) -> None:
        if len(probe) < PROBE_BYTES or len(set(probe)) < VARIED_MIN or probe in self._known:
            return
        self._known.add(probe)
        for begin in range(PROBE_BYTES - _WORD + 1):
            word = int.from_bytes(probe[begin : begin + _WORD], "little")
            self._probes[word] = description, probe

    def on_packet_sent(self, fact: PacketSent) -> None:
        """Look up each aligned 8-byte word of the packet among the probes."""
        packet = fact.packet
        if fact.time != self._time:
            self._time = fact.time
            self._clean.clear()
        elif packet in self._clean:
            return
        self._clean.add(packet)
        if len(packet) < HEADER_BYTES or packet[0] != MAGIC:
            raise self.fail(
                fact.time,
                f"{fact.process} sent a {len(packet)}-byte packet without a transport header",
            )
        words = _words(len(packet) // _WORD).unpack_from(packet)
        if self._probes.keys().isdisjoint(words):
            return
        for word in words:
            description, probe = self._probes.get(word, ("", b""))
            if description and probe in packet:
                raise self.fail(
                    fact.time,
                    f"{description} is readable in a {len(packet)}-byte packet from "
                    f"{fact.process} to {fact.target} on link {fact.link}",
                )


_layouts: dict[int, Struct] = {}


def _words(count: int) -> Struct:
    layout = _layouts.get(count)
    if layout is None:
        layout = _layouts[count] = Struct(f"<{count}Q")
    return layout


_EPHEMERAL_BYTES = 32
_NOISE_AT = {PacketType.HELLO: HEADER_BYTES + 4, PacketType.ANSWER: HEADER_BYTES + 8}
_SIZE_OF = {PacketType.HELLO: HELLO_BYTES, PacketType.ANSWER: ANSWER_BYTES}
_MAC2_BYTES = 16


class NonceUniqueness(Checker):
    """Detects reuse of a nonce under the same key, and reuse of an ephemeral key.

    Encryptions are recorded at the cipher; handshakes and session packets are also checked on the
    wire. A repeated nonce breaks AES-GCM; see section 8 of NIST SP 800-38D.
    """

    name = "nonce uniqueness"
    properties = (
        ("nonces", "no nonce is reused under the same key, and no ephemeral key is reused"),
    )

    def __init__(self) -> None:
        self._nonces: defaultdict[bytes, set[bytes]] = defaultdict(set)
        self._writers: dict[bytes, NodeId] = {}
        self._ephemerals: dict[bytes, bytes] = {}
        self._pairs: dict[tuple[Process, NodeId, bytes], bytes] = {}

    def on_sealed(self, fact: Sealed) -> None:
        """Check that only one node encrypts with this key, and that the nonce is new."""
        writer = self._writers.setdefault(fact.key, fact.process.node)
        nonces = self._nonces[fact.key]
        if writer != fact.process.node or fact.nonce in nonces:
            raise self.fail(
                fact.time,
                f"{fact.process} reused nonce {fact.nonce.hex()} or a key owned by node {writer} "
                f"(key used {len(nonces)} times)",
            )
        nonces.add(fact.nonce)

    def on_packet_sent(self, fact: PacketSent) -> None:
        """Check that handshakes use fresh keys and that session counters are not reused."""
        kind = packet_type(fact.packet)
        if kind is PacketType.PAIR:
            # The header holds session, sender, salt and counter. Copies on different links are
            # identical.
            index = (fact.process, fact.target, fact.packet[4:HEADER_BYTES])
            before = self._pairs.setdefault(index, fact.packet)
            if before != fact.packet:
                raise self.fail(
                    fact.time,
                    f"{fact.process} sent two different packets to {fact.target} with the same "
                    f"session, salt and counter {fact.packet[12:HEADER_BYTES].hex()}",
                )
        elif kind in (PacketType.HELLO, PacketType.ANSWER):
            self._on_handshake(fact, PacketType(kind))

    def _on_handshake(self, fact: PacketSent, kind: PacketType) -> None:
        if len(fact.packet) != _SIZE_OF[kind]:
            raise self.fail(
                fact.time, f"{kind.name} has {len(fact.packet)} bytes, expected {_SIZE_OF[kind]}"
            )
        begin = _NOISE_AT[kind]
        ephemeral = fact.packet[begin : begin + _EPHEMERAL_BYTES]
        handshake = fact.packet[:-_MAC2_BYTES]
        if self._ephemerals.setdefault(ephemeral, handshake) != handshake:
            raise self.fail(
                fact.time, f"{fact.process} used the same ephemeral key in two handshakes"
            )


class SingleAcceptance(Checker):
    """Detects a replayed frame that reaches the ring.

    A receiver must not accept the same ciphertext twice, accept a frame more often than it was
    sent, or accept one that was encrypted before the receiver started. A receiver that was rolled
    back has lost its replay state and starts afresh. The last rule is waived for a sender that was
    rolled back without noticing, since it cannot know what it had encrypted. See RFC 6479 (IPsec
    anti-replay).
    """

    name = "single acceptance"
    properties = (("replay", "no receiver accepts a frame twice or more often than it was sent"),)

    def __init__(self) -> None:
        self._seals: dict[Process, set[bytes]] = {}
        self._encrypted_at: dict[bytes, int] = {}
        self._started_at: dict[Process, int] = {}
        self._rolled_back_unnoticed: set[NodeId] = set()
        self._sent: dict[tuple[NodeId, bytes], int] = {}
        self._accept_counts: dict[tuple[Process, NodeId, bytes], int] = {}

    def on_booted(self, record: Booted) -> None:
        self._started_at[record.process] = record.time

    def on_sealed(self, fact: Sealed) -> None:
        self._encrypted_at[fact.key + fact.nonce] = fact.time

    def on_frame_submitted(self, fact: FrameSubmitted) -> None:
        frame = (fact.process.node, fact.frame)
        self._sent[frame] = self._sent.get(frame, 0) + 1

    def on_rolled_back(self, fact: RolledBack) -> None:
        """Forget which frames the process has accepted, as the process itself has."""
        if not fact.noticed:
            self._rolled_back_unnoticed.add(fact.process.node)
        self._seals.pop(fact.process, None)
        for key in [key for key in self._accept_counts if key[0] == fact.process]:
            del self._accept_counts[key]

    def on_frame_accepted(self, fact: FrameAccepted) -> None:
        """Check that the frame is not a replay."""
        if fact.seal:
            seals = self._seals.setdefault(fact.process, set())
            if fact.seal in seals:
                raise self.fail(
                    fact.time, f"{fact.process} accepted the same frame from {fact.origin} twice"
                )
            seals.add(fact.seal)
            encrypted_at = self._encrypted_at.get(fact.seal, fact.time)
            if (
                encrypted_at < self._started_at.get(fact.process, 0)
                and fact.origin not in self._rolled_back_unnoticed
            ):
                raise self.fail(
                    fact.time,
                    f"{fact.process} accepted a frame from {fact.origin} that was encrypted at "
                    f"{encrypted_at} ns, before the receiver started",
                )
        key = (fact.process, fact.origin, fact.frame)
        accept_count = self._accept_counts[key] = self._accept_counts.get(key, 0) + 1
        sent = self._sent.get((fact.origin, fact.frame), 0)
        if accept_count > sent:
            raise self.fail(
                fact.time,
                f"{fact.process} accepted a {len(fact.frame)}-byte frame from {fact.origin} "
                f"{accept_count} times, but it was sent {sent} times",
            )


ALL_NODES = NodeId(0)


class Authenticity(Checker):
    """Detects an accepted frame that its claimed sender never sent to this receiver.

    Frames are compared by content, because the sender may have crashed before one arrives. This
    verifies design decision D4: no unauthenticated data reaches a Totem decoder.
    """

    name = "authenticity"
    properties = (
        ("authenticity", "every accepted frame was sent by its claimed sender to its receiver"),
    )

    def __init__(self) -> None:
        self._sent: dict[tuple[NodeId, bytes], set[NodeId]] = {}

    def on_frame_submitted(self, fact: FrameSubmitted) -> None:
        self._sent.setdefault((fact.process.node, fact.frame), set()).add(fact.target)

    def on_frame_accepted(self, fact: FrameAccepted) -> None:
        targets = self._sent.get((fact.origin, fact.frame))
        if targets is None:
            raise self.fail(
                fact.time,
                f"{fact.process} accepted a {len(fact.frame)}-byte frame that {fact.origin} never "
                "sent",
            )
        if ALL_NODES not in targets and fact.process.node not in targets:
            raise self.fail(
                fact.time,
                f"{fact.process} accepted a {len(fact.frame)}-byte frame that {fact.origin} sent "
                f"only to {sorted(targets)}",
            )


class CommonKey(Checker):
    """Detects a regular view with a member that shares no authkey with the installing process.

    Any key held since the process started counts, because sessions outlive a removed key. See
    docs/explanation/security.md on wrong keys, and secauth in corosync.conf(5).
    """

    name = "common key"
    properties = (("keys", "the members of a configuration share an authkey"),)

    def __init__(self) -> None:
        self._held: dict[Process, frozenset[bytes]] = {}
        self._live: dict[NodeId, set[Process]] = {}

    def on_booted(self, record: Booted) -> None:
        self._live.setdefault(record.process.node, set()).add(record.process)

    def on_crashed(self, record: Crashed) -> None:
        """Exempt the crashed process, which may still appear in views."""
        self._live.get(record.process.node, set()).discard(record.process)

    def on_keys_held(self, fact: KeysHeld) -> None:
        self._held[fact.process] = self._held.get(fact.process, frozenset()) | fact.kids

    def on_installed(self, record: Installed) -> None:
        """Check that the process shares a key with every live member."""
        own = self._held.get(record.process)
        if own is None or not record.regular:
            return
        for node in record.members:
            incarnations = self._live.get(node, set())
            other_values = [
                self._held.get(incarnation, frozenset()) for incarnation in incarnations
            ]
            if incarnations and not any(own & item for item in other_values):
                raise self.fail(
                    record.time,
                    f"node {node} shares no authkey with the process that installed this "
                    f"view: {record}",
                )


class ViewStability(Checker):
    """Detects any view change after all live nodes have converged.

    The check applies from the moment all live nodes share a synced view until one starts or stops.
    Use it only for runs whose faults all satisfy `attacks.is_harmless`.
    """

    name = "view stability"
    properties = (
        ("steadfast", "replayed, forged, flooded or dropped handshakes cause no view change"),
    )

    def __init__(self) -> None:
        self._live: set[Process] = set()
        self._views: dict[Process, tuple[Ring, frozenset[NodeId]]] = {}
        self._synced: set[Process] = set()

    def on_booted(self, record: Booted) -> None:
        self._live.add(record.process)

    def on_crashed(self, record: Crashed) -> None:
        self._live.discard(record.process)
        self._views.clear()
        self._synced.clear()

    def on_installed(self, record: Installed) -> None:
        """Fail if the cluster had already converged."""
        if self._has_converged():
            raise self.fail(
                record.time, f"view change on a converged ring with only harmless faults: {record}"
            )
        self._synced.discard(record.process)
        if record.regular:
            self._views[record.process] = (record.ring, frozenset(record.members))

    def on_synced(self, record: Synced) -> None:
        self._synced.add(record.process)

    def _has_converged(self) -> bool:
        if not self._live <= self._synced:
            return False
        views = {self._views.get(process) for process in self._live}
        return len(views) == 1 and None not in views and self._all_are_in(views)

    def _all_are_in(self, views: set[tuple[Ring, frozenset[NodeId]] | None]) -> bool:
        nodes = {process.node for process in self._live}
        return all(view is not None and view[1] == nodes for view in views)
