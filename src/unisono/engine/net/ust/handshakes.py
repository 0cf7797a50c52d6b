"""The handshakes in progress with one peer, as initiator and as responder.

A failed, replayed or late handshake never changes existing state, and at most `PENDING_MAX`
sessions await confirmation. `peer` decides which session is used.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from unisono._base.crypto import ClusterKeys
from unisono._base.errors import WireError
from unisono._base.ids import SECOND, Nanos, NodeId
from unisono.engine.net.ust.context import Context
from unisono.engine.net.ust.cookies import COOKIE_LIFETIME_NS, first_mac, open_cookie, second_mac
from unisono.engine.net.ust.noise import Handshake
from unisono.engine.net.ust.sender_keys import OwnKey
from unisono.engine.net.ust.session import Session
from unisono.engine.net.ust.wire.handshake import (
    Answer,
    Cookie,
    Hello,
    KeyGrant,
    Payload,
    decode_payload,
    encode_answer,
    encode_hello,
    encode_payload,
)
from unisono.engine.net.ust.wire.header import Header, PacketType

OWN_HELLO_NS: Final = SECOND
"""When both sides initiate, how long the lower node ID gives precedence to its own HELLO."""
PENDING_MAX: Final = 4
"""The most handshakes per peer that may await an answer, and the most that await confirmation."""
_EPHEMERAL_BYTES: Final = 32


@dataclass(slots=True)
class OutstandingHello:
    """A HELLO that we have sent, with the handshake state needed to read its ANSWER."""

    handshake: Handshake
    keys: ClusterKeys
    index: int
    mac1: bytes
    sent_at: Nanos


@dataclass(slots=True)
class Pending:
    """A handshake that we have answered and the initiator has not yet confirmed."""

    noise: bytes
    answer: bytes
    """The ANSWER, which is resent if the same HELLO arrives over another link."""
    session: Session


class Handshakes:
    """The handshakes in progress with one peer."""

    __slots__ = ("_context", "_cookie", "_outstanding", "_node", "_pending")

    def __init__(self, context: Context, node: NodeId) -> None:
        self._context = context
        self._node = node
        self._pending: dict[int, Pending] = {}
        """Answered handshakes by local session index; a replayed HELLO reuses its entry."""
        self._outstanding: list[OutstandingHello] = []
        """Our unanswered HELLOs, oldest first."""
        self._cookie: tuple[bytes, Nanos] | None = None

    # -- initiator ---------------------------------------------------------------------------------

    @property
    def sent_at(self) -> Nanos:
        """When the latest outstanding HELLO was sent, or 0 if there is none."""
        return self._outstanding[-1].sent_at if self._outstanding else Nanos(0)

    def begin(self, now: Nanos) -> bytes:
        """Return a new HELLO.

        The last few stay valid, or a peer whose answers take longer than our retries would never
        get a session.
        """
        context = self._context
        keys = context.keyring.active
        handshake = self._handshake(keys, initiator=True)
        index = context.new_index()
        payload = encode_payload(self._payload(index))
        noise = handshake.write(context.entropy(_EPHEMERAL_BYTES), payload)
        header = self._header(PacketType.HELLO, keys)
        packet = encode_hello(header, self._node, noise, context.announcement)
        packet, mac1 = self._append_macs(packet, keys, now)
        hellos = [hello for hello in self._outstanding if hello.keys.kid == keys.kid]
        hellos.append(OutstandingHello(handshake, keys, index, mac1, now))
        self._outstanding = hellos[-PENDING_MAX:]
        return packet

    def abandon(self) -> None:
        """Accept no answer to the HELLOs sent so far."""
        self._outstanding.clear()

    def read(self, answer: Answer, now: Nanos) -> tuple[Session, KeyGrant]:
        """Return the session and key offered by an ANSWER, without changing any state.

        Raises:
            WireError: If it is not an authentic reply to an outstanding HELLO.
        """
        outstanding = next((h for h in self._outstanding if h.index == answer.session), None)
        if outstanding is None:
            raise WireError(f"ANSWER for session {answer.session} matches no outstanding HELLO")
        # Work on a copy, so that a forged ANSWER cannot corrupt the handshake state.
        handshake = outstanding.handshake.copy()
        peer, grant = decode_payload(handshake.read(answer.noise))
        if grant is None:
            raise WireError("ANSWER does not contain a sender key")
        return self._session(outstanding.index, peer, handshake, outstanding.keys, now), grant

    def accept(self, session: Session) -> None:
        """Complete our handshake and register its session for incoming packets."""
        self.abandon()
        self._context.sessions[session.index] = self._node, session

    def on_cookie(self, cookie: Cookie, now: Nanos) -> None:
        """Store a busy peer's cookie for the next HELLO, or raise `WireError` if it is invalid."""
        if not self._outstanding:
            raise WireError("received a COOKIE, but no HELLO is outstanding")
        outstanding = self._outstanding[-1]
        opened = open_cookie(outstanding.keys, cookie, outstanding.mac1)
        self._cookie = opened, Nanos(now + COOKIE_LIFETIME_NS)

    # -- responder ---------------------------------------------------------------------------------

    def respond(self, hello: Hello, keys: ClusterKeys, own: OwnKey, now: Nanos) -> bytes | None:
        """Return the ANSWER to a verified HELLO, or None if our own HELLO takes precedence.

        The ANSWER carries our sender key, `own`.

        Raises:
            WireError: If the HELLO is invalid.
        """
        # A peer that was down during a key rotation may not have the key that our HELLO used.
        uses_active_key = keys.kid == self._context.keyring.active.kid
        if self._outstanding and uses_active_key and self._context.me < self._node:
            if now - self.sent_at < self._context.stretch(OWN_HELLO_NS):
                return None
        for pending in self._pending.values():
            if pending.noise == hello.noise:
                return pending.answer
        answer = self._answer(hello, keys, own, now)
        self.abandon()
        return answer

    def _answer(self, hello: Hello, keys: ClusterKeys, own: OwnKey, now: Nanos) -> bytes:
        context = self._context
        handshake = self._handshake(keys, initiator=False)
        peer, grant = decode_payload(handshake.read(hello.noise))
        if grant is not None:
            raise WireError("HELLO must not contain a sender key")
        index = context.new_index()
        payload = encode_payload(
            self._payload(index), KeyGrant(own.generation, own.secret, own.next_counter)
        )
        noise = handshake.write(context.entropy(_EPHEMERAL_BYTES), payload)
        session = self._session(index, peer, handshake, keys, now)
        if len(self._pending) >= PENDING_MAX:
            self._drop(next(iter(self._pending)))
        header = self._header(PacketType.ANSWER, keys)
        packet = encode_answer(header, self._node, peer.session, noise)
        answer, _ = self._append_macs(packet, keys, now)
        self._pending[index] = Pending(hello.noise, answer, session)
        context.sessions[index] = self._node, session
        return answer

    def is_pending(self, session: Session) -> bool:
        """Return True if the session is unconfirmed; any authentic packet in it confirms it."""
        return session.index in self._pending

    def confirm(self, session: Session) -> None:
        """Remove a confirmed session from the pending set."""
        del self._pending[session.index]

    def drop(self, is_obsolete: Callable[[Session], bool]) -> None:
        """Discard the pending sessions for which `is_obsolete` returns True."""
        for index, pending in list(self._pending.items()):
            if is_obsolete(pending.session):
                self._drop(index)

    def _drop(self, index: int) -> None:
        del self._pending[index]
        self._context.sessions.pop(index, None)

    # -- both roles --------------------------------------------------------------------------------

    def _handshake(self, keys: ClusterKeys, *, initiator: bool) -> Handshake:
        context = self._context
        ends = (context.me, self._node) if initiator else (self._node, context.me)
        return Handshake(
            initiator=initiator,
            psk=keys.psk,
            prologue=context.prologue(keys, *ends),
            static_keys=context.static_keys.get(self._node),
        )

    def _session(
        self, index: int, peer: Payload, handshake: Handshake, keys: ClusterKeys, now: Nanos
    ) -> Session:
        context = self._context
        session = Session(context.me, context.cipher, index, peer, handshake.split(), keys.kid, now)
        if peer.wall_ms and (own_ms := context.wall_ms()):
            session.clock_ahead_ms = peer.wall_ms - own_ms
        return session

    def _payload(self, index: int) -> Payload:
        context = self._context
        return Payload(context.boot, index, 0, context.config_version, context.wall_ms())

    def _header(self, packet_type: PacketType, keys: ClusterKeys) -> Header:
        kid, authkey = (int.from_bytes(value, "big") for value in (keys.kid, keys.authkey_id))
        return Header(packet_type, 0, kid, self._context.me, authkey, 0)

    def _append_macs(self, packet: bytes, keys: ClusterKeys, now: Nanos) -> tuple[bytes, bytes]:
        """Append both MACs to a handshake packet, and return it together with MAC1."""
        cookie = self._cookie
        if cookie is not None and cookie[1] <= now:
            cookie = self._cookie = None
        mac1 = first_mac(keys, packet)
        packet += mac1
        return packet + second_mac(cookie[0] if cookie else None, packet), mac1
