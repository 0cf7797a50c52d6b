"""Tests of the history that the members agree on."""

import asyncio
from pathlib import Path

import pytest

from tests.store.integration.histories import check_histories, read_overview, without_ages
from tests.store.integration.outages import boot, power_off, restore
from tests.store.support.lab import Members, simulate
from unisono import Dict
from unisono._base.errors import ClusterError, CsError
from unisono._base.levels import Levels
from unisono.replication.driver import NAMES_SECONDS
from unisono.replication.host import Host
from unisono.store.server import member
from unisono.store.server.history import HistoryReader
from unisono.store.state import view_history
from unisono.store.state.operations import ViewEnding
from unisono.store.state.view_history import PastView


async def restart_all(members: Members, seconds: float) -> None:
    await power_off(members)
    await asyncio.sleep(seconds)
    boot(members)
    await members.wait_until_synced()
    await asyncio.sleep(3)


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, 1, 2])
def test_every_member_tells_what_has_happened(seed: int) -> None:
    counts = check_histories(seed)
    assert counts["absences"] + counts["exact outages"] + counts["bounded outages"] >= 2


def test_outage_of_an_idle_store_is_bounded_by_its_last_write(tmp_path: Path) -> None:
    async def work(members: Members) -> None:
        await asyncio.sleep(20)
        await (await members.running[1].open("items", Dict)).set("key", 1)
        await asyncio.sleep(5)
        driver = members.running[1]._route.member.driver
        position = driver.position
        await asyncio.sleep(25)
        assert driver.position == position, "an idle store writes"
        await restart_all(members, 10)
        before = await read_overview(members, 1)
        (outage,) = before.outages
        assert outage.length_seconds is not None
        assert outage.margin_seconds is not None
        assert outage.length_seconds < 10
        assert outage.length_seconds + outage.margin_seconds == pytest.approx(41, abs=1.5)
        assert (outage.reason.code, outage.restarted) == ("stopped", ("node1",))

        await asyncio.sleep(30)
        await read_overview(members, 1)  # the commit that checks the disk narrows the bounds too
        await restart_all(members, 10)
        after = await read_overview(members, 1)
        assert len(after.outages) == 2
        assert after.outages[0].margin_seconds == outage.margin_seconds
        assert after.outages[0].seconds_ago - outage.seconds_ago == pytest.approx(43.5, abs=1)
        assert after.outages[1].margin_seconds == pytest.approx(10, abs=1)

    simulate(work, 1, tmp_path)


@pytest.mark.parametrize(("earliest_ms", "margin"), [(6_500, 3.1), (None, 8.6)])
def test_commit_after_a_thaw_does_not_shorten_the_outage(earliest_ms: int, margin: float) -> None:
    ending = ViewEnding("node2", earliest_ms, stalled_ms=9_600, noticed_ms=13_100, reason=b"")
    first = PastView(1, 1, (), (), (), has_survivor=False, began_ms=1_000)
    second = PastView(9, 2, (), (), (), True, served_ms=29_900, began_ms=30_700, ending=ending)
    (outage,) = HistoryReader([first, second], 40_000, str).read().outages
    assert (outage.length_seconds, outage.margin_seconds) == (21.1, margin)


def test_outage_whose_only_witness_restarts_is_bounded_by_its_log(tmp_path: Path) -> None:
    """The frozen members commit their waiting writes in the old view, so the log says nothing."""

    async def work(members: Members) -> None:
        now = asyncio.get_running_loop().time
        await asyncio.sleep(100)
        items = await members.running[1].open("items", Dict)
        for _ in range(2):
            await items.set("key", 1)
            await asyncio.sleep(0.3)
        start = now()
        for node in (1, 2):
            members.cluster.pause(node)
        await asyncio.sleep(12)
        members.kill(3)
        members.start(3)
        await asyncio.sleep(5)
        write = asyncio.create_task(items.set("key", 2))
        await asyncio.sleep(1)
        for node in (1, 2):
            members.cluster.resume(node)
        await write
        await asyncio.sleep(10)
        outage = (await read_overview(members, 3)).outages[0]
        assert outage.margin_seconds is not None
        assert start - 8 <= now() - outage.seconds_ago - outage.margin_seconds <= start

    simulate(work, 3, tmp_path)


def test_bound_of_a_restarted_witness_is_kept_after_a_thaw() -> None:
    ending = ViewEnding("node3", None, 13_100, 13_100, reason=b"", served_ms=6_000)
    first = PastView(1, 1, (), (), (), has_survivor=False, began_ms=1_000)
    second = PastView(9, 2, (), (), (), True, served_ms=29_900, began_ms=30_700, ending=ending)
    (outage,) = HistoryReader([first, second], 40_000, str).read().outages
    assert outage.margin_seconds == 7.1


