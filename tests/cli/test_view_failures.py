"""Tests of the page of `unisono view` during failures, in a browser."""

import re
import time
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from tests.cli.browser import Tab, open_page
from tests.cli.monitored_store import run_store
from tests.cli.test_store_monitoring import follow
from tests.cli.test_store_overview import read, simulate
from tests.cli.test_view import count
from tests.cli.test_watch_failures import GONE, at
from tests.cli.test_watch_history import link_down
from tests.cli.view_status import START, healthy, history_of, serve
from unisono.cli.target import Reading
from unisono.cli.watch.view import POLL_INTERVAL_SECONDS
from unisono.store.server.admin.overview import (
    HolderSummary,
    LockSummary,
    QueueSummary,
    RunningSummary,
)
from unisono.testing import Cluster

pytestmark = pytest.mark.slow
CLIPPED = """[...document.querySelectorAll("#store-tables .card, #matrix :is(th, th span), .lane")]
    .filter((each) => each.scrollWidth > each.clientWidth + 1).map((each) => each.innerText)"""
PLACE_OF_LOCKS = """[+(document.activeElement === locks), locks.offsetLeft, locks.offsetTop,
    locks.querySelector("[data-key=lock050]").getBoundingClientRect().top
        - locks.getBoundingClientRect().top]"""
LINES_OF_RUNNING_JOB = """[...document.querySelectorAll("#store-running td")].map((cell) => {
    const range = new Range(); range.selectNodeContents(cell); return range.getClientRects().length
})"""
WATCH_CHANGES = """window.changes = 0;
    new MutationObserver(() => changes++).observe(document.getElementById("summary"),
        {subtree: true, childList: true, characterData: true});
    getSelection().selectAllChildren(document.querySelector("#problems li"))"""


def redraw() -> None:
    time.sleep(2 * POLL_INTERVAL_SECONDS)


def assert_legible(tab: Tab, folder: Path) -> None:
    for width in (360, 390, 1280):
        tab.screenshot(folder / "page.png", width, 800)
        redraw()  # the matrix adapts to the width
        tab.screenshot(folder / f"page-{width}.png", width, 2400)
        assert tab.evaluate(CLIPPED) == []
        assert tab.evaluate("document.documentElement.scrollWidth") <= width
        assert tab.evaluate("document.getElementById('summary').offsetHeight") < 400


def test_page_leads_with_its_summary_and_keeps_its_history(tmp_path: Path) -> None:
    jobs, holder = QueueSummary(123_456, 0, 1_000, 7, 300), HolderSummary("web", "h" * 60, 7, 1)
    store = replace(
        simulate(Cluster(1), read),
        jobs=jobs,
        queues={"q" * 83: jobs, "a\u202eb": jobs},
        queue_count=2,
        locks=(LockSummary("l" * 54, (holder,), 1, 2),),
        lock_count=1,
    )
    status = healthy(cluster_name="shop") | {"quorate": False, "quorum_shortage": "1 of 3 votes"}
    status["names"] = {str(node): f"pve-frankfurt-0{node}" for node in status["nodes"]}
    status["groups"] = {f"g{number}": [] for number in range(103)}
    twice = {"last": START - 20, "end": START - 15, "earlier": [[START - 60, START - 52]]}
    status["diagnosis"]["incidents"] = [link_down(1, 3, -60, count=2, **twice)]
    history = history_of(status)
    for second in (1, 2):
        history.record_reading(Reading(store), at(second))
    with serve(history) as address, open_page(address, tmp_path) as tab:
        tab.await_text("body > :first-child", "shop", "no quorum", "healthy", "1 of 3 votes")
        assert tab.evaluate("document.title") == "shop: no quorum, store healthy"
        assert count(tab, "#timeline [data-lane='3'] .period") == 2
        assert "lasted 8 s, then 5 s" in tab.text("#events")
        assert "3 not listed" in tab.text("#groups")
        assert r"a\u202eb" in tab.text("#store-queues")
        assert "`" not in tab.text("body")
        assert count(tab, "#store-notes code") == 1
        assert_legible(tab, tmp_path)

        tab.evaluate(WATCH_CHANGES)
        redraw()
        assert tab.evaluate("[changes, String(getSelection())]") == [0, "No quorum: 1 of 3 votes"]

        history.record_reading(GONE, at(9))
        history.lose_ring()
        tab.await_text("#store-age", "7 s old")
        tab.call("Page.reload")
        redraw()
        tab.await_text("#events", "gone", "link 0 is down")
        assert tab.evaluate("document.title") == "shop: ring unknown, store unknown"
        assert tab.evaluate("document.querySelector('#store-jobs .series0').getAttribute('d')")
        assert "to pve-frankfurt-02" in tab.text("#graphs")


