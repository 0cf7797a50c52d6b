"""One daemon's side of the group authentication protocol, without I/O.

The caller passes in the group's events in delivery order, sends whatever `take` returns, and calls
`on_timeout` periodically until authentication is complete. Proofs cover this member's own nonce,
which is renewed whenever a process joins. The replica receives messages only from members of its
view, which `proven_members` computes.
"""

from collections.abc import Callable, Collection, Sequence
from struct import Struct, error
from typing import Final

from unisono._base.errors import WireError
from unisono._base.levels import UNVERSIONED, Levels, clean_release
from unisono._base.version import VERSION
from unisono.ais._daemon.group_seal import PROOF, SALT_BYTES, GroupSeal
from unisono.ais._daemon.proven_members import (
    PHASE_BYTES,
    ProvenMembers,
    ProvenView,
    phase_id,
)
from unisono.ais._wire.versions import (
    GROUP_PROTOCOL,
    LEVELS,
    UNVERSIONED_GROUP_PROTOCOL,
    PeerVersion,
)
from unisono.replicated._log import ProcessId

PURPOSE: Final = b"unisono-aisd group protocol %d" % GROUP_PROTOCOL
NONCE: Final = b"n"
"""The type byte of an unencrypted message that carries a phase ID, a nonce and versions.

The versions are the group protocol, the range of format levels and the release, which ends at a
zero byte or with the message.

Every version of the protocol must begin this way, so that daemons can name a mismatch.
"""
NONCE_BYTES: Final = 16
PRESENT: Final = b"h"
"""The type byte of a proof that authenticates its sender and carries its boot time."""
CLOSED: Final = b"c"
"""The type byte of a proof that ends the phase, excluding unauthenticated members."""
_BOOTED: Final = Struct("<q")
_VERSIONS: Final = Struct("<III")
_PROOF: Final = bytes([PROOF])


class SealedMembers:
    """The authentication protocol for one group, valid until the ring daemon is lost."""

    def __init__(
        self,
        secrets: Sequence[bytes],
        me: ProcessId,
        booted: int,
        record_boot_time: Callable[[int, int], None],
        random_bytes: Callable[[int], bytes],
        levels: Levels = LEVELS,
        release: str = VERSION,
    ) -> None:
        """Initialise the protocol.

        Args:
            secrets: The group keys. The first is used for sending.
            me: This process's identity in the group.
            booted: This host's boot time, in nanoseconds since the epoch.
            record_boot_time: Called with the ID and boot time of each authenticated node.
            random_bytes: A function that returns the given number of random bytes.
            levels: The format levels that this daemon supports.
            release: This daemon's release.
        """
        self._seal = GroupSeal(secrets, PURPOSE, me, random_bytes(SALT_BYTES))
        self._me = me
        self._booted = booted
        self._record_boot_time = record_boot_time
        self._random_bytes = random_bytes
        self._version = PeerVersion(GROUP_PROTOCOL, levels, release)
        self.mismatches: dict[ProcessId, str] = {}
        """A description of each member whose versions are incompatible with ours."""
        self.releases: dict[ProcessId, str] = {}
        """The release that each member has stated. It is not authenticated."""
        self._group = ProvenMembers()
        self._phase = self._nonce = b""
        self._is_nonce_sent = True
        self._is_nonce_delivered = False
        self._covered: bytes | None = None
        """The challenge covered by the last proof that this member sent."""
        self._waits_for_nonces = True
        """Whether to wait for all members' nonces before sending a proof."""
        self._must_close = False

    @property
    def is_complete(self) -> bool:
        """Whether the phase has ended and this member is authenticated."""
        return self._group.is_complete and self._me not in self._group.unauthenticated

    @property
    def all_members(self) -> frozenset[ProcessId]:
        """All members of the group, authenticated or not."""
        return self._group.all_members

    @property
    def unauthenticated(self) -> frozenset[ProcessId]:
        """The members that have not authenticated."""
        return self._group.unauthenticated

    # -- Input -------------------------------------------------------------------------------------

    def prepare_view(self, members: Collection[ProcessId]) -> None:
        """Prepare a new nonce if the upcoming view has new members. Call this before `view`."""
        if not self._group.all_members.issuperset(members):
            self._phase, self._nonce = phase_id(members), self._random_bytes(NONCE_BYTES)
            self._is_nonce_sent = self._is_nonce_delivered = self._must_close = False
            self._covered = None
            self._waits_for_nonces = True

    def view(self, members: Collection[ProcessId], *, quorate: bool) -> ProvenView | None:
        """Handle a membership change, and return the replica's new view if it has changed."""
        self._seal.retain(members)
        self.mismatches = {key: text for key, text in self.mismatches.items() if key in members}
        self.releases = {key: text for key, text in self.releases.items() if key in members}
        return self._group.view(members, quorate=quorate)

    def receive(self, payload: bytes, sender: ProcessId) -> bytes | ProvenView | None:
        """Process a message and return a payload for the replica, a new view, or None.

        Raises:
            WireError: If the message is malformed or fails authentication.
        """
        kind = payload[:1]
        if kind == NONCE:
            phase, nonce = payload[1 : 1 + PHASE_BYTES], payload[1 + PHASE_BYTES :][:NONCE_BYTES]
            self._check_version(payload[1 + PHASE_BYTES + NONCE_BYTES :], sender, nonce)
            if self._group.nonce(sender, phase, nonce) and sender == self._me:
                self._is_nonce_delivered |= nonce == self._nonce
            return None
        if kind == _PROOF:
            return self._on_proof(self._seal.admit(payload, sender, self._group.challenge), sender)
        data = self._seal.open(payload, sender)
        return data if sender in self._group.reported_members else None

    def _check_version(self, data: bytes, sender: ProcessId, nonce: bytes) -> None:
        if len(data) >= _VERSIONS.size:
            protocol, *levels = _VERSIONS.unpack_from(data)
            release = data[_VERSIONS.size :].partition(b"\0")[0].decode("latin-1")
            peer = PeerVersion(protocol, Levels(*levels), clean_release(release))
        elif not data and len(nonce) == NONCE_BYTES:
            peer = PeerVersion(UNVERSIONED_GROUP_PROTOCOL, UNVERSIONED, "")
        else:
            return
        if sender in self._group.all_members:
            self.releases[sender] = peer.release
            if mismatch := self._version.find_mismatch(peer, sender[0]):
                self.mismatches[sender] = mismatch

    def _on_proof(self, proof: bytes, sender: ProcessId) -> ProvenView | None:
        if proof[:1] == CLOSED:
            return self._group.on_close()
        try:
            self._record_boot_time(sender[0], *_BOOTED.unpack(proof[1:]))
        except error:
            raise WireError(f"invalid proof of {len(proof)} bytes: expected {1 + _BOOTED.size}")
        return self._group.on_proof(sender)

    # -- Output ------------------------------------------------------------------------------------

    def seal(self, data: bytes) -> bytes:
        """Encrypt a message from the replica."""
        return self._seal.seal(data)

    def take(self) -> bytes | None:
        """Return the next control message to send, or None."""
        if not self._is_nonce_sent:
            self._is_nonce_sent = True
            versions = _VERSIONS.pack(GROUP_PROTOCOL, *self._version.levels)
            return NONCE + self._phase + self._nonce + versions + self._version.release.encode()
        challenge = self._group.challenge
        is_ready = self._group.is_challenged or not self._waits_for_nonces
        if self._is_nonce_delivered and is_ready and self._covered != challenge:
            self._covered = challenge
            return self._seal.prove(PRESENT + _BOOTED.pack(self._booted), challenge)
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
