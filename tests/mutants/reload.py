"""Mutants that apply a reload too early or on only some nodes."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono.engine.services import vetoes
from unisono.engine.services.postponed import Postponement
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

RIVALS: Final = "(self.doubt, self.former, own, *others)"
POSTPONED: Final = (
    Mutant(
        "veto-is-final",
        "A vetoed reload is never repeated.",
        Reload,
        "_schedule_repeat",
        "self.postponement.is_pending and context.is_synced",
        "False",
    ),
    Mutant(
        "reload-never-ends",
        "A reload stays pending after the files have agreed, and applies later edits.",
        Postponement,
        "end",
        "self.files.clear()",
        "pass",
    ),
    Mutant(
        "refusal-is-postponed",
        "A refused change stays pending.",
        vetoes,
        "find_obstacles",
        "if is_refused and not",
        "if False and not",
    ),
    Mutant(
        "invalid-file-costs-quorum",
        "A node whose file is invalid needs a quorum under a file that lists no node.",
        Reload,
        "_vote",
        "self._rules(result.changes.settings if result.changes else None)",
        "self._rules(result.changes.settings) if result.changes else _NO_QUORUM",
    ),
    Mutant(
        "added-votes-bind-nobody",
        "A node whose file is late ignores the votes that the others' files add.",
        Postponement,
        "rivals",
        RIVALS,
        "(self.doubt, self.former, own)",
    ),
    Mutant(
        "own-file-binds-nobody",
        "A node ignores its own file, unless that adds votes.",
        Postponement,
        "rivals",
        RIVALS,
        "(self.doubt, self.former, *others)",
    ),
    Mutant(
        "former-rules-are-forgotten",
        "A minority that has applied a pending reload counts votes by the new file alone.",
        Postponement,
        "rivals",
        RIVALS,
        "(self.doubt, own, *others)",
    ),
    Mutant(
        "restart-forgets-the-reload",
        "A node that restarts does not learn of the pending reload before it counts votes.",
        Reload,
        "on_extension",
        "self._adopt_files(message)",
        "pass",
    ),
    Mutant(
        "late-files-end-the-reload",
        "Members whose copies are all late end the reload without the node that had the file.",
        Postponement,
        "may_end_with",
        " and not is_behind",
        "",
    ),
    Mutant(
        "outsider-keeps-its-settings",
        "A node that was cut off throughout a postponed reload never follows it.",
        Reload,
        "_update_postponement",
        "postponement.remember_outsiders()",
        "pass",
    ),
    Mutant(
        "stale-expected-votes-stay",
        "A node keeps the expected votes of an inquorate peer that has missed a reload.",
        QuorumState,
        "evaluate",
        "{} if quorate else self._find_higher_claims()",
        "{}",
    ),
)
"""The rules of a pending reload. test_reload_mutants catches them."""
