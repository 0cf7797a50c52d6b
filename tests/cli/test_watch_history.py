"""Tests for the event history and status summary behind the live views."""

from typing import Any

from tests.support.cases import in_one_test
from unisono._cli.limits import WATCH_EVENTS_MAX, WATCH_GROUPS_MAX
from unisono._cli.watch.history import ALWAYS_SHOWN, History, Timestamp
from unisono._cli.watch.snapshot import Link
from unisono._cli.watch.summary import summarize_status

START = 1_000.0


def link(**overrides: Any) -> dict[str, Any]:
    defaults = {"link": 0, "up": True, "one_way": False, "latency_us": 1_500, "changes": 1}
    return {**defaults, **overrides}


def peer(node: int, *links: dict[str, Any], **overrides: Any) -> dict[str, Any]:
    return {
        "node": node,
        "session": "ab",
        "gone": False,
        "links": list(links or [link()]),
        **overrides,
    }


def reply(*members: int, **overrides: Any) -> dict[str, Any]:
    """Return a status of node 1 in a three-node cluster."""
    peers = overrides.pop("peers", [peer(2), peer(3)])
    daemon = {
        "pid": overrides.pop("pid", 77),
        "ring": overrides.pop("ring", "1.4"),
        "transport": {"kind": "ust", "peers": peers, "bytes_sent": overrides.pop("bytes_sent", 0)},
    }
    return {
        "node_id": 1,
        "members": list(members),
        "nodes": [1, 2, 3],
        "quorate": len(members) > 1,
        "quorum_reason": f"{len(members)} of 3 votes present",
        "votes": {"total": len(members), "expected": 3, "quorum": 2},
        "daemon": {**daemon, **overrides.pop("daemon", {})},
        **overrides,
    }


def history_of(*replies: "dict[str, Any] | str") -> History:
    """Return the history after one response per second. A string stands for a failed query."""
    history = History(Timestamp(START, 0.0))
    for second, response in enumerate(replies, 1):
        now = Timestamp(START + second, float(second))
        if isinstance(response, str):
            history.record_error(response, now)
        else:
            history.record_status(response, now)
    return history


def texts(history: History) -> list[str]:
    """Return the event texts, oldest first, without the initial event."""
    return [event.text for event in reversed(history.snapshot.events)][1:]


def test_state_is_unknown_before_first_response() -> None:
    snapshot = history_of().snapshot
    assert (snapshot.daemon, snapshot.rates, snapshot.events) == (None, None, ())
    assert snapshot.error == "waiting for the first response"


def test_leave_and_rejoin_are_recorded_with_timestamps() -> None:
    history = history_of(reply(1, 2, 3), reply(1, 2), reply(1, 2), reply(1, 2, 3))
    assert texts(history) == [
        "node 3 left; members now: 1 2",
        "node 3 joined; members now: 1 2 3",
    ]
    assert [event.time - START for event in history.snapshot.events] == [4, 2, 1]


def test_new_ring_with_same_members_is_recorded() -> None:
    history = history_of(reply(1, 2), reply(1, 2, ring="1.8"))
    assert texts(history) == ["new ring 1.8 with the same members"]


def test_quorum_change_includes_reason() -> None:
    history = history_of(
        reply(1, 2), reply(1, quorum_shortage="1 of 3 votes, 2 needed"), reply(1, 2)
    )
    quorum = [event for event in history.snapshot.events if event.kind == "quorum"]
    assert [(event.is_good, event.text) for event in quorum] == [
        (True, "quorum reached: 2 of 3 votes present"),
        (False, "quorum LOST: 1 of 3 votes, 2 needed"),
    ]


def test_link_flap_between_responses_is_detected() -> None:
    down = peer(2, link(up=False, changes=2))
    history = history_of(
        reply(1, 2, peers=[peer(2)]),
        reply(1, 2, peers=[down]),
        reply(1, 2, peers=[down]),
        reply(1, 2, peers=[peer(2, link(changes=3))]),
        reply(1, 2, peers=[peer(2, link(changes=5))]),
    )
    assert texts(history) == [
        "link 0 to node 2 is DOWN",
        "link 0 to node 2 is up",
        "link 0 to node 2 went down and up again",
    ]


