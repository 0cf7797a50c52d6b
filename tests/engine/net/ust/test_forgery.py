"""Fuzz tests with 100,000 forged packets per decoder and for the whole transport.

A decoder must return a value or raise `WireError`. The transport must count each packet and keep
working.
"""

from collections import Counter
from collections.abc import Callable, Sequence

import pytest

from tests.engine.net.ust.mutations import FORGERIES, forgeries
from tests.engine.net.ust.network import KEYS, Network
from tests.support.cases import fuzzed
from unisono._base.errors import WireError
from unisono._base.ids import Nanos, NodeId
from unisono._base.log_events import LogEvent
from unisono.engine.limits import BAD_PACKET_LOG_LINES_MAX
from unisono.engine.net.ust.cookies import CookieJar, open_cookie
from unisono.engine.net.ust.noise import Handshake
from unisono.engine.net.ust.wire import (
    HEADER_BYTES,
    MAC_BYTES,
    Bye,
    Corrupted,
    Flag,
    Header,
    Key,
    KeyAck,
    KeyGrant,
    NeedKey,
    PacketType,
    Pad,
    Payload,
    Ping,
    Pong,
    Record,
    decode_answer,
    decode_cookie,
    decode_fragment,
    decode_header,
    decode_hello,
    decode_payload,
    decode_records,
    encode_answer,
    encode_cookie,
    encode_fragments,
    encode_hello,
    encode_payload,
    encode_records,
    rotate_records,
)

MACS = bytes(range(32))
FRAGMENT_PREFIX = bytes((1 << 4 | PacketType.GROUP, 0, Flag.FRAGMENT))
PAYLOAD = Payload(bytes(16), 7, 0, 3, 0)
GRANT = KeyGrant(1, bytes(32), 9)
RECORDS: tuple[list[Record], ...] = (
    [Key(1, bytes(32), 5, 3_600_000), KeyAck(2)],
    [Ping(0, 1), Pad(300)],
    [Pong(3, 1 << 40), NeedKey(1), Corrupted(2), Bye()],
    [rotate_records(bytes(4), bytes(256), is_active=True)[0]],
)


def header(kind: PacketType) -> Header:
    return Header(kind, 0, 1, NodeId(1), 2, 3)


def packet_of(kind: PacketType) -> bytes:
    """Return a well-formed packet of the given type."""
    match kind:
        case PacketType.HELLO:
            return encode_hello(header(kind), NodeId(2), bytes(88)) + MACS
        case PacketType.ANSWER:
            return encode_answer(header(kind), NodeId(2), 7, bytes(132)) + MACS
        case PacketType.COOKIE:
            return encode_cookie(header(kind), bytes(12), bytes(32))
        case _:
            return header(kind).encode() + bytes(60)


NOISE = Handshake(initiator=True, psk=KEYS.psk, prologue=b"p").write(b"\1" * 32, bytes(40))


def read_noise(message: bytes) -> object:
    return Handshake(initiator=False, psk=KEYS.psk, prologue=b"p").read(message)


def sealed_cookie() -> bytes:
    jar = CookieJar()
    jar.renew(bytes(32), Nanos(0))
    return encode_cookie(header(PacketType.COOKIE), *jar.issue(KEYS, b"host", bytes(12), b"mac"))


def read_cookie(packet: bytes) -> object:
    return open_cookie(KEYS, decode_cookie(packet), b"mac")


DECODERS: dict[str, tuple[Callable[[bytes], object], Sequence[bytes], int]] = {
    "header": (decode_header, [packet_of(kind) for kind in PacketType], FORGERIES),
    "hello": (decode_hello, [packet_of(PacketType.HELLO)], FORGERIES),
    "answer": (decode_answer, [packet_of(PacketType.ANSWER)], FORGERIES),
    "cookie": (decode_cookie, [packet_of(PacketType.COOKIE)], FORGERIES),
    "payload": (
        decode_payload,
        [encode_payload(PAYLOAD), encode_payload(PAYLOAD, GRANT)],
        FORGERIES,
    ),
    "records": (decode_records, [encode_records(records) for records in RECORDS], FORGERIES),
    "piece": (decode_fragment, encode_fragments(5, bytes(3_000), 1_200), FORGERIES),
    "sealed cookie": (read_cookie, [sealed_cookie()], FORGERIES),
    "noise": (read_noise, [NOISE], FORGERIES),
}


