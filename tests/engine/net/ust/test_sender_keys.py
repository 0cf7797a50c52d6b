"""Tests for sender keys, their generations and replay protection."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.engine.net.ust.line import READER, Line
from tests.support.cases import in_one_test
from unisono._base.errors import UsageError
from unisono._base.ids import Nanos, NodeId
from unisono.engine.net.ust.sender_keys import CIPHERS, OwnKey, PeerKeys
from unisono.engine.net.ust.wire import decode_header

SENDER = NodeId(3)
LINGER_NS = 10_000
NOW = Nanos(1_000_000)


def own(generation: int = 1, secret: bytes = b"s" * 32, cipher: str = "aes256") -> OwnKey:
    return OwnKey(CIPHERS[cipher], SENDER, generation, secret)


def peer_with(*keys: OwnKey, cipher: str = "aes256") -> PeerKeys:
    peer = PeerKeys(CIPHERS[cipher], NodeId(99), SENDER, LINGER_NS)
    for key in keys:
        peer.learn(key.generation, key.secret, key.next_counter)
    return peer


def opened(peer: PeerKeys, packet: bytes, now: Nanos = NOW) -> bytes | None:
    return peer.open(decode_header(packet), packet, now)


@in_one_test("cipher", CIPHERS)
def test_frame_is_encrypted_and_opens_once(cipher: str) -> None:
    key = own(cipher=cipher)
    peer = peer_with(key, cipher=cipher)
    packet = key.seal(b"a frame of the ring", salt=7)
    assert b"frame" not in packet
    assert opened(peer, packet) == b"a frame of the ring"
    assert opened(peer, packet) is None
    assert (peer.replayed, peer.forged) == (1, 0)


def test_unseal_does_not_update_replay_window() -> None:
    key = own()
    peer = peer_with(key)
    prefix, sealed = key.seal_parts(b"frame", salt=7)
    header = decode_header(prefix)
    for _ in range(2):
        assert peer.unseal(header, prefix, sealed) == b"frame"
        assert not peer.has_seen(header.key, header.counter)
    assert peer.unseal(header, prefix, sealed[:-1]) is None
    assert peer.accept(header, NOW)
    assert peer.has_seen(header.key, header.counter)
    assert not peer.accept(header, NOW)


@given(at=st.integers(0, (24 + 5 + 16) * 8 - 1))
def test_bit_flip_fails_authentication(at: int) -> None:
    key = own()
    peer = peer_with(key)
    packet = bytearray(key.seal(b"frame", salt=1))
    packet[at // 8] ^= 1 << at % 8
    header = decode_header(key.seal(b"frame", salt=1))._replace(counter=0)
    if at // 8 >= 12:  # earlier header fields select the key instead
        header = header._replace(
            salt=int.from_bytes(packet[12:16], "big"), counter=int.from_bytes(packet[16:24], "big")
        )
    assert peer.open(header, bytes(packet), NOW) is None
    assert peer.forged == 1


def test_nonces_are_unique() -> None:
    key = own()
    headers = [decode_header(key.seal(b"", salt=5)) for _ in range(100)]
    assert len({(header.salt, header.counter) for header in headers}) == 100


def test_frames_from_before_key_distribution_are_rejected() -> None:
    key = own()
    recorded = [key.seal(b"old", salt=1) for _ in range(5)]
    peer = peer_with(key)
    assert [opened(peer, packet) for packet in recorded] == [None] * 5
    assert peer.replayed == 5
    assert opened(peer, key.seal(b"new", salt=1)) == b"new"


def test_relearning_key_keeps_replay_window() -> None:
    key = own()
    peer = peer_with(key)
    packet = key.seal(b"x", salt=1)
    assert opened(peer, packet) == b"x"
    peer.learn(1, key.secret, 0)
    assert opened(peer, packet) is None


def test_old_generation_expires_after_linger_time() -> None:
    first, second = own(1, b"1" * 32), own(2, b"2" * 32)
    peer = peer_with(first, second)
    late = [first.seal(b"late", salt=1) for _ in range(3)]
    assert opened(peer, late[0]) == b"late"
    assert peer.deadline is None
    assert opened(peer, second.seal(b"new", salt=1)) == b"new"
    assert peer.deadline == NOW + LINGER_NS
    assert opened(peer, late[1]) == b"late"
    peer.expire(Nanos(NOW + LINGER_NS - 1))
    assert peer.knows(1)
    peer.expire(Nanos(NOW + LINGER_NS))
    assert not peer.knows(1)
    assert peer.knows(2)
    assert peer.deadline is None


def test_third_generation_evicts_oldest() -> None:
    peer = peer_with(*(own(number, bytes([number]) * 32) for number in (1, 2, 3)))
    assert [peer.knows(number) for number in (1, 2, 3)] == [False, True, True]


def test_forget_drops_all_keys() -> None:
    peer = peer_with(own())
    peer.forget()
    assert not peer.knows(1)


def test_frame_from_another_sender_is_rejected() -> None:
    peer = peer_with(own())
    other = OwnKey(CIPHERS["aes256"], NodeId(4), 1, b"s" * 32)
    assert opened(peer, other.seal(b"x", salt=1)) is None


def test_key_is_exhausted_at_frame_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("unisono.engine.net.ust.sender_keys.FRAMES_PER_KEY_MAX", 3)
    key = own()
    for _ in range(3):
        assert not key.is_exhausted
        key.seal(b"", salt=1)
    assert key.is_exhausted


def test_erase_zeroes_secret() -> None:
    key = own()
    key.erase()
    assert key.secret == bytes(32)


def test_wrong_key_size_is_rejected() -> None:
    with pytest.raises(UsageError):
        own(secret=b"short")


def test_relearning_old_generation_keeps_newer_one() -> None:
    first, second = own(1, b"1" * 32), own(2, b"2" * 32)
    peer = peer_with(first, second, first)
    assert opened(peer, first.seal(b"old", salt=1)) == b"old"
    assert opened(peer, second.seal(b"new", salt=1)) == b"new"
    peer.expire(Nanos(NOW + LINGER_NS))
    assert opened(peer, second.seal(b"still new", salt=1)) == b"still new"
    assert not peer.knows(1)


def test_fast_path_opens_an_addressed_packet_only_at_its_target() -> None:
    line = Line()
    assert line.keys.open_plain(line.own.seal(b"token", 1, to=NodeId(READER + 1))) is None
    packet = line.own.seal(b"token", 1, to=READER)
    assert line.keys.open_plain(packet) == b"token"
    assert line.keys.open_plain(packet) is None
