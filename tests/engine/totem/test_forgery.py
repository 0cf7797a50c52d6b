"""Tests of well-formed datagrams that no correct member sends. udp and udpu admit any."""

from dataclasses import replace

from tests.engine.totem.ring import SETTINGS, Ring
from tests.support.cases import in_one_test
from unisono._base.ids import NodeId, RingId, RingSeq
from unisono._base.log_events import LogEvent
from unisono.engine.limits import STORED_MESSAGES_MAX
from unisono.engine.ring_interface import NodeDown, ReformRing, SendTo
from unisono.engine.totem import State, wire
from unisono.engine.totem.wire import Mcast, Rtr, Token

ONE, TWO = NodeId(1), NodeId(2)
OTHER_RING = RingId(ONE, RingSeq(1))


def formed(*, all_unisono: bool = False) -> Ring:
    ring = Ring(2, settings=replace(SETTINGS, fail_recv_const=5), all_unisono=all_unisono)
    ring.form()
    ring.run(1)
    return ring


def packet(*messages: bytes) -> bytes:
    """Return the body of an mcast that holds complete messages, each with its own prefix."""
    return wire.encode_packet_header(0, 0, [*map(len, messages)]) + b"".join(messages)


FORGED = packet(wire.encode_prefix(b"g") + b"forged")


def mcast(ring: RingId, seq: int, body: bytes = FORGED, *, encapsulated: bool = False) -> Mcast:
    """Return a message that claims to be from node 2."""
    message = Mcast(TWO, TWO, seq, seq, ring, 0, encapsulated, b"")
    message.datagram = wire.encode_mcast_header(message) + body
    return message


def inject_mcast(ring: Ring, seq: int, body: bytes = FORGED) -> None:
    """Pass node 1 a message of its current ring."""
    ring.inject(1, bytes(mcast(ring.machines[1].ring, seq, body).datagram))


def visit(ring: Ring, token: Token) -> Token:
    """Pass a token to node 1, and return the token that it forwards."""
    ring.effects[1].clear()
    ring.inject(1, wire.encode_token(token))
    (sent,) = (effect for effect in ring.effects[1] if isinstance(effect, SendTo))
    forwarded = wire.decode(sent.datagram)
    assert isinstance(forwarded, Token)
    return forwarded


def rotate(token: Token) -> Token:
    """Return a token as it comes back from a node 2 that has nothing to add."""
    return replace(token, token_seq=token.token_seq + 1)


# -- Tokens ----------------------------------------------------------------------------------------


@in_one_test("seq, aru", [(0, 0), (1, 2), (STORED_MESSAGES_MAX + 2,) * 2])
def test_implausible_token_does_not_displace_the_real_one(seq: int, aru: int) -> None:
    ring = formed()
    ring.send(2, b"first")
    ring.run_until(ring.all_have(1))
    token = ring.intercept_token(1)
    ring.inject(1, wire.encode_token(replace(token, seq=seq, aru=aru)))
    assert len(ring.logged(1, LogEvent.DATAGRAM_MALFORMED)) == 1
    assert visit(ring, token).seq == 1


def test_impossible_requests_are_removed_from_the_token() -> None:
    ring = formed()
    token = replace(ring.intercept_token(1), seq=1)
    possible = Rtr(token.ring, 1)
    token.rtr = [Rtr(OTHER_RING, 1), possible, Rtr(token.ring, 2)]
    assert visit(ring, token).rtr == [possible]


def test_request_for_a_released_message_does_not_circulate_on_an_idle_ring() -> None:
    ring = formed()
    ring.send(2, b"first")
    ring.run(10)
    token = replace(ring.intercept_token(1), rtr=[Rtr(ring.machines[1].ring, 1)])
    ring.inject(1, wire.encode_token(token))
    assert ring.intercept_token(2).rtr == []


def test_nothing_is_sent_while_a_members_store_may_be_full() -> None:
    ring = formed()
    token = replace(ring.intercept_token(1), seq=STORED_MESSAGES_MAX - SETTINGS.window_size)
    ring.send(1, b"one too many")
    assert visit(ring, token).seq == token.seq


def test_retransmission_flag_that_no_member_has_set_restarts_recovery() -> None:
    ring = Ring(2, settings=replace(SETTINGS, fail_recv_const=5))
    token = replace(ring.intercept_token(1), retrans_flg=1)
    start = ring.now
    while ring.now < start + SETTINGS.token_timeout_ns:
        token = rotate(visit(ring, token))
        ring.in_flight.clear()
        ring.run(100)
        ring.in_flight.clear()
    ring.inject(1, wire.encode_token(token))
    assert ring.machines[1].state is State.GATHER
    assert not ring.logged(1, LogEvent.TOKEN_LOST)


