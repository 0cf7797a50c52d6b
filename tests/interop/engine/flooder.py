"""Floods a target with forged packets at a given rate.

Usage: flooder.py HOST_PID TARGET RATE SECONDS RECORDING [KINDS]

RECORDING is a file of genuine packets, each prefixed with a 16-bit length. KINDS is a
comma-separated list of forgery kinds (default: all). The program prints the number of packets sent
and the elapsed seconds.

To reach the required rates from Python, equal-sized packets are sent in batches with UDP_SEGMENT.
"""

import sys
import time
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import NamedTuple

from tests.engine.net.ust.mutations import forgeries
from tests.interop.engine.attacker import UDP_SEGMENT, Address, Spoofer
from unisono.engine.net.ust.wire import HEADER_BYTES, Flag, PacketType

PORT = 5405
SEGMENTS_MAX = 64
BATCH_BYTES_MAX = 60_000
BATCHES_PER_KIND = 40
SLICES_PER_SECOND = 200


PacketSource = Iterator[tuple[list[bytes], int]]


class Batch(NamedTuple):
    """Equal-sized packets with the same source address."""

    source: Address
    size: int
    data: bytes
    count: int


def read_recording(path: Path) -> list[bytes]:
    """Read a file of length-prefixed packets."""
    data, packets, offset = path.read_bytes(), [], 0
    while offset < len(data):
        end = offset + 2 + int.from_bytes(data[offset : offset + 2], "big")
        packets.append(data[offset + 2 : end])
        offset = end
    return packets


def write_recording(path: Path, packets: list[bytes]) -> None:
    """Write packets in the format that `read_recording` expects."""
    path.write_bytes(b"".join(len(packet).to_bytes(2, "big") + packet for packet in packets))


def batch(source: Address, packets: list[bytes], size: int) -> Batch:
    """Build a batch from as many packets as fit, truncating or padding each to `size`."""
    fitting = packets[: min(SEGMENTS_MAX, BATCH_BYTES_MAX // size)]
    data = b"".join(packet[:size].ljust(size, b"\0") for packet in fitting)
    return Batch(source, size, data, len(fitting))


def generators(genuine: list[bytes], random: Random) -> dict[str, PacketSource]:
    """Return an infinite generator of (packets, size) pairs for each kind of forgery."""

    def of_type(kind: PacketType) -> list[bytes]:
        return [packet for packet in genuine if packet[1] & 0x0F == kind]

    def noise() -> PacketSource:
        while True:
            size = random.randrange(1, 1_400)
            yield [random.randbytes(size) for _ in range(SEGMENTS_MAX)], size

    def mutated() -> PacketSource:
        while True:
            template = random.choice(genuine)
            yield list(forgeries([template], SEGMENTS_MAX, random.getrandbits(32))), len(template)

    def truncated() -> PacketSource:
        while True:
            templates = random.choices(genuine, k=SEGMENTS_MAX)
            yield templates, random.randrange(1, min(map(len, templates)) + 1)

    def fragments() -> PacketSource:
        templates = [packet for packet in of_type(PacketType.GROUP) if packet[3] & Flag.FRAGMENT]
        while True:
            template = random.choice(templates)
            forged = []
            for _ in range(SEGMENTS_MAX):
                # Keep the header, and either keep the frame number or pick a future one.
                prefix = bytearray(template[: HEADER_BYTES + 16])
                if random.random() < 0.5:
                    counter = int.from_bytes(prefix[16:24], "big") + random.randrange(1, 5_000)
                    prefix[16:24] = counter.to_bytes(8, "big")
                forged.append(bytes(prefix) + random.randbytes(len(template) - len(prefix)))
            yield forged, len(template)

    def hellos() -> PacketSource:
        captured = of_type(PacketType.HELLO)
        while True:
            yield random.choices(captured, k=SEGMENTS_MAX), len(captured[0])

    return {
        "noise": noise(),
        "mutated": mutated(),
        "truncated": truncated(),
        "fragments": fragments(),
        "hellos": hellos(),
    }


def prepare(genuine: list[bytes], senders: list[str], kinds: str, seed: int) -> list[Batch]:
    """Build shuffled batches with both members' and random source addresses."""
    random = Random(seed)
    batches: list[Batch] = []
    by_kind = generators(genuine, random)
    for generator in map(by_kind.get, kinds.split(",") if kinds else by_kind):
        assert generator is not None, kinds
        for _ in range(BATCHES_PER_KIND):
            packets, size = next(generator)
            if random.random() < 0.5:
                source = random.choice(senders), PORT
            else:
                source = f"10.77.0.{random.randrange(100, 120)}", random.randrange(5_000, 5_010)
            batches.append(batch(source, packets, size))
    random.shuffle(batches)
    return batches


def flood(
    spoofer: Spoofer, target: Address, batches: list[Batch], rate: int, seconds: float
) -> tuple[int, float]:
    """Send at a constant rate, and return the packet count and elapsed seconds."""
    start = time.monotonic()
    sent = offset = 0
    while (passed := time.monotonic() - start) < seconds:
        while sent < rate * passed:
            source, size, data, count = batches[offset % len(batches)]
            ancillary = [(17, UDP_SEGMENT, size.to_bytes(2, sys.byteorder))]
            spoofer.socket_for(source).sendmsg([data], ancillary, 0, target)
            sent += count
            offset += 1
        time.sleep(1 / SLICES_PER_SECOND)
    return sent, time.monotonic() - start


def main(pid: str, target: str, rate: str, seconds: str, recording: str, kinds: str = "") -> None:
    genuine = read_recording(Path(recording))
    members = [f"10.77.0.{n}" for n in (1, 2, 3) if f"10.77.0.{n}" != target]
    with Spoofer(int(pid)) as spoofer:
        batches = prepare(genuine, members, kinds, 4)
        print("ready", flush=True)
        sys.stdin.readline()
        print(*flood(spoofer, (target, PORT), batches, int(rate), float(seconds)), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
