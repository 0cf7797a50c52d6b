"""Tests that members agree on views and messages across crashes, joins and partitions."""

import pytest

from tests.interop.engine.rings import CONTROL, SLOW, assert_load_ordered, history, ring
from tests.rigs.namespaces.ring import LONG_TIMEOUTS, MakeLab, RingLab

REASON_NODE_DOWN = 3
REASON_NODE_UP = 4
VICTIMS = [
    ring("ccc", "udpu", 4, 2, marks=CONTROL),
    ring("cuc", "udpu", 4, 1, marks=SLOW),
    ring("cuc", "udp", 6, 2),
    ring("ucu", "udp", 4, 1),
    ring("ucu", "udpu", 6, 2, marks=SLOW),
    ring("ucc", "udpu", 4, 3, marks=SLOW),
    ring("ccu", "udp", 4, 3, marks=SLOW),
    ring("ccuu", "udpu", 4, 4, marks=SLOW),
]


def reasons(lab: RingLab, node: int, kind: str) -> dict[int, int]:
    """Return the reason by node ID for all `left` or `joined` entries that `node` saw."""
    views = lab.clients[node].all("view")
    return {entry[0]: entry[2] for view in views for entry in view[kind]}


def stream(lab: RingLab, messages: int = 1500) -> None:
    """Start paced background traffic from every client."""
    lab.send(messages, 200, gap_us=1000)


@pytest.mark.parametrize(("kinds", "transport", "family", "victim"), VICTIMS)
def test_survivors_agree_after_crash_and_node_rejoins(
    make_lab: MakeLab, kinds: str, transport: str, family: int, victim: int
) -> None:
    lab = make_lab(kinds, transport, family)
    lab.form()
    lab.mark("start")
    rest = [n for n in lab.nodes if n != victim]
    stream(lab)
    lab.wait_delivered(300)
    lab.kill(victim)
    lab.wait_views(rest)
    lab.finish(rest)
    lab.mark("end", rest)
    histories = [history(lab, n, "start") for n in rest]
    assert histories.count(histories[0]) == len(rest), histories
    assert all(reasons(lab, n, "left") == {victim: REASON_NODE_DOWN} for n in rest)
    lab.start(victim)
    lab.wait_views()
    assert_load_ordered(lab)


@pytest.mark.parametrize(("kinds", "transport", "family", "victim"), VICTIMS)
def test_clean_shutdown_leaves_ring_without_token_timeout(
    make_lab: MakeLab, kinds: str, transport: str, family: int, victim: int
) -> None:
    lab = make_lab(kinds, transport, family, totem=LONG_TIMEOUTS)
    lab.form()
    lab.mark("start")
    rest = [n for n in lab.nodes if n != victim]
    assert lab.stop(victim) == 0
    lab.wait_views(rest)  # would time out if the ring had to wait for token loss
    histories = [history(lab, n, "start") for n in rest]
    assert histories.count(histories[0]) == len(rest), histories
    assert all(set(reasons(lab, n, "left")) == {victim} for n in rest)
    assert_load_ordered(lab)
    lab.start(victim)
    lab.wait_views()
    assert_load_ordered(lab)


@pytest.mark.slow
@pytest.mark.parametrize(("kinds", "transport", "family", "newcomer"), VICTIMS)
def test_node_joins_ring_during_traffic(
    make_lab: MakeLab, kinds: str, transport: str, family: int, newcomer: int
) -> None:
    lab = make_lab(kinds, transport, family)
    first = [n for n in lab.nodes if n != newcomer]
    lab.start(*first)
    lab.wait_views(first)
    lab.mark("start")
    stream(lab)
    lab.wait_delivered(300)
    lab.start(newcomer)
    lab.wait_views()
    lab.mark("joined")
    lab.finish(first)
    histories = [history(lab, n, "start") for n in first]
    assert histories.count(histories[0]) == len(first), histories
    assert_load_ordered(lab)


@pytest.mark.parametrize(
    ("kinds", "transport", "family", "away"),
    [
        ring("cccc", "udpu", 4, (3, 4), marks=CONTROL),
        ring("ccuu", "udpu", 4, (3, 4)),
        ring("cuuc", "udp", 4, (2, 4), marks=SLOW),
        ring("cuc", "udpu", 6, (1,), marks=SLOW),
        ring("ucu", "udp", 6, (1,)),
        ring("ccu", "udpu", 4, (3,), marks=SLOW),
    ],
)
def test_partitions_keep_delivering_and_merge_after_healing(
    make_lab: MakeLab, kinds: str, transport: str, family: int, away: tuple[int, ...]
) -> None:
    lab = make_lab(kinds, transport, family)
    lab.form()
    lab.mark("start")
    stayed = tuple(n for n in lab.nodes if n not in away)
    stream(lab, 1000)
    lab.wait_delivered(300)
    lab.network.partition(*away)
    for side in (stayed, away):
        lab.wait_views(side)
    for side in (stayed, away):
        lab.finish(side)
        assert_load_ordered(lab, side)
        histories = [history(lab, n, "start") for n in side]
        assert histories.count(histories[0]) == len(side), histories
    lab.network.heal()
    lab.wait_views()
    for side, other in ((stayed, away), (away, stayed)):
        for n in side:
            assert reasons(lab, n, "left") == dict.fromkeys(other, REASON_NODE_DOWN)
    assert_load_ordered(lab)


@pytest.mark.slow
@pytest.mark.parametrize(("kinds", "transport", "family", "victim"), VICTIMS)
def test_suspended_daemon_is_removed_and_rejoins_on_resume(
    make_lab: MakeLab, kinds: str, transport: str, family: int, victim: int
) -> None:
    lab = make_lab(kinds, transport, family)
    lab.form()
    lab.mark("start")
    rest = [n for n in lab.nodes if n != victim]
    stream(lab, 1000)
    lab.wait_delivered(100)
    lab.freeze(victim)
    lab.wait_views(rest)
    lab.finish(rest)
    lab.mark("alone", rest)
    histories = [history(lab, n, "start") for n in rest]
    assert histories.count(histories[0]) == len(rest), histories
    lab.thaw(victim)
    lab.wait("the resumed node reports an event", lambda: len(history(lab, victim, "start")) > 0)
    lab.wait_views()
    sender = lab.clients[victim]
    lab.wait("the resumed node finishes sending", lambda: sender.has_finished(sender))
    assert_load_ordered(lab)
