"""The session lifecycle for one peer: handshake, key exchange and renewal.

A working session is replaced only by a confirmed one. A handshake that fails, is replayed or goes
unanswered changes nothing but a counter. The timers follow section 6 of the WireGuard paper.
Those that cause packets are stretched in large clusters.
"""

from collections.abc import Iterable, Sequence
from enum import Enum
from typing import Final

from unisono._base.crypto import ClusterKeys
from unisono._base.errors import WireError
from unisono._base.ids import MS, SECOND, Nanos, NodeId
from unisono._base.log_events import Log, LogEvent
from unisono.engine.net.ust.context import Context
from unisono.engine.net.ust.events import SessionEstablished
from unisono.engine.net.ust.handshakes import Handshakes
from unisono.engine.net.ust.key_distribution import KeyDistribution
from unisono.engine.net.ust.sender_keys import OwnKey, PeerKeys
from unisono.engine.net.ust.session import (
    SALT_BYTES,
    SESSION_LINGER_NS,
    SESSION_OLD_NS,
    SESSION_RENEW_NS,
    Session,
)
from unisono.engine.net.ust.wire.handshake import Answer, Cookie, Hello, Payload
from unisono.engine.net.ust.wire.records import Key, KeyAck, Record
from unisono.engine.scaling import stretch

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
        deadlines = (
            self._hello_at,
            self._silent_at,
            self._renew_at,
            self._age_warning_at,
            self._no_answer_at,
            self.distribution.retry_at,
            previous,
            self.keys.deadline,
        )
        return min((due for due in deadlines if due is not None), default=None)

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
