"""What `unisono view` and `unisono status --watch` make of a daemon's replies, without a daemon."""

from typing import Any

from tests.support.cases import in_one_test
from unisono._cli.limits import WATCH_EVENTS_MAX, WATCH_GROUPS_MAX
from unisono._cli.watch.history import ALWAYS_SHOWN, History, Moment
from unisono._cli.watch.picture import Link
from unisono._cli.watch.read_status import read_daemon

START = 1_000.0


def link(**known: Any) -> dict[str, Any]:
    usual = {"link": 0, "up": True, "one_way": False, "latency_us": 1_500, "changes": 1}
    return {**usual, **known}


def peer(node: int, *links: dict[str, Any], **known: Any) -> dict[str, Any]:
    return {"node": node, "session": "ab", "gone": False, "links": list(links or [link()]), **known}


def reply(*members: int, **known: Any) -> dict[str, Any]:
    """A reply of node 1 of three."""
    peers = known.pop("peers", [peer(2), peer(3)])
    daemon = {
        "pid": known.pop("pid", 77),
        "ring": known.pop("ring", "1.4"),
        "transport": {"kind": "ust", "peers": peers, "bytes_sent": known.pop("bytes_sent", 0)},
    }
    return {
        "node_id": 1,
        "members": list(members),
        "nodes": [1, 2, 3],
        "quorate": len(members) > 1,
        "quorum_reason": f"{len(members)} of 3 votes present",
        "votes": {"total": len(members), "expected": 3, "quorum": 2},
        "daemon": {**daemon, **known.pop("daemon", {})},
        **known,
    }


def watched(*replies: "dict[str, Any] | str") -> History:
    """After these replies, one a second; a text is a failure."""
    history = History(Moment(START, 0.0))
    for second, said in enumerate(replies, 1):
        now = Moment(START + second, float(second))
        if isinstance(said, str):
            history.lose(said, now)
        else:
            history.take(said, now)
    return history


def texts(history: History) -> list[str]:
    """What happened, the first first, without the beginning."""
    return [event.text for event in reversed(history.picture.events)][1:]


def test_picture_before_the_first_reply_then_nothing_is_known() -> None:
    picture = watched().picture
    assert (picture.daemon, picture.rates, picture.events) == (None, None, ())
    assert picture.trouble == "not asked yet"


def test_member_when_it_leaves_and_returns_then_both_are_told_with_their_time() -> None:
    history = watched(reply(1, 2, 3), reply(1, 2), reply(1, 2), reply(1, 2, 3))
    assert texts(history) == [
        "node 3 left; members now: 1 2",
        "node 3 joined; members now: 1 2 3",
    ]
    assert [event.time - START for event in history.picture.events] == [4, 2, 1]


def test_ring_when_new_with_the_same_members_then_told() -> None:
    history = watched(reply(1, 2), reply(1, 2, ring="1.8"))
    assert texts(history) == ["a new ring, 1.8, with the same members"]


def test_quorum_when_it_changes_then_the_reason_is_there() -> None:
    history = watched(reply(1, 2), reply(1, quorum_shortage="1 of 3 votes, 2 needed"), reply(1, 2))
    quorum = [event for event in history.picture.events if event.kind == "quorum"]
    assert [(event.is_good, event.text) for event in quorum] == [
        (True, "quorum reached: 2 of 3 votes present"),
        (False, "quorum LOST: 1 of 3 votes, 2 needed"),
    ]


