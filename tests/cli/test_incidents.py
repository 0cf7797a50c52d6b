"""Tests of how the reports of one fault become one incident."""

from dataclasses import replace
from typing import Any

import pytest

from tests.cli.observed_cluster import SYSTEMD
from tests.cli.ring_histories import check_ring_histories, check_rolling_restarts
from tests.cli.test_store_overview import read, simulate
from tests.cli.test_watch_failures import GONE, at
from tests.cli.view_status import START, cells, healthy, history_of, incident, ring
from tests.support.cases import in_one_test
from unisono._base.ids import MS, SECOND, Nanos
from unisono.cli.doctor.ring_rules import examine
from unisono.cli.events import Event, format_event, format_time
from unisono.cli.incidents import read_events, read_incidents
from unisono.cli.status import describe
from unisono.cli.target import Reading
from unisono.engine.diagnosis.history import History, Subject
from unisono.replication.status import StoreCondition
from unisono.store.server.admin.overview import (
    AbsenceSummary,
    OutageSummary,
    Overview,
    PrimarySummary,
)
from unisono.testing import Cluster

NO_MAJORITY = StoreCondition("no_majority", "no majority")


@pytest.fixture(scope="module")
def store() -> Overview:
    return simulate(Cluster(1), read)


def seen_from(node: int, *reports: Any, size: int = 3) -> Any:
    """Return the status of a cluster with two links, whose daemons started an hour ago."""
    starts = {each["node"]: START - each["start"] for each in reports if each["kind"] == "started"}
    status = healthy(size, links=2, uptime_seconds=starts.get(node, 3_600))
    for row in status["diagnosis"]["matrix"]:
        row["uptime_seconds"] = starts.get(row["node"], 3_600)
    own = [each | {"reporter": node} if "ring" in each else each for each in reports]
    status["diagnosis"]["incidents"] = own
    return status | {"node_id": node, "failure_detection_ms": 8_000}


def during(kind: str, reporter: int, node: int, start: float, end: float, **more: Any) -> Any:
    return incident(kind, node, kind, start, reporter=reporter, end=START + end, **more)


def lose_sight(observer: int, node: int, start: float, end: float) -> list[Any]:
    links = [during("link_down", observer, node, start, end, link=link) for link in (0, 1)]
    return [*links, during("excluded", observer, node, start, end)]


def without_third(start: float, end: float) -> list[Any]:
    rings = [ring(start, [1, 2], left=[3]), ring(end, [1, 2, 3], joined=[3])]
    return [*rings, *lose_sight(1, 3, start, end), *lose_sight(2, 3, start, end)]


def alone(start: float, end: float) -> list[Any]:
    """Return what the third node knows afterwards, including its peers' reports."""
    rings = [ring(start, [3], left=[1, 2]), ring(end, [1, 2, 3], joined=[1, 2])]
    own = [*lose_sight(3, 1, start, end), *lose_sight(3, 2, start, end)]
    return [*rings, *own, *without_third(start, end)[2:], during("no_quorum", 3, 3, start, end)]


def outline(events: Any) -> list[tuple[str, float, float | None]]:
    return [(x.text, x.time - START, x.end and x.end - START) for x in events]


# -- the ring --------------------------------------------------------------------------------------


def test_each_kill_is_one_incident_however_many_links_report_it() -> None:
    earlier = [[START - 50, START - 50]] * 2 + [[START - 20, START - 20]]
    exits = during("exited", 1, 3, -50, -20, last=START - 20, count=4, earlier=earlier)
    starts = [during("started", 3, 3, time, time) for time in (-40.1, -10.1)]
    reports = exits, *starts, *without_third(-50, -40), *without_third(-20, -10)
    events = read_events(seen_from(1, *reports))
    text = "host3: its daemon has exited"
    assert outline(events) == [(text, -20, -10), (text, -50, -40)]
    assert [each.extent for each in events] == ["lasted 10 s to 14 s"] * 2
    assert events[0].consequences[0].text.startswith("links 0 and 1 are down; excluded; ring")


@pytest.mark.parametrize("start", [-27.5, -26.5], ids=["soon after the first", "later"])
def test_exit_after_the_return_of_another_node_is_separate_and_has_its_own_time(start) -> None:
    def restart(node: int, other: int, start: float, end: float) -> list[Any]:
        notices = during("exited", 1, node, start, start), during("started", node, node, end, end)
        rings = ring(start, [1, other], left=[node]), ring(end, [1, 2, 3], joined=[node])
        links = *lose_sight(1, node, start, end), *lose_sight(other, node, start, end)
        return [*notices, *rings, *links]

    status = seen_from(1, *restart(3, 2, -30, -28), *restart(2, 3, start, start + 2))
    assert outline(read_events(status)) == [
        ("host2: its daemon has exited", start, start + 2),
        ("host3: its daemon has exited", -30, -28),
    ]


