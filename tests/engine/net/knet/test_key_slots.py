"""Tests for the crypto settings that are accepted and used during a live change."""

from random import Random

import pytest

from tests.engine.net.knet.wires import CLEAR, KEY
from unisono._base.datagram_batch import DatagramBatch
from unisono._base.errors import WireError
from unisono._base.ids import NodeId
from unisono._engine.limits import KNET_CRYPTO_SLOTS_MAX
from unisono._engine.net.knet.key_slots import KeySlots
from unisono._engine.net.knet.packet_seal import PacketCrypto, make_seal
from unisono._engine.net.knet.wire.packets import Data, encode_packet

A, B, C = (PacketCrypto("aes256", "sha256", bytes((number,)) * 128) for number in range(3))
PACKET = encode_packet(Data(NodeId(1), 1, 0, True, 1, 0, b"data"))


def sealed(crypto: PacketCrypto) -> bytes:
    return make_seal(crypto, Random(1).randbytes).seal(PACKET)


def slots(crypto: PacketCrypto = A) -> KeySlots:
    return KeySlots(crypto, Random(2).randbytes)


def read_by(one: KeySlots) -> set[PacketCrypto]:
    """Return the settings whose packets are accepted."""
    found = set()
    for crypto in (A, B, C, CLEAR):
        try:
            assert one.open(sealed(crypto)) == PACKET
        except WireError:
            run = DatagramBatch(2 * sealed(crypto), len(sealed(crypto)))
            assert one.open_batch(run) is None or crypto is CLEAR
        else:
            found.add(crypto)
    return found


def test_both_settings_are_accepted_until_change_finishes() -> None:
    one = slots()
    one.prepare(B)
    assert read_by(one) == {A, B} and one.crypto == A
    assert one.switch() and not one.switch()
    assert read_by(one) == {A, B} and one.crypto == B
    one.finish()
    assert read_by(one) == {B}


def test_finish_keeps_settings_prepared_for_next_change() -> None:
    one = slots()
    one.prepare(B)
    one.switch()
    one.prepare(C)
    assert read_by(one) == {A, B, C}
    one.finish()
    assert read_by(one) == {B, C}
    assert one.switch() and one.crypto == C


def test_preparing_active_settings_cancels_change() -> None:
    one = slots()
    one.prepare(B)
    one.prepare(A)
    assert read_by(one) == {A} and not one.switch()
    one.prepare(B)
    one.switch()
    one.prepare(A)
    assert one.switch() and one.crypto == A and read_by(one) == {A, B}


def test_number_of_slots_is_bounded() -> None:
    one = slots()
    for number in range(10):
        one.prepare(PacketCrypto("none", "sha1", bytes((number,)) * 128))
        one.switch()
    assert len(one._readers) == KNET_CRYPTO_SLOTS_MAX


def test_peer_switch_to_prepared_settings_is_detected() -> None:
    one = slots()
    one.prepare(B)
    one.open(sealed(A))
    assert not one.peer_has_switched
    one.open(sealed(B))
    assert one.peer_has_switched
    one.switch()
    assert not one.peer_has_switched


@pytest.mark.parametrize("after", [PacketCrypto("none", "sha256", KEY), CLEAR])
def test_ciphers_sharing_key_and_hash_are_distinguished(
    after: PacketCrypto,
) -> None:
    before = PacketCrypto("aes128", "sha256", KEY)
    for first, second in ((before, after), (after, before)):
        one = slots(first)
        one.prepare(second)
        for crypto in (before, after):
            assert one.open(sealed(crypto)) == PACKET
            run = DatagramBatch(2 * sealed(crypto), len(sealed(crypto)))
            assert one.open_batch(run) == (None if crypto is CLEAR else [PACKET, PACKET])


def test_batch_spanning_switch_to_plaintext_is_opened_per_packet() -> None:
    hashed = PacketCrypto("none", "sha256", KEY)
    one = slots(hashed)
    one.prepare(CLEAR)
    both = [sealed(hashed), sealed(CLEAR)]
    assert one.has_multiple
    assert one.open_batch(DatagramBatch(b"".join(both), len(both[0]))) is None
    assert [one.open(each) for each in both] == [PACKET, PACKET]
    one.switch()
    assert one.open_batch(DatagramBatch(b"".join(both), len(both[0]))) is None
    one.finish()
    assert not one.has_multiple
