"""Mutants of message ordering: aru, retransmission, safe delivery, token hold and merging."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono._engine.totem.acknowledgements import Acknowledgements
from unisono._engine.totem.delivery import Delivery
from unisono._engine.totem.fast_path import TotemFastPath
from unisono._engine.totem.machine import Totem
from unisono._engine.totem.ordering import Ordering
from unisono._engine.totem.retransmission import Retransmission
from unisono._engine.totem.ring import Ring
from unisono._engine.totem.sort_queue import SortQueue
from unisono._engine.totem.token_hold import TokenHold
from unisono._engine.totem.token_visit import TokenVisit

ORDERING: Final = (
    Mutant(
        "gap-jumped",
        "Delivery goes on behind a missing message.",
        Delivery,
        "deliver",
        "    next_seq = (seq + 1) & SEQ_MASK\n    while",
        "    next_seq = min((each for each in messages if each > seq), default=0)\n    while",
    ),
    Mutant(
        "safe-is-agreed",
        "Messages that ask to be safe are delivered as soon as agreed ones.",
        Delivery,
        "deliver",
        "if message.guarantee and seq_less",
        "if message.guarantee > 1 and seq_less",
    ),
    Mutant(
        "safe-after-one-rotation",
        "The safe point is the token's aru of this visit, not the lower one of two visits.",
        Ordering,
        "visit",
        "store.safe_point = seq_min(token.aru, last)",
        "store.safe_point = token.aru",
    ),
    Mutant(
        "one-receipt-for-all",
        "A message is safe when one other member has said that it has it.",
        Acknowledgements,
        "_advance_safe_point",
        "if len(acked) < len(ordering.members) - 1:",
        "if not acked:",
    ),
    Mutant(
        "released-when-delivered",
        "Messages are forgotten once delivered here, though others may still ask for them.",
        Ordering,
        "visit",
        "store.release(seq_min(store.safe_point, store.delivered))",
        "store.release(store.delivered)",
    ),
    Mutant(
        "visit-starts-no-timer",
        "A visit of the token does not put off the token's time-out.",
        TokenVisit,
        "on_token",
        "sender.restart_timers(now)",
        "pass",
    ),
    Mutant(
        "token-seq-not-kept",
        "The token's number is not remembered, so that a repeated token is a new one.",
        Ordering,
        "visit",
        "self.token_seq = token.token_seq",
        "pass",
    ),
    Mutant(
        "token-accepted-twice",
        "A token with the number of the last one is accepted again.",
        Ordering,
        "_token_seq_floor",
        "return seq_add(self.token_seq, len(self.members) - 1)",
        "return seq_add(self.token_seq, -1)",
    ),
    Mutant(
        "token-of-other-ring",
        "A token counts when its ring has the same representative, whatever its sequence.",
        Ring,
        "on_token",
        "token.ring != self.id",
        "token.ring.rep != self.id.rep",
    ),
    Mutant(
        "multicast-of-other-ring",
        "A message of another ring of the same representative is taken as one of this ring.",
        Totem,
        "_dispatch",
        "message.ring is ring.id or message.ring == ring.id",
        "message.ring.rep == ring.id.rep",
    ),
    Mutant(
        "aru-one-too-high",
        "A node says of itself that it has one message more than it has.",
        Ordering,
        "update_aru",
        "token.aru = seq_min(store.aru, token.seq)",
        "token.aru = seq_min(store.aru + 1, token.seq)",
    ),
    Mutant(
        "aru-raised-by-anyone",
        "Whoever is visited sets the token's aru, not only who has less or who set it.",
        Ordering,
        "update_aru",
        "or lowered_by == 0",
        "or lowered_by != 0",
    ),
    Mutant(
        "nothing-asked-for",
        "Missing messages are never counted, so that none is ever asked for.",
        Retransmission,
        "request",
        "if store.aru == token.seq:",
        "if store.aru == token.seq or not miss:",
    ),
    Mutant(
        "asks-for-the-next",
        "The request names the message behind the missing one.",
        Retransmission,
        "request",
        "Rtr(store.ring, seq)",
        "Rtr(store.ring, seq + 1)",
    ),
    Mutant(
        "last-never-asked-for",
        "The last message that the token names is not looked for.",
        Retransmission,
        "request",
        "store.missing(token.seq, GAPS_SCANNED_MAX)",
        "store.missing(token.seq, GAPS_SCANNED_MAX)[:-1]",
    ),
    Mutant(
        "rest-has-no-end",
        "The token rests without a timer that makes it go on.",
        TokenHold,
        "hold_or_forward",
        "self._deadlines[Timer.HOLD] = now + duration",
        "pass",
        profile="lossy",
    ),
    Mutant(
        "strangers-not-heard",
        "Nodes that may join are ignored when they speak on another ring.",
        Ring,
        "on_foreign_message",
        "not self._may_join(node)",
        "self._may_join(node)",
    ),
    Mutant(
        "merge-never-offered",
        "The representative of an idle ring stays silent, so that idle rings do not meet.",
        Ring,
        "send_merge_detect",
        "and self.id.rep == self._me",
        "and self.id.rep != self._me",
    ),
    Mutant(
        "aru-over-a-hole",
        "A store that gets a message says that it has everything up to it.",
        SortQueue,
        "add",
        "self.aru = aru\n",
        "self.aru = self.high\n",
    ),
    Mutant(
        "alone-not-counted",
        "A message that was sent the short way is not counted in the token's fcc.",
        TotemFastPath,
        "try_fast_send",
        "token.fcc += 1",
        "pass",
    ),
    Mutant(
        "alone-over-a-gap",
        "The short way is open to any message that is new, though one before it is missing.",
        TotemFastPath,
        "try_fast_receive",
        "not (seq - 1) & SEQ_MASK == store.aru == store.high == store.delivered",
        "not seq > store.high",
    ),
    Mutant(
        "alone-is-never-safe",
        "A safe message is delivered the short way, before all members have it.",
        TotemFastPath,
        "try_fast_receive",
        "or guarantee\n",
        "",
    ),
)
