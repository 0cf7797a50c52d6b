"""Mutants of recovery: the commit token, message exchange and configuration delivery."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono._engine.totem.delivery import Delivery
from unisono._engine.totem.ordering import Ordering
from unisono._engine.totem.recovery import Recovery
from unisono._engine.totem.ring import Ring

RECOVERY: Final = (
    Mutant(
        "one-has-all-is-enough",
        "The exchange is left out as soon as one member of the old ring has everything.",
        Recovery,
        "_messages_to_exchange",
        "if all(",
        "if any(",
    ),
    Mutant(
        "exchanges-own-only",
        "A node sends only the old messages that it sent itself; those of the dead are lost.",
        Recovery,
        "_messages_to_exchange",
        "if message is not None:",
        "if message is not None and message.system_from == self._context.me:",
    ),
    Mutant(
        "exchange-lacks-the-last",
        "The last message of the old ring is not exchanged.",
        Recovery,
        "_messages_to_exchange",
        "seq_distance(low, old.high) + 1",
        "seq_distance(low, old.high)",
    ),
    Mutant(
        "exchange-from-the-highest",
        "The exchange begins behind what the best member has, not the worst.",
        Recovery,
        "_messages_to_exchange",
        "low = old.high\n    for entry in same_ring:\n        if seq_less(entry.aru, low):",
        "low = min(same_ring[0].aru, old.high)\n    for entry in same_ring:\n"
        "        if seq_less(low, entry.aru) and seq_less(entry.aru, old.high):",
    ),
    Mutant(
        "less-than-best-is-complete",
        "Who has all that it knows of is complete, though a later entry shows that there is more.",
        Ring,
        "_fill_entry",
        "entry.received_flg = 0",
        "pass",
    ),
    Mutant(
        "aru-of-commit-is-high",
        "A node reports the highest message it has, not the last one without a gap before it.",
        Ring,
        "_fill_entry",
        "old.ring, old.aru, old.delivered",
        "old.ring, old.high, old.delivered",
    ),
    Mutant(
        "retrans-flag-stays",
        "Who raised the flag for retransmissions does not lower it when it has sent all.",
        Recovery,
        "on_token",
        "token.retrans_flg = 0",
        "pass",
    ),
    Mutant(
        "recovered-at-first-sight",
        "A node is through with recovery at the first token without the flag.",
        Recovery,
        "on_token",
        "return self._rotation_counter == 2",
        "return not token.retrans_flg",
    ),
    Mutant(
        "token-seq-of-last-ring",
        "The new ring's tokens are compared with the number of the old ring's last one.",
        Ordering,
        "begin",
        "self.token_seq = SEQ_BEFORE_FIRST",
        "pass",
    ),
    Mutant(
        "companions-of-any-ring",
        "Old members count as companions even when they come from another ring.",
        Recovery,
        "__init__",
        "node in entries and entries[node].ring == old.ring",
        "node in entries",
    ),
    Mutant(
        "foreign-messages-unwrapped",
        "Messages that others recover from their old ring are put into one's own.",
        Recovery,
        "unwrap",
        "and inner.ring == old.ring",
        "and inner.ring",
    ),
    Mutant(
        "no-transitional-view",
        "The transitional configuration is not announced.",
        Ring,
        "_enter_operational",
        "delivery.configuration(ConfigurationKind.TRANSITIONAL, ring, trans, left=left)",
        "pass",
    ),
    Mutant(
        "transitional-view-late",
        "What lies behind a gap of the old ring is delivered before the transitional view.",
        Ring,
        "_enter_operational",
        "delivery.configuration(ConfigurationKind.TRANSITIONAL, ring, trans, left=left)\n"
        "    delivery.deliver_transitional(old, trans)",
        "delivery.deliver_transitional(old, trans)\n"
        "    delivery.configuration(ConfigurationKind.TRANSITIONAL, ring, trans, left=left)",
    ),
    Mutant(
        "rest-of-old-ring-dropped",
        "Nothing of the old ring is delivered in the transitional configuration.",
        Delivery,
        "deliver_transitional",
        "while seq != store.high:",
        "while seq != store.delivered:",
    ),
    Mutant(
        "nothing-beyond-a-gap",
        "Behind a gap even the messages of companions are dropped.",
        Delivery,
        "deliver_transitional",
        "elif not gap or message.system_from in trans_members:",
        "elif not gap:",
    ),
    Mutant(
        "all-beyond-a-gap",
        "Behind a gap messages of the lost are delivered, too.",
        Delivery,
        "deliver_transitional",
        "gap = True",
        "pass",
    ),
    Mutant(
        "ring-seq-not-stored",
        "The ring's sequence is not written down before the ring is formed.",
        Ring,
        "_enter_commit",
        "self._effects.append(StoreRingSeq(commit.ring.seq))",
        "pass",
    ),
    Mutant(
        "who-lacks-messages-comes-alone",
        "Members that lack messages of the old ring count as coming from another one.",
        Recovery,
        "__init__",
        "entries[node].ring == old.ring",
        "entries[node].received_flg",
    ),
    Mutant(
        "token-originated-again",
        "A commit token that comes back twice starts a second token.",
        Recovery,
        "first_token",
        "self._is_originated = True",
        "pass",
        profile="replays",
    ),
    Mutant(
        "sync-in-the-common-queue",
        "After a configuration, messages that wait are sent among those of synchronisation.",
        Ordering,
        "begin_sync",
        "self.is_operational = self.syncing = True",
        "self.is_operational = True",
    ),
)
