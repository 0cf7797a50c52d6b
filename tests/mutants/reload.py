"""Mutants that apply a reload too early or on only some nodes."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono._engine.services.cfg.reload import Reload

WINDOW: Final = "reloads"
READ: Final = "proposal.changes = result.changes"
RELOAD: Final = (
    Mutant(
        "settings-hold-once-read",
        "A node applies its file before the other nodes have read theirs.",
        Reload,
        "on_configuration_read",
        READ,
        f"{READ}\n        if result.changes:\n            self._apply(result.changes)",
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
        "on_configuration_read",
        READ,
        f"{READ}\n"
        "        if result.changes and len(proposal.reports) + 1 == len(proposal.members):\n"
        "            self._apply(result.changes)",
        profile=WINDOW,
    ),
)