def test_restarted_daemon_learns_of_its_own_exit_from_its_peers() -> None:
    of_peers = [during("exited", 1, 3, -30, -30), during("excluded", 1, 3, -30, -25)]
    own = during("started", 3, 3, -11, -11), ring(-10, [1, 2, 3], joined=[1, 2])
    events = read_events(seen_from(3, *of_peers, *own))
    assert outline(events) == [("host3: its daemon has exited", -30, -10)]


def test_exit_that_is_noticed_after_the_ring_has_changed_is_the_same_incident() -> None:
    notices = during("exited", 2, 3, -28, -28), during("started", 3, 3, -11, -11)
    events = read_events(seen_from(1, *notices, *without_third(-30, -10)))
    assert outline(events) == [("host3: its daemon has exited", -30, -10)]


def test_daemon_counts_an_exit_once() -> None:
    history = History()
    for milliseconds in (0, 1, 200, 9_000, 9_001):
        report = history.record(Subject("exited", 3), Nanos(SECOND + milliseconds * MS), "")
    assert report.count == 2


def test_both_sides_of_a_partition_name_the_smaller_one() -> None:
    exclusions = alone(-30, -10)[2:]
    for node, reports in (1, without_third(-30, -10) + exclusions), (3, alone(-30, -10)):
        (event,) = read_events(seen_from(node, *reports))
        assert outline([event]) == [("host3 was cut off", -30, -10)]
        assert event.extent == "lasted 20 s to 28 s"
        assert event.consequences[1].text == "host3: lost quorum"


def test_partition_is_told_by_a_daemon_that_has_started_since() -> None:
    own = during("started", 3, 3, -6, -6), ring(-5, [1, 2, 3], joined=[1, 2])
    status = seen_from(3, *alone(-90, -70)[2:], *own)
    history = read_incidents(status, None)  # the peers of 0.7.0 send no rings
    assert (outline(history.events), history.horizons[0].time) == (
        [("host3 started", -6, -6)],
        START - 6,
    )
    status["diagnosis"]["observations"] = without_third(-90, -70)[:2]
    history = read_incidents(status, None)
    assert outline(history.events)[1:] == [("host3 was cut off", -90, -70)]
    assert history.horizons[0].time == START - 90


def test_exit_is_one_although_the_ring_waits_for_its_timers() -> None:
    notices = during("exited", 1, 3, -39, -39), during("started", 3, 3, -11, -11)
    rings = ring(-900, [1, 2, 3], joined=[2, 3]), *without_third(-30, -10)[:2]
    events = read_events(seen_from(1, *notices, *rings, *lose_sight(1, 3, -39, -10)))
    assert outline(events)[:-1] == [("host3: its daemon has exited", -39, -10)]


def test_only_faults_of_a_link_without_another_cause_count_as_repetitions() -> None:
    earlier = [[START - 90, START - 85], [START - 75, START - 70]]
    times = {"last": START - 20, "count": 3, "earlier": earlier}
    links = [incident("link_down", 3, "down", -90, link=1, reporter=x, **times) for x in (1, 2)]
    address = incident("interface_missing", 3, "no address", -20, link=1, reporter=3)
    status = seen_from(1, *links, address, *without_third(-50, -40))
    assert [(x.kind, x.count) for x in read_incidents(status, None).events] == [
        ("interface_missing", 1),
        ("ring", 1),
        ("link_down", 2),
    ]


def test_refusal_by_a_firewall_is_no_exit() -> None:
    reports = during("exited", 1, 3, -30, -30), *without_third(-30, -10)
    (event,) = read_events(seen_from(1, *reports))
    assert event.text == "host3 was cut off"
    assert not any("exited" in each.text for each in event.consequences)


def test_daemon_that_gives_up_has_not_left_cleanly() -> None:
    notices = during("stopped", 3, 3, -30, -30, value=18), during("started", 3, 3, -11, -11)
    status = seen_from(1, *notices, *without_third(-30, -10))
    assert outline(read_events(status)) == [("host3 exited with status 18", -30, -10)]
    assert [(x.cause, x.nodes) for x in examine(status, SYSTEMD).findings] == [("crashed", (3,))]


def test_lost_link_does_not_hide_a_later_partition() -> None:
    link = incident("link_down", 3, "link 1 is down", -900, link=1)
    events = read_incidents(seen_from(1, link, *without_third(-30, -10)), None).events
    assert [each.kind for each in events] == ["ring", "link_down"]


@pytest.mark.long
@pytest.mark.parametrize("seed", [1, 11])
def test_every_node_tells_each_fault_of_the_ring_as_one_incident(seed: int) -> None:
    assert check_ring_histories(seed)["inherited"]


