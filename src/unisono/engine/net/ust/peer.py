"""The session lifecycle for one peer: handshake, key exchange and renewal.

`Peer` decides which session is used. `Handshakes` creates the sessions, and `KeyDistribution`
repeats our sender keys in them until each is acknowledged.

A working session is replaced only by a confirmed one. A handshake that fails, is replayed or goes
unanswered changes nothing but a counter. The timers follow section 6 of the WireGuard paper. Those
that cause packets are stretched in large clusters.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Final

from unisono._base.crypto import ClusterKeys
from unisono._base.errors import WireError
from unisono._base.ids import MS, SECOND, Nanos, NodeId, earliest
from unisono._base.log_events import Log, LogEvent
from unisono.engine.limits import stretch
from unisono.engine.net.ust.context import Context
from unisono.engine.net.ust.cookies import COOKIE_LIFETIME_NS, first_mac, open_cookie, second_mac
from unisono.engine.net.ust.events import SessionEstablished
from unisono.engine.net.ust.noise import Handshake
from unisono.engine.net.ust.sender_keys import KEY_SWITCH_NS, OwnKey, PeerKeys
from unisono.engine.net.ust.session import SALT_BYTES, Session
from unisono.engine.net.ust.wire import (
    Answer,
    Cookie,
    Header,
    Hello,
    Key,
    KeyAck,
    KeyGrant,
    PacketType,
    Payload,
    Record,
    decode_payload,
    encode_answer,
    encode_hello,
    encode_payload,
)

SESSION_RENEW_NS: Final = 120 * SECOND
"""The session age at which the node with the lower ID starts a new handshake."""
SESSION_OLD_NS: Final = 180 * SECOND
"""The session age at which a warning is logged because renewal keeps failing."""
SESSION_LINGER_NS: Final = 10 * SECOND
"""How long a session still accepts packets after its successor is confirmed."""
OWN_HELLO_NS: Final = SECOND
"""When both sides initiate, how long the lower node ID gives precedence to its own HELLO."""
PENDING_MAX: Final = 4
"""The most handshakes per peer that may await an answer, and the most that await confirmation."""
_EPHEMERAL_BYTES: Final = 32
KEY_RETRY_NS: Final = 100 * MS
KEY_FIRST_RETRY_NS_MAX: Final = KEY_SWITCH_NS * 3 // 4
"""A large cluster retries once before a new key is used, and then backs off."""
KEY_LIFETIME_MS: Final = 3_600_000
HELLO_RETRY_NS_MIN: Final = 100 * MS
HELLO_RETRY_NS_MAX: Final = SECOND
HELLO_GONE_NS: Final = 2 * SECOND
"""The HELLO interval for a peer that has exited.

