"""An on-path attacker that injects forged fragments ahead of the genuine ones.

Usage: injector.py SWITCH_PID SECONDS

It runs on the switch, bypasses the queue of the receiver's port, and forges the last fragments of
every frame that is encrypted as a whole. When stdin is closed, it prints its counters as JSON and
exits.
"""

import json
import os
import select
import socket
import sys
import time
from struct import Struct
from typing import Final

from tests.interop.engine.attacker import Recorder
from tests.rigs.namespaces.network import inside
from unisono._base.errors import WireError
from unisono.engine.net.ust.wire import (
    FRAGMENT_HEADER_BYTES,
    HEADER_BYTES,
    Flag,
    PacketType,
    decode_fragment,
    decode_header,
)

FORGED_FRAGMENTS: Final = 4
_SOL_PACKET, _PACKET_QDISC_BYPASS = 263, 20
_IP: Final = Struct(">BBHHHBBH4s4s")
_UDP: Final = Struct(">HHHH")
_ETHERNET: Final = Struct(">6s6sH")
_PREFIX_BYTES: Final = HEADER_BYTES + FRAGMENT_HEADER_BYTES
_NUMBER_OFFSET: Final = HEADER_BYTES + 8


def _checksum(header: bytes) -> int:
    total = sum(Struct(">10H").unpack(header))
    total = (total & 0xFFFF) + (total >> 16)
    return ~(total + (total >> 16)) & 0xFFFF


def encapsulate(
    ethernet: bytes, source: tuple[str, int], target: tuple[str, int], data: bytes
) -> bytes:
    """Wrap data in an Ethernet frame with IPv4 and UDP headers, without a UDP checksum."""
    addresses = socket.inet_aton(source[0]), socket.inet_aton(target[0])
    size = _IP.size + _UDP.size + len(data)
    ip = _IP.pack(0x45, 0, size, 0, 0x4000, 64, socket.IPPROTO_UDP, 0, *addresses)
    ip = ip[:10] + _checksum(ip).to_bytes(2, "big") + ip[12:]
    return ethernet + ip + _UDP.pack(source[1], target[1], _UDP.size + len(data), 0) + data


def forge(packet: bytes) -> list[bytes]:
    """Return forgeries of the last fragments of this packet's frame, if it is fragmented."""
    try:
        header = decode_header(packet)
        if header.type is not PacketType.GROUP or not header.flags & Flag.FRAGMENT:
            return []
        fragment = decode_fragment(packet[HEADER_BYTES:])
    except WireError:
        return []
    prefix = packet[:_NUMBER_OFFSET]
    rest = packet[_NUMBER_OFFSET + 2 : _PREFIX_BYTES]
    numbers = range(
        max(fragment.number + 1, fragment.fragments - FORGED_FRAGMENTS), fragment.fragments
    )
    return [
        prefix
        + number.to_bytes(2, "big")
        + rest
        + os.urandom(min(fragment.step, fragment.total - number * fragment.step))
        for number in numbers
    ]


class Injector:
    """Captures packets on the bridge and injects forgeries into its ports."""

    def __init__(self, switch_pid: int) -> None:
        self._switch_pid = switch_pid
        self._recorder = Recorder(switch_pid)
        self._ports: dict[str, tuple[socket.socket, bytes]] = {}
        self._attacked: dict[tuple[str, bytes], None] = {}
        """The (receiver, frame) pairs that have already been attacked."""
        self.frames = self.forged = self.seen = 0

    def run(self, seconds: float) -> None:
        """Attack each frame once per receiver, until stdin is closed or the time is up."""
        end = time.monotonic() + seconds
        while (left := end - time.monotonic()) > 0:
            ready, _, _ = select.select([self._recorder, sys.stdin], [], [], left)
            if sys.stdin in ready:
                return
            for source, target, data in self._recorder.take():
                self.seen += 1
                key = target[0], data[: HEADER_BYTES + 8]
                if key not in self._attacked and len(data) > HEADER_BYTES:
                    self._attacked[key] = None
                    self._attack(source, target, data)

    def _attack(self, source: tuple[str, int], target: tuple[str, int], data: bytes) -> None:
        forged = forge(data)
        if not forged:
            return
        port, ethernet = self._port(target[0])
        for packet in forged:
            port.send(encapsulate(ethernet, source, target, packet))
        self.frames += 1
        self.forged += len(forged)

    def _port(self, address: str) -> tuple[socket.socket, bytes]:
        """Return a raw socket that bypasses the queue to a host, and its Ethernet header."""
        if address not in self._ports:
            name = f"port{address.rpartition('.')[2]}"
            with inside(self._switch_pid):
                port = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)
                port.bind((name, 0))
            port.setsockopt(_SOL_PACKET, _PACKET_QDISC_BYPASS, 1)
            # Use the broadcast MAC address; the host accepts the packet by its IP address.
            self._ports[address] = port, _ETHERNET.pack(b"\xff" * 6, b"\2" + bytes(5), 0x0800)
        return self._ports[address]


if __name__ == "__main__":
    os.nice(-10)  # the forgeries must overtake the genuine fragments
    injector = Injector(int(sys.argv[1]))
    print("ready", flush=True)
    injector.run(float(sys.argv[2]))
    counters = {"seen": injector.seen, "frames": injector.frames, "forged": injector.forged}
    print(json.dumps(counters), flush=True)