def test_time_that_the_clock_has_lost_does_not_move_earlier_events() -> None:
    ending = ViewEnding("node2", 9_000, 9_500, 9_500, reason=b"", lost_ms=4_000)
    first = PastView(1, 1, (), (), (), has_survivor=False, began_ms=1_000, primary="node1")
    second = PastView(9, 2, (), (), (), True, began_ms=10_000, primary="node2", ending=ending)
    primaries = HistoryReader([first, second], 20_000, str).read().primaries
    assert [each.seconds_ago for each in primaries] == [23, 10]


def test_member_whose_daemon_was_too_busy_for_names_asks_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    failures = [ClusterError(CsError.TRY_AGAIN)]

    async def read_names(_host: Host) -> dict[int, str]:
        if failures:
            raise failures.pop()
        return {node: f"host{node}" for node in (1, 2, 3)}

    async def work(members: Members) -> None:
        await asyncio.sleep(NAMES_SECONDS + 1)
        stores = [await read_overview(members, node) for node in members.cluster.nodes]
        assert {each.primaries[-1].name for each in stores} == {"host1"}

    monkeypatch.setattr(Host, "read_names", read_names)
    simulate(work, 3, tmp_path)


@pytest.mark.parametrize(("node", "rest_seconds"), [(2, 1), (3, 1), (3, 0)])
def test_outage_begins_with_the_first_write_that_waits_on_any_member(
    node: int, rest_seconds: float, tmp_path: Path
) -> None:
    """The first member to miss the primary may be idle, and not every commit is timed."""

    async def work(members: Members) -> None:
        now = asyncio.get_running_loop().time
        items = await members.running[node].open("items", Dict)
        assert (await read_overview(members, node)).primary == "node1"
        await asyncio.sleep(10)
        await items.set("key", 1)
        await asyncio.sleep(rest_seconds)
        members.cluster.pause(1)
        start = now()
        await items.set("key", 2)
        waited = now() - start
        await asyncio.sleep(3)
        (outage,) = (await read_overview(members, node)).outages
        assert outage.length_seconds == pytest.approx(waited, abs=0.5)
        members.cluster.resume(1)

    simulate(work, 3, tmp_path)


def test_view_that_is_superseded_at_once_still_ends_the_outage(tmp_path: Path) -> None:
    async def work(members: Members) -> None:
        await asyncio.sleep(3)
        members.kill(1, 2)
        await asyncio.sleep(4)
        members.kill(3)
        members.start(3)
        await asyncio.sleep(8)
        (ongoing,) = (await read_overview(members, 3)).outages
        assert ongoing.margin_seconds == pytest.approx(7, abs=1)
        members.start(2)
        await asyncio.sleep(0.085)
        members.start(1)
        await asyncio.sleep(5)
        (outage,) = (await read_overview(members, 3)).outages
        assert outage.length_seconds == pytest.approx(8.1, abs=1)

    simulate(work, 3, tmp_path)


def test_time_in_a_backup_is_no_outage(tmp_path: Path) -> None:
    async def work(members: Members) -> None:
        await restart_all(members, 10)
        await power_off(members)
        restore(members, tmp_path, 1)
        await asyncio.sleep(60)
        boot(members)
        await members.wait_until_synced()
        await asyncio.sleep(3)
        store = await read_overview(members, 1)
        assert (store.outages, store.history_seconds) == ((), pytest.approx(3, abs=1))

    simulate(work, 1, tmp_path)


def test_history_begins_when_the_level_is_raised(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Members that restart at different times below level 7 must not end up with different data."""

    async def work(members: Members) -> None:
        members.kill(2, 3)
        await asyncio.sleep(10)
        members.start(2, 3)
        await asyncio.sleep(3)
        first, third = await read_overview(members, 1), await read_overview(members, 3)
        assert (first.is_history_agreed, len(first.outages), third.outages) == (False, 1, ())
        assert third.history_seconds == pytest.approx(3, abs=1)
        monkeypatch.undo()
        for node in members.cluster.nodes:
            members.kill(node)
            members.start(node)
            await asyncio.sleep(3)
        await members.running[1].admin.raise_level()
        await asyncio.sleep(3)
        stores = [await read_overview(members, node) for node in members.cluster.nodes]
        assert all(each.is_history_agreed and not each.outages for each in stores)
        catalogs = [each._route.member.catalog for each in members.running.values()]
        assert len({each.downtime.snapshot() for each in catalogs}) == 1

    monkeypatch.setattr(member, "LEVELS", Levels(4, 6))
    simulate(work, 3, tmp_path)


def test_only_the_last_views_are_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(view_history, "VIEWS_MAX", 4)

    async def work(members: Members) -> None:
        for _ in range(3):
            members.kill(3)
            await asyncio.sleep(3)
            members.start(3)
            await asyncio.sleep(3)
        first, third = await read_overview(members, 1), await read_overview(members, 3)
        assert without_ages(first) == without_ages(third)
        # The view before the oldest absence is gone, and with it the bound for its start.
        assert [each.margin_seconds for each in third.absences] == [None, pytest.approx(0, abs=0.5)]
        assert (third.outages, third.history_seconds) == ((), pytest.approx(12, abs=1))

    simulate(work, 3, tmp_path)