Its successor will initiate a handshake anyway, and the host's rate-limited ICMP errors are better
saved for detecting the next exit.
"""
SILENCE_NS: Final = 3 * SECOND
"""The period of silence after which a new handshake is started."""
ALIVE_NS: Final = 300 * MS
"""A peer that was heard from this recently cannot have restarted in the meantime."""
NO_ANSWER_NS: Final = 10 * SECOND
"""The time after which a peer that has never answered is logged, once."""
DUPLICATE_ID_LOG_NS: Final = 60 * SECOND
"""The minimum interval between warnings about a duplicate node ID."""
KEY_LINGER_NS: Final = 10 * SECOND
"""How long an old sender key stays valid after the first frame under a newer one."""


class LinkScope(Enum):
    """Selects the links over which a packet is sent."""

    EVERY = "every"
    BACK = "back"
    """The link on which the request arrived."""
    BEST = "best"


class Peer:
    """The sessions and sender keys shared with one configured node."""

    def __init__(self, context: Context, node: NodeId, now: Nanos) -> None:
        self.node = node
        self.keys = PeerKeys(context.cipher, context.me, node, KEY_LINGER_NS)
        self.packets: list[tuple[LinkScope, bytes]] = []
        """Packets to send to the peer; drained by the channel."""
        self.events: list[SessionEstablished | Log] = []
        """Session events and log entries; drained by the channel."""
        self.current: Session | None = None
        self.distribution = KeyDistribution()
        self.last_seen_at: Nanos | None = None
        self.boot = b""
        """The boot ID of the peer incarnation that the current session belongs to."""
        self._context = context
        self._previous: Session | None = None
        self._handshakes = Handshakes(context, node)
        self._retry_ns = HELLO_RETRY_NS_MIN
        self._hello_at: Nanos | None = now
        self._renew_at: Nanos | None = None
        self._age_warning_at: Nanos | None = None
        self._no_answer_at: Nanos | None = Nanos(now + NO_ANSWER_NS)
        self._duplicate_log_at = Nanos(0)

    # -- requests ----------------------------------------------------------------------------------

    def share(self, keys: Sequence[OwnKey], now: Nanos) -> None:
        """Send our sender keys to the peer, and repeat until it acknowledges them."""
        self.distribution.share(keys)
        self._send_keys(now)

    def has_key(self, generation: int) -> bool:
        """Return True if the peer has acknowledged our sender key of this generation."""
        return self.distribution.has(generation)

    def on_peer_exit(self, now: Nanos) -> None:
        """Handle the peer's apparent exit: send one HELLO at once, then retry slowly."""
        self.last_seen_at = None
        self.distribution.forget()
        self._hello_at = now
        self._retry_ns = HELLO_GONE_NS

    def renew(self, now: Nanos) -> None:
        """Schedule a new handshake for the next `expire`, and abandon those that we have begun."""
        self._handshakes.abandon()
        self._renew_at = now

    def seal_current(self, records: Iterable[Record]) -> bytes | None:
        """Encrypt `records` in the current session, or return None if there is none."""
        return None if self.current is None else self.seal(self.current, records)

    def seal(self, session: Session, records: Iterable[Record]) -> bytes:
        """Encrypt `records` into a packet of `session`."""
        return session.seal(records, self._context.entropy(SALT_BYTES))

    @property
    def deadline(self) -> Nanos | None:
        """When `expire` must be called next, or None."""
        previous = self._previous.read_until if self._previous is not None else None
        return earliest(
            self._hello_at,
            self._silent_at,
            self._renew_at,
            self._age_warning_at,
            self._no_answer_at,
            self.distribution.retry_at,
            previous,
            self.keys.deadline,
        )

    @property
    def _silent_at(self) -> Nanos | None:
        """When continued silence triggers a new handshake, or None."""
        if self.last_seen_at is None or self._hello_at is not None:
            return None
        return Nanos(self.last_seen_at + stretch(SILENCE_NS, self._context.node_count))

    def expire(self, now: Nanos) -> None:
        """Handle all timers that are due."""
        silent_at = self._silent_at
        if silent_at is not None and silent_at <= now:
            self._hello_at = now
        if self._hello_at is not None and self._hello_at <= now:
            self._send_hello(now)
        if self._renew_at is not None and self._renew_at <= now:
            if self._hello_at is None:
                self._begin(now)
            # Retry until a new session exists; nothing else starts a handshake with a live peer.
            retry_at = Nanos(now + self._context.stretch(HELLO_RETRY_NS_MAX))
            self._renew_at = max(retry_at, self._hello_at or now)
        if self._age_warning_at is not None and self._age_warning_at <= now:
            self._age_warning_at = None
            self.events.append(Log(LogEvent.SESSION_OLD, self.node))
        if self._no_answer_at is not None and self._no_answer_at <= now:
            self._no_answer_at = None
            self.events.append(Log(LogEvent.NO_ANSWER, self.node))
        if self.distribution.retry_at is not None and self.distribution.retry_at <= now:
            self._send_keys(now)
        previous = self._previous
        if previous is not None and previous.read_until is not None and previous.read_until <= now:
            self._previous = None
            self._forget(previous)
        self.keys.expire(now)

    # -- handshakes --------------------------------------------------------------------------------

    def on_hello(self, hello: Hello, keys: ClusterKeys, own: OwnKey, now: Nanos) -> None:
        """Answer a HELLO with verified MACs unless ours takes precedence; may raise `WireError`."""
        answer = self._handshakes.respond(hello, keys, own, now)
        if answer is not None:
            self.packets.append((LinkScope.BACK, answer))
        elif self._handshakes.sent_at <= now - HELLO_RETRY_NS_MIN:
            self._hello_at = now  # our HELLO may have arrived before the peer was listening

    def _is_duplicate_daemon(self, peer: Payload, now: Nanos) -> bool:
        """Return True if a second daemon is using the node ID of a peer that is still alive."""
        if not self.boot or peer.boot == self.boot or self.last_seen_at is None:
            return False
        if now - self.last_seen_at >= ALIVE_NS:
            return False
        if now >= self._duplicate_log_at:
            self._duplicate_log_at = Nanos(now + DUPLICATE_ID_LOG_NS)
            self.events.append(Log(LogEvent.NODE_ID_TWICE, self.node))
        return True

    def on_answer(self, answer: Answer, now: Nanos) -> None:
        """Complete our handshake with an ANSWER whose MAC1 is verified, or raise `WireError`."""
        session, grant = self._handshakes.read(answer, now)
        if self._is_duplicate_daemon(session.peer, now):
            raise WireError(f"node ID {self.node} is already in use by another running daemon")
        self._handshakes.accept(session)
        self._activate(session, now)
        self.keys.learn(grant.generation, grant.key, grant.next_counter)
        self.packets.append((LinkScope.BEST, self.seal(session, [KeyAck(grant.generation)])))
        self._send_keys(now)

    def on_cookie(self, cookie: Cookie, now: Nanos) -> None:
        """Store a busy peer's cookie for the next HELLO, or raise `WireError` if it is invalid."""
        self._handshakes.on_cookie(cookie, now)

    def on_received(self, now: Nanos) -> None:
        """Record an authenticated packet from the peer, which makes a new handshake unnecessary."""
        self.last_seen_at = now
        if self._hello_at is not None and self.current is not None:
            self._hello_at = None
            self._retry_ns = HELLO_RETRY_NS_MIN
            self.distribution.resume(now)

    def on_pair(self, session: Session, records: list[Record], now: Nanos) -> list[Record] | None:
        """Handle the key records of a decrypted packet, and return the other records.

        Return None if the packet comes from a second daemon with the same node ID.
        """
        if self._handshakes.is_pending(session):
            if self._is_duplicate_daemon(session.peer, now):
                return None
            self._handshakes.confirm(session)
            self._activate(session, now)
            self._send_keys(now)
        self.on_received(now)
        others: list[Record] = []
        for record in records:
            if isinstance(record, Key):
                if session is not self.current:  # an attacker may have delayed it
                    continue
                self.keys.learn(record.generation, record.key, record.next_counter)
                self.packets.append(
                    (LinkScope.BEST, self.seal(session, [KeyAck(record.generation)]))
                )
            elif isinstance(record, KeyAck):
                self.distribution.on_ack(record.generation)
            else:
                others.append(record)
        return others

    def need_key(self, generation: int) -> None:
        """Resend a sender key that the peer has requested, if it is one of ours."""
        if self.current is not None and (keys := self.distribution.requested(generation)):
            self.packets.append((LinkScope.BEST, self.seal(self.current, keys)))

    # -- helpers -----------------------------------------------------------------------------------

    def _send_hello(self, now: Nanos) -> None:
        """Send a HELLO and schedule the next one with jittered exponential back-off."""
        self._begin(now)
        retry_ns = self._context.stretch(self._retry_ns)
        jitter = self._context.entropy(1)[0] * retry_ns // 1024
        self._hello_at = Nanos(now + retry_ns + jitter)
        self._retry_ns = max(self._retry_ns, min(2 * self._retry_ns, HELLO_RETRY_NS_MAX))

    def _begin(self, now: Nanos) -> None:
        self.packets.append((LinkScope.EVERY, self._handshakes.begin(now)))
        if self._hello_at is None:
            self._hello_at = Nanos(now + self._context.stretch(self._retry_ns))

    def _activate(self, session: Session, now: Nanos) -> None:
        """Make a confirmed session the current one."""
        context = self._context
        is_new_incarnation = session.peer.boot != self.boot
        if is_new_incarnation:
            self.boot = session.peer.boot
            self._forget_incarnation()
        self.keys.on_new_session()
        self.distribution.on_new_session()
        # A late confirmation must not revive an older session.
        self._handshakes.drop(lambda pending: pending.created_at <= session.created_at)
        if self._previous is not None:
            self._forget(self._previous)
        self._previous = self.current
        if self._previous is not None:
            self._previous.read_until = Nanos(now + SESSION_LINGER_NS)
        self.current = session
        self.on_received(now)
        self._no_answer_at = None
        self._age_warning_at = Nanos(now + SESSION_OLD_NS)
        self._renew_at = None
        if context.me < self.node:
            jitter = (context.entropy(1)[0] - 128) * SESSION_RENEW_NS // 1280
            self._renew_at = Nanos(now + SESSION_RENEW_NS + jitter)
        self.events.append(SessionEstablished(self.node, session.kid, is_new_incarnation))

    def _forget_incarnation(self) -> None:
        """Discard all keys and sessions of the peer's previous incarnation."""
        self.keys.forget()
        self.distribution.forget()
        if self.current is not None:
            self._forget(self.current)
            self.current = None
        self._handshakes.drop(lambda pending: pending.peer.boot != self.boot)

    def _send_keys(self, now: Nanos) -> None:
        if self.current is None or self._hello_at is not None:  # resumed on the next contact
            self.distribution.retry_at = None
            return
        if unacknowledged := self.distribution.take_unacknowledged(self._context.node_count, now):
            self.packets.append((LinkScope.BEST, self.seal(self.current, unacknowledged)))

    def _forget(self, session: Session) -> None:
        self._context.sessions.pop(session.index, None)


