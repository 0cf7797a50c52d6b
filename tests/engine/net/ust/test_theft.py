"""Tests for forward secrecy: a stolen authkey does not decrypt recorded traffic."""

from tests.engine.net.ust.attacker import Thief
from tests.engine.net.ust.wires import KEYS, Wires
from unisono._engine.net.ust.wire.header import PacketType

AUTHKEY = bytes(range(256))
SECRET = b"the launch code is 00000000"
CLOSED = (PacketType.ANSWER, PacketType.PAIR, PacketType.GROUP)


def recorded_traffic() -> tuple[list[bytes], list[bytes]]:
    """Return the packets of a session, and every 32-byte secret that the nodes generated."""
    wires = Wires(3)
    drawn: list[bytes] = []
    for context in wires.contexts.values():
        draw = context.entropy

        def leaking(size: int, draw=draw) -> bytes:  # type: ignore[no-untyped-def]  # binds `draw` early
            value: bytes = draw(size)
            if size == 32:
                drawn.append(value)
            return value

        context.entropy = leaking
    wires.form()
    for number in range(50):
        wires.send(1 + number % 3, b"%d %b" % (number, SECRET))
        wires.send(1 + number % 3, SECRET * 200)
    wires.run(2_000)
    return [packet for _, _, _, packet in wires.recorded], drawn


def test_stolen_authkey_does_not_decrypt_recorded_traffic() -> None:
    packets, _ = recorded_traffic()
    loot = Thief(AUTHKEY, "demo").rob(packets)
    assert all(loot.seen[kind] >= 3 for kind in CLOSED)
    # The stolen key is genuine: it decrypts the HELLOs and verifies their MACs.
    assert loot.genuine_macs == loot.seen[PacketType.HELLO] + loot.seen[PacketType.ANSWER] > 0
    assert loot.opened[PacketType.HELLO] == loot.seen[PacketType.HELLO]
    assert [loot.opened[kind] for kind in CLOSED] == [0, 0, 0]
    assert all(SECRET not in packet for packet in packets)


def test_attacker_decrypts_everything_given_handshake_secrets() -> None:
    packets, drawn = recorded_traffic()
    loot = Thief(AUTHKEY, "demo", more=drawn).rob(packets)
    assert loot.opened[PacketType.ANSWER] == loot.seen[PacketType.ANSWER]
    assert loot.opened[PacketType.PAIR] == loot.seen[PacketType.PAIR]
    assert len([frame for frame in loot.frames if SECRET in frame]) == 100


def test_wrong_authkey_verifies_no_mac() -> None:
    packets, _ = recorded_traffic()
    thief = Thief(AUTHKEY[::-1], "demo")
    assert thief.keys.kid != KEYS.kid
    hellos = [packet for packet in packets if packet[1] & 0x0F == PacketType.HELLO]
    for packet in hellos:
        thief._check_mac(packet)
    assert thief.loot.genuine_macs == 0
