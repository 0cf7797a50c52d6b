"""Tests of the handshake and session lifecycle between two peers."""

from itertools import pairwise
from random import Random

import pytest

from tests.support.cases import examples, fuzzed, in_one_test
from unisono._base.crypto import ClusterKeys, derive
from unisono._base.errors import WireError
from unisono._base.ids import MS, SECOND, Nanos, NodeId
from unisono._base.log_events import Log, LogEvent
from unisono.engine.net.ust.authkeys import Keyring
from unisono.engine.net.ust.context import Context
from unisono.engine.net.ust.cookies import CookieJar, first_mac
from unisono.engine.net.ust.peer import (
    ALIVE_NS,
    HELLO_GONE_NS,
    HELLO_RETRY_NS_MAX,
    SESSION_RENEW_NS,
    SILENCE_NS,
    Peer,
)
from unisono.engine.net.ust.sender_keys import CIPHERS, OwnKey
from unisono.engine.net.ust.wire import (
    Bye,
    Cookie,
    PacketType,
    Record,
    decode_answer,
    decode_header,
    decode_hello,
)

KEYS = derive(bytes(range(256)), "demo")
CIPHER = CIPHERS["aes256"]


class Side:
    """One side of a pair of peers, with a manual clock."""

    def __init__(self, me: int, other: int, seed: int = 1, keys: ClusterKeys = KEYS) -> None:
        random = Random(f"{me}/{seed}")
        self.context = Context(
            NodeId(me), "demo", Keyring(keys), CIPHER, random.randbytes, random.randbytes(16)
        )
        self.now = Nanos(0)
        self.own = OwnKey(CIPHER, NodeId(me), 1, random.randbytes(32))
        self.peer = Peer(self.context, NodeId(other), self.now)
        self.peer.share([self.own], self.now)
        self.records: list[Record] = []
        self.refused = 0

    def take(self) -> list[bytes]:
        packets, self.peer.packets = self.peer.packets, []
        return [packet for _, packet in packets]

    def receive(self, packet: bytes) -> None:
        header = decode_header(packet)
        try:
            match header.type:
                case PacketType.HELLO:
                    keys = self.context.keyring.find(header.key.to_bytes(4, "big"))
                    assert keys is not None
                    self.peer.on_hello(decode_hello(packet), keys, self.own, self.now)
                case PacketType.ANSWER:
                    self.peer.on_answer(decode_answer(packet), self.now)
                case PacketType.PAIR:
                    self._pair(packet)
                case _:
                    raise AssertionError(header)
        except WireError:
            self.refused += 1

    def _pair(self, packet: bytes) -> None:
        header = decode_header(packet)
        found = self.context.sessions.get(header.key)
        if found is None:
            raise WireError("unknown session")
        records = found[1].open(header, packet)
        self.records += self.peer.on_pair(found[1], records, self.now) or []

    @property
    def is_ready(self) -> bool:
        return self.peer.current is not None and self.peer.has_key(1)


def pair(seed: int = 1) -> tuple[Side, Side]:
    return Side(1, 2, seed), Side(2, 1, seed)


def exchange(a: Side, b: Side, rounds: int = 10) -> None:
    """Deliver packets in both directions for a number of rounds."""
    for _ in range(rounds):
        for source, target in ((a, b), (b, a)):
            for packet in source.take():
                target.receive(packet)


