"""Generation of forged datagrams by corrupting, truncating, extending and splicing real ones."""

from collections.abc import Iterator, Sequence
from random import Random

FORGERIES = 100_000
"""The number of forgeries per decoder."""
EXTRA_BYTES_MAX = 64


def forgeries(genuine: Sequence[bytes], count: int, seed: int) -> Iterator[bytes]:
    """Yield `count` datagrams that differ from all `genuine` ones, deterministically for `seed`."""
    random = Random(seed)
    known = set(genuine)
    made = 0
    while made < count:
        packet = _forge(genuine, random)
        if packet not in known:
            made += 1
            yield packet


def _forge(genuine: Sequence[bytes], random: Random) -> bytes:
    packet = genuine[int(random.random() * len(genuine))]
    match int(random.random() * 8):
        case 0 | 1 | 2 | 3:
            return _flip_bits(packet, random)
        case 4:
            return packet[: int(random.random() * len(packet))]
        case 5:
            return packet + random.randbytes(1 + int(random.random() * EXTRA_BYTES_MAX))
        case 6:
            other = genuine[int(random.random() * len(genuine))]
            at = int(random.random() * (1 + min(len(packet), len(other))))
            return packet[:at] + other[at:]
        case _:
            kept = int(random.random() * min(len(packet), 48))
            return packet[:kept] + random.randbytes(len(packet) - kept)


def _flip_bits(packet: bytes, random: Random) -> bytes:
    """Flip one to three bits, half of the time within the first 48 bytes."""
    corrupted = bytearray(packet)
    scope = min(len(corrupted), 48) if random.random() < 0.5 else len(corrupted)
    for _ in range(1 + int(random.random() * 3)):
        corrupted[int(random.random() * scope)] ^= 1 << int(random.random() * 8)
    return bytes(corrupted)
