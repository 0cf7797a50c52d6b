"""Mutants of fencing: what would let somebody say "off" of a machine that runs."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono._fencing.core import decision, life_signs
from unisono._fencing.core.cluster import Cluster
from unisono._fencing.core.decision import Host
from unisono._fencing.core.records import Records

FENCING: Final = (
    Mutant(
        "lost-is-off",
        "A lost host counts as off before anybody has fenced it.",
        Host,
        "is_clear",
        "self.left_empty or self.fenced > self.gone",
        "True",
    ),
    Mutant(
        "any-fencing-counts",
        "A fencing counts though the host has come back and was lost again since.",
        Host,
        "is_clear",
        "self.fenced > self.gone",
        "self.fenced > 0",
    ),
    Mutant(
        "silence-is-no",
        "A host whose daemon does not answer counts as one without the machine.",
        Host,
        "is_clear",
        "(Word.OFF, Word.ABSENT)",
        "(Word.OFF, Word.ABSENT, Word.NONE)",
    ),
    Mutant(
        "only-the-last-owner",
        "Only a host that is known to have had the machine can run it.",
        decision,
        "_find_doubt",
        "(host.had_it or not situation.ended)",
        "host.had_it",
    ),
    Mutant(
        "asked-once",
        "A machine is off when no host has it running at the first question.",
        decision,
        "decide",
        "if not (situation.was_nowhere or situation.ended):",
        "if False:",
    ),
    Mutant(
        "old-fencing-confirms",
        "The cluster manager's last fencing of a host counts, whenever it was.",
        life_signs,
        "is_later",
        "fenced_seconds * SECOND > sign",
        "True",
    ),
    Mutant(
        "orders-never-expire",
        "A host carries out an order that has waited for the network to heal.",
        Cluster,
        "apply",
        "heard is not None and now - heard <= ORDER_NS_MAX",
        "True",
    ),
    Mutant(
        "back-without-daemon",
        "A fenced host counts as off though it is in the ring again.",
        Cluster,
        "find_losses",
        "(is_news or is_back)",
        "is_news",
    ),
    Mutant(
        "two-hosts-answer",
        "Every host that has received a request answers it.",
        Records,
        "answers",
        "self._answers(key) == node",
        "True",
    ),
)
RULES: Final = (
    Mutant(
        "quorum-is-not-needed",
        "A part of the cluster without quorum decides like any other.",
        decision,
        "decide",
        "not situation.is_quorate",
        "False",
    ),
    Mutant(
        "ended-once-is-enough",
        "A host that switches the machine off ends all doubt about others that had it.",
        decision,
        "_find_doubt",
        "(host.had_it or not situation.ended)",
        "not situation.ended",
    ),
)
"""No run shows these: without quorum nothing can be agreed either, and in no run does a machine run
twice. `tests/fencing/core/test_decision.py` tries every combination and finds them, as all others."""
