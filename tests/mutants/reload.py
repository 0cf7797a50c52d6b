"""Mutants that apply a reload too early or on only some nodes."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono._engine.services.cfg.reload import Reload

WINDOW: Final = "reloads"
READ: Final = "proposed.changes = found.changes"
RELOAD: Final = (
    Mutant(
        "settings-hold-once-read",
        "A node goes on with what its file says before the others have read theirs.",
        Reload,
        "read",
        READ,
        f"{READ}\n        if found.changes:\n            self._apply(found.changes)",
        profile=WINDOW,
    ),
    Mutant(
        "one-report-is-enough",
        "Settings hold where the first report is delivered.",
        Reload,
        "on_extension",
        "and proposed.is_complete",
        "and proposed.reports",
        profile=WINDOW,
    ),
    Mutant(
        "broken-file-is-good",
        "Settings hold whatever the reports say.",
        Reload,
        "_decide",
        "or not all(",
        "or not any(",
        profile=WINDOW,
    ),
    Mutant(
        "last-reporter-goes-ahead",
        "The node that reports last goes on when it speaks, and not where it is heard.",
        Reload,
        "read",
        READ,
        f"{READ}\n"
        "        if found.changes and len(proposed.reports) + 1 == len(proposed.members):\n"
        "            self._apply(found.changes)",
        profile=WINDOW,
    ),
)
