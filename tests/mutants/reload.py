"""Mutants that apply a reload too early or on only some nodes."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono.engine.services.reload import Reload
from unisono.engine.services.votes import QuorumState

WINDOW: Final = "reloads"
READ: Final = "proposal.changes = result.changes"
RELOAD: Final = (
    Mutant(
        "settings-hold-once-read",
        "A node applies its file before the other nodes have read theirs.",
        Reload,
        "_vote",
        READ,
        f"{READ}\n    if result.changes:\n        self._apply(result.changes)",
        profile=WINDOW,
    ),
    Mutant(
        "one-report-is-enough",
        "Settings are applied when the first report is delivered.",
        Reload,
        "on_extension",
        "and proposal.is_complete",
        "and proposal.reports",
        profile=WINDOW,
    ),
    Mutant(
        "broken-file-is-good",
        "Settings are applied even if some nodes report an invalid file.",
        Reload,
        "_decide",
        "if decision.vetoes:",
        "if len(decision.vetoes) == len(proposal.reports):",
        profile=WINDOW,
    ),
    Mutant(
        "last-reporter-goes-ahead",
        "The last node to report applies the settings on sending instead of on delivery.",
        Reload,
        "_vote",
        READ,
        f"{READ}\n"
        "    if result.changes and len(proposal.reports) + 1 == len(proposal.members):\n"
        "        self._apply(result.changes)",
        profile=WINDOW,
    ),
)
FROZEN_TIE_BREAKER: Final = Mutant(
    "tie-breaker-frozen-at-start",
    "A reload keeps auto_tie_breaker as it was, although it depends on the number of votes.",
    QuorumState,
    "reconfigure",
    "= settings, settings.quorum",
    "= settings, replace(settings.quorum, auto_tie_breaker=self.options.auto_tie_breaker)",
)
"""Caught by the comparisons with a fresh start, in test_reload_quorum and test_reload_property."""
NO_JOINT_QUORUM: Final = Mutant(
    "no-joint-quorum",
    "A node that takes part in a pending reload counts votes by its running settings alone.",
    Reload,
    "_rivals",
    "tuple(self.postponement.rivals(self._rules()))",
    "()",
)
FORGOTTEN_VOTE: Final = Mutant(
    "forgotten-vote",
    "A node that has voted for an interrupted reload forgets that file once its copy changes.",
    Reload,
    "on_membership_change",
    "self._doubt(proposal)",
    "pass",
)
