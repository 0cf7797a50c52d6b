"""Tests that the fast paths either match the general path or decline without side effects."""

from copy import deepcopy
from dataclasses import replace
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.engine.totem.ring import SETTINGS, Ring
from tests.simulation.fast_path import (
    compare_draining,
    compare_receiving,
    compare_sending,
    compare_visiting,
)
from tests.support.cases import examples, in_one_test, one_in
from unisono._base.ids import Nanos, NodeId
from unisono.engine.ring_interface import Delivered, Guarantee, Multicast, SendAll, SubmitResult
from unisono.engine.totem import Totem, wire
from unisono.engine.totem.totempg import packet_capacity

GROUP = b"g"
LARGEST = packet_capacity(SETTINGS.net_mtu_bytes) - 2 - 4 - len(GROUP)
"""The largest payload that fits in one packet with its length and group prefix."""


class ComparingRing(Ring):
    """A ring that compares both paths for each message, then takes one at random."""

    def __init__(self, count: int, seed: int) -> None:
        self.random = Random(seed)
        self.taken = {"sent": 0, "received": 0, "visited": 0}
        self.is_comparing_visits = False
        super().__init__(count, all_unisono=True)

    def send(self, number: int, text: bytes, *, safe: bool = False) -> SubmitResult:
        machine = self.machines[number]
        if not safe:
            compare_sending(machine, Multicast(GROUP, text), self.now)
            if self.random.random() < 0.5:
                effects = machine.try_fast_send(GROUP, text, self.now)
                if effects is not None:
                    self.taken["sent"] += 1
                    for effect in effects:
                        self.apply(number, effect)
                    self.run_effects(number)
                    return SubmitResult.ACCEPTED
        return super().send(number, text, safe=safe)

    def inject(self, number: int, datagram: bytes) -> None:
        machine = self.machines[number]
        if wire.HEADER_LAYOUT.unpack_from(datagram)[2] == wire.TYPE_MCAST:
            compare_receiving(machine, datagram, None, self.now)
            if self.random.random() < 0.5:
                delivered = machine.try_fast_receive(datagram, None, self.now)
                if delivered is not None:
                    self.taken["received"] += 1
                    self.apply(number, delivered)
                    self.run_effects(number)
                    return
        elif self.is_comparing_visits and compare_visiting(machine, datagram, self.now):
            self.taken["visited"] += 1
        super().inject(number, datagram)


SENDS = st.tuples(
    st.just("send"),
    st.integers(1, 3),
    st.one_of(st.integers(0, 40), st.integers(LARGEST - 2, LARGEST + 2), st.integers(0, 5000)),
    st.booleans(),
)
STEPS = st.one_of(
    SENDS,
    SENDS,
    SENDS,
    st.tuples(st.just("idle"), st.integers(0, 400)),
    st.tuples(st.just("lose"), st.sampled_from((0.0, 0.0, 0.2))),
)


@pytest.mark.timeout(300)
@settings(max_examples=examples(20), deadline=None)
@given(st.lists(STEPS, max_size=30), st.integers(0, 1000))
def test_fast_path_matches_general_path_under_random_events(
    steps: list[tuple[object, ...]], seed: int
) -> None:
    ring = ComparingRing(3, seed)
    ring.form()
    sent = 0
    for action, *arguments in steps:
        match action, arguments:
            case "send", [int(number), int(size), bool(safe)]:
                sent += 1
                ring.send(number, bytes(size), safe=safe)
            case "idle", [int(milliseconds)]:
                ring.run(milliseconds)
            case "lose", [float(chance)]:
                ring.lose = lambda _s, _t, message, chance=chance: (
                    isinstance(message, wire.Mcast) and ring.random.random() < chance
                )
    ring.lose = lambda *_: False
    ring.run_until(ring.all_have(sent))
    assert ring.deliveries[1] == ring.deliveries[2] == ring.deliveries[3]


def held_by_node_2() -> tuple[Ring, Totem]:
    """Return a ring whose token is held by node 2, and that node."""
    ring = Ring(3, all_unisono=True)
    ring.form()
    ring.send(2, b"first")
    ring.run_until(ring.all_have(1))
    ring.run(20)
    return ring, ring.machines[2]


def test_single_message_uses_fast_send_and_receive() -> None:
    ring, two = held_by_node_2()
    three = ring.machines[3]
    effects = two.try_fast_send(GROUP, b"second", ring.now)
    assert effects is not None
    assert two.drain(ring.now) == []
    delivered, sent, _ = effects
    assert isinstance(delivered, Delivered)
    assert isinstance(sent, SendAll)
    assert (delivered.origin, delivered.group, delivered.payload) == (2, GROUP, b"second")
    (datagram,) = sent.datagrams
    assert three.try_fast_receive(datagram, NodeId(2), ring.now) == delivered
    assert three.drain(ring.now) == []


@in_one_test("size", [LARGEST, LARGEST + 1])
def test_fast_send_requires_message_to_fit_one_packet(size: int) -> None:
    ring, two = held_by_node_2()
    assert compare_sending(two, Multicast(GROUP, bytes(size)), ring.now) == (size == LARGEST)


