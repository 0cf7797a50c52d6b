"""Mutants of the node core: back-pressure and the order of effects."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono._engine.core import NodeCore

CORE: Final = (
    Mutant(
        "clients-stay-paused",
        "Clients paused for a full queue are never resumed.",
        NodeCore,
        "_update_backpressure",
        "level < QUEUE_RESUME",
        "level < 0",
    ),
    Mutant(
        "clients-are-read-too-early",
        "Client requests are read before sync completes.",
        NodeCore,
        "_update_backpressure",
        "not self._services.accepting",
        "False",
    ),
    Mutant(
        "newest-effect-first",
        "Effects are returned in reverse order.",
        NodeCore,
        "drain",
        "pending, self._effects = self._effects, []",
        "pending, self._effects = self._effects[::-1], []",
    ),
)
