"""A `Dict` of level 1 replays as it was written, and its keys still expire afterwards."""

from typing import Any

from tests.replicated.keys.lab import NAME, Requests, encode_calls, restore
from unisono.replicated._state.level1.keys import Level1Dict
from unisono.replicated._state.operations import Batch, Open
from unisono.replicated._state.program import describe_program


def test_keys_of_old_leases_get_their_ttl() -> None:
    log = Requests(2, level=1)
    log.append(Open(NAME, describe_program(Level1Dict), True, ()))

    def call(*calls: tuple[Any, ...]) -> None:
        log.append(Batch(NAME, 2, log.index, 0, 0, 0, encode_calls(*calls)))

    call(("_grant_lease", 5_000), ("_grant_lease", 100), ("_set", "kept", b"\1"))
    call(("_set", "leased", b"\1", [None, 1]), ("_set", "brief", b"\1", [None, 2]))
    call(("_set", "timed", b"\1", [1_000, None]))
    log.tick(0)
    restore(*reversed(log.catalogs))
    log.tick(1_050)  # within the old margin
    call(("_increment", "timed", 1), ("_increment", "brief", 1))
    revision = log.items._revision
    log.view(level=2)
    assert log.items._export() == {"kept": 1, "leased": 1, "timed": 2}
    for clock_ms, count in (2_000, 2), (7_000, 2), (7_010, 1):
        log.tick(clock_ms)
        assert [len(each.export(NAME)) for each in log.catalogs] == [count, count]
    assert log.items._revision == revision + 2
