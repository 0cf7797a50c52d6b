"""One daemon's side of the group authentication protocol, without I/O.

The caller passes in the group's events in delivery order, sends whatever `take` returns, and calls
`on_timeout` periodically until authentication is complete. Proofs cover this member's own nonce,
which is renewed whenever a process joins. The replica receives messages only from members of its
view, which `proven_members` computes.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Final

from unisono.replication.limits import SEALED_HELLO_BYTES_MAX
from unisono.replication.sealed.group_seal import (
    PROOF,
    REKEYED_PROOF,
    SALT_BYTES,
    GroupSeal,
    Process,
)
from unisono.replication.sealed.proven_members import (
    PHASE_BYTES,
    ProvenMembers,
    ProvenView,
    phase_id,
)

NONCE: Final = b"n"
"""The type byte of an unencrypted message that carries a phase ID, a nonce and a hello.

Every version of the protocol must begin this way, so that daemons can name a mismatch.
"""
NONCE_BYTES: Final = 16
PRESENT: Final = b"h"
"""The type byte of a proof that authenticates its sender and carries its claim."""
CLOSED: Final = b"c"
"""The type byte of a proof that ends the phase, excluding unauthenticated members."""
_PROOFS: Final = bytes([PROOF]), bytes([REKEYED_PROOF])


class SealedMembers:
    """The authentication protocol for one group, valid until the ring daemon is lost."""

    def __init__(
        self,
        secrets: Sequence[bytes],
        purpose: bytes,
        me: Process,
        random_bytes: Callable[[int], bytes],
        *,
        hello: bytes = b"",
        claim: bytes = b"",
        on_claim: Callable[[Process, bytes], None] = lambda sender, claim: None,
    ) -> None:
        """Initialise the protocol.

        Args:
            secrets: The group keys. The first is used for sending.
            purpose: A name that no other service uses, which separates the derived keys.
            me: This process's identity in the group.
            random_bytes: A function that returns the given number of random bytes.
            hello: What this member states in the clear, for peers that cannot authenticate it.
            claim: What this member states in its proofs.
            on_claim: Called with each authenticated claim. It may raise WireError.
        """
        self._seal = GroupSeal(secrets, purpose, me, random_bytes(SALT_BYTES))
        self.seal_datagram = self._seal.seal_datagram
        self.open_datagram = self._seal.open_datagram
        self._me = me
        self._random_bytes = random_bytes
        self._hello = hello
        self._claim = claim
        self._on_claim = on_claim
        self.hellos: dict[Process, bytes] = {}
        """Each member's hello. It is not authenticated, so use it for diagnostics only."""
        self._group = ProvenMembers()
        self._phase = self._nonce = b""
        self._is_nonce_sent = True
        self._is_nonce_delivered = False
        self._covered: bytes | None = None
        """The challenge covered by the last proof that this member sent."""
        self._waits_for_nonces = True
        """Whether to wait for all members' nonces before sending a proof."""
        self._must_close = False
        self._renews = False

    @property
    def is_complete(self) -> bool:
        """Whether the phase has ended and this member is authenticated."""
        return self._group.is_complete and self._me not in self._group.unauthenticated

    @property
    def all_members(self) -> frozenset[Process]:
        """All members of the group, authenticated or not."""
        return self._group.all_members

    @property
    def unauthenticated(self) -> frozenset[Process]:
        """The members that have not authenticated."""
        return self._group.unauthenticated

    # -- Input -------------------------------------------------------------------------------------

    def rekey(self, secrets: Sequence[bytes]) -> None:
        """Use other group keys for future proofs. Members that have authenticated stay valid."""
        self._seal.rekey(secrets)

    def rotate(self, secrets: Sequence[bytes]) -> None:
        """Like `rekey`, but also encrypt with the first key as soon as all members use it."""
        self.rekey(secrets)
        self._renews, self._covered = True, None
        if self.unauthenticated:  # a member may have been excluded for want of its key
            self._is_nonce_sent = False

    def prepare_view(self, members: Collection[Process]) -> None:
        """Prepare a new nonce if the upcoming view has new members. Call this before `view`."""
        if not self._group.all_members.issuperset(members):
            self._phase, self._nonce = phase_id(members), self._random_bytes(NONCE_BYTES)
            self._is_nonce_sent = self._is_nonce_delivered = self._must_close = False
            self._covered = None
            self._waits_for_nonces = True

    def view(self, members: Collection[Process], *, quorate: bool | None) -> ProvenView | None:
        """Handle a membership change, and return the replica's new view if it has changed."""
        self._seal.retain(members)
        self.hellos = {key: hello for key, hello in self.hellos.items() if key in members}
        return self._group.view(members, quorate=quorate)

    def receive(self, payload: bytes, sender: Process) -> bytes | ProvenView | None:
        """Process a message and return a payload for the replica, a new view, or None.

        Raises:
            WireError: If the message is malformed or fails authentication.
        """
        kind = payload[:1]
        if kind == NONCE:
            phase, nonce = payload[1 : 1 + PHASE_BYTES], payload[1 + PHASE_BYTES :][:NONCE_BYTES]
            if sender in self._group.all_members:
                hello = payload[1 + PHASE_BYTES + NONCE_BYTES :]
                self.hellos[sender] = hello[:SEALED_HELLO_BYTES_MAX]
            if self._group.nonce(sender, phase, nonce) and sender == self._me:
                self._is_nonce_delivered |= nonce == self._nonce
            return None
        if kind in _PROOFS:
            return self._on_proof(self._seal.admit(payload, sender, self._group.challenge), sender)
        data = self._seal.open(payload, sender)
        return data if sender in self._group.reported_members else None

    def _on_proof(self, proof: bytes, sender: Process) -> ProvenView | None:
        if proof[:1] == CLOSED:
            return self._group.on_close()
        self._on_claim(sender, proof[1:])
        return self._group.on_proof(sender)

    # -- Output ------------------------------------------------------------------------------------

    def seal(self, data: bytes) -> bytes:
        """Encrypt a message from the replica."""
        return self._seal.seal(data)

    def take(self) -> bytes | None:
        """Return the next control message to send, or None."""
        if not self._is_nonce_sent:
            self._is_nonce_sent = True
            return NONCE + self._phase + self._nonce + self._hello
        if self._renews and self.is_complete and self._seal.renew():
            self._covered = None  # even in an idle group, peers follow before the keys change again
        challenge = self._group.challenge
        is_ready = self._group.is_challenged or not self._waits_for_nonces
        if self._is_nonce_delivered and is_ready and self._covered != challenge:
            self._covered = challenge
            return self._seal.prove(PRESENT + self._claim, challenge)
        if self._must_close:
            self._must_close = False
            return self._seal.prove(CLOSED, challenge)
        return None

    def on_timeout(self) -> None:
        """Stop waiting for other members, and resend the last step in case it was lost."""
        self._waits_for_nonces = False
        if not self._is_nonce_delivered:
            self._is_nonce_sent = False
        elif self._me in self._group.unauthenticated:
            self._covered = None
        else:
            self._must_close = not self._group.is_complete