def test_fast_send_declines_if_messages_are_queued() -> None:
    ring, two = held_by_node_2()
    two.submit(Multicast(GROUP, b"second"), ring.now)
    assert two.try_fast_send(GROUP, b"third", ring.now) is None
    assert [e.payload for e in two.drain(ring.now) if isinstance(e, Delivered)] == [b"second"]


@pytest.mark.parametrize("step", one_in(2, [11, 1]))
def test_both_paths_agree_on_corrupted_datagrams(step: int) -> None:
    ring, two = held_by_node_2()
    effects = two.try_fast_send(GROUP, b"second", ring.now)
    assert effects is not None
    (sent,) = [effect for effect in effects if isinstance(effect, SendAll)]
    (datagram,) = sent.datagrams
    for position in range(0, len(datagram), step):
        for value in (0, 1, 2, 0xFF):
            corrupted = bytearray(datagram)
            corrupted[position] = value
            compare_receiving(ring.machines[3], bytes(corrupted), NodeId(2), ring.now)
        compare_receiving(ring.machines[3], datagram[:position], NodeId(2), ring.now)


def test_fast_receive_declines_safe_message() -> None:
    ring, two = held_by_node_2()
    two.submit(Multicast(GROUP, b"safe", Guarantee.SAFE), ring.now)
    (sent,) = [effect for effect in two.drain(ring.now) if isinstance(effect, SendAll)]
    three = deepcopy(ring.machines[3])
    assert three.try_fast_receive(sent.datagrams[0], NodeId(2), ring.now) is None


def test_fast_send_does_not_extend_a_hold_beyond_the_limit_of_the_lease() -> None:
    ring = Ring(3, all_unisono=True)
    ring.form()
    ring.send(1, b"first")
    machine = ring.machines[1]
    ring.run_until(lambda: ring.all_have(1)() and machine._hold.token is not None)
    machine._context.hold_ns_max = 1_000
    assert compare_sending(machine, Multicast(GROUP, b"second"), ring.now)


def take_turns(ring: Ring, rounds: int, size: int = 8) -> None:
    """Let every node send a message, and send its next one once that has been delivered to it."""
    sent = dict.fromkeys(ring.machines, 0)
    before = {number: len(ring.deliveries[number]) for number in sent}

    def send_next() -> bool:
        for number, count in sent.items():
            origins = [origin for origin, _ in ring.deliveries[number][before[number] :]]
            if origins.count(number) == count < rounds:
                ring.send(number, bytes(size))
                sent[number] += 1
        return min(sent.values()) == rounds

    ring.run_until(send_next)


@pytest.mark.long
@in_one_test("size", [8, 400, LARGEST, LARGEST + 1])
def test_fast_visit_matches_general_path_while_members_take_turns(size: int) -> None:
    ring = ComparingRing(3, seed=size)
    ring.form()
    ring.run(20)
    ring.is_comparing_visits = True
    take_turns(ring, 4, size)
    ring.run_until(ring.all_have(12))
    assert ring.taken["visited"]


def loaded_token() -> tuple[Ring, Totem, wire.Token]:
    """Return a busy ring, node 2 with a queued message, and the loaded token that it gets next."""
    ring = Ring(3, all_unisono=True)
    ring.form()
    take_turns(ring, 5)
    token = ring.intercept_token(2)
    assert token.cargo
    two = ring.machines[2]
    if not two.queue_level:
        two.submit(Multicast(GROUP, b"queued"), ring.now)
    assert compare_visiting(two, wire.encode_token(token), ring.now)
    return ring, two, token


@pytest.mark.long
@pytest.mark.parametrize("step", one_in(2, [5, 1]))
def test_both_paths_agree_on_corrupted_tokens(step: int) -> None:
    ring, two, token = loaded_token()
    datagram = wire.encode_token(token)
    for position in range(0, len(datagram), step):
        for value in (0, 1, 0xFF):
            corrupted = bytearray(datagram)
            corrupted[position] = value
            compare_visiting(two, bytes(corrupted), ring.now)
        assert not compare_visiting(two, datagram[:position], ring.now)


def test_fast_visit_declines_a_token_whose_cargo_is_missing() -> None:
    ring, two, token = loaded_token()
    assert not compare_visiting(two, wire.encode_token(replace(token, cargo=())), ring.now)


@in_one_test("guarantee", list(Guarantee))
def test_fast_visit_declines_if_two_messages_are_queued(guarantee: Guarantee) -> None:
    ring, two, token = loaded_token()
    two.submit(Multicast(GROUP, b"another", guarantee), ring.now)
    assert not compare_visiting(two, wire.encode_token(token), ring.now)


def test_fast_visit_declines_after_a_pause() -> None:
    ring, two, token = loaded_token()
    later = Nanos(ring.now + SETTINGS.token_timeout_ns)
    assert not compare_visiting(two, wire.encode_token(token), later)


def test_fast_drain_needs_the_lease() -> None:
    ring, two, token = loaded_token()
    assert two.try_fast_visit(wire.encode_token(token), ring.now)
    assert compare_draining(two, ring.now)
    two._ring.leases.expires_at = ring.now
    assert two.try_fast_drain(ring.now) is None


def test_fast_drain_declines_while_the_token_is_held() -> None:
    ring, two = held_by_node_2()
    two.submit(Multicast(GROUP, b"second"), ring.now)
    assert not compare_draining(two, ring.now)
