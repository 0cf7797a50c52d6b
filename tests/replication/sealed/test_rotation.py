"""Tests that a rotation loses no message, and shuts out whoever knows only the old key."""

from contextlib import suppress
from random import Random

import pytest

from unisono._base.errors import WireError
from unisono.replication.sealed.members import GroupSeal, Process, SealedMembers

A, B, SPY = (1, 1), (2, 2), (3, 3)
Members = dict[Process, SealedMembers]


def settle(members: Members) -> None:
    while sent := [(message, me) for me, each in members.items() if (message := each.take())]:
        for message, sender in sent:
            for each in members.values():
                with suppress(WireError):
                    each.receive(message, sender)


def announce(members: Members) -> None:
    for each in members.values():
        each.prepare_view(members)
        each.view(members, quorate=True)
    settle(members)


def start(*processes: Process) -> Members:
    members = {me: SealedMembers([b"old"], b"", me, Random(me[0]).randbytes) for me in processes}
    announce(members)
    return members


def test_old_key_stops_decrypting_once_no_member_needs_it() -> None:
    members = start(A, B, SPY)
    for me in (A, B):
        members[me].rotate([b"new"])
        settle(members)
        message = members[A].seal(b"data")
        assert [each.receive(message, A) for each in members.values()] == [b"data"] * 3
    spy = members.pop(SPY)
    announce(members)
    for me in (A, B):
        message = members[me].seal(b"data")
        assert [each.receive(message, me) for each in members.values()] == [b"data"] * 2
        with pytest.raises(WireError, match="wrong key"):
            spy.receive(message, me)


def test_messages_may_be_overtaken_by_a_renewal() -> None:
    members = start(A, B)
    for key in (b"second", b"third"):
        message, datagram = members[A].seal(b"data"), members[A].seal_datagram(b"data", B)
        for each in members.values():
            each.rotate([key])
            settle(members)
        assert datagram is not None
        assert members[B].receive(message, A) == members[B].open_datagram(datagram, A) == b"data"
    members[SPY] = SealedMembers([b"third"], b"", SPY, Random(0).randbytes)
    announce(members)
    assert members[SPY].receive(members[A].seal(b"data"), A) == b"data"


def test_old_key_cannot_forge_later_messages() -> None:
    members = start(A, B)
    for each in members.values():
        each.rotate([b"new"])
    settle(members)
    forger = GroupSeal([b"old"], b"", A, members[A].seal(b"")[1:17])
    *_, forged = map(forger.seal, [b"data"] * 100)
    with pytest.raises(WireError, match="wrong key"):
        members[B].receive(forged, A)