# -- Messages --------------------------------------------------------------------------------------


def test_message_beyond_the_token_is_discarded() -> None:
    ring = formed()
    inject_mcast(ring, 2)
    ring.run(1)
    for count, text in enumerate((b"first", b"second"), 1):
        ring.send(2, text)
        ring.run_until(ring.all_have(count))
    assert ring.deliveries[1] == [(2, b"first"), (2, b"second")]


def test_sequence_number_taken_during_a_hold_is_not_used_for_a_second_message() -> None:
    """The members would otherwise deliver different messages under it."""
    ring = formed(all_unisono=True)
    ring.run_until(lambda: ring.machines[1]._hold.token is not None)
    inject_mcast(ring, 1)
    ring.send(1, b"displaced")
    ring.run_until(ring.all_have(1))
    assert ring.deliveries[1] == ring.deliveries[2]


def test_message_outside_the_window_is_logged_unless_it_is_old() -> None:
    ring = formed()
    for seq in (0, STORED_MESSAGES_MAX + 1):
        inject_mcast(ring, seq)
    assert [log.b for log in ring.logged(1, LogEvent.MESSAGE_OUT_OF_WINDOW)] == [seq]
    assert not ring.machines[1].counters["messages_received"]


def test_message_of_the_new_ring_is_dropped_until_recovery_starts() -> None:
    ring = formed()
    one = ring.machines[1]
    ring.submit(1, ReformRing())
    ring.run_until(lambda: one.state is State.COMMIT)
    inject_mcast(ring, 1)
    for datagram in wire.encode_slices(mcast(one.ring, 1), TWO):
        ring.inject(1, datagram)
    ring.run(10)
    assert one.counters["messages_unexpected"] == 1
    assert (one.state, ring.deliveries[1]) == (State.OPERATIONAL, [])


@in_one_test(
    "body, event",
    [
        (b"", LogEvent.PACKET_MALFORMED),
        (packet(b"\1"), LogEvent.PACKET_MALFORMED),
        (wire.encode_packet_header(0, 7, [4]) + b"tail", LogEvent.FRAGMENT_ORPHANED),
    ],
)
def test_undeliverable_packet_is_logged_and_skipped(body: bytes, event: LogEvent) -> None:
    ring = formed()
    inject_mcast(ring, 1, body)
    inject_mcast(ring, 2)
    assert len(ring.logged(1, event)) == 1
    assert ring.deliveries[1] == [(2, b"forged")]


def test_malformed_prefix_does_not_affect_the_rest_of_its_packet() -> None:
    ring = formed()
    prefix = wire.encode_prefix(b"g")
    inject_mcast(ring, 1, packet(prefix + b"before", b"\1", prefix + b"after"))
    assert ring.deliveries[1] == [(2, b"before"), (2, b"after")]


def test_recovery_takes_over_only_valid_messages_of_the_old_ring() -> None:
    ring = formed()
    one = ring.machines[1]
    old = one.ring
    ring.submit(1, ReformRing())
    ring.run_until(lambda: one.state is State.RECOVERY)
    valid = bytes(mcast(old, 1, packet(wire.encode_prefix(b"g") + b"valid")).datagram)
    for seq, (body, encapsulated) in enumerate(
        [
            (bytes(mcast(old, 1).datagram), False),
            (b"nonsense", True),
            (bytes(mcast(OTHER_RING, 1).datagram), True),
            (wire.encode_hold_cancel(wire.HoldCancel(old)), True),
            (valid, True),
        ],
        1,
    ):
        ring.inject(1, bytes(mcast(one.ring, seq, body, encapsulated=encapsulated).datagram))
    ring.submit(1, NodeDown(TWO))
    ring.run_until(lambda: one.members == (1,))
    assert ring.deliveries[1] == [(2, b"valid")]
    assert len(ring.logged(1, LogEvent.DATAGRAM_MALFORMED)) == 1


# -- Slices ----------------------------------------------------------------------------------------


def test_slices_must_hold_a_message_of_the_current_ring() -> None:
    ring = formed()
    real, foreign = mcast(ring.machines[1].ring, 1), mcast(OTHER_RING, 1)
    for message in (
        foreign,
        replace(real, datagram=foreign.datagram),
        replace(real, datagram=b"nonsense"),
        replace(real, seq=STORED_MESSAGES_MAX + 1),
    ):
        ring.inject(1, *wire.encode_slices(message, TWO))
    assert not ring.deliveries[1]
    assert len(ring.logged(1, LogEvent.DATAGRAM_MALFORMED)) == 1
    ring.inject(1, *wire.encode_slices(real, TWO))
    assert ring.deliveries[1] == [(2, b"forged")]