def test_list_keeps_its_place_and_focus_while_jobs_come_and_go(tmp_path: Path) -> None:
    holder = HolderSummary("invoice_renderer", "10.0.0.17", 4711, 1)
    job = RunningSummary("mail", 1_799_168_935_000_417, "invoice_renderer", "10.0.0.17", 4711)
    idle, busy = QueueSummary(0, 0, 0, 0, 0, 0), QueueSummary(0, 0, 1, 0, 0, 2, job)
    locks = tuple(LockSummary(f"lock{number:03}", (holder,), 1, 0) for number in range(100))
    store = replace(simulate(Cluster(1), read), locks=locks, lock_count=131, queue_count=1)
    history = history_of()

    def show(jobs: QueueSummary, running: str, first_lock: int = 0) -> None:
        changed = replace(store, jobs=jobs, queues={"mail": jobs}, locks=locks[first_lock:])
        history.record_reading(Reading(changed), at(1))
        tab.await_text("#store-running", running)

    with serve(history) as address, open_page(address, tmp_path) as tab:
        tab.screenshot(tmp_path / "page.png", 1280, 1600)
        show(idle, "none")
        assert "31 not listed: run unisono admin locks" in tab.text("#store-locks")
        tab.evaluate("window.locks = document.getElementById('store-locks'); locks.focus()")
        tab.evaluate("locks.scrollTop = 900")
        place = tab.evaluate(PLACE_OF_LOCKS)
        assert place[0]
        for jobs, running, first_lock in (busy, "mail", 0), (idle, "none", 5), (busy, "mail", 0):
            show(jobs, running, first_lock)
            assert tab.evaluate(PLACE_OF_LOCKS) == pytest.approx(place, abs=1)
        assert_legible(tab, tmp_path)
        tab.screenshot(tmp_path / "page.png", 390, 1600)
        assert tab.evaluate(LINES_OF_RUNNING_JOB)[:3] == [1, 1, 1]


def test_page_speaks_only_of_what_the_host_runs(tmp_path: Path) -> None:
    history = history_of()
    history.record_reading(Reading(simulate(Cluster(1), read)), at(1))
    with ExitStack() as server:
        address = server.enter_context(serve(history))
        with open_page(address, tmp_path) as tab:
            tab.await_text("#summary", "healthy")
            assert not re.search(r"(?i)\bring\b|quorum|daemon", tab.text("body"))
            server.close()
            tab.await_text("#problems", "unisono view has exited")
            assert tab.evaluate("document.title") == "Cluster: store unknown"
            assert "as of" in tab.text("#store-age")


def test_incidents_are_listed_once_while_members_take_turns(tmp_path: Path) -> None:
    (tmp_path / "browser").mkdir()
    with (
        run_store(tmp_path, 3) as store,
        follow("view", *store.options[:2]) as output,
        open_page(next(output).strip(), tmp_path / "browser") as tab,
    ):
        tab.await_text("#summary", "store healthy")
        for number in (0, 1):
            store.kill(number)
            tab.await_text("#summary", "store degraded")
            store.start(number)
            tab.await_text("#summary", "store healthy")
        store.kill(2)
        tab.await_text("#summary", "store degraded")
        redraw()
        tab.screenshot(tmp_path / "page.png", 1280, 1000)
        rows = tab.evaluate("[...document.querySelectorAll('#events li')].map((x) => x.innerText)")
        tab.await_text("#groups", "not listed: these credentials may not read")
    times_and_texts = [tuple(row.split("\n")[:2]) for row in rows]
    assert len(set(times_and_texts)) == len(rows)
    rings = re.findall(r"ring (\S+) has", "\n".join(rows))
    assert len(set(rings)) == len(rings)
    assert sum("its daemon has exited" in row for row in rows) == 3, rows
    assert sum("was absent" in row for row in rows) == 3, rows
    assert any("primary changed" in row for row in rows)
