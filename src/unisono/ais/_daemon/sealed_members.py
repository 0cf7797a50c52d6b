"""Sealed members: how a daemon proves that it belongs to the group, and whom it believes.

Interface:   `meet`, `view`, `receive` take what the group delivers, in its order; `take` has what
             to send next, `seal` the replica's messages; `hurry` after a while, until all is clear.
Invariants:  a proof covers this member's own nonce, which is new whenever somebody joins; the
             replica hears nobody who is not in its view.
See also:    `unisono.ais._daemon.proven_members` for who is in a view, and when.
"""

from collections.abc import Callable, Collection, Sequence
from struct import Struct, error
from typing import Final

from unisono._base.errors import WireError
from unisono.ais._daemon.group_seal import PROOF, SALT_BYTES, GroupSeal
from unisono.ais._daemon.proven_members import (
    PHASE_BYTES,
    ProvenMembers,
    ProvenView,
    name_phase,
)
from unisono.replicated._core.state import Member

PURPOSE: Final = b"unisono-aisd group 2"
NONCE: Final = b"n"
"""Begins a message that has the name of a phase and a nonce, and no seal."""
NONCE_BYTES: Final = 16
HERE: Final = b"h"
"""In a proof: the sender belongs here; then when its node was booted."""
CLOSED: Final = b"c"
"""In a proof: whoever has not proved himself by now is left out."""
_BOOTED: Final = Struct("<q")
_PROOF: Final = bytes([PROOF])


class SealedMembers:
    """Of one group, until the connection to it is lost."""

    def __init__(
        self,
        secrets: Sequence[bytes],
        me: Member,
        booted: int,
        learn: Callable[[int, int], None],
        draw: Callable[[int], bytes],
    ) -> None:
        """`secrets`: keys of the group, the own one first; `booted`: when this node was.

        `learn` hears that of others; `draw` gives random bytes.
        """
        self._seal = GroupSeal(secrets, PURPOSE, me, draw(SALT_BYTES))
        self._me = me
        self._booted = booted
        self._learn = learn
        self._draw = draw
        self._group = ProvenMembers()
        self._phase = self._nonce = b""
        self._is_nonce_sent = True
        self._is_nonce_heard = False
        self._covered: bytes | None = None
        """By the last proof that was sent."""
        self._is_patient = True
        """Whether to wait for the nonces of all."""
        self._must_close = False

    @property
    def is_complete(self) -> bool:
        """Whether it is known who belongs to the group, and this member does."""
        return self._group.is_complete and self._me not in self._group.strangers

    @property
    def everybody(self) -> frozenset[Member]:
        """All that are in the group."""
        return self._group.everybody

    @property
    def strangers(self) -> frozenset[Member]:
        """Members that have not proved that they belong there."""
        return self._group.strangers

    # -- what the group delivers -------------------------------------------------------------------

    def meet(self, members: Collection[Member]) -> None:
        """Members of the next `view`: if there are newcomers, they want a nonce at once."""
        if not self._group.everybody.issuperset(members):
            self._phase, self._nonce = name_phase(members), self._draw(NONCE_BYTES)
            self._is_nonce_sent = self._is_nonce_heard = self._must_close = False
            self._covered = None
            self._is_patient = True

    def view(self, members: Collection[Member], *, quorate: bool) -> ProvenView | None:
        """The group has these members from here on; whom the replica sees, if that has changed."""
        self._seal.retain(members)
        return self._group.view(members, quorate=quorate)

    def receive(self, payload: bytes, sender: Member) -> bytes | ProvenView | None:
        """The next message: the replica's, or who is in the view from here on. WireError."""
        kind = payload[:1]
        if kind == NONCE:
            phase, nonce = payload[1 : 1 + PHASE_BYTES], payload[1 + PHASE_BYTES :][:NONCE_BYTES]
            if self._group.nonce(sender, phase, nonce) and sender == self._me:
                self._is_nonce_heard |= nonce == self._nonce
            return None
        if kind == _PROOF:
            return self._hear(self._seal.admit(payload, sender, self._group.challenge), sender)
        data = self._seal.open(payload, sender)
        return data if sender in self._group.counting else None

    def _hear(self, proof: bytes, sender: Member) -> ProvenView | None:
        if proof[:1] == CLOSED:
            return self._group.closed()
        try:
            self._learn(sender[0], *_BOOTED.unpack(proof[1:]))
        except error:
            raise WireError(f"{len(proof)} bytes are no proof")
        return self._group.proved(sender)

    # -- what is to be sent ------------------------------------------------------------------------

    def seal(self, data: bytes) -> bytes:
        """A message of the replica."""
        return self._seal.seal(data)

    def take(self) -> bytes | None:
        """The next message that this member has to send for itself; None without one."""
        if not self._is_nonce_sent:
            self._is_nonce_sent = True
            return NONCE + self._phase + self._nonce
        challenge = self._group.challenge
        is_time = self._group.is_challenged or not self._is_patient
        if self._is_nonce_heard and is_time and self._covered != challenge:
            self._covered = challenge
            return self._seal.prove(HERE + _BOOTED.pack(self._booted), challenge)
        if self._must_close:
            self._must_close = False
            return self._seal.prove(CLOSED, challenge)
        return None

    def hurry(self) -> None:
        """The others have had long enough for their next step; what this one said may be lost."""
        self._is_patient = False
        if not self._is_nonce_heard:
            self._is_nonce_sent = False
        elif self._me in self._group.strangers:
            self._covered = None
        else:
            self._must_close = not self._group.is_complete