@pytest.mark.long
@pytest.mark.parametrize("seed", [1, 7])
def test_each_restart_in_turn_is_an_incident_with_its_own_time(seed: int) -> None:
    assert check_rolling_restarts(seed)["kill"]


SEEDS = {
    "partition just after a one-way link": 2958972756,
    "third node restarts twice": 2958972759,
    "exclusion while a partition heals": 2958972761,
    "firewall, and later a restart": 2958972773,
    "two frozen nodes form a ring of their own": 2958972777,
    "lost link just after a one-way link": 2958972816,
    "stop just after a freeze": 2958972835,
    "firewall just after a wrong address": 2958972853,
    "partition just after a one-way link, with fast failover": 2958972868,
    "freeze, and later two restarts": 2958972890,
    "kill soon after a freeze": 2958972894,
    "two freezes of one node": 2456394643,
}


@pytest.mark.slow
@pytest.mark.parametrize("name", SEEDS)
def test_history_that_once_failed(name: str) -> None:
    assert check_ring_histories(SEEDS[name])


@pytest.mark.slow
@pytest.mark.xfail(raises=AssertionError, reason="a report keeps only its latest occurrences")
def test_each_of_two_kills_is_told_as_an_exit() -> None:
    """The earlier one becomes "dropped out, and was restarted", which is true but says less."""
    assert check_ring_histories(2958972858)


def test_node_that_is_alone_does_not_know_which_side_has_failed() -> None:
    status = seen_from(3, ring(-30, [3], left=[1, 2])) | {"members": [3]}
    for row in status["diagnosis"]["matrix"][:2]:
        row["age_ms"] = 30_000
    (event,) = read_events(status)
    assert event.text == "host3 was cut off from host1 and host2, unless the other side was down"
    assert event.is_ongoing


def test_node_that_is_left_alone_by_restarts_blames_the_others() -> None:
    starts = [during("started", node, node, -10.5, -10.5) for node in (1, 2)]
    rings = ring(-30, [3], left=[1, 2]), ring(-10, [1, 2, 3], joined=[1, 2])
    assert outline(read_events(seen_from(3, *rings, *starts))) == [
        ("host1 and host2 dropped out, and were restarted", -30, -10)
    ]


def test_frozen_node_says_so_of_itself() -> None:
    pause = during("paused", 3, 3, -34, -11)
    thaw = ring(-11, [3], left=[1, 2]), ring(-10, [1, 2, 3], joined=[1, 2])
    for node, rings in (1, without_third(-30, -10)), (3, [*thaw, *without_third(-30, -10)[2:]]):
        assert outline(read_events(seen_from(node, pause, *rings))) == [
            ("host3 was frozen, and dropped out", -34, -10)
        ]


def test_pause_does_not_explain_the_next_departure() -> None:
    reports = during("paused", 3, 3, -34, -26), *without_third(-33, -26), *without_third(-22, -10)
    assert outline(read_events(seen_from(1, *reports))) == [
        ("host3 was cut off", -22, -10),
        ("host3 was frozen, and dropped out", -34, -26),
    ]


def test_link_that_stays_down_after_a_restart_is_an_incident_and_a_problem() -> None:
    link = incident("link_down", 3, "link 1 is down", -30, link=1)
    status = seen_from(1, during("stopped", 3, 3, -30, -30), *without_third(-30, -20)[:3], link)
    for cell in cells(status, 3, 1):
        cell["state"] = "down"
    assert {(each.text, each.is_ongoing) for each in read_events(status)} == {
        ("host3 left cleanly", False),
        ("host3 to host1: link 1 is down", True),
    }
    summary = history_of(status).snapshot.summary
    problem = "redundancy is lost: link 1 of host3 is down"
    assert (summary.ring, summary.problems) == ("quorate but degraded", (problem,))
    assert f"LINKS       {problem}" in describe(status)


@in_one_test(("first", "count"), [(-60, 2), (-69, 2), (-60, 3)])
def test_link_that_fails_soon_after_a_partition_counts_once(first: int, count: int) -> None:
    """A peer reports both as one incident. Its link may have failed early, or have flapped."""
    link = during("link_down", 2, 3, first, -5, link=1, last=START - 15, count=count)
    event, _partition = read_events(seen_from(1, link, *without_third(-60, -45)[:2]))
    assert (event.text, event.extent) == ("host3 to host2: link_down", "lasted 10 s to 14 s")


def test_reason_of_a_later_exclusion_does_not_apply_to_an_earlier_one() -> None:
    """The report of a repeated exclusion has only the latest reason."""
    reports = without_third(-60, -45)
    for each in reports:
        if each["kind"] == "excluded":
            each |= {"count": 2, "earlier": [[each["last"], each["end"]]]}
            each |= {"last": START - 20, "end": START - 18, "detail": "excluded: partition"}
    *_, first = read_incidents(seen_from(1, *reports), None).events
    assert (first.text, first.verdict) == ("host3 was cut off", "silent")
    assert not any("partition" in each.text for each in first.consequences)


