"""Tests with an attacker that sees all traffic and spoofs addresses, but has no key."""

from random import Random

from tests.engine.net.ust.wires import Wires
from unisono._base.ids import Nanos, NodeId
from unisono._base.log_events import LogEvent
from unisono._engine.net.links.events import PeerGone, Shutdown
from unisono._engine.net.ust.events import SendRecord
from unisono._engine.net.ust.wire.header import Header, PacketType
from unisono._engine.net.ust.wire.records import Peers

MS_PER_SECOND = 1_000


def kind(packet: bytes) -> int:
    return packet[1] & 0x0F


def formed(count: int) -> Wires:
    """Return a cluster that has been connected for one second."""
    wires = Wires(count)
    wires.form()
    wires.run(MS_PER_SECOND)
    return wires


def test_unicast_frame_is_rejected_by_other_nodes() -> None:
    """A token accepted by a second node would let two nodes assign sequence numbers at once."""
    wires = formed(3)
    gone = len(wires.recorded)
    wires.send(1, b"token", to=2)
    wires.run(5)
    assert (1, b"token") in wires.frames[2]
    for source, node, link, packet in wires.recorded[gone:]:
        if source == 1 and node == 2 and kind(packet) == PacketType.GROUP:
            wires.hand(3, [packet], 1, link)
    wires.run(5)
    assert wires.frames[3] == []


def test_forged_key_generations_do_not_interrupt_traffic() -> None:
    wires = formed(2)
    random = Random(1)
    sent = 0
    for number in range(20):
        header = Header(PacketType.GROUP, 0, 1_000 + number, NodeId(2), number, number)
        wires.hand(1, [header.encode() + random.randbytes(100)], 2)
        for _ in range(30):
            wires.now = Nanos(wires.now + 10_000)
            wires.run(0)
            wires.send(2, b"%d" % sent)
            sent += 1
        wires.run(20)
    assert [text for _, text in wires.frames[1]] == [b"%d" % n for n in range(sent)]


def test_delayed_packets_from_previous_incarnation_are_ignored() -> None:
    """An old KEY must not replace the current key, and an old BYE must not end the session."""
    wires = formed(2)
    withheld: list[bytes] = []

    def withhold(source: int, target: int, link: int, packet: bytes) -> bool:
        if source == 2 and kind(packet) == PacketType.PAIR:
            withheld.append(packet)
            return True
        return False

    wires.lose = withhold
    machine = wires.machines[2]
    channel = machine._channels[NodeId(1)]
    channel.peer.need_key(1)
    channel.collect_effects(None, wires.now)
    wires.submit(2, Shutdown())
    wires.run(1)
    wires.lose = lambda *_: False
    wires.kill(2)
    wires.run(400)
    wires.start(2)
    wires.form()
    wires.run(100)
    assert len(withheld) >= 2
    wires.events[1].clear()
    for packet in withheld:
        wires.hand(1, [packet], 2)
    wires.run(100)
    assert PeerGone(NodeId(2)) not in wires.events[1]
    wires.send(2, b"still readable")
    wires.run(5)
    assert wires.frames[1][-1:] == [(2, b"still readable")]


def test_replayed_hello_is_not_reported_as_duplicate_node_id() -> None:
    """The warning requires proof that the second daemon is alive."""
    wires = formed(2)
    hellos = [
        packet
        for source, node, _, packet in wires.recorded
        if source == 2 and node == 1 and kind(packet) == PacketType.HELLO
    ]
    wires.kill(2)
    wires.run(MS_PER_SECOND)
    wires.start(2)
    wires.form()
    wires.run(MS_PER_SECOND)
    for packet in hellos:
        wires.hand(1, [packet], 2)
        wires.run(2 * MS_PER_SECOND)
    assert hellos
    assert wires.logged(1, LogEvent.NODE_ID_TWICE) == []


def test_traffic_recovers_from_flood_of_forged_fragments() -> None:
    """Reassembly memory is bounded, and corrupted frames enable per-fragment encryption."""
    wires = formed(2)
    random = Random(3)
    frame = random.randbytes(9_000)
    came = []
    for _ in range(50):
        gone = len(wires.recorded)
        wires.send(1, frame)
        genuine = next(packet for source, _, _, packet in wires.recorded[gone:] if source == 1)
        # Forge a fragment of the real frame, and first fragments of frames that do not exist.
        forged = [genuine[:40] + random.randbytes(len(genuine) - 40)]
        forged += [genuine[:24] + random.randbytes(8) + genuine[32:] for _ in range(100)]
        for packet in forged:
            wires.hand(2, [packet], 1)
        wires.run(10)
        came.append(len(wires.frames[2]))
    assert came[-1] - came[4] == len(came) - 5, came


def test_peers_record_is_ignored_with_static_membership() -> None:
    """The driver would fail on an effect for which it has no handler."""
    wires = Wires(2)
    wires.form()
    before = list(wires.events[2])
    wires.submit(1, SendRecord(NodeId(2), Peers(((bytes(4), 7_000),))))
    wires.send(1, b"still heard")
    wires.run(5)
    assert wires.events[2] == before
    assert wires.frames[2] == [(1, b"still heard")]