class Handshakes:
    """The handshakes in progress with one peer.

    This node may be initiator and responder at once. A failed, replayed or late handshake never
    changes existing state, and at most `PENDING_MAX` sessions await confirmation.
    """

    __slots__ = ("_context", "_cookie", "_outstanding", "_node", "_pending")

    def __init__(self, context: Context, node: NodeId) -> None:
        self._context = context
        self._node = node
        self._pending: dict[int, PendingHandshake] = {}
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
        self._pending[index] = PendingHandshake(hello.noise, answer, session)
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


@dataclass(slots=True)
class OutstandingHello:
    """A HELLO that we have sent, with the handshake state needed to read its ANSWER."""

    handshake: Handshake
    keys: ClusterKeys
    index: int
    mac1: bytes
    sent_at: Nanos


@dataclass(slots=True)
class PendingHandshake:
    """A handshake that we have answered and the initiator has not yet confirmed."""

    noise: bytes
    answer: bytes
    """The ANSWER, which is resent if the same HELLO arrives over another link."""
    session: Session


class KeyDistribution:
    """Tracks which of our sender keys one peer has acknowledged."""

    __slots__ = ("_acknowledged", "_confirmed", "_keys", "_offered_at", "retry_at")

    def __init__(self) -> None:
        self._keys: Sequence[OwnKey] = ()
        self._acknowledged: set[int] = set()
        self._confirmed: set[int] = set()
        """The generations acknowledged since the current session began."""
        self._offered_at = Nanos(0)
        """When the current series of retries began."""
        self.retry_at: Nanos | None = None
        """When to resend the unacknowledged keys, or None."""

    def share(self, keys: Sequence[OwnKey]) -> None:
        """Set the keys that the peer needs, and forget acknowledgements of any others."""
        self._keys = keys
        self._acknowledged &= {key.generation for key in keys}
        self._confirmed &= self._acknowledged

    def has(self, generation: int) -> bool:
        """Return True if the peer has acknowledged the key of this generation."""
        return generation in self._acknowledged

    def on_ack(self, generation: int) -> None:
        """Record the peer's acknowledgement of a key."""
        if any(key.generation == generation for key in self._keys):
            self._acknowledged.add(generation)
            self._confirmed.add(generation)
        if not self._unacknowledged():
            self.retry_at = None

    def requested(self, generation: int) -> list[Key]:
        """Return a requested key without changing state, since forgeries can cause requests."""
        keys = [key for key in self._keys if key.generation == generation and key.is_shareable]
        return [_to_record(key) for key in keys]

    def forget(self) -> None:
        """Forget all acknowledgements, because the peer has exited or restarted."""
        self._acknowledged.clear()
        self._confirmed.clear()

    def on_new_session(self) -> None:
        """Offer the keys again, without interrupting the frames that use them.

        A peer that removed this node from its configuration and added it back has lost them.
        """
        self._confirmed.clear()

    def resume(self, now: Nanos) -> None:
        """Resend the unacknowledged keys now that the peer is reachable again."""
        self._offered_at = now
        self.retry_at = now if self._unacknowledged() else None

    def take_unacknowledged(self, node_count: int, now: Nanos) -> list[Key]:
        """Return the unacknowledged keys as records, and schedule the next retry."""
        unacknowledged = self._unacknowledged()
        if self.retry_at is None:
            self._offered_at = now
        backoff_ns = KEY_FIRST_RETRY_NS_MAX + now - self._offered_at
        retry_ns = min(stretch(KEY_RETRY_NS, node_count), backoff_ns)
        self.retry_at = Nanos(now + retry_ns) if unacknowledged else None
        return [_to_record(key) for key in unacknowledged]

    def _unacknowledged(self) -> list[OwnKey]:
        return [
            key for key in self._keys if key.is_shareable and key.generation not in self._confirmed
        ]


def _to_record(key: OwnKey) -> Key:
    return Key(key.generation, key.secret, key.next_counter, KEY_LIFETIME_MS)
