"""Tests for knet's packet encryption and authentication."""

from itertools import product
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.engine.net.knet.knet_vectors import reference_seal
from tests.support.cases import in_one_test
from unisono._base.errors import UsageError, WireError
from unisono.engine.net.knet.crypto import CIPHERS, HASHES, PacketCrypto, Seal, make_seal
from unisono.engine.net.links.events import DatagramBatch

KEY = bytes(range(256))
KINDS = [
    PacketCrypto(cipher, name, KEY)
    for cipher in CIPHERS
    for name in HASHES
    if name != "none" or cipher == "none"
]
PROTECTED = [crypto for crypto in KINDS if not crypto.is_clear]


def name_of(crypto: PacketCrypto) -> str:
    return f"{crypto.cipher}/{crypto.hash}"


def seeded_seal(crypto: PacketCrypto) -> Seal:
    """Return a seal with its own seeded random source."""
    return make_seal(crypto, Random(1).randbytes)


@in_one_test("crypto", KINDS)
def test_sealed_packet_matches_reference_implementation(
    crypto: PacketCrypto,
) -> None:
    seal = seeded_seal(crypto)
    for size in (1, 15, 16, 17, 1_400):
        packet = bytes(size)
        for _ in range(3):
            sealed = seal.seal(packet)
            assert reference_seal(crypto, packet, sealed[:16]) == sealed
            assert seal.open(sealed) == packet


@in_one_test("crypto, payload", product(KINDS, [508, 1_200, 1_459, 1_472, 8_972]))
def test_plain_bytes_max_is_exact(crypto: PacketCrypto, payload: int) -> None:
    seal = seeded_seal(crypto)
    limit = seal.plain_bytes_max(payload)
    assert len(seal.seal(bytes(limit))) <= payload < len(seal.seal(bytes(limit + 1)))


@in_one_test("crypto, last", product(KINDS, [1, 900, 1_000]))
def test_batch_opens_together_and_per_packet(crypto: PacketCrypto, last: int) -> None:
    seal = seeded_seal(crypto)
    packets = [bytes((number,)) * 1_000 for number in range(5)] + [b"~" * last]
    run = seal.seal_batch(packets)
    assert seal.open_batch(run) == packets
    assert [seal.open(packet) for packet in run] == packets
    assert len(set(run.cut())) == 6


@in_one_test("crypto", PROTECTED)
def test_corrupted_packet_is_rejected_without_affecting_next(
    crypto: PacketCrypto,
) -> None:
    seal = seeded_seal(crypto)
    sealed = seal.seal(b"text" * 10)
    for position in range(len(sealed)):
        damaged = bytearray(sealed)
        damaged[position] ^= 1 << position % 8
        for wrong in (bytes(damaged), sealed[:position]):
            with pytest.raises(WireError):
                seal.open(wrong)
    assert seal.open(sealed) == b"text" * 10


@in_one_test("crypto", PROTECTED)
def test_damaged_batch_is_rejected_without_affecting_next(
    crypto: PacketCrypto,
) -> None:
    seal = seeded_seal(crypto)
    packets = [bytes((number,)) * 100 for number in range(3)]
    run = seal.seal_batch(packets)
    damaged = bytearray(run.data)
    damaged[run.step + 3] ^= 1
    assert seal.open_batch(DatagramBatch(bytes(damaged), run.step)) is None
    assert seal.open_batch(DatagramBatch(run.data[:-1], run.step)) is None
    assert seal.open_batch(DatagramBatch(run.data, run.step - 1)) is None
    assert seal.open_batch(run) == packets


def test_invalid_padding_is_rejected() -> None:
    crypto = PacketCrypto("aes128", "sha1", KEY)
    seal = seeded_seal(crypto)
    good = reference_seal(crypto, bytes(31), bytes(16))
    body = good[:16] + good[16:32] + good[16:32]  # the last block decrypts to garbage
    forged = reference_seal(PacketCrypto("none", "sha1", KEY), body, b"")
    with pytest.raises(WireError, match="padding"):
        seal.open(forged)
    assert seal.open_batch(DatagramBatch(forged + good, len(forged))) is None
    assert seal.open(good) == bytes(31)


@given(st.binary(max_size=200))
def test_random_packet_is_rejected(packet: bytes) -> None:
    for crypto in PROTECTED:
        with pytest.raises(WireError):
            seeded_seal(crypto).open(packet)


@in_one_test(
    ("cipher", "name", "key", "expected"),
    [
        ("aes256", "none", KEY, "requires a hash"),
        ("aes512", "sha1", KEY, "cipher 'aes512'"),
        ("aes256", "crc", KEY, "hash 'crc'"),
        ("aes256", "sha256", KEY[:127], "size 127: expected 128 to 4096 bytes"),
        ("none", "sha256", KEY * 17, "size 4352"),
    ],
)
def test_invalid_crypto_settings_are_rejected(
    cipher: str, name: str, key: bytes, expected: str
) -> None:
    with pytest.raises(UsageError, match=expected):
        PacketCrypto(cipher, name, key)


def test_repr_hides_key() -> None:
    assert "key" not in repr(PacketCrypto("none", "sha1", KEY))
