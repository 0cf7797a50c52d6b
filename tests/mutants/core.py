"""Mutants of the node core: back-pressure and the order of effects."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono._engine.core import NodeCore

CORE: Final = (
    Mutant(
        "clients-stay-paused",
        "Clients that were paused for a full queue are not read again.",
        NodeCore,
        "_update_backpressure",
        "level < QUEUE_RESUME",
        "level < 0",
    ),
    Mutant(
        "clients-are-read-too-early",
        "Requests of clients are read while the services do not agree yet.",
        NodeCore,
        "_update_backpressure",
        "not self._services.accepting or self._refused",
        "self._refused",
    ),
    Mutant(
        "newest-effect-first",
        "What is to be done is handed out in the wrong order.",
        NodeCore,
        "drain",
        "pending, self._effects = self._effects, []",
        "pending, self._effects = self._effects[::-1], []",
    ),
)
