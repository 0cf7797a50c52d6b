"""Tests for the crypto settings that are accepted and used during a live change."""

from random import Random

from tests.engine.net.knet.network import CLEAR, KEY
from tests.support.cases import in_one_test
from unisono._base.errors import WireError
from unisono._base.ids import NodeId
from unisono.engine.limits import KNET_CRYPTO_SLOTS_MAX
from unisono.engine.net.knet.crypto import KeySlots, PacketCrypto, make_seal
from unisono.engine.net.knet.wire import Data, encode_packet
from unisono.engine.net.links.events import DatagramBatch

A, B, C = (PacketCrypto("aes256", "sha256", bytes((number,)) * 128) for number in range(3))
PACKET = encode_packet(Data(NodeId(1), 1, 0, True, 1, 0, b"data"))


def sealed(crypto: PacketCrypto) -> bytes:
    return make_seal(crypto, Random(1).randbytes).seal(PACKET)


def slots(crypto: PacketCrypto = A) -> KeySlots:
    return KeySlots(crypto, Random(2).randbytes)


def accepted_by(key_slots: KeySlots) -> set[PacketCrypto]:
    """Return the settings whose packets are accepted."""
    found = set()
    for crypto in (A, B, C, CLEAR):
        try:
            assert key_slots.open(sealed(crypto)) == PACKET
        except WireError:
            run = DatagramBatch(2 * sealed(crypto), len(sealed(crypto)))
            assert key_slots.open_batch(run) is None or crypto is CLEAR
        else:
            found.add(crypto)
    return found


def test_both_settings_are_accepted_until_change_finishes() -> None:
    key_slots = slots()
    key_slots.prepare(B)
    assert accepted_by(key_slots) == {A, B} and key_slots.crypto == A
    assert key_slots.switch() and not key_slots.switch()
    assert accepted_by(key_slots) == {A, B} and key_slots.crypto == B
    key_slots.finish()
    assert accepted_by(key_slots) == {B}


def test_finish_keeps_settings_prepared_for_next_change() -> None:
    key_slots = slots()
    key_slots.prepare(B)
    key_slots.switch()
    key_slots.prepare(C)
    assert accepted_by(key_slots) == {A, B, C}
    key_slots.finish()
    assert accepted_by(key_slots) == {B, C}
    assert key_slots.switch() and key_slots.crypto == C


def test_preparing_active_settings_cancels_change() -> None:
    key_slots = slots()
    key_slots.prepare(B)
    key_slots.prepare(A)
    assert accepted_by(key_slots) == {A} and not key_slots.switch()
    key_slots.prepare(B)
    key_slots.switch()
    key_slots.prepare(A)
    assert key_slots.switch() and key_slots.crypto == A and accepted_by(key_slots) == {A, B}


def test_expected_hmac_is_not_mistaken_for_data() -> None:
    hmac_only = PacketCrypto("none", "sha256", KEY)
    key_slots = slots(CLEAR)
    key_slots.expect(hmac_only)
    key_slots.finish()  # of an earlier change
    assert key_slots.open(sealed(hmac_only)) == key_slots.open(PACKET) == PACKET
    assert not key_slots.peer_has_switched and not key_slots.switch()


def test_expected_settings_never_weaken_a_protected_node() -> None:
    key_slots = slots()
    for crypto in (B, CLEAR):
        key_slots.expect(crypto)
        assert accepted_by(key_slots) == {A}


def test_number_of_slots_is_bounded() -> None:
    key_slots = slots()
    for number in range(10):
        key_slots.prepare(PacketCrypto("none", "sha1", bytes((number,)) * 128))
        key_slots.switch()
    assert len(key_slots._readers) == KNET_CRYPTO_SLOTS_MAX


def test_peer_switch_to_prepared_settings_is_detected() -> None:
    key_slots = slots()
    key_slots.prepare(B)
    key_slots.open(sealed(A))
    assert not key_slots.peer_has_switched
    key_slots.open(sealed(B))
    assert key_slots.peer_has_switched
    key_slots.switch()
    assert not key_slots.peer_has_switched


@in_one_test("after", [PacketCrypto("none", "sha256", KEY), CLEAR])
def test_ciphers_sharing_key_and_hash_are_distinguished(
    after: PacketCrypto,
) -> None:
    before = PacketCrypto("aes128", "sha256", KEY)
    for first, second in ((before, after), (after, before)):
        key_slots = slots(first)
        key_slots.prepare(second)
        for crypto in (before, after):
            assert key_slots.open(sealed(crypto)) == PACKET
            run = DatagramBatch(2 * sealed(crypto), len(sealed(crypto)))
            assert key_slots.open_batch(run) == (None if crypto is CLEAR else [PACKET, PACKET])


def test_batch_spanning_switch_to_plaintext_is_opened_per_packet() -> None:
    hashed = PacketCrypto("none", "sha256", KEY)
    key_slots = slots(hashed)
    key_slots.prepare(CLEAR)
    both = [sealed(hashed), sealed(CLEAR)]
    assert key_slots.has_multiple
    assert key_slots.open_batch(DatagramBatch(b"".join(both), len(both[0]))) is None
    assert [key_slots.open(each) for each in both] == [PACKET, PACKET]
    key_slots.switch()
    assert key_slots.open_batch(DatagramBatch(b"".join(both), len(both[0]))) is None
    key_slots.finish()
    assert not key_slots.has_multiple
