"""An attacker that has recorded traffic and later stolen the authkey.

It tries every value derivable from those as ephemeral secret, shared secret, session key and sender
key. Given the real secrets as well, the same code decrypts everything, which validates it.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from hashlib import sha256

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from unisono._base.crypto import ClusterKeys, derive, group_key
from unisono._base.errors import WireError
from unisono._base.ids import NodeId
from unisono.engine.net.ust.cookies import is_first_mac
from unisono.engine.net.ust.noise import Handshake, Secrets
from unisono.engine.net.ust.wire import (
    FRAGMENT_HEADER_BYTES,
    HEADER_BYTES,
    MAC_BYTES,
    Answer,
    Flag,
    Header,
    Key,
    PacketType,
    Payload,
    Record,
    decode_answer,
    decode_fragment,
    decode_header,
    decode_hello,
    decode_payload,
    decode_records,
    encode_nonce,
)

KEY_BYTES = 32


class SharedSecret:
    """A stand-in for an ephemeral key whose Diffie-Hellman result is guessed directly."""

    def __init__(self, result: bytes) -> None:
        self._result = result

    def exchange(self, _: X25519PublicKey) -> bytes:
        return self._result


@dataclass
class Findings:
    """The numbers of packets seen and decrypted, by type, and their contents."""

    seen: dict[PacketType, int] = field(default_factory=lambda: dict.fromkeys(PacketType, 0))
    opened: dict[PacketType, int] = field(default_factory=lambda: dict.fromkeys(PacketType, 0))
    genuine_macs: int = 0
    frames: list[bytes] = field(default_factory=list)
    records: list[Record] = field(default_factory=list)


@dataclass
class OutstandingHello:
    """A recorded HELLO that was decrypted with the stolen authkey."""

    initiator: NodeId
    responder: NodeId
    payload: Payload
    state: Handshake


class Attacker:
    """An attacker with the authkey and, optionally, further secrets."""

    def __init__(self, authkey: bytes, cluster: str, secrets: Iterable[bytes] = ()) -> None:
        self.keys = derive(authkey, cluster)
        self._cluster = cluster
        self._guesses = dict.fromkeys(secrets)
        self._guesses |= dict.fromkeys(_obvious_guesses(authkey, self.keys))
        self._hellos: list[OutstandingHello] = []
        self._sessions: dict[tuple[int, NodeId], AESGCM] = {}
        self._sender_keys: dict[tuple[NodeId, int], AESGCM] = {}
        self.findings = Findings()

    def attack(self, recorded: Iterable[bytes]) -> Findings:
        """Decrypt as many of the recorded packets as possible."""
        packets: dict[PacketType, list[tuple[Header, bytes]]] = {kind: [] for kind in PacketType}
        for packet in dict.fromkeys(recorded):
            header = decode_header(packet)
            packets[header.type].append((header, packet))
            self.findings.seen[header.type] += 1
        for header, packet in packets[PacketType.HELLO]:
            self._attack_hello(header, packet)
        for header, packet in packets[PacketType.ANSWER]:
            self._attack_answer(header, packet)
        for header, packet in packets[PacketType.PAIR]:
            self._attack_pair(header, packet)
        for header, packet in _reassembled(packets[PacketType.GROUP]):
            self._attack_group(header, packet)
        return self.findings

    # -- handshakes --------------------------------------------------------------------------------

    def _attack_hello(self, header: Header, packet: bytes) -> None:
        hello = decode_hello(packet)
        self._check_mac(packet)
        open_nodes = header.sender.to_bytes(4, "big") + hello.destination.to_bytes(4, "big")
        prologue = b"unisono/ust1\0" + self._cluster.encode() + b"\0" + open_nodes + self.keys.kid
        state = Handshake(initiator=False, psk=self.keys.psk, prologue=prologue)
        payload, _ = decode_payload(state.read(hello.noise))
        self.findings.opened[PacketType.HELLO] += 1
        self._hellos.append(OutstandingHello(header.sender, hello.destination, payload, state))
        self._guess(hello.noise[:KEY_BYTES], payload.boot * 2, payload.boot + bytes(16))
        self._guess(state._ck, state._h)

    def _attack_answer(self, header: Header, packet: bytes) -> None:
        answer = decode_answer(packet)
        self._check_mac(packet)
        self._guess(answer.noise[:KEY_BYTES])
        for outstanding in self._hellos:
            if (outstanding.initiator, outstanding.payload.session) == (
                answer.destination,
                answer.session,
            ):
                self._finish(outstanding, answer)

    def _finish(self, outstanding: OutstandingHello, answer: Answer) -> None:
        """Try to complete the handshake in the role of the initiator."""
        for state in self._candidate_states(outstanding):
            try:
                payload, grant = decode_payload(state.read(answer.noise))
            except WireError:
                continue
            self.findings.opened[PacketType.ANSWER] += 1
            secrets: Secrets = state.split()
            self._sessions[payload.session, outstanding.initiator] = AESGCM(secrets.send)
            self._sessions[outstanding.payload.session, outstanding.responder] = AESGCM(
                secrets.receive
            )
            if grant is not None:
                self._rebuild_index(outstanding.responder, grant.generation, grant.key)
            return

    def _candidate_states(self, outstanding: OutstandingHello) -> Iterator[Handshake]:
        """Yield the initiator's handshake state with each guess as its ephemeral secret."""
        for guess in self._guesses:
            for secret in (X25519PrivateKey.from_private_bytes(guess), SharedSecret(guess)):
                state = outstanding.state.copy()
                state._initiator = True
                state._ephemeral = secret  # type: ignore[assignment]  # may be a SharedSecret
                yield state

    def _check_mac(self, packet: bytes) -> None:
        mac = packet[-2 * MAC_BYTES : -MAC_BYTES]
        self.findings.genuine_macs += is_first_mac(self.keys, packet[: -2 * MAC_BYTES], mac)

    # -- sessions and frames -----------------------------------------------------------------------

    def _attack_pair(self, header: Header, packet: bytes) -> None:
        known = self._sessions.get((header.key, header.sender))
        body = _first_opened([known] if known else self._as_keys(), header, packet)
        if body is None:
            return
        self.findings.opened[PacketType.PAIR] += 1
        for record in decode_records(body):
            self.findings.records.append(record)
            if isinstance(record, Key):
                self._rebuild_index(header.sender, record.generation, record.key)

    def _attack_group(self, header: Header, packet: bytes) -> None:
        known = self._sender_keys.get((header.sender, header.key))
        keys = [known] if known else self._as_sender_keys(header)
        frame = _first_opened(keys, header, packet)
        if frame is not None:
            self.findings.opened[PacketType.GROUP] += 1
            self.findings.frames.append(frame)

    def _rebuild_index(self, sender: NodeId, generation: int, secret: bytes) -> None:
        self._sender_keys[sender, generation] = AESGCM(group_key(secret, sender, generation))

    def _guess(self, *values: bytes) -> None:
        self._guesses |= dict.fromkeys(values)

    def _as_keys(self) -> list[AESGCM]:
        return [AESGCM(guess) for guess in self._guesses]

    def _as_sender_keys(self, header: Header) -> list[AESGCM]:
        secrets = [group_key(guess, header.sender, header.key) for guess in self._guesses]
        return [*map(AESGCM, secrets), *self._as_keys()]


