"""Key slots: what is read and sent while settings change, in whatever order the steps come."""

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
    """The settings whose packets are read."""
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


def test_slots_when_a_change_goes_by_the_book_then_both_are_read_until_the_end() -> None:
    one = slots()
    one.prepare(B)
    assert read_by(one) == {A, B} and one.crypto == A
    assert one.switch() and not one.switch()
    assert read_by(one) == {A, B} and one.crypto == B
    one.finish()
    assert read_by(one) == {B}


def test_slots_when_the_next_change_begins_before_the_end_then_it_survives_it() -> None:
    one = slots()
    one.prepare(B)
    one.switch()
    one.prepare(C)
    assert read_by(one) == {A, B, C}
    one.finish()
    assert read_by(one) == {B, C}
    assert one.switch() and one.crypto == C


def test_slots_when_the_former_settings_are_wanted_again_then_taken_back() -> None:
    one = slots()
    one.prepare(B)
    one.prepare(A)
    assert read_by(one) == {A} and not one.switch()
    one.prepare(B)
    one.switch()
    one.prepare(A)
    assert one.switch() and one.crypto == A and read_by(one) == {A, B}


def test_slots_when_changes_never_end_then_a_bounded_number_is_read() -> None:
    one = slots()
    for number in range(10):
        one.prepare(PacketCrypto("none", "sha1", bytes((number,)) * 128))
        one.switch()
    assert len(one._readers) == KNET_CRYPTO_SLOTS_MAX


def test_slots_when_others_use_what_was_prepared_then_told_once_it_is_heard() -> None:
    one = slots()
    one.prepare(B)
    one.open(sealed(A))
    assert not one.peer_has_switched
    one.open(sealed(B))
    assert one.peer_has_switched
    one.switch()
    assert not one.peer_has_switched


@pytest.mark.parametrize("after", [PacketCrypto("none", "sha256", KEY), CLEAR])
def test_slots_when_another_cipher_has_the_same_key_and_hash_then_told_apart(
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


def test_slots_when_a_run_goes_over_a_change_to_clear_then_each_packet_is_read_alone() -> None:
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
