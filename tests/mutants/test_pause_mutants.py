"""Mutants that let input from before a pause count, each with the scenario that exposes it."""

from collections.abc import Callable

import pytest

from tests.engine.totem import test_fast_path
from tests.engine.totem import test_pauses as scenarios
from tests.mutants.mutant import Mutant
from unisono.engine.totem.machine import Totem, TotemFastPath

Scenario = Callable[[pytest.MonkeyPatch], None]
is_discarded = scenarios.test_datagram_from_before_a_pause_is_discarded
is_cut_off = scenarios.test_commit_token_does_not_prolong_quorum_after_a_pause
CASES: list[tuple[Mutant, Scenario]] = [
    (
        Mutant(
            "only-timers-notice-a-pause",
            "A commit token that is read before the timers fire restarts the lease.",
            Totem,
            "_admit_input",
            "if ring.pause.was_paused(now):",
            "if False:",
        ),
        lambda patch: is_cut_off("udpu", patch),
    ),
    (
        Mutant(
            "fast-path-ignores-a-pause",
            "The fast path delivers a message that has waited through a pause.",
            TotemFastPath,
            "_is_ready",
            "or self._pause.was_paused(now)",
            "",
        ),
        lambda patch: is_discarded("multicast", False, patch),
    ),
    (
        Mutant(
            "fast-path-ignores-the-flush",
            "The fast path delivers a stale message that the driver has read already.",
            TotemFastPath,
            "_is_ready",
            "or self._pause.is_flushing",
            "",
        ),
        lambda patch: is_discarded("multicast", True, patch),
    ),
    (
        Mutant(
            "fast-drain-ignores-the-lease",
            "The services are not told that the lease has expired during a pause.",
            TotemFastPath,
            "try_fast_drain",
            "or now >= self._ring.leases.expires_at",
            "",
        ),
        lambda _: test_fast_path.test_fast_drain_needs_the_lease(),
    ),
]


@pytest.mark.mutant
@pytest.mark.long
@pytest.mark.parametrize(("mutant", "scenario"), CASES, ids=[mutant.name for mutant, _ in CASES])
def test_mutant_is_caught(
    mutant: Mutant, scenario: Scenario, monkeypatch: pytest.MonkeyPatch
) -> None:
    with mutant.applied(), pytest.raises(AssertionError):
        scenario(monkeypatch)
