"""Tests that forged ICMP errors affect neither membership nor MTU."""

import socket
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from struct import Struct
from typing import Any

import pytest

from tests.rigs.namespaces.network import inside
from tests.rigs.namespaces.ring import LONG_TIMEOUTS, MakeLab, RingLab
from tests.rigs.namespaces.secure import ring_counts, secure, status

ATTACKER, PORT = 4, 5405
_IP = Struct(">BBHHHBBH4s4s")
_ICMP = Struct(">BBHHH")
_UDP = Struct(">HHHH")
UNREACHABLE, NO_PROTOCOL, PORT_CLOSED, TOO_LARGE, NO_ROUTE = 3, 2, 3, 4, 5
FORGED_MTU = 576
ROUNDS = 100
"""Number of times that each forged error is sent."""
HEARTBEATS = {"knet_ping_interval": 200, "knet_ping_timeout": 2000}
"""A busy machine must not take a link down."""
FLOOD_SECONDS = 4
"""Long enough for a link to time out if the flood suppresses its heartbeats."""
INTERFACE_BYTES = 1_472


def checksum(data: bytes) -> int:
    total = sum(Struct(f">{len(data) // 2}H").unpack(data))
    while total > 0xFFFF:
        total = (total & 0xFFFF) + (total >> 16)
    return ~total & 0xFFFF


def ip_header(source: str, target: str, protocol: int, size: int) -> bytes:
    ends = socket.inet_aton(source), socket.inet_aton(target)
    return _IP.pack(0x45, 0, _IP.size + size, 0, 0, 64, protocol, 0, *ends)


def icmp_error(sender: str, victim: str, code: int, source: int) -> bytes:
    """Build an ICMP error from `peer` about a packet sent from `victim`'s port `source`."""
    quoted = ip_header(victim, sender, socket.IPPROTO_UDP, 1_000) + _UDP.pack(
        source, PORT, 1_000, 0
    )
    head = _ICMP.pack(UNREACHABLE, code, 0, 0, FORGED_MTU if code == TOO_LARGE else 0)
    packet = head + quoted
    packet = packet[:2] + checksum(packet).to_bytes(2, "big") + packet[4:]
    return ip_header(sender, victim, socket.IPPROTO_ICMP, len(packet)) + packet


def errors_received(lab: RingLab, n: int) -> int:
    """Return how many "destination unreachable" errors the kernel of host `n` has received."""
    rows = Path(f"/proc/{lab.network.host(n).pid}/net/snmp").read_text().splitlines()
    names, values = (row.split() for row in rows if row.startswith("Icmp:"))
    return int(values[names.index("InDestUnreachs")])


def forged_errors(lab: RingLab, codes: Sequence[int]) -> list[tuple[bytes, str]]:
    """Return (packet, destination) pairs of forged ICMP errors between all pairs of members."""
    addresses = {n: lab.network.addresses(n)[0] for n in lab.nodes}
    return [
        (icmp_error(addresses[sender], addresses[victim], code, PORT), addresses[victim])
        for victim in lab.nodes
        for sender in lab.nodes
        for code in codes
        if sender != victim
    ]


def transport(lab: RingLab, n: int) -> dict[str, Any]:
    found: dict[str, Any] = status(lab, n)["daemon"]["transport"]
    return found


def assert_links_unaffected(lab: RingLab) -> None:
    """Assert that no link has ever gone down and that the MTU is unchanged."""
    for n in lab.nodes:
        report = transport(lab, n)
        assert report["device_bytes"] == {"0": INTERFACE_BYTES}
        links = [link for peer in report["peers"] for link in peer["links"]]
        assert all(link["up"] and link["changes"] == 1 for link in links), links


@pytest.fixture
def lab(make_lab: MakeLab) -> Iterator[RingLab]:
    with secure("uuu", extra_hosts=1, totem={**LONG_TIMEOUTS, "interface": HEARTBEATS}) as lab:
        lab.form()
        yield lab


@pytest.fixture
def raw(lab: RingLab) -> Iterator[socket.socket]:
    """Provide a raw IP socket on the attacker's host."""
    with inside(lab.network.host(ATTACKER).pid):
        sock = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW)
    with sock:
        yield sock


def test_forged_icmp_errors_change_neither_membership_nor_mtu(
    lab: RingLab, raw: socket.socket
) -> None:
    rings = ring_counts(lab)
    before = {n: errors_received(lab, n) for n in lab.nodes}
    lab.send(500, 1_000, gap_us=2_000)
    for code in (PORT_CLOSED, TOO_LARGE):  # separately, since a socket keeps only its last error
        forged = forged_errors(lab, (code,))
        for _ in range(ROUNDS):
            for packet, victim in forged:
                raw.sendto(packet, (victim, 0))
            time.sleep(0.005)
    lab.finish()
    lab.wait(
        "the forged errors arrive",
        lambda: all(errors_received(lab, n) > before[n] for n in lab.nodes),
    )
    lab.mark("afterwards")  # wait for a round trip through the current ring
    assert ring_counts(lab) == rings, lab.describe()
    assert_links_unaffected(lab)


@pytest.mark.slow
def test_icmp_flood_keeps_ring_stable_and_batching_enabled(
    lab: RingLab, raw: socket.socket
) -> None:
    rings = ring_counts(lab)
    forged = forged_errors(lab, (NO_PROTOCOL, PORT_CLOSED, TOO_LARGE, NO_ROUTE))
    lab.send(500, 30_000, gap_us=5_000)
    end = time.monotonic() + FLOOD_SECONDS
    while time.monotonic() < end:
        for packet, victim in forged:
            raw.sendto(packet, (victim, 0))
    lab.finish()
    lab.mark("afterwards")
    assert ring_counts(lab) == rings, lab.describe()
    assert_links_unaffected(lab)
    before = {n: transport(lab, n)["batches_sent"] for n in lab.nodes}
    lab.send(10, 60_000)
    lab.finish()
    # UDP segmentation offload is still in use.
    assert all(transport(lab, n)["batches_sent"] > before[n] + 10 for n in lab.nodes)
