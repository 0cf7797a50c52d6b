"""Tests with an attacker that sees all traffic and spoofs addresses, but has no key."""

from random import Random

from tests.engine.net.ust.network import Network
from unisono._base.ids import Nanos, NodeId
from unisono._base.log_events import LogEvent
from unisono.engine.net.links.events import PeerGone, Shutdown
from unisono.engine.net.ust.events import SendRecord
from unisono.engine.net.ust.wire import Header, PacketType, Peers

MS_PER_SECOND = 1_000


def packet_type(packet: bytes) -> int:
    return packet[1] & 0x0F


def formed(count: int) -> Network:
    """Return a cluster that has been connected for one second."""
    network = Network(count)
    network.form()
    network.run(MS_PER_SECOND)
    return network


def test_unicast_frame_is_rejected_by_other_nodes() -> None:
    """A token accepted by a second node would let two nodes assign sequence numbers at once."""
    network = formed(3)
    start = len(network.recorded)
    network.send(1, b"token", to=2)
    network.run(5)
    assert (1, b"token") in network.frames[2]
    for source, node, link, packet in network.recorded[start:]:
        if source == 1 and node == 2 and packet_type(packet) == PacketType.GROUP:
            network.inject(3, [packet], 1, link)
    network.run(5)
    assert network.frames[3] == []


def test_forged_key_generations_do_not_interrupt_traffic() -> None:
    network = formed(2)
    random = Random(1)
    sent = 0
    for number in range(20):
        header = Header(PacketType.GROUP, 0, 1_000 + number, NodeId(2), number, number)
        network.inject(1, [header.encode() + random.randbytes(100)], 2)
        for _ in range(30):
            network.now = Nanos(network.now + 10_000)
            network.run(0)
            network.send(2, b"%d" % sent)
            sent += 1
        network.run(20)
    assert [text for _, text in network.frames[1]] == [b"%d" % n for n in range(sent)]


def test_delayed_packets_from_previous_incarnation_are_ignored() -> None:
    """An old KEY must not replace the current key, and an old BYE must not end the session."""
    network = formed(2)
    withheld: list[bytes] = []

    def withhold(source: int, target: int, link: int, packet: bytes) -> bool:
        if source == 2 and packet_type(packet) == PacketType.PAIR:
            withheld.append(packet)
            return True
        return False

    network.lose = withhold
    machine = network.machines[2]
    channel = machine._peers[NodeId(1)]
    channel.peer.need_key(1)
    channel.collect_effects(None, network.now)
    network.submit(2, Shutdown())
    network.run(1)
    network.lose = lambda *_: False
    network.kill(2)
    network.run(400)
    network.start(2)
    network.form()
    network.run(100)
    assert len(withheld) >= 2
    network.events[1].clear()
    for packet in withheld:
        network.inject(1, [packet], 2)
    network.run(100)
    assert PeerGone(NodeId(2)) not in network.events[1]
    network.send(2, b"still readable")
    network.run(5)
    assert network.frames[1][-1:] == [(2, b"still readable")]


def test_replayed_hello_is_not_reported_as_duplicate_node_id() -> None:
    """The warning requires proof that the second daemon is alive."""
    network = formed(2)
    hellos = [
        packet
        for source, node, _, packet in network.recorded
        if source == 2 and node == 1 and packet_type(packet) == PacketType.HELLO
    ]
    network.kill(2)
    network.run(MS_PER_SECOND)
    network.start(2)
    network.form()
    network.run(MS_PER_SECOND)
    for packet in hellos:
        network.inject(1, [packet], 2)
        network.run(2 * MS_PER_SECOND)
    assert hellos
    assert network.logged(1, LogEvent.NODE_ID_TWICE) == []


def test_traffic_recovers_from_flood_of_forged_fragments() -> None:
    """Reassembly memory is bounded, and corrupted frames enable per-fragment encryption."""
    network = formed(2)
    random = Random(3)
    frame = random.randbytes(9_000)
    delivered = []
    for _ in range(10):
        start = len(network.recorded)
        network.send(1, frame)
        genuine = next(packet for source, _, _, packet in network.recorded[start:] if source == 1)
        # Forge a fragment of the real frame, and first fragments of frames that do not exist.
        forged = [genuine[:40] + random.randbytes(len(genuine) - 40)]
        forged += [genuine[:24] + random.randbytes(8) + genuine[32:] for _ in range(100)]
        for packet in forged:
            network.inject(2, [packet], 1)
        network.run(10)
        delivered.append(len(network.frames[2]))
    assert delivered[-1] - delivered[4] == len(delivered) - 5, delivered


def test_peers_record_is_ignored_with_static_membership() -> None:
    """The driver would fail on an effect for which it has no handler."""
    network = Network(2)
    network.form()
    before = list(network.events[2])
    network.submit(1, SendRecord(NodeId(2), Peers(((bytes(4), 7_000),))))
    network.send(1, b"still heard")
    network.run(5)
    assert network.events[2] == before
    assert network.frames[2] == [(1, b"still heard")]
