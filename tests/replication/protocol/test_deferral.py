"""Tests of when the primary holds requests back, and defers its messages to idle backups."""

import pytest

from tests.replication.protocol.builders import process
from tests.replication.protocol.test_normal_operation import KILOBYTE, prepared
from tests.replication.protocol.test_replica import VIEW, Harness
from unisono.replication.protocol.messages import CheckView, PrepareOk, Request, ViewOk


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


def test_large_batch_is_sent_without_waiting_for_the_timer() -> None:
    primary = defer_both()
    primary.deliver(Request(VIEW, 2, [bytes(70_000)]), "a")
    assert prepared(primary) == [("bc", 1, 3, 2)]
    assert not primary.core.is_batching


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


@pytest.mark.parametrize(
    ("is_near", "count", "is_held"), [(True, 65, True), (True, 66, False), (False, 2, False)]
)
def test_small_batch_waits_for_the_previous_one_if_the_backups_are_near(
    is_near: bool, count: int, is_held: bool
) -> None:
    primary = Harness(primary="a", is_durable=False).establish()
    primary.core.tick(is_near=is_near)
    primary.deliver(Request(VIEW, 1, [b"x"]))
    assert prepared(primary) == [("bc", 1, 2, 1)]
    primary.deliver(Request(VIEW, 2, [KILOBYTE] * count))
    assert prepared(primary) == ([] if is_held else [("bc", count, count + 2, 1)])
    primary.deliver(PrepareOk(VIEW, 2, 0, 2))
    assert prepared(primary) == ([("bc", count, count + 2, 2)] if is_held else [])


def race(primary: Harness, order: str, *, ends_batch: bool = False) -> set[str]:
    """Commit an entry that the backups acknowledge in `order`, and return those deferred then."""
    index = primary.core.state.log.head.index + 1
    primary.deliver(Request(VIEW, index - 1, [b"x"]), "a")
    prepared(primary)
    if ends_batch:
        primary.core.end_batch()
    for name in order:
        primary.deliver(PrepareOk(VIEW, index, 1_000, index, is_idle=True), name)
    assert primary.core.view
    return {name for name in "bc" if process(name) in primary.core.view.deferred}


def test_deferred_backup_that_is_quicker_once_is_deferred_again() -> None:
    primary = defer_both()
    assert race(primary, "cb", ends_batch=True) == set()
    assert race(primary, "bc") == {"c"}


def test_deferred_backup_that_stays_ahead_takes_the_place_of_the_other() -> None:
    primary = defer_both()
    assert race(primary, "cb", ends_batch=True) == set()
    assert race(primary, "cb", ends_batch=True) == {"b"}


@pytest.mark.parametrize(("is_near", "asked"), [(True, "b"), (False, "c")])
def test_read_leaves_a_deferred_backup_alone_if_the_other_is_near(
    is_near: bool, asked: str
) -> None:
    primary = defer_both()
    primary.core.reads.submit(lambda _: None)
    primary.direct(CheckView)
    primary.deliver(ViewOk(VIEW, 1, 0, 2), "c")
    primary.core.tick(is_near=is_near)
    primary.core.reads.submit(lambda _: None)
    assert primary.direct(CheckView) == [(asked, CheckView(VIEW, 2))]
    primary.wait(2)
    assert primary.direct(CheckView) == [("bc", CheckView(VIEW, 2))]
