"""Proven members: a process group as if only those were in it who have the group's key.

CPG lets everybody into a group who may connect to the ring's daemon, and a replica would wait for
such a stranger for ever. So a new *phase* begins whenever somebody joins: each member gives a
nonce, and then proves that it has the key with a message that covers the nonces of all, the
*challenge*. By its own nonce each knows that no proof is an old one, sent again by a process that
has the number of a dead member.

Newcomers count from the moment when all have proved themselves. Who gives no nonce in time is
waited for no more, and any proven member can end the phase without those who gave one and prove
nothing. Whoever is late is added then.

Interface:   the group's events in, the members of a view out, or None if nothing has changed.
Invariants:  only the ordered events decide, so that all members have equal views at one place of
             the order. Those who were proven go on meanwhile; who was without quorum waits for the
             new view.
Must not:    open or check a message: `proved` and `closed` are called for those that are genuine
             and cover the challenge.
"""

from collections import Counter
from collections.abc import Iterable
from hashlib import sha256
from struct import Struct
from typing import Final, NamedTuple

from unisono.ais._limits import AIS_NONCES_MAX
from unisono.replicated._core.state import Member

_MEMBER: Final = Struct("<II")


PHASE_BYTES: Final = 8


def name_phase(members: Iterable[Member]) -> bytes:
    """Of the phase that begins with these members: nonces of an earlier one may come late."""
    return sha256(b"".join(_MEMBER.pack(*each) for each in sorted(members))).digest()[:PHASE_BYTES]


class ProvenView(NamedTuple):
    """Who belongs to the group from here on."""

    members: frozenset[Member]
    quorate: bool


class ProvenMembers:
    """Of one group, until the connection to it is lost."""

    def __init__(self) -> None:
        self._members: frozenset[Member] = frozenset()
        self._quorate = False
        self._told = ProvenView(frozenset(), False)
        self._phase = b""
        self.challenge = b""
        """What a proof has to cover; each nonce changes it."""
        self._nonces: Counter[Member] = Counter()
        """How many each has given in this phase."""
        self._proved: set[Member] = set()
        """Who has covered the challenge."""
        self._is_proving = False
        """Whether somebody has, in this phase: nobody waits for more nonces."""
        self._is_closed = True
        """Whether nobody waits for the others any more."""

    @property
    def is_complete(self) -> bool:
        """Whether it is known who belongs there."""
        return self._is_closed

    @property
    def is_challenged(self) -> bool:
        """Whether it is time for proofs."""
        return self._is_proving or self._nonces.keys() == self._members

    @property
    def everybody(self) -> frozenset[Member]:
        """All that are in the group."""
        return self._members

    @property
    def counting(self) -> frozenset[Member]:
        """Those of the last view that was told: what others say is not for the replica."""
        return self._told.members

    @property
    def strangers(self) -> frozenset[Member]:
        """Members that have not proved that they belong there."""
        return self._members - self._proved

    def view(self, members: Iterable[Member], *, quorate: bool) -> ProvenView | None:
        """The group has these members from here on."""
        former, self._members = self._members, frozenset(members)
        self._quorate = quorate
        if self._members - former:
            self._begin_phase()
        for member in former - self._members:
            self._proved.discard(member)
            del self._nonces[member]
        if self._is_closed or self._have_all_proved():
            return self._conclude()
        left = self._told.members & self._members
        return self._tell(left, quorate=quorate and self._told.quorate)

    def _begin_phase(self) -> None:
        self.challenge = self._phase = name_phase(self._members)
        self._nonces.clear()
        self._proved.clear()
        self._is_proving = self._is_closed = False

    def nonce(self, member: Member, phase: bytes, value: bytes) -> bool:
        """A member wants it to be covered by all proofs from here on; whether it will be."""
        is_late = member not in self._members or phase != self._phase
        if is_late or self._nonces[member] >= AIS_NONCES_MAX:
            return False
        self._nonces[member] += 1
        self.challenge = sha256(self.challenge + _MEMBER.pack(*member) + value).digest()
        self._proved.clear()
        self._is_closed = False
        return True

    def proved(self, member: Member) -> ProvenView | None:
        """A member has covered the challenge."""
        self._proved.add(member)
        self._is_proving = True
        return self._conclude() if self._is_closed or self._have_all_proved() else None

    def closed(self) -> ProvenView | None:
        """Somebody who has proved himself has waited long enough."""
        return None if self._is_closed else self._conclude()

    def _have_all_proved(self) -> bool:
        return self._is_proving and self._proved == self._nonces.keys()

    def _conclude(self) -> ProvenView | None:
        self._is_closed = True
        return self._tell(frozenset(self._proved), quorate=self._quorate)

    def _tell(self, members: frozenset[Member], *, quorate: bool) -> ProvenView | None:
        view = ProvenView(members, quorate)
        if view == self._told:
            return None
        self._told = view
        return view