@pytest.mark.parametrize("name", DECODERS)
@pytest.mark.slow
def test_decoder_raises_only_wire_error_on_forgeries(name: str) -> None:
    decode, genuine, count = DECODERS[name]
    outcomes: Counter[str] = Counter()
    for packet in forgeries(genuine, count, seed=fuzzed([len(name)])[0]):
        try:
            decode(packet)
        except WireError:
            outcomes["refused"] += 1
        else:
            outcomes["read"] += 1
    assert outcomes.total() == count
    assert outcomes["refused"] > count // 20
    for packet in genuine:
        decode(packet)


def counted(network: Network, number: int) -> Counter[str]:
    """Return the drop counters of node `number`, summed over its peers."""
    status = network.machines[number].status(network.now)
    dropped, peers = status["dropped"], status["peers"]
    assert isinstance(dropped, dict)
    assert isinstance(peers, list)
    total = Counter[str](dropped)
    for peer in peers:
        total.update({name: n for name, n in peer["frames"].items() if name != "delivered"})
    return total


def recording(network: Network, kinds: Sequence[PacketType]) -> list[bytes]:
    """Return the recorded packets of the given types from node 1 to node 2."""
    return [
        packet
        for source, node, _, packet in network.recorded
        if (source, node) == (1, 2) and packet[1] & 0x0F in kinds
    ]


def busy(count: int = 3) -> Network:
    """Return a cluster that has exchanged handshakes, records and fragmented frames."""
    network = Network(count)
    network.form()
    for number in range(40):
        network.send(1, b"%d" % number * 100)
        network.send(1, bytes([number]) * 5_000)
    network.run(200)
    return network


@pytest.mark.parametrize(
    ("kinds", "count"),
    [
        ((PacketType.HELLO, PacketType.ANSWER), FORGERIES // 4),
        ((PacketType.PAIR,), FORGERIES // 4),
        ((PacketType.GROUP,), FORGERIES // 2),
    ],
)
@pytest.mark.parametrize("source", [1, pytest.param(None, marks=pytest.mark.slow)])
@pytest.mark.long
def test_forgeries_are_counted_and_change_nothing(
    kinds: Sequence[PacketType], count: int, source: int | None
) -> None:
    network = busy()
    genuine = recording(network, kinds)
    assert genuine
    # MAC2 is ignored unless cookies are required, so these forgeries are valid HELLOs.
    hellos = {packet[:-MAC_BYTES] for packet in genuine if packet[1] & 0x0F == PacketType.HELLO}
    frames = {number: list(frames) for number, frames in network.frames.items()}
    before, events = counted(network, 2), len(network.events[2])
    uncounted = 0
    for number, packet in enumerate(forgeries(genuine, count, seed=fuzzed([len(kinds)])[0])):
        network.inject(2, [packet], source)
        # A forged fragment is not counted itself; its frame is, as lost or spoiled.
        is_fragment = packet[1:4] == FRAGMENT_PREFIX and len(packet) > HEADER_BYTES
        uncounted += is_fragment or packet[:-MAC_BYTES] in hellos
        if number % 500 == 0:
            network.run(1)
    network.run(2_000)
    drops = counted(network, 2) - before
    assert drops.total() + uncounted >= count, drops
    assert network.frames == frames
    assert network.events[2][events:] == []
    lines = network.logged(2, LogEvent.INVALID_DIGEST)
    assert len(lines) <= BAD_PACKET_LOG_LINES_MAX
    assert network.is_formed()
    network.send(1, b"still here")
    network.run(100)
    assert network.frames[2][-1] == (1, b"still here")


def test_genuine_packet_survives_a_read_that_is_full_of_invalid_ones() -> None:
    network = busy()
    fragment = next(p for p in recording(network, [PacketType.GROUP]) if p[3] & Flag.FRAGMENT)
    network.send(1, b"enables the fast path")
    transmit = network.machines[1].try_fast_send(b"genuine", network.now)
    assert transmit is not None
    before = counted(network, 2)

    network.inject(2, [b"noise", fragment[:10], fragment] * 20 + [*transmit.packets], 1)

    assert network.frames[2][-1] == (1, b"genuine")
    assert counted(network, 2) - before == {"not_ust": 20, "malformed": 20, "replayed": 20}
    (complaint,) = network.machines[2].status(network.now)["complaints"]
    assert complaint["packets"] == 20
