"""Mutants of client flow control, each with the scenario that exposes it."""

from collections.abc import Callable

import pytest

from tests.engine.services import test_readers as scenarios
from tests.mutants.mutant import Mutant
from unisono.engine.services.readers import Readers

CASES: list[tuple[Mutant, Callable[[], None]]] = [
    (
        Mutant(
            "failed-hold-forgotten",
            "Each stuck client holds the group anew.",
            Readers,
            "_check_hold",
            "group not in self._failed_at",
            "not backlog.is_stalled",
        ),
        scenarios.test_stuck_clients_in_turn_hold_their_group_once,
    ),
    (
        Mutant(
            "one-read-is-steady",
            "A client that reads now and then holds the group after each read.",
            Readers,
            "_check_hold",
            " and now - backlog.steady_since >= timeout_ns",
            "",
        ),
        scenarios.test_client_that_reads_now_and_then_holds_its_group_once,
    ),
    (
        Mutant(
            "slow-reader-unpaced",
            "Senders overrun a client that keeps reading.",
            Readers,
            "_check_hold",
            "is_paced or ",
            "",
        ),
        scenarios.test_slow_reader_keeps_flow_control_beside_a_stuck_client,
    ),
    (
        Mutant(
            "exit-clears-the-record",
            "A client that reconnects holds the group anew.",
            Readers,
            "update",
            "recent | exits",
            "recent",
        ),
        scenarios.test_reconnecting_does_not_renew_the_hold,
    ),
]


@pytest.mark.mutant
@pytest.mark.parametrize(("mutant", "scenario"), CASES, ids=[mutant.name for mutant, _ in CASES])
def test_mutant_is_caught(mutant: Mutant, scenario: Callable[[], None]) -> None:
    with mutant.applied(), pytest.raises(AssertionError):
        scenario()