def test_link_when_it_changes_between_two_replies_then_told_though_it_looks_the_same() -> None:
    down = peer(2, link(up=False, changes=2))
    history = watched(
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


def test_daemon_when_away_then_nothing_is_known_and_afterwards_all_that_has_changed() -> None:
    history = watched(reply(1, 2, 3), reply(1, 2, 3), "is it running?", "is it running?")
    picture = history.picture
    assert (picture.daemon, picture.rates, picture.trouble) == (None, None, "is it running?")
    assert texts(history) == ["no reply from the daemon: is it running?"]
    history.take(reply(1, 2, pid=78), Moment(START + 9, 9.0))
    assert history.picture.daemon
    assert history.picture.trouble == ""
    assert texts(history)[1:] == ["the daemon was started again", "node 3 left; members now: 1 2"]


def test_daemon_when_silent_for_a_while_then_it_replies_again() -> None:
    assert texts(watched(reply(1), "slow", reply(1)))[1:] == ["the daemon replies again"]


def test_rates_when_known_then_over_several_replies_and_never_across_a_restart() -> None:
    sent = [reply(1, bytes_sent=number) for number in (0, 100, 400)]
    assert watched(sent[0]).picture.rates is None
    rates = watched(*sent).picture.rates
    assert rates
    assert rates["bytes sent"] == 200.0
    assert set(ALWAYS_SHOWN.values()) <= set(rates), "0 is known, too"
    assert watched(*sent, reply(1, bytes_sent=900, pid=78)).picture.rates is None


def test_events_when_many_then_the_latest_are_kept() -> None:
    history = watched(*[reply(1), reply(1, 2)] * WATCH_EVENTS_MAX)
    assert len(history.picture.events) == WATCH_EVENTS_MAX
    assert history.picture.events[0].time == START + 2 * WATCH_EVENTS_MAX


# -- one reply -----------------------------------------------------------------------------------


def test_groups_when_many_then_some_are_shown_and_all_counted() -> None:
    processes = [{"node": 1, "pid": number} for number in range(WATCH_GROUPS_MAX + 1)]
    groups = {f"g{number:04}": processes for number in range(WATCH_GROUPS_MAX + 5)}
    daemon = read_daemon(reply(1, groups=groups))
    assert (len(daemon.groups), daemon.groups_total) == (WATCH_GROUPS_MAX, WATCH_GROUPS_MAX + 5)
    assert daemon.groups[0].size == WATCH_GROUPS_MAX + 1
    assert len(daemon.groups[0].processes) == WATCH_GROUPS_MAX


@in_one_test(
    ("known", "links", "note"),
    [
        (peer(2), (Link(0, "up", 1.5),), ""),
        (peer(2, link(latency_us=0)), (Link(0, "up", None),), ""),
        (peer(2, link(up=False)), (Link(0, "down", None),), ""),
        (peer(2, link(up=False, one_way=True)), (Link(0, "one way", None),), ""),
        (peer(2, gone=True), (), "its daemon has ended"),
        (peer(2, session=""), (), "no connection"),
    ],
)
def test_links_of_a_peer_when_read_then_only_what_is_known(
    known: dict[str, Any], links: tuple[Link, ...], note: str
) -> None:
    node = read_daemon(reply(1, peers=[known])).nodes[1]
    assert (node.links, node.note, node.is_member) == (links, note, False)


def test_links_when_the_transport_does_not_measure_them_then_it_says_so() -> None:
    nodes = read_daemon(reply(1, 2, daemon={"transport": {"kind": "udpu"}})).nodes
    assert [node.links for node in nodes] == [None] * 3
    assert [node.note for node in nodes] == ["", *["udpu does not measure links"] * 2]


def test_quorum_without_a_provider_then_the_reason_says_so() -> None:
    status = reply(1)
    del status["votes"], status["quorum_reason"]
    daemon = read_daemon(status)
    assert (daemon.votes_needed, daemon.quorum_reason) == (None, "no quorum provider is configured")


def test_warnings_when_nodes_do_not_hear_each_other_then_there() -> None:
    transport = {"kind": "ust", "peers": [], "left_out": [3]}
    assert read_daemon(reply(1, daemon={"transport": transport})).warnings == (
        "no ring with node 3: not all nodes hear each other",
    )
    assert read_daemon(reply(1)).warnings == ()


def test_reply_when_almost_empty_then_no_error() -> None:
    assert read_daemon({}).nodes == ()
