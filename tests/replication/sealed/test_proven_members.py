"""Tests for the computation of authenticated group views."""

from random import Random
from typing import Any

from tests.support.cases import fuzzed, in_one_test
from unisono.replication.limits import SEALED_NONCES_MAX
from unisono.replication.sealed.members import ProvenMembers, ProvenView, phase_id

Member = tuple[int, int]
A, B, C, X = (1, 1), (2, 1), (3, 1), (4, 666)


def view(*members: Member, quorate: bool = True) -> ProvenView:
    return ProvenView(frozenset(members), quorate)


def send_nonce(group: ProvenMembers, member: Member, value: bytes, *members: Member) -> bool:
    """Deliver a nonce for the phase that `members` started."""
    return group.nonce(member, phase_id(members or group.all_members), value)


def prove(group: ProvenMembers, *members: Member) -> ProvenView | None:
    """Deliver a nonce and a proof from each member, and return the last result."""
    for member in members:
        send_nonce(group, member, b"nonce")
    return [group.on_proof(member) for member in members][-1]


def test_view_is_reported_once_all_members_authenticate() -> None:
    group = ProvenMembers()
    assert group.view([A, B], quorate=True) is None
    send_nonce(group, A, b"a")
    assert not group.is_challenged
    send_nonce(group, B, b"b")
    assert group.is_challenged
    assert group.on_proof(A) is None
    assert group.on_proof(B) == view(A, B)
    assert group.view([A], quorate=False) == view(A, quorate=False)
    assert group.view([A], quorate=True) == view(A)


def test_silent_non_member_is_excluded() -> None:
    group = ProvenMembers()
    group.view([A, B], quorate=True)
    assert prove(group, A, B) == view(A, B)
    assert group.view([A, B, X], quorate=True) is None
    assert prove(group, A, B) is None
    assert group.unauthenticated == {X}
    assert group.view([A, B, C, X], quorate=True) is None
    assert prove(group, A, B, C) == view(A, B, C)
    assert group.view([A, B, C], quorate=True) is None


def test_non_member_cannot_stall_phase_with_nonces() -> None:
    group = ProvenMembers()
    group.view([A, X], quorate=True)
    send_nonce(group, X, b"x")
    assert prove(group, A) is None
    assert group.on_close() == view(A)
    challenges = set()
    for number in range(2 * SEALED_NONCES_MAX):
        send_nonce(group, X, b"%d" % number)
        group.on_proof(A)
        assert group.on_close() is None
        challenges.add(group.challenge)
    assert len(challenges) == SEALED_NONCES_MAX - 1


def test_late_member_is_added() -> None:
    group = ProvenMembers()
    group.view([A, B], quorate=True)
    assert prove(group, A) == view(A)
    send_nonce(group, B, b"late")
    assert group.is_challenged
    assert group.on_proof(A) is None
    assert group.on_proof(B) == view(A, B)


def test_nonce_from_earlier_phase_is_ignored() -> None:
    group = ProvenMembers()
    group.view([A, B], quorate=True)
    group.view([A, B, C], quorate=True)
    assert [
        send_nonce(group, A, b"a", A, B),
        send_nonce(group, A, b"a"),
        send_nonce(group, X, b"x"),
    ] == [
        False,
        True,
        False,
    ]


def test_each_nonce_changes_the_challenge() -> None:
    challenges = set()
    for nonces in ((b"a", b"b"), (b"a", b"c"), (b"c", b"b"), (b"b", b"a")):
        group = ProvenMembers()
        group.view([A, B], quorate=True)
        for member, nonce in zip((A, B), nonces, strict=True):
            send_nonce(group, member, nonce)
        challenges.add(group.challenge)
    assert len(challenges) == 4


def test_minority_waits_for_merged_view() -> None:
    group = ProvenMembers()
    group.view([A], quorate=False)
    assert prove(group, A) == view(A, quorate=False)
    assert group.view([A, B, C], quorate=True) is None
    assert prove(group, A, B, C) == view(A, B, C)


@in_one_test("seed", fuzzed(range(20)))
def test_all_members_compute_equal_views(seed: int) -> None:
    """Each member sees the same events, starting at its own first view."""
    random = Random(seed)
    participants = [A, B, C, X]
    present: set[Member] = set()
    groups: dict[Member, ProvenMembers] = {}
    phase = b""
    for number in range(300):
        views: dict[Member, Any] = {}
        member = random.choice(participants)
        action = random.choice(("move", "nonce", "nonce", "proved", "proved", "proved", "closed"))
        if action == "move":
            present ^= {member}
            if member in present:
                groups[member] = ProvenMembers()
            else:
                groups.pop(member)
            views = {item: groups[item].view(present, quorate=True) for item in present}
            phase = phase_id(present) if member in present else phase
        elif action == "nonce":
            for item in present:
                groups[item].nonce(member, phase, b"%d" % number)
        elif action == "proved" and member in present - {X} and groups[member].is_challenged:
            views = {item: groups[item].on_proof(member) for item in present}
        elif action == "closed":
            views = {item: groups[item].on_close() for item in present}
        reported = {groups[item]._reported for item in present if groups[item].is_complete}
        assert len(reported) <= 1
        assert len({groups[item].challenge for item in present}) <= 1
        assert not any(found and X in found.members for found in views.values())
