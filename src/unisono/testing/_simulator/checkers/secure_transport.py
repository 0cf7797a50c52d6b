"""Secure transport: nothing is read, forged, replayed or moved by who has no key.

See also:    docs/explanation/security.md; NIST SP 800-38D, section 8; RFC 6479.
"""

from hashlib import blake2b
from struct import Struct
from typing import Final

from unisono._base.ids import NodeId
from unisono._engine.net.ust.wire.handshake import ANSWER_BYTES, HELLO_BYTES
from unisono._engine.net.ust.wire.header import HEADER_BYTES, MAGIC, PacketType
from unisono.testing._simulator.checkers.checker import Checker
from unisono.testing._simulator.fabric import packet_type
from unisono.testing._simulator.trace import (
    Accepted,
    Booted,
    Crashed,
    Entrusted,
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
"""Bytes that differ, for a probe to be somebody's."""
_WORD: Final = 8
_PROBES_MAX: Final = 20_000
"""Messages of which a probe is kept: the first ones of a run."""


class WireSecrecy(Checker):
    """Fires on a packet with a piece of a message or of a key in it, or without any seal.

    Only what cannot be in a packet by chance is looked for: sixteen bytes that vary. Corosync:
    the first promise of any encrypted transport; knet's crypto modules.
    """

    name = "wire secrecy"
    properties = (("secrecy", "no packet shows a message, an authkey or a key made of entropy"),)

    def __init__(self) -> None:
        self._probes: dict[int, tuple[str, bytes]] = {}
        """By any eight bytes of a probe: one such word stands on an eighth place of a packet."""
        self._known: set[bytes] = set()
        self._clean: set[bytes] = set()
        """Packets of this instant in which nothing was found: copies go over each link to each."""
        self._time = -1

    def on_secret(self, fact: Secret) -> None:
        """Every part of a key is a secret."""
        for begin in range(0, len(fact.key) - PROBE_BYTES + 1, PROBE_BYTES):
            self._look_for(fact.what, fact.key[begin : begin + PROBE_BYTES])

    def on_message_sent(self, fact: MessageSent) -> None:
        """Of a message, some bytes behind the number at its beginning."""
        if len(self._known) < _PROBES_MAX:
            self._look_for("a message", fact.payload[_WORD : _WORD + PROBE_BYTES])

    def _look_for(self, what: str, probe: bytes) -> None:
        if len(probe) < PROBE_BYTES or len(set(probe)) < VARIED_MIN or probe in self._known:
            return
        self._known.add(probe)
        for begin in range(PROBE_BYTES - _WORD + 1):
            word = int.from_bytes(probe[begin : begin + _WORD], "little")
            self._probes[word] = what, probe

    def on_packet_sent(self, fact: PacketSent) -> None:
        """Compare every eighth place with what must not be there."""
        packet = fact.packet
        if fact.time != self._time:
            self._time = fact.time
            self._clean.clear()
        elif packet in self._clean:
            return
        self._clean.add(packet)
        if len(packet) < HEADER_BYTES or packet[0] != MAGIC:
            raise self.fail(fact.time, f"{fact.who} sent {len(packet)} bytes without a header")
        words = _words(len(packet) // _WORD).unpack_from(packet)
        if self._probes.keys().isdisjoint(words):
            return
        for word in words:
            what, probe = self._probes.get(word, ("", b""))
            if what and probe in packet:
                raise self.fail(
                    fact.time,
                    f"{what} can be read in a packet of {len(packet)} bytes from {fact.who}"
                    f" to {fact.target} over link {fact.link}",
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
    """Fires on a second seal with one key and nonce, and on an ephemeral key in two handshakes.

    Seals are noted where they are made; handshakes and sessions are seen on the wire, too. See
    NIST SP 800-38D, section 8: a repeated nonce gives AES-GCM away.
    """

    name = "nonce uniqueness"
    properties = (("nonces", "no key seals twice with one nonce, no ephemeral key comes twice"),)

    def __init__(self) -> None:
        self._nonces: dict[bytes, set[bytes]] = {}
        self._writers: dict[bytes, NodeId] = {}
        self._ephemerals: dict[bytes, bytes] = {}
        self._pairs: dict[tuple[Process, NodeId, bytes], bytes] = {}

    def on_sealed(self, fact: Sealed) -> None:
        """The key has one writer, who has not used this nonce."""
        writer = self._writers.setdefault(fact.key, fact.who.node)
        nonces = self._nonces.setdefault(fact.key, set())
        if writer != fact.who.node or fact.nonce in nonces:
            raise self.fail(
                fact.time,
                f"{fact.who} seals with nonce {fact.nonce.hex()} under a key of node {writer}"
                f" that has sealed {len(nonces)} times",
            )
        nonces.add(fact.nonce)

    def on_packet_sent(self, fact: PacketSent) -> None:
        """Handshakes have fresh keys; in a session each place seals one packet."""
        kind = packet_type(fact.packet)
        if kind is PacketType.PAIR:
            # Header: whose session, who sends, salt and counter; a copy over two links is the same.
            place = (fact.who, fact.target, fact.packet[4:HEADER_BYTES])
            before = self._pairs.setdefault(place, fact.packet)
            if before != fact.packet:
                raise self.fail(
                    fact.time,
                    f"{fact.who} sealed two packets for {fact.target} under one session's number,"
                    f" salt and counter {fact.packet[12:HEADER_BYTES].hex()}",
                )
        elif kind in (PacketType.HELLO, PacketType.ANSWER):
            self._on_handshake(fact, PacketType(kind))

    def _on_handshake(self, fact: PacketSent, kind: PacketType) -> None:
        if len(fact.packet) != _SIZE_OF[kind]:
            raise self.fail(fact.time, f"{kind.name} of {len(fact.packet)} bytes")
        begin = _NOISE_AT[kind]
        ephemeral = fact.packet[begin : begin + _EPHEMERAL_BYTES]
        said = fact.packet[:-_MAC2_BYTES]
        if self._ephemerals.setdefault(ephemeral, said) != said:
            raise self.fail(fact.time, f"{fact.who} uses an ephemeral key in two handshakes")


class SingleAcceptance(Checker):
    """Fires on a frame that the ring is given twice from one seal, or oftener than it was sent.

    Who was rolled back has forgotten what it accepted: it begins anew. What was sealed before a
    daemon started is not for it: its keys begin behind that. A sender that was rolled back
    without noticing it cannot know what it had sealed before. See RFC 6479, IPsec anti-replay.
    """

    name = "single acceptance"
    properties = (("replay", "no receiver accepts a frame twice, nor oftener than it was sent"),)

    def __init__(self) -> None:
        self._seals: dict[Process, set[bytes]] = {}
        self._made: dict[bytes, int] = {}
        self._born: dict[Process, int] = {}
        self._undone: set[NodeId] = set()
        self._sent: dict[tuple[NodeId, bytes], int] = {}
        self._taken: dict[tuple[Process, NodeId, bytes], int] = {}

    def on_booted(self, record: Booted) -> None:
        """Nothing older is for this life."""
        self._born[record.who] = record.time

    def on_sealed(self, fact: Sealed) -> None:
        """Remember when."""
        self._made[fact.key + fact.nonce] = fact.time

    def on_entrusted(self, fact: Entrusted) -> None:
        """One more that anybody may accept."""
        frame = (fact.who.node, _digest(fact.frame))
        self._sent[frame] = self._sent.get(frame, 0) + 1

    def on_rolled_back(self, fact: RolledBack) -> None:
        """It does not know what it has accepted."""
        if not fact.noticed:
            self._undone.add(fact.who.node)
        self._seals.pop(fact.who, None)
        for key in [key for key in self._taken if key[0] == fact.who]:
            del self._taken[key]

    def on_accepted(self, fact: Accepted) -> None:
        """Look whether it was there before."""
        if fact.seal:
            seals = self._seals.setdefault(fact.who, set())
            if fact.seal in seals:
                raise self.fail(
                    fact.time, f"{fact.who} accepts a frame of {fact.origin} for the second time"
                )
            seals.add(fact.seal)
            made = self._made.get(fact.seal, fact.time)
            if made < self._born.get(fact.who, 0) and fact.origin not in self._undone:
                raise self.fail(
                    fact.time,
                    f"{fact.who} accepts a frame of {fact.origin} that was sealed at {made} ns,"
                    " before it lived",
                )
        digest = _digest(fact.frame)
        key = (fact.who, fact.origin, digest)
        taken = self._taken[key] = self._taken.get(key, 0) + 1
        sent = self._sent.get((fact.origin, digest), 0)
        if taken > sent:
            raise self.fail(
                fact.time,
                f"{fact.who} accepts {len(fact.frame)} bytes of {fact.origin} {taken} times,"
                f" sent {sent} times",
            )


def _digest(frame: bytes) -> bytes:
    return blake2b(frame, digest_size=16).digest()


EVERYBODY = NodeId(0)


class Authenticity(Checker):
    """Fires on a frame that its sender's ring did not send, or sent to somebody else.

    Frames are compared by content; who sent one may be dead when it arrives. See DESIGN D4:
    nothing unauthenticated reaches a decoder of Totem.
    """

    name = "authenticity"
    properties = (
        ("authenticity", "every frame was sent by the ring of its sender, to who has it"),
    )

    def __init__(self) -> None:
        self._sent: dict[tuple[NodeId, bytes], set[NodeId]] = {}

    def on_entrusted(self, fact: Entrusted) -> None:
        """Remember to whom."""
        self._sent.setdefault((fact.who.node, _digest(fact.frame)), set()).add(fact.target)

    def on_accepted(self, fact: Accepted) -> None:
        """Look who sent it, and to whom."""
        targets = self._sent.get((fact.origin, _digest(fact.frame)))
        if targets is None:
            raise self.fail(
                fact.time,
                f"{fact.who} reads {len(fact.frame)} bytes that {fact.origin} never sent",
            )
        if EVERYBODY not in targets and fact.who.node not in targets:
            raise self.fail(
                fact.time,
                f"{fact.who} reads {len(fact.frame)} bytes that {fact.origin} sent to"
                f" {sorted(targets)} only",
            )


class CommonKey(Checker):
    """Fires on a regular view in which the one who installs it shares no key with a member.

    A key that was held at any time of this life counts: sessions outlive a removed key. See
    section "wrong keys" of docs/explanation/security.md; corosync.conf(5), secauth.
    """

    name = "common key"
    properties = (("keys", "members of one configuration have an authkey in common"),)

    def __init__(self) -> None:
        self._held: dict[Process, frozenset[bytes]] = {}
        self._live: dict[NodeId, set[Process]] = {}

    def on_booted(self, record: Booted) -> None:
        """One that may be in a view."""
        self._live.setdefault(record.who.node, set()).add(record.who)

    def on_crashed(self, record: Crashed) -> None:
        """A member that has just died may still be listed: it is not judged."""
        self._live.get(record.who.node, set()).discard(record.who)

    def on_keys_held(self, fact: KeysHeld) -> None:
        """Add to what this process has held."""
        self._held[fact.who] = self._held.get(fact.who, frozenset()) | fact.kids

    def on_installed(self, record: Installed) -> None:
        """Compare with every member that lives."""
        own = self._held.get(record.who)
        if own is None or not record.regular:
            return
        for node in record.members:
            lives = self._live.get(node, set())
            theirs = [self._held.get(life, frozenset()) for life in lives]
            if lives and not any(own & each for each in theirs):
                raise self.fail(record.time, f"{node} holds none of the keys of: {record}")


class ViewStability(Checker):
    """Fires on any configuration that is installed while all are together.

    Judged from the moment when all who live are together in one synced view, until one starts
    or ends; for runs in which nothing else breaks (`attacks.is_harmless`).
    """

    name = "view stability"
    properties = (
        ("steadfast", "replayed, forged, flooded and lost handshakes change no view of a ring"),
    )

    def __init__(self) -> None:
        self._live: set[Process] = set()
        self._views: dict[Process, tuple[Ring, frozenset[NodeId]]] = {}
        self._synced: set[Process] = set()

    def on_booted(self, record: Booted) -> None:
        """All must find together anew."""
        self._live.add(record.who)

    def on_crashed(self, record: Crashed) -> None:
        """The others may do without."""
        self._live.discard(record.who)
        self._views.clear()
        self._synced.clear()

    def on_installed(self, record: Installed) -> None:
        """Not when all are together."""
        if self._are_together():
            raise self.fail(record.time, f"nothing but an attacker can have caused this: {record}")
        self._synced.discard(record.who)
        if record.regular:
            self._views[record.who] = (record.ring, frozenset(record.members))

    def on_synced(self, record: Synced) -> None:
        """One more that is settled."""
        self._synced.add(record.who)

    def _are_together(self) -> bool:
        if not self._live <= self._synced:
            return False
        views = {self._views.get(who) for who in self._live}
        return len(views) == 1 and None not in views and self._all_are_in(views)

    def _all_are_in(self, views: set[tuple[Ring, frozenset[NodeId]] | None]) -> bool:
        nodes = {who.node for who in self._live}
        return all(view is not None and view[1] == nodes for view in views)
