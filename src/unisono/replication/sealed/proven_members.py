"""The view of a process group, restricted to members that have the group key.

Whenever a process joins, a new authentication *phase* begins. Each member sends a nonce, then
proves that it has the key with a message that covers the *challenge*, a hash of all nonces. Its own
nonce assures each member that no proof was replayed by a process that reuses a dead member's PID.

New members enter the view once all have authenticated. A member that sends no nonce in time is no
longer waited for, and any authenticated member can close the phase without those that sent a nonce
but no proof. Late members are added afterwards. Members that are already authenticated continue in
the meantime, but a partition without quorum waits for the new view.

Only totally ordered events affect the result, so all members compute the same views. This module
does no cryptography: the caller verifies a proof before it calls `on_proof` or `on_close`.
"""

from collections import Counter
from collections.abc import Iterable
from hashlib import sha256
from struct import Struct
from typing import Final, NamedTuple

from unisono.replication.limits import SEALED_NONCES_MAX
from unisono.replication.sealed.group_seal import Process

_MEMBER: Final = Struct("<II")


PHASE_BYTES: Final = 8


def phase_id(members: Iterable[Process]) -> bytes:
    """Return the ID of the phase that these members start, used to detect stale nonces."""
    return sha256(b"".join(_MEMBER.pack(*member) for member in sorted(members))).digest()[
        :PHASE_BYTES
    ]


class ProvenView(NamedTuple):
    """The authenticated members of the group and whether they have quorum, if that is known."""

    members: frozenset[Process]
    quorate: bool | None


class ProvenMembers:
    """The authentication state of a group, valid until the ring daemon is lost.

    The methods that handle events return the new view, or None if it has not changed.
    """

    def __init__(self) -> None:
        self._members: frozenset[Process] = frozenset()
        self._quorate: bool | None = False
        self._reported = ProvenView(frozenset(), False)
        self._phase = b""
        self.challenge = b""
        """The value that a proof must cover. Each nonce changes it."""
        self._nonces: Counter[Process] = Counter()
        """The number of nonces that each member has sent in this phase."""
        self._authenticated: set[Process] = set()
        """The members that have sent a proof for the current challenge."""
        self._has_proof = False
        """Whether a proof has arrived in this phase, which ends the wait for nonces."""
        self._is_closed = True
        """Whether the phase has ended."""

    @property
    def is_complete(self) -> bool:
        """Whether the phase has ended, so that the authenticated members are known."""
        return self._is_closed

    @property
    def is_challenged(self) -> bool:
        """Whether members should now send their proofs."""
        return self._has_proof or self._nonces.keys() == self._members

    @property
    def all_members(self) -> frozenset[Process]:
        """All members of the group, authenticated or not."""
        return self._members

    @property
    def reported_members(self) -> frozenset[Process]:
        """The members of the last reported view. Only their messages reach the replica."""
        return self._reported.members

    @property
    def unauthenticated(self) -> frozenset[Process]:
        """The members that have not authenticated."""
        return self._members - self._authenticated

    def view(self, members: Iterable[Process], *, quorate: bool | None) -> ProvenView | None:
        """Handle a change of the group's membership."""
        previous, self._members = self._members, frozenset(members)
        self._quorate = quorate
        if self._members - previous:
            self._begin_phase()
        for member in previous - self._members:
            self._authenticated.discard(member)
            del self._nonces[member]
        if self._is_closed or self._all_authenticated():
            return self._finish_phase()
        remaining = self._reported.members & self._members
        return self._report(remaining, quorate=self._reported.quorate is not False and quorate)

    def _begin_phase(self) -> None:
        self.challenge = self._phase = phase_id(self._members)
        self._nonces.clear()
        self._authenticated.clear()
        self._has_proof = self._is_closed = False

    def nonce(self, member: Process, phase: bytes, value: bytes) -> bool:
        """Add a member's nonce to the challenge. Return False if it is stale or over the limit."""
        is_stale = member not in self._members or phase != self._phase
        if is_stale or self._nonces[member] >= SEALED_NONCES_MAX:
            return False
        self._nonces[member] += 1
        self.challenge = sha256(self.challenge + _MEMBER.pack(*member) + value).digest()
        self._authenticated.clear()
        self._is_closed = False
        return True

    def on_proof(self, member: Process) -> ProvenView | None:
        """Record a member's valid proof."""
        self._authenticated.add(member)
        self._has_proof = True
        return self._finish_phase() if self._is_closed or self._all_authenticated() else None

    def on_close(self) -> ProvenView | None:
        """End the phase because an authenticated member has timed out."""
        return None if self._is_closed else self._finish_phase()

    def _all_authenticated(self) -> bool:
        return self._has_proof and self._authenticated == self._nonces.keys()

    def _finish_phase(self) -> ProvenView | None:
        self._is_closed = True
        return self._report(frozenset(self._authenticated), quorate=self._quorate)

    def _report(self, members: frozenset[Process], *, quorate: bool | None) -> ProvenView | None:
        view = ProvenView(members, quorate)
        if view == self._reported:
            return None
        self._reported = view
        return view
