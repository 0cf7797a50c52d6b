"""Tests for forward secrecy: a stolen authkey does not decrypt recorded traffic."""

from tests.engine.net.ust.attacker import Attacker
from tests.engine.net.ust.network import KEYS, Network
from unisono.engine.net.ust.wire import PacketType

AUTHKEY = bytes(range(256))
SECRET = b"the launch code is 00000000"
CLOSED = (PacketType.ANSWER, PacketType.PAIR, PacketType.GROUP)


def recorded_traffic() -> tuple[list[bytes], list[bytes]]:
    """Return the packets of a session, and every 32-byte secret that the nodes generated."""
    network = Network(3)
    drawn: list[bytes] = []
    for context in network.contexts.values():
        draw = context.entropy

        def leaking(size: int, draw=draw) -> bytes:  # type: ignore[no-untyped-def]  # binds `draw` early
            value: bytes = draw(size)
            if size == 32:
                drawn.append(value)
            return value

        context.entropy = leaking
    network.form()
    for number in range(10):
        network.send(1 + number % 3, b"%d %b" % (number, SECRET))
        network.send(1 + number % 3, SECRET * 200)
    network.run(200)
    return [packet for _, _, _, packet in network.recorded], drawn


def test_stolen_authkey_does_not_decrypt_recorded_traffic() -> None:
    packets, _ = recorded_traffic()
    findings = Attacker(AUTHKEY, "demo").attack(packets)
    assert all(findings.seen[kind] >= 3 for kind in CLOSED)
    # The stolen key is genuine: it decrypts the HELLOs and verifies their MACs.
    assert (
        findings.genuine_macs
        == findings.seen[PacketType.HELLO] + findings.seen[PacketType.ANSWER]
        > 0
    )
    assert findings.opened[PacketType.HELLO] == findings.seen[PacketType.HELLO]
    assert [findings.opened[kind] for kind in CLOSED] == [0, 0, 0]
    assert all(SECRET not in packet for packet in packets)


def test_attacker_decrypts_everything_given_handshake_secrets() -> None:
    packets, drawn = recorded_traffic()
    findings = Attacker(AUTHKEY, "demo", secrets=drawn).attack(packets)
    assert findings.opened[PacketType.ANSWER] == findings.seen[PacketType.ANSWER]
    assert findings.opened[PacketType.PAIR] == findings.seen[PacketType.PAIR]
    assert len([frame for frame in findings.frames if SECRET in frame]) == 20


def test_wrong_authkey_verifies_no_mac() -> None:
    packets, _ = recorded_traffic()
    attacker = Attacker(AUTHKEY[::-1], "demo")
    assert attacker.keys.kid != KEYS.kid
    hellos = [packet for packet in packets if packet[1] & 0x0F == PacketType.HELLO]
    for packet in hellos:
        attacker._check_mac(packet)
    assert attacker.findings.genuine_macs == 0
