"""Recovery: the old ring's messages are exchanged on the new ring before anything new is delivered.

Corosync:    corosync exec/totemsrp.c (memb_state_recovery_enter, message_handler_orf_token); the
             paper's recovery protocol.
Invariants:  from COMMIT until the new ring is OPERATIONAL the old ring's store gains what was
             exchanged, and nothing else, however often the attempt is repeated: there is nothing to
             restore when it fails half-way. All members that come from one ring leave with the same
             messages; what one of them delivers then, each has, even if it has to begin anew.
"""

from collections import deque

from unisono._base.errors import WireError
from unisono._base.ids import (
    SEQ_BEFORE_FIRST,
    Nanos,
    NodeId,
    seq_add,
    seq_distance,
    seq_less,
    seq_less_equal,
)
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._engine.totem.context import Context
from unisono._engine.totem.sort_queue import SortQueue
from unisono._engine.totem.wire.srp import (
    MCAST_HEADER_BYTES,
    CommitEntry,
    CommitToken,
    Mcast,
    Token,
    decode,
)


class Recovery:
    """One attempt: from the complete commit token to the entry to OPERATIONAL."""

    __slots__ = (
        "_commit_seq", "_context", "_fail_count", "_fail_since", "_install_seq", "_is_originated",
        "_old", "_progress", "_retrans_flg_count", "_rotation_counter", "_set_retrans_flg",
        "old_messages", "store", "trans",
    )  # fmt: skip

    def __init__(
        self,
        context: Context,
        commit: CommitToken,
        old: SortQueue,
        members: tuple[NodeId, ...],
        now: Nanos,
    ) -> None:
        """`old` is what this node has of the ring with `members` that it comes from.

        `commit` is on its way round for the second time.
        """
        self._context = context
        self._commit_seq = commit.token_seq
        self._old = old
        self.store = SortQueue(commit.ring)
        entries = dict(zip(commit.addr, commit.entries, strict=True))
        self.trans = tuple(
            node for node in members if node in entries and entries[node].ring == old.ring
        )
        """The transitional configuration: who comes from the same ring to the same ring."""
        self.old_messages = self._messages_to_exchange([entries[node] for node in self.trans])
        """Those that this node has yet to send again."""
        self._is_originated = False
        self._set_retrans_flg = False
        self._retrans_flg_count = 0
        self._rotation_counter = 0
        self._install_seq = 0
        self._progress = (0, 0, 0, 0)
        self._fail_count = 0
        self._fail_since = now

    def _messages_to_exchange(self, kin: list[CommitEntry]) -> deque[bytes]:
        """Every old message that some member may lack; nothing when all have all.

        Each who has a message sends it: any other who has it may be gone before its turn comes.
        """
        old = self._old
        if all(entry.received_flg for entry in kin):
            return deque()
        low = old.high
        for entry in kin:
            if seq_less(entry.aru, low):
                low = entry.aru
        if not old.fits(low):
            low = old.released  # what came before is with all, whatever anybody claims to lack
        messages: deque[bytes] = deque()
        for step in range(1, seq_distance(low, old.high) + 1):
            message = old.messages.get(seq_add(low, step))
            if message is not None:
                messages.append(bytes(message.datagram))
        return messages

    def first_token(self, commit: CommitToken) -> Token | None:
        """The new ring's regular token, which its representative starts once.

        Not before `commit` has been round twice: who has not seen it complete takes no other token,
        and nobody would repeat it. A copy of it from the first round has a lower number.
        """
        if self._is_originated or seq_less(commit.token_seq, self._commit_seq):
            return None
        self._is_originated = True
        self._set_retrans_flg = bool(self.old_messages)
        me, flag = self._context.me, int(self._set_retrans_flg)
        return Token(me, self.store.ring, 0, 0, SEQ_BEFORE_FIRST, me, 0, 0, flag, [])

    def take_token(self, token: Token) -> bool:
        """Recovery's share of a visit; True when every member has the old ring's messages.

        The flag says that somebody has old messages to send yet. Three visits without it prove that
        nobody has: the last sequence is then the place up to which all must have everything, and
        two more visits with an aru beyond it that they have, and that all know it.
        """
        if self.old_messages and not token.retrans_flg:
            token.retrans_flg = 1
            self._set_retrans_flg = True
        elif not self.old_messages and token.retrans_flg and self._set_retrans_flg:
            token.retrans_flg = 0
            self._set_retrans_flg = False
        self._retrans_flg_count = 0 if token.retrans_flg else self._retrans_flg_count + 1
        if self._retrans_flg_count == 2:
            self._install_seq = token.seq
        if self._retrans_flg_count >= 3 and seq_less_equal(self._install_seq, token.aru):
            self._rotation_counter += 1
        else:
            self._rotation_counter = 0
        return self._rotation_counter == 2

    def is_stuck(self, token: Token, now: Nanos) -> bool:
        """Whether recovery goes on without getting on: only a lie in the token can hold it up.

        Messages that nobody has, or a flag that nobody set, would turn the token for ever.
        """
        progress = token.seq, token.aru, len(self.old_messages), self._rotation_counter
        if progress != self._progress:
            self._progress = progress
            self._fail_count = 0
            self._fail_since = now
        self._fail_count += 1
        settings = self._context.settings
        return (
            self._fail_count > settings.fail_recv_const
            and now - self._fail_since >= settings.token_timeout_ns
        )

    def unwrap(self) -> None:
        """Put the exchanged messages of the old ring where they belong."""
        old, exchanged = self._old, self.store.messages
        for seq in sorted(exchanged, key=lambda seq: seq_distance(0, seq)):
            wrapped = exchanged[seq]
            if not wrapped.encapsulated:
                continue
            try:
                inner = decode(memoryview(wrapped.datagram)[MCAST_HEADER_BYTES:])
            except WireError as error:
                self._context.effects.append(
                    Log(LogEvent.DATAGRAM_MALFORMED, wrapped.origin, seq, str(error))
                )
                continue
            # Members that come from other rings exchange theirs at the same time.
            if isinstance(inner, Mcast) and inner.ring == old.ring:
                old.add(inner)