def _obvious_guesses(authkey: bytes, keys: ClusterKeys) -> Iterator[bytes]:
    """Yield the obvious guesses that can be derived from the authkey."""
    yield from (keys.psk, keys.mac1, keys.cookie, keys.kid * 8)
    yield from (bytes([value]) * KEY_BYTES for value in range(4))
    yield b"\x09" + bytes(KEY_BYTES - 1)
    yield sha256(authkey).digest()
    yield from (authkey[at : at + KEY_BYTES] for at in range(0, len(authkey) - KEY_BYTES + 1, 8))


def _first_opened(keys: Sequence[AESGCM], header: Header, packet: bytes) -> bytes | None:
    nonce = encode_nonce(header.salt, header.counter)
    for key in keys:
        try:
            return key.decrypt(nonce, packet[HEADER_BYTES:], packet[:HEADER_BYTES])
        except InvalidTag:
            continue
    return None


def _reassembled(packets: Sequence[tuple[Header, bytes]]) -> Iterator[tuple[Header, bytes]]:
    """Yield unfragmented packets and reassembled frames, skipping incomplete ones."""
    pieces: dict[tuple[bytes, int], dict[int, bytes]] = {}
    for header, packet in packets:
        if not header.flags & Flag.FRAGMENT:
            yield header, packet
            continue
        fragment = decode_fragment(packet[HEADER_BYTES:])
        there = pieces.setdefault((packet[:HEADER_BYTES], fragment.frame), {})
        there[fragment.number] = packet[HEADER_BYTES + FRAGMENT_HEADER_BYTES :]
        if len(there) == fragment.fragments:
            body = b"".join(there[number] for number in range(fragment.fragments))
            yield header, packet[:HEADER_BYTES] + body
