"""One daemon's side of the group authentication protocol, without I/O.

`SealedMembers` runs the protocol. It uses `ProvenMembers`, which computes the view of the members
that have shown the key, and `GroupSeal`, which does the cryptography. The replica receives messages
only from members of that view.

The caller passes in the group's events in delivery order, sends whatever `take` returns, and calls
`on_timeout` periodically until authentication is complete. Proofs cover this member's own nonce,
which is renewed whenever a process joins.

A member whose nonce is late follows the others' phase, in order to agree with them afterwards.
That phase could be a replay, so the member accepts no claim, view or message from it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from hashlib import sha256
from struct import Struct
from typing import Final, NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

from unisono._base.crypto import ReplayWindow, hmac_sha256
from unisono._base.errors import WireError
from unisono.replication.limits import SEALED_HELLO_BYTES_MAX, SEALED_NONCES_MAX

Process = tuple[int, int]
"""A node ID and a PID."""
MESSAGE: Final = 1
PROOF: Final = 2
REKEYED_PROOF: Final = 3
DATAGRAM: Final = 4
NONCE: Final = b"n"
"""The type byte of an unencrypted message that carries a phase ID, a nonce and a hello.

Every version of the protocol must begin this way, so that daemons can name a mismatch.
"""
PRESENT: Final = b"h"
"""The type byte of a proof that authenticates its sender and carries its claim."""
CLOSED: Final = b"c"
"""The type byte of a proof that ends the phase, excluding unauthenticated members."""
NONCE_BYTES: Final = 16
PHASE_BYTES: Final = 8
SALT_BYTES: Final = 16
REORDERING_MAX: Final = 1024
"""How many of its sender's later messages may precede a datagram."""
_HEAD: Final = Struct(f"<B{SALT_BYTES}sQ")
_PROCESS: Final = Struct("<II")
_TAG_BYTES: Final = 16
OVERHEAD_BYTES: Final = _HEAD.size + _TAG_BYTES
_KEY_BYTES: Final = 32
_REKEYED: Final = bytes([REKEYED_PROOF])
_PROOFS: Final = bytes([PROOF]), bytes([REKEYED_PROOF])
_WRAPPED_END: Final = 1 + _KEY_BYTES + _TAG_BYTES
_FORGED: Final = "message authentication failed: wrong key or corrupted data"


class ProvenView(NamedTuple):
    """The authenticated members of the group and whether they have quorum, if that is known."""

    members: frozenset[Process]
    quorate: bool | None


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
        self.find_users = self._seal.find_users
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

    def set_hello(self, hello: bytes) -> None:
        """Change the hello, and send it to any members that have not authenticated."""
        if hello != self._hello:
            self._hello = hello
            if self.unauthenticated:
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
        return self._as_seen(self._group.view(members, quorate=quorate))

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
            proof = self._seal.admit(payload, sender, self._group.challenge)
            return self._as_seen(self._on_proof(proof, sender))
        data = self._seal.open(payload, sender)
        reported = self._group.reported_members
        return data if sender in reported and self._me in reported else None

    def _on_proof(self, proof: bytes, sender: Process) -> ProvenView | None:
        if proof[:1] == CLOSED:
            return self._group.on_close()
        if self._is_nonce_delivered:  # otherwise that nonce will make the sender repeat its claim
            self._on_claim(sender, proof[1:])
        return self._group.on_proof(sender)

    def _as_seen(self, view: ProvenView | None) -> ProvenView | None:
        """Return an empty view without quorum in place of one that lacks this member."""
        if view is None or self._me in view.members:
            return view
        return ProvenView(frozenset(), False)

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