def advance(a: Side, b: Side, nanoseconds: int) -> None:
    """Advance both clocks in small steps, delivering every packet."""
    end, step = a.now + nanoseconds, max(10 * MS, nanoseconds // 200)
    while a.now < end:
        for side in (a, b):
            side.now = Nanos(side.now + step)
            side.peer.expire(side.now)
        exchange(a, b)


def test_handshake_establishes_session_and_exchanges_sender_keys() -> None:
    a, b = pair()
    a.peer.expire(a.now)
    exchange(a, b)
    assert a.is_ready
    assert b.is_ready
    assert a.peer.current is not None
    assert b.peer.current is not None
    assert a.peer.current.name == b.peer.current.name
    packet = a.own.seal(b"frame", salt=1)
    assert b.peer.keys.open(decode_header(packet), packet, b.now) == b"frame"


def test_simultaneous_hellos_yield_one_session() -> None:
    a, b = pair()
    a.peer.expire(a.now)
    b.peer.expire(b.now)
    hello_a, hello_b = a.take(), b.take()
    for packet in hello_a:
        b.receive(packet)
    for packet in hello_b:
        a.receive(packet)
    exchange(a, b)
    assert a.is_ready
    assert b.is_ready
    assert a.peer.current is not None
    assert b.peer.current is not None
    assert a.peer.current.name == b.peer.current.name


@in_one_test("seed", fuzzed(range(examples(25))))
def test_handshake_survives_loss_duplication_and_reordering(seed: int) -> None:
    random = Random(seed)
    a, b = pair(seed)
    late: list[tuple[Side, bytes]] = []
    for _ in range(3_000):
        for source, target in ((a, b), (b, a)):
            source.now = Nanos(source.now + 10 * MS)
            source.peer.expire(source.now)
            for packet in source.take():
                roll = random.random()
                if roll > 0.5:
                    target.receive(packet)
                if roll > 0.8:
                    late.append((target, packet))
        if late and random.random() < 0.5:
            target, packet = late.pop(random.randrange(len(late)))
            target.receive(packet)
        if a.is_ready and b.is_ready:
            break
    assert a.is_ready
    assert b.is_ready


def test_handshake_completes_when_answers_take_longer_than_retries() -> None:
    a, b = pair()
    in_flight: dict[int, list[tuple[Side, bytes]]] = {}
    for now in range(0, 20 * SECOND, 50 * MS):
        a.now = b.now = Nanos(now)
        for target, packet in in_flight.pop(now, ()):
            target.receive(packet)
        a.peer.expire(a.now)
        b.peer.expire(b.now)
        in_flight[now + SECOND] = [(b, p) for p in a.take()] + [(a, p) for p in b.take()]
    assert a.is_ready
    assert b.is_ready


def test_answer_from_before_a_pause_is_refused() -> None:
    """The pause may be a snapshot, whose clones must not complete the same handshake."""
    a, b = pair()
    a.peer.expire(a.now)
    b.receive(*a.take())
    a.peer.renew(a.now)
    exchange(a, b)
    assert a.peer.current is None


def test_unanswered_hello_is_retried_with_backoff() -> None:
    a, _ = pair()
    sent: list[int] = []
    while len(sent) < 20:
        due = a.peer.deadline
        assert due is not None
        a.now = due
        a.peer.expire(a.now)
        sent += [a.now] * len(a.take())
    gaps = [later - earlier for earlier, later in pairwise(sent)]
    assert min(gaps) >= 100 * MS
    assert max(gaps) <= HELLO_RETRY_NS_MAX * 5 // 4
    assert gaps[-1] >= HELLO_RETRY_NS_MAX


def test_exited_peer_is_retried_slowly() -> None:
    a, _ = pair()
    a.peer.on_peer_exit(a.now)
    sent: list[int] = []
    while len(sent) < 5:
        due = a.peer.deadline
        assert due is not None
        a.now = due
        a.peer.expire(a.now)
        sent += [a.now] * len(a.take())
    gaps = [later - earlier for earlier, later in pairwise(sent)]
    assert all(HELLO_GONE_NS <= gap <= HELLO_GONE_NS * 5 // 4 for gap in gaps)


def test_replayed_hello_does_not_replace_session() -> None:
    a, b = pair()
    a.peer.expire(a.now)
    (hello,) = a.take()
    b.receive(hello)
    exchange(a, b)
    session = b.peer.current
    for _ in range(20):
        b.receive(hello)
    answers = b.take()
    assert len(answers) == 20
    for answer in answers:
        a.receive(answer)
    assert a.refused == 20
    assert b.peer.current is session
    assert a.peer.seal_current([Bye()]) is not None
    b.receive(a.peer.seal_current([Bye()]) or b"")
    assert b.records == [Bye()]
    assert len(b.context.sessions) <= 6


def test_replayed_hello_does_not_disturb_pending_handshake() -> None:
    a, b = pair()
    a.peer.expire(a.now)
    old = a.take()
    a.now = Nanos(a.now + SECOND)
    a.peer.expire(a.now)
    (hello,) = a.take()
    b.receive(hello)
    (answer,) = b.take()
    for packet in old * 3:
        b.receive(packet)
    b.take()
    a.receive(answer)
    exchange(a, b)
    assert a.is_ready
    assert b.is_ready


def test_forged_answer_does_not_block_genuine_one() -> None:
    a, b = pair()
    a.peer.expire(a.now)
    (hello,) = a.take()
    b.receive(hello)
    (answer,) = b.take()
    forged = bytearray(answer)
    forged[100] ^= 1
    a.receive(bytes(forged))
    assert a.refused == 1
    a.receive(answer)
    exchange(a, b)
    assert a.is_ready


def test_key_mismatch_yields_no_session() -> None:
    a, b = Side(1, 2), Side(2, 1, keys=derive(bytes(256), "demo"))
    b.context.keyring.previous = ClusterKeys(KEYS.kid, bytes(32), KEYS.mac1, KEYS.cookie)
    a.peer.expire(a.now)
    exchange(a, b)
    assert b.refused == 1
    assert a.peer.current is None
    assert b.peer.current is None


def test_session_is_renewed_and_old_one_expires() -> None:
    a, b = pair()
    a.peer.expire(a.now)
    exchange(a, b)
    previous = b.peer.current
    assert previous is not None
    late = a.peer.seal_current([Bye()])
    later = a.peer.seal_current([Bye()])
    assert late is not None
    assert later is not None
    advance(a, b, SESSION_RENEW_NS * 112 // 100)
    assert b.peer.current is not previous
    assert a.is_ready
    assert b.is_ready
    b.receive(later)
    assert b.refused == 1  # the old session has expired by now
    assert len(a.context.sessions) <= 2


def test_restart_creates_new_session_and_invalidates_old_frames() -> None:
    a, b = pair()
    a.peer.expire(a.now)
    exchange(a, b)
    recorded = a.own.seal(b"of the former life", salt=1)
    restarted = Side(1, 2, seed=2)
    restarted.now = b.now = Nanos(b.now + ALIVE_NS)
    restarted.peer.expire(restarted.now)
    exchange(restarted, b)
    assert restarted.is_ready
    assert b.is_ready
    assert b.peer.boot == restarted.context.boot
    packet = restarted.own.seal(b"new", salt=1)
    assert b.peer.keys.open(decode_header(packet), packet, b.now) == b"new"
    assert b.peer.keys.open(decode_header(recorded), recorded, b.now) is None


def test_duplicate_daemon_does_not_displace_live_one() -> None:
    a, b = pair()
    a.peer.expire(a.now)
    exchange(a, b)
    duplicate = Side(1, 2, seed=2)
    duplicate.now = b.now = Nanos(b.now + ALIVE_NS - 1)
    duplicate.peer.expire(duplicate.now)
    exchange(duplicate, b)
    assert b.peer.boot == a.context.boot
    assert [note.event for note in b.peer.events if isinstance(note, Log)] == [
        LogEvent.NODE_ID_TWICE
    ]
    advance(duplicate, b, 2 * ALIVE_NS)
    assert b.peer.boot == duplicate.context.boot
    assert duplicate.is_ready
    assert b.is_ready


def test_duplicate_hello_gets_same_answer() -> None:
    a, b = pair()
    a.peer.expire(a.now)
    (hello,) = a.take()
    b.receive(hello)
    b.receive(hello)
    answers = b.take()
    assert answers[0] == answers[1]
    for answer in answers:
        a.receive(answer)
    exchange(a, b)
    assert a.is_ready
    assert b.is_ready


def test_key_is_resent_after_lost_ack() -> None:
    a, b = pair()
    a.peer.expire(a.now)
    for packet in a.take():
        b.receive(packet)
    for packet in b.take():
        a.receive(packet)
    for packet in a.take():
        b.receive(packet)
    b.take()  # drop b's KEY_ACK
    assert not a.peer.has_key(1)
    advance(a, b, SECOND)
    assert a.is_ready


def test_silent_peer_gets_hellos_but_keeps_session() -> None:
    a, b = pair()
    a.peer.expire(a.now)
    exchange(a, b)
    session = b.peer.current
    b.now = Nanos(b.now + SILENCE_NS - 1)
    b.peer.expire(b.now)
    assert b.take() == []
    hellos = 0
    for _ in range(5):
        due = b.peer.deadline
        assert due is not None
        b.now = due
        b.peer.expire(b.now)
        hellos += len(b.take())
    assert hellos == 5
    assert b.peer.current is session
    b.receive(a.peer.seal_current([Bye()]) or b"")
    assert b.peer.deadline == b.now + SILENCE_NS


def test_next_hello_carries_cookie_and_forged_cookie_is_rejected() -> None:
    a, _ = pair()
    a.peer.expire(a.now)
    (packet,) = a.take()
    hello = decode_hello(packet)
    jar = CookieJar()
    jar.renew(b"s" * 32, a.now)
    with pytest.raises(WireError):
        a.peer.on_cookie(Cookie(b"n" * 12, b"x" * 32), a.now)
    a.peer.on_cookie(jar.issue(KEYS, b"here", b"n" * 12, hello.mac1), a.now)
    a.now = Nanos(a.now + SECOND)
    a.peer.expire(a.now)
    (packet,) = a.take()
    hello = decode_hello(packet)
    assert first_mac(KEYS, packet[:-32]) == hello.mac1
    assert jar.accepts(b"here", packet[:-16], hello.mac2)
    assert not jar.accepts(b"there", packet[:-16], hello.mac2)


def test_unsolicited_cookie_is_rejected() -> None:
    a, b = pair()
    with pytest.raises(WireError):
        b.peer.on_cookie(Cookie(b"n" * 12, b"x" * 32), a.now)


def test_requested_key_is_resent_immediately() -> None:
    a, b = pair()
    a.peer.expire(a.now)
    exchange(a, b)
    b.peer.keys.forget()
    a.peer.need_key(2)
    assert a.take() == []
    a.peer.need_key(1)
    exchange(a, b)
    assert a.is_ready
    assert b.peer.keys.knows(1)


def test_lost_renewal_is_retried_while_traffic_flows() -> None:
    a, b = pair()
    a.peer.expire(a.now)
    exchange(a, b)
    previous = b.peer.current
    a.now = b.now = Nanos(SESSION_RENEW_NS * 112 // 100)
    a.peer.on_received(a.now)
    a.peer.expire(a.now)
    assert PacketType.HELLO in {decode_header(lost).type for lost in a.take()}
    for _ in range(20):
        a.now = b.now = Nanos(a.now + 100 * MS)
        for side in (a, b):
            side.peer.on_received(side.now)  # simulate continuous traffic
            side.peer.expire(side.now)
        exchange(a, b)
    assert b.peer.current is not previous


def test_key_distribution_pauses_while_peer_is_silent() -> None:
    a, b = pair()
    a.peer.expire(a.now)
    exchange(a, b)
    a.now = b.now = Nanos(a.now + SILENCE_NS)
    a.peer.expire(a.now)
    a.peer.share([a.own, OwnKey(CIPHER, NodeId(1), 2, bytes(32))], a.now)
    sent: list[bytes] = []
    for _ in range(100):
        a.now = Nanos(a.now + 100 * MS)
        a.peer.expire(a.now)
        sent += a.take()
    assert {decode_header(packet).type for packet in sent} == {PacketType.HELLO}
    a.receive(b.peer.seal_current([Bye()]) or b"")
    a.peer.expire(a.now)
    exchange(a, b)
    assert b.peer.keys.knows(2)
    assert a.peer.has_key(2)
