"""Tests of when the primary stops deferring its messages to idle backups."""

import pytest

from tests.replication.protocol.test_normal_operation import KILOBYTE, prepared
from tests.replication.protocol.test_replica import VIEW, Harness
from unisono.replication.protocol.messages import PrepareOk, Request


def defer_both(*, is_durable: bool = False) -> Harness:
    """Return a primary whose idle backups have acknowledged one entry, c too late to count."""
    primary = Harness(primary="a", is_durable=is_durable, window_bytes=4_000).establish()
    primary.deliver(Request(VIEW, 1, [KILOBYTE]), "a")
    prepared(primary)
    primary.store()
    prepared(primary)
    for name in "bc":
        primary.deliver(PrepareOk(VIEW, 2, 1_000, 2, is_idle=True), name)
    assert primary.core.is_batching
    return primary


@pytest.mark.parametrize("is_durable", [False, True])
def test_batch_timer_stops_after_the_last_write(is_durable: bool) -> None:
    primary = defer_both(is_durable=is_durable)
    for _ in range(2):
        primary.core.end_batch()
    assert not primary.core.is_batching


def test_late_backup_gets_batches_until_it_has_a_waiting_client() -> None:
    primary = defer_both()
    for number in 2, 3:
        primary.deliver(Request(VIEW, number, [b"x"]), "a")
        assert prepared(primary) == [("b", 1, 0, 0)]
        primary.core.end_batch()
        assert ("c", 1, number + 1, 2) in prepared(primary)
    primary.deliver(PrepareOk(VIEW, 4, 1_000, 4, is_idle=False), "c")
    primary.deliver(Request(VIEW, 4, [b"x"]), "a")
    assert prepared(primary) == [("bc", 1, 5, 4)]


def test_backup_whose_window_is_always_full_is_told_of_commits() -> None:
    """Otherwise it would execute nothing, and start a view change because nothing commits."""
    primary = defer_both()
    for number in range(2, 30):
        primary.deliver(Request(VIEW, number, [KILOBYTE]), "b")
        primary.core.end_batch()
        primary.deliver(PrepareOk(VIEW, number + 1, number * 1_000, number + 1), "b")
    prepared(primary)
    commits = set()
    for count in range(2, 10):  # like a spare, it reports only what it has received
        primary.deliver(PrepareOk(VIEW, count + 1, count * 1_000, 0, is_idle=True), "c")
        sent = prepared(primary)
        primary.core.end_batch()
        commits |= {commit for *_, commit in sent + prepared(primary)}
    assert commits == {30}