class ProvenMembers:
    """The view of a group, restricted to members with the key. It ends when the daemon is lost.

    Whenever a process joins, a new authentication *phase* begins. Each member sends a nonce, then
    proves that it has the key with a message that covers the *challenge*, a hash of all nonces. Its
    own nonce assures each member that no proof was replayed by a process that reuses a dead
    member's PID.

    New members enter the view once all have authenticated. A member that sends no nonce in time is
    no longer waited for, and any authenticated member can close the phase without those that sent a
    nonce but no proof. Late members are added afterwards. Members that are already authenticated
    continue in the meantime, but a partition without quorum waits for the new view.

    Only totally ordered events affect the result, so all members compute the same views. This class
    does no cryptography: the caller verifies a proof before it calls `on_proof` or `on_close`.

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
        self.challenge = sha256(self.challenge + _PROCESS.pack(*member) + value).digest()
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


def phase_id(members: Iterable[Process]) -> bytes:
    """Return the ID of the phase that these members start, used to detect stale nonces."""
    return sha256(b"".join(_PROCESS.pack(*member) for member in sorted(members))).digest()[
        :PHASE_BYTES
    ]


class GroupSeal:
    """One process's authenticated encryption of a group's messages with a shared key.

    A message consists of a type byte, the sender's 16-byte random salt, an eight-byte counter and
    the AES-GCM ciphertext. Each process's key is derived from its salt, node ID and PID, so one
    process cannot replay another's messages as its own. Because PIDs are reused, a sender is
    accepted only after a *proof*: a message that authenticates a fresh challenge.

    A counter is never reused with the same key. Each message is accepted once, in the order sent.

    A *datagram* is a message for one process, whose salt it authenticates. It is accepted once too,
    but in any order, and only if it is newer than the proof that admitted its sender.

    A process keeps its own key when the shared key is rotated, so that no message is lost. Its
    proofs then begin with that key, encrypted under the new shared key, for peers that never had
    the old one. Once every peer has proved itself with the new shared key, `renew` derives the
    process's key from that, which shuts out whoever knows only the old one. Receivers find the
    change by trial.
    """

    def __init__(self, secrets: Sequence[bytes], purpose: bytes, me: Process, salt: bytes) -> None:
        """Derive the keys.

        This process encrypts with the first of `secrets` and accepts any of them. `salt` must be
        random and unique to the process.
        """
        self._purpose = purpose
        self.rekey(secrets)
        self._me = me
        self._salt = salt
        self._counter = 0
        self._own_key = _derive(self._roots[0], me, salt)
        self._own = AESGCM(self._own_key)
        self._senders: dict[Process, _Sender] = {}

    def rekey(self, secrets: Sequence[bytes]) -> None:
        """Replace the keys with which this process proves itself and admits new senders."""
        self._roots = [hmac_sha256(self._purpose, secret) for secret in secrets]
        self._may_renew = True

    def renew(self) -> bool:
        """Move to the first shared key if all senders use it. Return True if that is a change."""
        if not self._may_renew:
            return False
        self._may_renew, root = False, self._roots[0]
        if (key := _derive(root, self._me, self._salt)) == self._own_key:
            return False
        if not all(state.has_proved(root, sender) for sender, state in self._senders.items()):
            return False
        self._own_key, self._own = key, AESGCM(key)
        return True

    def find_users(self, secret: bytes) -> set[Process]:
        """Return the authenticated senders whose latest proof was made with this shared key."""
        root = hmac_sha256(self._purpose, secret)
        return {sender for sender, state in self._senders.items() if state.has_proved(root, sender)}

    # -- Sending -----------------------------------------------------------------------------------

    def seal(self, data: bytes) -> bytes:
        """Encrypt and authenticate a message."""
        return self._seal(MESSAGE, data, b"")

    def seal_datagram(self, data: bytes, target: Process) -> bytes | None:
        """Encrypt and authenticate a datagram, or return None if `target` is unauthenticated."""
        state = self._senders.get(target)
        return None if state is None else self._seal(DATAGRAM, data, state.salt)

    def prove(self, data: bytes, challenge: bytes) -> bytes:
        """Encrypt a message that also authenticates `challenge`, which proves that it is fresh."""
        proof = self._seal(PROOF, data, challenge)
        current = _derive(self._roots[0], self._me, self._salt)
        if current == self._own_key:
            return proof
        head = proof[: _HEAD.size]
        covered = head + challenge + _REKEYED
        return _REKEYED + AESGCM(current).encrypt(head[-12:], self._own_key, covered) + proof

    def _seal(self, kind: int, data: bytes, covered: bytes) -> bytes:
        self._counter += 1
        head = _HEAD.pack(kind, self._salt, self._counter)
        return head + self._own.encrypt(head[-12:], data, head + covered)

    # -- Receiving ---------------------------------------------------------------------------------

    def open(self, message: bytes, sender: Process) -> bytes:
        """Decrypt a message.

        Raises:
            WireError: If the sender is unauthenticated or the message is forged or replayed.
        """
        _, salt, counter = _read_head(message, MESSAGE)
        state = self._senders.get(sender)
        if state is None or state.salt != salt:
            raise WireError(f"message from unauthenticated process {sender[1]} on node {sender[0]}")
        if counter <= state.last:
            raise WireError(f"replayed message: counter {counter}, expected more than {state.last}")
        try:
            data = _decrypt(state.cipher, message, b"")
        except WireError:
            data = self._open_renewed(message, sender, b"")
        state.last = counter
        return data

    def open_datagram(self, datagram: bytes, sender: Process) -> bytes:
        """Decrypt a datagram.

        Raises:
            WireError: If it is forged, replayed or meant for another process.
        """
        counter = _read_head(datagram, DATAGRAM)[2]
        if (state := self._senders.get(sender)) is None:
            raise WireError(f"process {sender[1]} on node {sender[0]} has not authenticated")
        try:
            data = _decrypt(state.cipher, datagram, self._salt)
        except WireError:
            data = self._open_renewed(datagram, sender, self._salt)
        if not state.datagrams.accept(counter):
            raise WireError(f"replayed datagram: counter {counter} is too old or has been seen")
        return data

    def _open_renewed(self, message: bytes, sender: Process, covered: bytes) -> bytes:
        """Decrypt the first message after a renewal, or one that it has overtaken."""
        state, counter = self._senders[sender], _HEAD.unpack_from(message)[2]
        if counter < state.renewed_at:
            return _decrypt(state.former, message, covered)
        for root in self._roots:
            cipher = AESGCM(_derive(root, sender, state.salt))
            with suppress(WireError):
                data = _decrypt(cipher, message, covered)
                state.former, state.cipher, state.renewed_at = state.cipher, cipher, counter
                return data
        raise WireError(_FORGED)

    def admit(self, message: bytes, sender: Process, challenge: bytes) -> bytes:
        """Verify a proof, accept its sender from now on, and return the proof's data.

        Raises:
            WireError: If the proof does not verify against `challenge` with any key.
        """
        wrapped = b""
        if message[:1] == _REKEYED:
            wrapped, message = message[1:_WRAPPED_END], message[_WRAPPED_END:]
        data = self._verify(message, wrapped, sender, challenge)
        outer = message[: _HEAD.size] + wrapped, challenge + _REKEYED
        self._senders[sender].proof = outer if wrapped else (message, challenge)
        self._may_renew = True
        return data

    def _verify(self, message: bytes, wrapped: bytes, sender: Process, challenge: bytes) -> bytes:
        _, salt, counter = _read_head(message, PROOF)
        state = self._senders.get(sender)
        if state is not None and state.salt == salt:
            with suppress(WireError):
                return _decrypt(state.cipher, message, challenge)
            return self._open_renewed(message, sender, challenge)
        for root in self._roots:
            cipher = AESGCM(_derive(root, sender, salt))
            with suppress(WireError):
                if wrapped:
                    head = message[: _HEAD.size]
                    cipher = AESGCM(_decrypt(cipher, head + wrapped, challenge + _REKEYED))
                data = _decrypt(cipher, message, challenge)
                self._senders[sender] = _Sender(salt, cipher, counter)
                return data
        raise WireError("authentication failed: the proof is stale or uses an unknown key")

    def retain(self, processes: Collection[Process]) -> None:
        """Discard all other senders, so that a process that reuses a PID must authenticate."""
        for departed in self._senders.keys() - processes:
            del self._senders[departed]
            self._may_renew = True


class _Sender:
    """The decryption state of an authenticated sender."""

    __slots__ = ("cipher", "datagrams", "former", "last", "proof", "renewed_at", "salt")

    def __init__(self, salt: bytes, cipher: AESGCM, counter: int) -> None:
        self.salt = salt
        self.cipher = cipher
        self.datagrams = ReplayWindow(REORDERING_MAX, counter)
        self.last = 0
        """The counter of the last accepted message."""
        self.former, self.renewed_at = cipher, 0
        """The cipher before a renewal, and the counter below which it may still be in use."""
        self.proof = b"", b""
        """The ciphertext and associated data that show which shared key the sender uses."""

    def has_proved(self, root: bytes, process: Process) -> bool:
        """Return True if `proof` was made with the shared key from which `root` is derived."""
        try:
            _decrypt(AESGCM(_derive(root, process, self.salt)), *self.proof)
        except WireError:
            return False
        return True


def _derive(root: bytes, process: Process, salt: bytes) -> bytes:
    context = _PROCESS.pack(*process) + salt
    return HKDFExpand(SHA256(), _KEY_BYTES, context).derive(root)


def _read_head(message: bytes, kind: int) -> tuple[int, bytes, int]:
    if len(message) < OVERHEAD_BYTES or message[0] != kind:
        raise WireError(
            f"invalid sealed message of {len(message)} bytes: expected type {kind} and at "
            f"least {OVERHEAD_BYTES} bytes"
        )
    header: tuple[int, bytes, int] = _HEAD.unpack_from(message)
    return header


def _decrypt(cipher: AESGCM, message: bytes, covered: bytes) -> bytes:
    head = message[: _HEAD.size]
    try:
        return cipher.decrypt(head[-12:], message[_HEAD.size :], head + covered)
    except InvalidTag:
        raise WireError(_FORGED) from None