def test_changes_during_outage_are_reported_on_recovery() -> None:
    history = history_of(reply(1, 2, 3), reply(1, 2, 3), "is it running?", "is it running?")
    snapshot = history.snapshot
    assert (snapshot.daemon, snapshot.rates, snapshot.error) == (None, None, "is it running?")
    assert texts(history) == ["no response from the daemon: is it running?"]
    history.record_status(reply(1, 2, pid=78), Timestamp(START + 9, 9.0))
    assert history.snapshot.daemon
    assert history.snapshot.error == ""
    assert texts(history)[1:] == ["the daemon was restarted", "node 3 left; members now: 1 2"]


def test_recovery_from_timeout_is_recorded() -> None:
    assert texts(history_of(reply(1), "slow", reply(1)))[1:] == ["the daemon is responding again"]


def test_rates_are_averaged_and_reset_on_restart() -> None:
    sent = [reply(1, bytes_sent=number) for number in (0, 100, 400)]
    assert history_of(sent[0]).snapshot.rates is None
    rates = history_of(*sent).snapshot.rates
    assert rates
    assert rates["bytes sent"] == 200.0
    assert set(ALWAYS_SHOWN.values()) <= set(rates), "zero rates must be shown"
    assert history_of(*sent, reply(1, bytes_sent=900, pid=78)).snapshot.rates is None


def test_only_newest_events_are_kept() -> None:
    history = history_of(*[reply(1), reply(1, 2)] * WATCH_EVENTS_MAX)
    assert len(history.snapshot.events) == WATCH_EVENTS_MAX
    assert history.snapshot.events[0].time == START + 2 * WATCH_EVENTS_MAX


# -- status summary --------------------------------------------------------------------------------


def test_long_group_list_is_truncated_but_counted() -> None:
    processes = [{"node": 1, "pid": number} for number in range(WATCH_GROUPS_MAX + 1)]
    groups = {f"g{number:04}": processes for number in range(WATCH_GROUPS_MAX + 5)}
    daemon = summarize_status(reply(1, groups=groups))
    assert (len(daemon.groups), daemon.groups_total) == (WATCH_GROUPS_MAX, WATCH_GROUPS_MAX + 5)
    assert daemon.groups[0].size == WATCH_GROUPS_MAX + 1
    assert len(daemon.groups[0].processes) == WATCH_GROUPS_MAX


@in_one_test(
    ("overrides", "links", "note"),
    [
        (peer(2), (Link(0, "up", 1.5),), ""),
        (peer(2, link(latency_us=0)), (Link(0, "up", None),), ""),
        (peer(2, link(up=False)), (Link(0, "down", None),), ""),
        (peer(2, link(up=False, one_way=True)), (Link(0, "one way", None),), ""),
        (peer(2, gone=True), (), "its daemon has exited"),
        (peer(2, session=""), (), "no connection"),
    ],
)
def test_peer_links_are_summarized(
    overrides: dict[str, Any], links: tuple[Link, ...], note: str
) -> None:
    node = summarize_status(reply(1, peers=[overrides])).nodes[1]
    assert (node.links, node.note, node.is_member) == (links, note, False)


def test_transport_without_link_monitoring_gets_a_note() -> None:
    nodes = summarize_status(reply(1, 2, daemon={"transport": {"kind": "udpu"}})).nodes
    assert [node.links for node in nodes] == [None] * 3
    assert [node.note for node in nodes] == ["", *["udpu does not measure links"] * 2]


def test_missing_quorum_provider_is_explained() -> None:
    status = reply(1)
    del status["votes"], status["quorum_reason"]
    daemon = summarize_status(status)
    assert (daemon.votes_needed, daemon.quorum_reason) == (None, "no quorum provider is configured")


def test_partial_connectivity_produces_warning() -> None:
    transport = {"kind": "ust", "peers": [], "left_out": [3]}
    assert summarize_status(reply(1, daemon={"transport": transport})).warnings == (
        "node 3 excluded from the ring: partial connectivity",
    )
    assert summarize_status(reply(1)).warnings == ()


def test_empty_status_is_tolerated() -> None:
    assert summarize_status({}).nodes == ()