def test_exclusion_is_listed_under_the_loss_that_has_led_to_it() -> None:
    loss = during("loss", 1, 3, -60, -12, link=0)
    (event,) = read_incidents(seen_from(1, loss, *without_third(-30, -10)), None).events
    assert (event.kind, event.consequences[0].text) == ("loss", "host3 was cut off")


# -- the store -------------------------------------------------------------------------------------


def test_events_of_the_store_are_listed_under_the_fault_of_the_ring(store: Overview) -> None:
    primaries = PrimarySummary(900, 1, "host3"), PrimarySummary(29.9, 2, "host1")
    absences = AbsenceSummary("host2", 25, 2, 0), AbsenceSummary("host3", 29.9, 20, 0.1)
    store = replace(store, primaries=primaries, absences=absences)
    status = seen_from(1, during("exited", 1, 3, -30, -30), *without_third(-30, -10))
    other, event = read_incidents(status, Reading(store, time=START)).events
    assert (other.text, other.consequences) == ("the voter host2 was absent", ())
    assert [each.kind for each in event.consequences] == ["ring", "store_absence", "store_primary"]


def test_slow_view_changes_are_listed_under_the_absence(store: Overview) -> None:
    outages = tuple(OutageSummary(ago, 1.2, NO_MAJORITY) for ago in (61.2, 41.2, 20))
    store = replace(store, outages=outages, absences=(AbsenceSummary("host3", 60, 20, 1.2),))
    unrelated, absence = read_incidents(None, Reading(store, time=START)).events
    assert (unrelated.time, absence.kind) == (START - 20, "store_absence")
    assert [each.kind for each in absence.consequences] == ["store_outage"] * 2


@in_one_test(
    ("length", "margin", "extent"),
    [
        (174, 0.5, "lasted 2 min 54 s, until {end}"),
        (7_500, 0, "lasted 2 h 5 min, until {end}"),
        (3, 0, "lasted 3 s"),
        (0.4, 35, "lasted 0.4 s to 35 s, from {earliest} at the earliest, until {end}"),
        (12, None, "lasted at least 12 s, until {end}"),
    ],
)
def test_period_has_its_bounds_and_its_end(length: float, margin: float, extent: str) -> None:
    event = Event("", True, None, "down", START, START, START + length, margin=margin)
    times = {"end": START + length, "earliest": event.earliest}
    extent = extent.format(**{key: format_time(time, START) for key, time in times.items()})
    assert format_event(event, START) == [(format_time(START, START), f"down ({extent})")]


def test_gap_leaves_long_advice_to_the_summary() -> None:
    advice = ": is it running?" + " Restart it." * 20
    snapshot = history_of(f"Cannot connect to unisonod{advice}").snapshot
    (gap,) = snapshot.events
    assert gap.text.startswith("no response from the daemon: Cannot connect to unisonod")
    assert gap.text.endswith(" ...") and len(gap.text) <= 100
    assert snapshot.summary.problems[0].endswith(advice)


def test_memory_of_one_member_is_not_passed_off_as_the_history(store: Overview) -> None:
    """Below level 7, a member forgets when it restarts, and one of 0.7.0 does not say when."""
    outage = OutageSummary(50, 5, NO_MAJORITY)
    old = replace(store, outages=(outage,), history_seconds=None, is_history_agreed=False)
    _, scope, line = read_incidents(None, Reading(old, time=START)).describe(START)
    assert scope == "  of the store, only as node1 has seen it since its start"
    assert "the store was unavailable on node1: no majority" in line

    history = history_of()
    restarted = replace(old, outages=(), history_seconds=1)
    for second, reading in (0, Reading(old)), (1, GONE), (20, Reading(restarted)):
        history.record_reading(reading, at(second))
    gap, remembered = history.snapshot.events
    assert (gap.is_gap, gap.extent, remembered.extent) == (True, "lasted 19 s", "lasted 5 s")


@in_one_test(
    ("name", "shown"),
    [
        ("\U0001f469\u200d\U0001f4bb\u3000\u2764\ufe0f\u200d\U0001f525", None),
        ("a\u200db\U0001f525\u200d", "a\\u200db\U0001f525\\u200d"),
    ],
)
def test_only_joiners_between_emoji_stay_text(store: Overview, name: str, shown: str) -> None:
    history = history_of()
    history.record_reading(Reading(replace(store, cluster_name=name)), at(1))
    assert history.snapshot.summary.name == (shown or name)


def test_members_without_a_daemon_give_the_page_their_name(store: Overview) -> None:
    history = history_of()
    history.record_reading(Reading(replace(store, cluster_name="web")), at(1))
    assert history.snapshot.summary.name == "web"
