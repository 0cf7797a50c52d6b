"""Tests for the authenticated encryption of group messages."""

import pytest

from unisono._base.errors import WireError
from unisono.replication.sealed.members import OVERHEAD_BYTES, GroupSeal

ANN, BOB = (1, 100), (2, 100)
TODAY, TOMORROW = b"today", b"tomorrow"


def seal(process: tuple[int, int], secret: bytes = b"secret", salt: bytes = b"s" * 16) -> GroupSeal:
    return GroupSeal([secret, b"previous"], b"purpose", process, salt)


def test_sealed_message_opens_exactly_once() -> None:
    ann, bob = seal(ANN), seal(BOB)
    assert bob.admit(ann.prove(b"here", TODAY), ANN, TODAY) == b"here"
    messages = [ann.seal(data) for data in (b"one", b"", b"three")]
    assert [len(message) - OVERHEAD_BYTES for message in messages] == [3, 0, 5]
    assert [bob.open(message, ANN) for message in messages] == [b"one", b"", b"three"]
    assert bob.admit(ann.prove(b"", TOMORROW), ANN, TOMORROW) == b""
    for message in messages:
        with pytest.raises(WireError, match="replayed"):
            bob.open(message, ANN)
    assert bob.open(ann.seal(b"four"), ANN) == b"four"


def test_forged_or_modified_message_is_rejected() -> None:
    ann, bob = seal(ANN), seal(BOB)
    proof, message = ann.prove(b"here", TODAY), ann.seal(b"data")
    guess = seal(ANN, b"guess").prove(b"here", TODAY)
    changed = [proof[:at] + bytes([proof[at] ^ 1]) + proof[at + 1 :] for at in range(len(proof))]
    for wrong in (guess, message, proof[:-1], proof[:9], b"", *changed):
        with pytest.raises(WireError):
            bob.admit(wrong, ANN, TODAY)
    for other in ((3, 100), (1, 101)):
        with pytest.raises(WireError):
            bob.admit(proof, other, TODAY)  # replayed under another identity
    bob.admit(proof, ANN, TODAY)
    changed = [message[:at] + bytes([message[at] ^ 1]) + message[at + 1 :] for at in range(40)]
    for wrong in (seal(ANN, b"guess").seal(b"data"), proof, message[:-1], b"", *changed):
        with pytest.raises(WireError):
            bob.open(wrong, ANN)
    assert bob.open(message, ANN) == b"data"


def test_replay_by_process_with_reused_pid_is_rejected() -> None:
    ann, bob = seal(ANN), seal(BOB)
    proof, message = ann.prove(b"here", TODAY), ann.seal(b"data")
    bob.admit(proof, ANN, TODAY)
    bob.retain([BOB])
    for try_again in (
        lambda: bob.open(message, ANN),
        lambda: bob.admit(proof, ANN, TOMORROW),
        lambda: bob.open(message, ANN),
    ):
        with pytest.raises(WireError):
            try_again()


def test_members_interoperate_during_key_rotation() -> None:
    old, new = b"old", b"new"
    for ann_has, bob_has in ([old], [old, new]), ([old, new], [new, old]), ([new, old], [new]):
        ann, bob = GroupSeal(ann_has, b"", ANN, bytes(16)), GroupSeal(bob_has, b"", BOB, bytes(16))
        for sender, process, receiver in ((ann, ANN, bob), (bob, BOB, ann)):
            receiver.admit(sender.prove(b"", TODAY), process, TODAY)
            assert receiver.open(sender.seal(b"data"), process) == b"data"


def test_restarted_process_uses_new_key() -> None:
    bob = seal(BOB)
    for salt in (b"a" * 16, b"b" * 16):
        ann = seal(ANN, salt=salt)
        bob.admit(ann.prove(b"", TODAY), ANN, TODAY)
        assert bob.open(ann.seal(b"data"), ANN) == b"data"


def test_same_key_with_another_purpose_is_rejected() -> None:
    other_service = GroupSeal([b"secret"], b"other", ANN, b"s" * 16)
    with pytest.raises(WireError):
        seal(BOB).admit(other_service.prove(b"", TODAY), ANN, TODAY)


def test_rekeyed_sender_reaches_old_and_new_peers() -> None:
    ann, old, new = seal(ANN), seal(BOB), seal(BOB, b"new")
    old.admit(ann.prove(b"", TODAY), ANN, TODAY)
    ann.rekey([b"new"])
    proof, message = ann.prove(b"here", TOMORROW), ann.seal(b"data")
    # A thief of the old key knows the sender's own key, and can record the wrapped copy.
    thief = seal(ANN)
    thief.seal(b"")
    forged = thief.prove(b"here", TODAY)
    for wrong in (forged, proof[: -len(forged)] + forged, proof, proof[:20]):
        with pytest.raises(WireError):
            new.admit(wrong, ANN, TODAY)
    for peer in (old, new):
        assert peer.admit(proof, ANN, TOMORROW) == b"here"
        assert peer.open(message, ANN) == b"data"
    with pytest.raises(WireError):
        ann.admit(old.prove(b"", TOMORROW), BOB, TOMORROW)


def test_datagram_opens_once_in_any_order_and_only_for_its_target() -> None:
    ann, bob, other = seal(ANN), seal(BOB, salt=b"b" * 16), seal(BOB, salt=b"c" * 16)
    assert ann.seal_datagram(b"early", BOB) is None
    ann.admit(bob.prove(b"", TODAY), BOB, TODAY)
    for each in (bob, other):
        each.admit(ann.prove(b"", TODAY), ANN, TODAY)
    message = ann.seal(b"multicast")
    first, second = (ann.seal_datagram(data, BOB) or b"" for data in (b"1", b"2"))
    changed = [first[:at] + bytes([first[at] ^ 1]) + first[at + 1 :] for at in range(len(first))]
    for wrong in (message, b"", *changed):
        with pytest.raises(WireError):
            bob.open_datagram(wrong, ANN)
    assert [bob.open_datagram(each, ANN) for each in (second, first)] == [b"2", b"1"]
    assert bob.open(message, ANN) == b"multicast"
    for attempt in (bob.open_datagram, bob.open, other.open_datagram):
        with pytest.raises(WireError):
            attempt(first, ANN)
    bob.retain([BOB])
    bob.admit(ann.prove(b"", TOMORROW), ANN, TOMORROW)
    with pytest.raises(WireError, match="replayed"):
        bob.open_datagram(first, ANN)
