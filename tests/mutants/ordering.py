"""Mutants of message ordering: aru, retransmission, safe delivery, token hold and merging."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono.engine.totem.acknowledgements import Acknowledgements
from unisono.engine.totem.admission import Admission
from unisono.engine.totem.delivery import Delivery
from unisono.engine.totem.gaps import Gaps
from unisono.engine.totem.loans import Loans
from unisono.engine.totem.machine import Totem
from unisono.engine.totem.merge_detect import MergeDetector
from unisono.engine.totem.ordering import Ordering
from unisono.engine.totem.sort_queue import SortQueue
from unisono.engine.totem.token_hold import TokenHold
from unisono.engine.totem.token_intake import TokenIntake
from unisono.engine.totem.token_visit import TokenVisit

ORDERING: Final = (
    Mutant(
        "gap-jumped",
        "Delivery skips a missing message.",
        Delivery,
        "deliver",
        "store.aru:\n        seq = (seq + 1) & SEQ_MASK",
        "store.high:\n        seq = min(each for each in store.messages if each > seq)",
    ),
    Mutant(
        "safe-is-agreed",
        "Safe messages are delivered as early as agreed ones.",
        Delivery,
        "deliver",
        "if message.guarantee and seq_less",
        "if message.guarantee > 1 and seq_less",
    ),
    Mutant(
        "safe-after-one-rotation",
        "The safe point is the current aru instead of the minimum over two visits.",
        Ordering,
        "visit",
        "store.safe_point = seq_min(token.aru, previous_aru)",
        "store.safe_point = token.aru",
    ),
    Mutant(
        "one-receipt-for-all",
        "A single acknowledgement makes a message safe.",
        Acknowledgements,
        "_advance_safe_point",
        "if len(acked) < len(ordering.members) - 1:",
        "if not acked:",
    ),
    Mutant(
        "released-when-delivered",
        "Messages are discarded on delivery, while others may still request them.",
        Ordering,
        "visit",
        "store.release(seq_min(store.safe_point, store.delivered))",
        "store.release(store.delivered)",
    ),
    Mutant(
        "visit-starts-no-timer",
        "A token visit does not restart the token timeout.",
        TokenVisit,
        "on_token",
        "self._deadlines[Timer.TOKEN] = now + self._context.settings.token_timeout_ns",
        "pass",
    ),
    Mutant(
        "token-seq-not-kept",
        "The token_seq is not recorded, so a duplicate token is accepted.",
        Ordering,
        "visit",
        "self.token_seq = token.token_seq",
        "pass",
    ),
    Mutant(
        "token-accepted-twice",
        "A token with the same token_seq as the previous one is accepted.",
        Ordering,
        "is_next",
        "floor + len(self.members) - 1",
        "floor - 1",
    ),
    Mutant(
        "token-of-other-ring",
        "A token from another ring with the same representative is accepted.",
        TokenIntake,
        "on_token",
        "token.ring != membership.ring",
        "token.ring.rep != membership.ring.rep",
    ),
    Mutant(
        "multicast-of-other-ring",
        "A message from another ring with the same representative is accepted.",
        Totem,
        "receive",
        "message.ring is ring",
        "message.ring.rep == ring.rep",
    ),
    Mutant(
        "aru-one-too-high",
        "A node reports an aru that is one too high.",
        Ordering,
        "update_aru",
        "token.aru = seq_min(store.aru, token.seq)",
        "token.aru = seq_min(store.aru + 1, token.seq)",
    ),
    Mutant(
        "aru-raised-by-anyone",
        "Any member may raise the aru, not only the one that lowered it.",
        Ordering,
        "update_aru",
        "or lowered_by == 0",
        "or lowered_by != 0",
    ),
    Mutant(
        "nothing-asked-for",
        "Missing messages are never counted, and so never requested.",
        Gaps,
        "request",
        "if store.aru == token.seq:",
        "if store.aru == token.seq or not self._miss_counts:",
    ),
    Mutant(
        "asks-for-the-next",
        "A retransmit request names the message after the missing one.",
        Gaps,
        "_request_one",
        "Rtr(store.ring, seq)",
        "Rtr(store.ring, seq + 1)",
    ),
    Mutant(
        "last-never-asked-for",
        "The last missing message is never requested.",
        Gaps,
        "request",
        "store.missing(token.seq, GAPS_SCANNED_MAX)",
        "store.missing(token.seq, GAPS_SCANNED_MAX)[:-1]",
    ),
    Mutant(
        "rest-has-no-end",
        "The token is held without a timer to release it.",
        TokenHold,
        "_begin_hold",
        "self._deadlines[Timer.HOLD] = now + min(duration_ns, max(left_ns, HOLD_INITIAL_NS))",
        "pass",
        profile="lossy",
    ),
    Mutant(
        "strangers-not-heard",
        "Foreign messages from permitted nodes are ignored.",
        Admission,
        "on_foreign_message",
        "not membership.may_join(node)",
        "membership.may_join(node)",
    ),
    Mutant(
        "merge-never-offered",
        "The representative sends no merge detects, so idle rings never merge.",
        MergeDetector,
        "send",
        "and ring.rep == me",
        "and ring.rep != me",
    ),
    Mutant(
        "aru-over-a-hole",
        "The store's aru advances past a gap.",
        SortQueue,
        "add",
        "self.aru = aru\n",
        "self.aru = self.high\n",
    ),
    Mutant(
        "alone-over-a-gap",
        "A message that follows the highest one closes an earlier gap.",
        SortQueue,
        "add",
        "if self.aru == self.high == seq - 1",
        "if self.high == seq - 1",
    ),
)
CARGO: Final = (
    Mutant(
        "cargo-counts-as-safe",
        "A carried message counts as safe before it has reached the remaining members.",
        TokenVisit,
        "on_token",
        "ordering.accept(token.cargo, store)",
        "[setattr(each, 'guarantee', 0) for each in token.cargo]; "
        "ordering.accept(token.cargo, store)",
    ),
    Mutant(
        "cargo-out-of-order",
        "Carried messages are stored under each other's sequence numbers.",
        Ordering,
        "accept",
        "for message in messages:",
        "for message, message.seq in zip(messages, [each.seq for each in messages][::-1]):",
    ),
)
LOANS: Final = (
    Mutant(
        "loan-copy-accepted",
        "A copy of a loan is accepted after its right has moved on.",
        Loans,
        "accept",
        "loan.seq == store.aru == store.high",
        "store.aru == store.high",
    ),
    Mutant(
        "loan-after-recall",
        "A loan is accepted although the recall has passed.",
        Loans,
        "_is_current",
        " and seq_less(visit, loan.visit)",
        "",
    ),
    Mutant(
        "borrower-keeps-the-right",
        "A borrower goes on sending after it has lent the right on.",
        TokenHold,
        "try_lend",
        "self.token = None",
        "self.token = token if self._loans.role is Role.BORROWER else None",
    ),
    Mutant(
        "recall-ends-early",
        "The recall ends before it has passed every member.",
        Loans,
        "begin_recall",
        "len(self._ordering.members) - 1",
        "len(self._ordering.members) - 3",
    ),
    Mutant(
        "recall-ends-at-former-borrower",
        "The recall ends at a member that has lent the right on.",
        Loans,
        "on_token",
        "self.role is not Role.NONE",
        "self.role is not Role.NONE or self._stand_in",
    ),
    Mutant(
        "recall-learns-nothing",
        "The recall does not learn of the messages that borrowers have numbered.",
        Ordering,
        "catch_up",
        "token.seq = store.high",
        "pass",
    ),
    Mutant(
        "recall-skips-the-aru",
        "The recall passes a member without lowering the aru.",
        Ordering,
        "catch_up",
        "self.update_aru(token, store)",
        "store.aru == token.seq and self.update_aru(token, store)",
    ),
    Mutant(
        "lender-never-recalls",
        "The lender keeps the token for good.",
        TokenHold,
        "release",
        "self.forward(self._loans.begin_recall(store), now)",
        "pass",
    ),
)
