"""Tests that nodes exchange reachability reports and exclude the same peers."""

from collections import deque
from collections.abc import Collection

import pytest

from tests.support.cases import in_one_test, one_in
from unisono._base.ids import MS, SECOND, Nanos, NodeId
from unisono._base.limits import NODES_MAX
from unisono._engine.limits import REACHABILITY_BYTES_MAX
from unisono._engine.net.ust.reachability import EXPIRY_TIMEOUTS, NEWCOMER_TIMEOUTS, Reachability
from unisono._engine.net.ust.wire.records import (
    UNHEARD_VERSION_MAX,
    ReachabilityReport,
    encode_records,
)

HEARTBEAT_NS = 100 * MS


class Cluster:
    """Nodes 1 to n that exchange reports every 100 ms; `blocked` holds (receiver, sender) pairs."""

    def __init__(
        self, count: int, *, lists: dict[int, set[int]] | None = None, is_open: bool = False
    ) -> None:
        self.is_open = is_open
        self.now = Nanos(100 * SECOND)
        self.blocked: set[tuple[int, int]] = set()
        self.nodes: dict[NodeId, Reachability] = {}
        self.lists = {
            node: (lists or {}).get(node, set(range(1, count + 1)) - {node})
            for node in range(1, count + 1)
        }
        self.left_out: dict[int, list[tuple[float, list[int]]]] = {n: [] for n in self.lists}
        for node in self.lists:
            self.start(node)

    def start(self, node: int) -> None:
        """Start or restart a node."""
        reachability = Reachability(NodeId(node), self.now, is_open=self.is_open)
        reachability.reconfigure([NodeId(peer_id) for peer_id in self.lists[node]], 1, SECOND)
        self.nodes[NodeId(node)] = reachability

    def replace(self, gone: int, new: int) -> None:
        """Remove node `gone` permanently and add node `new`, which knows only the live nodes."""
        del self.nodes[NodeId(gone)]
        self.blocked |= {pair for node in self.nodes for pair in ((node, gone), (gone, node))}
        self.lists[new], self.left_out[new] = set(self.nodes), []
        for node, reachability in self.nodes.items():
            self.lists[node].add(new)
            reachability.reconfigure([NodeId(peer_id) for peer_id in self.lists[node]], 1, SECOND)
        self.start(new)

    def run(self, seconds: float) -> None:
        """Advance virtual time."""
        for _ in range(round(seconds * SECOND / HEARTBEAT_NS)):
            self.now = Nanos(self.now + HEARTBEAT_NS)
            for node, reachability in self.nodes.items():
                silent = [n for n in self.lists[node] if not self.hears(node, n)]
                new = reachability.update([NodeId(n) for n in silent], [], self.now)
                if new:
                    self.left_out[node].append((self.now / SECOND - 100, sorted(new)))
            in_flight = deque(
                (node, peer, record)
                for node, reachability in self.nodes.items()
                for peer in self.lists[node]
                for record in reachability.reports_for(NodeId(peer), self.now)
            )
            for node, peer, record in in_flight:
                assert isinstance(record, ReachabilityReport)
                if self.hears(peer, node):
                    self.nodes[NodeId(peer)].on_report(record, NodeId(node), self.now)

    def hears(self, node: int, other: int) -> bool:
        """Return True if `node` receives packets from `other`."""
        return (
            other in self.lists[node]
            and node in self.lists[other]
            and ((node, other) not in self.blocked)
        )

    def excluded(self) -> dict[int, set[int]]:
        """Return each node's excluded peers."""
        return {
            int(node): set(map(int, reachability.excluded))
            for node, reachability in self.nodes.items()
        }

    def report_count(self) -> int:
        """Return the number of reports that would be sent now."""
        return sum(
            len(reachability.reports_for(NodeId(peer), self.now))
            for node, reachability in self.nodes.items()
            for peer in self.lists[node]
        )


def test_fully_connected_cluster_sends_no_reports() -> None:
    cluster = Cluster(4)
    cluster.run(5)
    assert cluster.report_count() == 0
    assert not any(cluster.excluded().values())


def test_broken_pair_excludes_same_node_everywhere() -> None:
    cluster = Cluster(4)
    cluster.blocked = {(2, 1)}
    cluster.run(1.2)
    assert cluster.excluded() == {1: {2}, 2: {3, 4}, 3: {2}, 4: {2}}
    cluster.blocked.clear()
    cluster.run(0.3)
    assert not any(cluster.excluded().values())
    cluster.run(EXPIRY_TIMEOUTS + 1)
    assert cluster.report_count() == 0


def test_brief_outage_excludes_no_node() -> None:
    cluster = Cluster(3)
    for _ in range(20):
        cluster.blocked = {(3, 2)}
        cluster.run(0.4)
        cluster.blocked.clear()
        cluster.run(0.3)
    assert not any(cluster.left_out.values())


def test_staggered_crash_detection_excludes_no_survivor() -> None:
    cluster = Cluster(5)
    for other in (4, 2, 5, 3):
        cluster.blocked |= {(other, 1), (1, other)}
        cluster.run(0.1)
    cluster.run(EXPIRY_TIMEOUTS + 2)
    assert not any(cluster.left_out[node] for node in (2, 3, 4, 5))


def test_chain_splits_into_pairs() -> None:
    cluster = Cluster(4)
    cluster.blocked = {(1, 3), (3, 1), (1, 4), (4, 1), (2, 4), (4, 2)}
    cluster.run(2)
    assert cluster.excluded() == {1: set(), 2: {3}, 3: {2}, 4: set()}


def test_restart_invalidates_old_report() -> None:
    cluster = Cluster(4)
    cluster.blocked = {(4, 1)}
    cluster.run(EXPIRY_TIMEOUTS + 2)
    assert cluster.excluded()[2] == {4}
    cluster.blocked.clear()
    cluster.start(4)
    cluster.run(0.5)
    assert not any(cluster.excluded().values())


def test_nodelist_mismatch_keeps_other_nodes_together() -> None:
    cluster = Cluster(4, lists={3: {1, 2}})
    cluster.run(EXPIRY_TIMEOUTS + 5)
    assert cluster.excluded() == {1: {4}, 2: {4}, 3: set(), 4: {1, 2}}


def test_exclusion_log_names_broken_pair() -> None:
    cluster = Cluster(2)
    cluster.blocked = {(2, 1)}
    cluster.run(2)
    texts = [event.text for event in cluster.nodes[NodeId(1)].log_events]
    assert texts == ["Nodes 1 and 2 cannot reach each other: excluding node 2 from the ring"]


def test_process_pause_restarts_grace_period() -> None:
    reachability = Reachability(NodeId(1), Nanos(0))
    reachability.reconfigure([NodeId(2), NodeId(3)], 1, SECOND)
    reachability.on_report(ReachabilityReport(3, 1, 1, (2,)), NodeId(3), Nanos(0))
    reachability.update([], [], Nanos(100 * MS))
    assert reachability.update([], [], Nanos(5 * SECOND)) == frozenset()
    assert reachability.update([], [], Nanos(5_400 * MS)) == frozenset()
    assert reachability.update([], [], Nanos(5_800 * MS)) == {3}


@in_one_test("version", [0, 7, UNHEARD_VERSION_MAX])
def test_report_version_is_bounded(version: int) -> None:
    reachability = Reachability(NodeId(1), Nanos(0))
    reachability.reconfigure([NodeId(2)], 1, SECOND)
    reachability.on_report(ReachabilityReport(1, 1, version, (2,)), NodeId(2), Nanos(0))
    reachability.update([NodeId(2)], [], Nanos(1))
    encode_records(reachability.reports_for(NodeId(2), Nanos(1)))


@pytest.mark.long
def test_excess_reports_are_bounded_and_rotated() -> None:
    reachability = Reachability(NodeId(1), Nanos(0))
    nodes = [NodeId(node) for node in range(2, NODES_MAX + 100)]
    reachability.reconfigure(nodes[:60], 1, SECOND)
    for node in nodes:
        reachability.on_report(
            ReachabilityReport(node, 1, 1, (2, *range(500, 530))), node, Nanos(0)
        )
    seen: set[int] = set()
    for beat in range(NODES_MAX):
        now = Nanos(beat * 1 * MS * 100 % (9 * SECOND))
        reports: Collection[object] = reachability.reports_for(NodeId(2), now)
        records = [record for record in reports if isinstance(record, ReachabilityReport)]
        assert len(encode_records(records)) <= REACHABILITY_BYTES_MAX
        seen.update(record.node for record in records)
    assert len(seen) > 90


def test_restart_beside_long_dead_node_excludes_no_node() -> None:
    cluster = Cluster(3)
    cluster.blocked = {(2, 1), (3, 1), (1, 2), (1, 3)}
    cluster.run(EXPIRY_TIMEOUTS + 2)
    cluster.start(2)
    cluster.nodes[NodeId(2)].reconfigure([NodeId(1), NodeId(3)], 1, SECOND)
    for _ in range(9):  # node 2 cannot know yet that node 1 is down
        cluster.now = Nanos(cluster.now + HEARTBEAT_NS)
        cluster.nodes[NodeId(2)].update([], [], cluster.now)
        cluster.nodes[NodeId(3)].update([NodeId(1)], [], cluster.now)
    assert not cluster.left_out[2] and not cluster.excluded()[3]


def test_unseen_nodes_do_not_count_after_startup() -> None:
    """Nodes 3 and 4 know that 1, 5 and 6 are down; the newly started node 2 does not."""
    now = Nanos(100 * SECOND)
    reachability = Reachability(NodeId(2), now)
    down = [NodeId(node) for node in (1, 5, 6)]
    reachability.reconfigure([*down, NodeId(3), NodeId(4)], 1, SECOND)
    for node in map(NodeId, (3, 4)):
        reachability.on_report(ReachabilityReport(node, 1, 1, tuple(down)), node, now)
    for _ in range(9):
        now = Nanos(now + HEARTBEAT_NS)
        assert not reachability.update([], [], now, down)
    assert not reachability.update(down, [], now)


def test_changed_report_is_sent_immediately() -> None:
    reachability, now = Reachability(NodeId(1), Nanos(0)), Nanos(SECOND)
    reachability.reconfigure([NodeId(2), NodeId(3)], 1, SECOND)
    reachability.update([], [], now)
    assert not reachability.has_changed_report
    reachability.update([NodeId(2)], [], now)
    assert reachability.has_changed_report
    reachability.has_changed_report = False
    reachability.update([NodeId(2)], [], now)
    assert not reachability.has_changed_report
    reachability.update([], [], now)  # the old report may still be excluding a node
    assert reachability.has_changed_report


def newcomer(of: int) -> Cluster:
    """Return three nodes, of which `of` has just started and cannot reach the highest other one."""
    cluster = Cluster(3)
    others = {1, 2, 3} - {of}
    cluster.blocked = {pair for other in others for pair in ((other, of), (of, other))}
    cluster.run(EXPIRY_TIMEOUTS + 5)
    cluster.start(of)
    cluster.blocked = {(max(others), of)}
    return cluster


@pytest.mark.parametrize("node", one_in(2, [1, 2, 3]))
def test_partly_connected_newcomer_waits_without_disturbing_ring(node: int) -> None:
    cluster = newcomer(node)
    first, last = sorted({1, 2, 3} - {node})
    for _ in range(NEWCOMER_TIMEOUTS - 1):
        cluster.run(1)
        assert node in cluster.excluded()[first] and not cluster.excluded()[last]
    assert not cluster.left_out[first] and not cluster.left_out[last]
    cluster.blocked.clear()
    cluster.run(0.3)
    assert not any(cluster.excluded().values())


def test_newcomer_counts_normally_after_grace_period() -> None:
    cluster = newcomer(1)
    cluster.run(NEWCOMER_TIMEOUTS + 2)
    assert cluster.excluded() == {1: {3}, 2: {3}, 3: {2}}
    texts = [event.text for event in cluster.nodes[NodeId(2)].log_events]
    assert texts == [
        "Nodes 1 and 3 cannot reach each other: excluding node 1 from the ring",
        "Nodes 1 and 3 cannot reach each other: excluding node 3 from the ring",
    ]


def test_report_from_before_restart_excludes_no_node() -> None:
    reachability, now = Reachability(NodeId(1), Nanos(0)), Nanos(100 * SECOND)
    reachability.reconfigure([NodeId(2), NodeId(3)], 1, SECOND)
    reachability.on_report(ReachabilityReport(2, 1, 7, (3,)), NodeId(2), now)
    reachability.update([], [], now, started=[NodeId(2)])
    assert not reachability.excluded


def test_new_report_wins_despite_reused_version() -> None:
    cluster = Cluster(3)
    cluster.run(5)
    reachability, previous = cluster.nodes[NodeId(1)], ReachabilityReport(2, 1, 1, (1, 3))
    cluster.blocked = {(1, 3), (3, 1), (2, 3), (3, 2)}
    reachability.on_report(previous, NodeId(2), cluster.now)  # its last report before it exited
    cluster.start(2)
    cluster.run(9)
    assert cluster.left_out[1] == []


def test_returning_node_does_not_wait_for_dead_node() -> None:
    cluster = Cluster(3)
    cluster.run(5)
    cluster.blocked = {(2, 1), (2, 3), (1, 2), (3, 2)}
    cluster.run(0.3)  # nodes 1 and 3 both report node 2 as unreachable
    cluster.blocked |= {(3, 1), (1, 3)}
    cluster.run(3)  # node 3 exits while that report is current
    cluster.blocked -= {(2, 1), (1, 2)}
    cluster.start(2)
    cluster.run(0.5)
    assert cluster.excluded()[1] == cluster.excluded()[2] == set()
    cluster.run(5)
    assert cluster.left_out[1] == cluster.left_out[2] == []


def test_rolling_replacement_excludes_no_node() -> None:
    """New nodes cannot report nodes that exited before they joined."""
    cluster = Cluster(3, is_open=True)
    cluster.run(1)
    for new in range(4, 12):
        cluster.replace(new - 2, new)
        cluster.run(1)
        assert not any(cluster.left_out.values())
        assert not any(cluster.excluded().values())


def test_removed_nodes_leave_no_state() -> None:
    cluster = Cluster(3, is_open=True)
    cluster.run(1)
    reachability = cluster.nodes[NodeId(1)]
    for new in range(4, 12):
        cluster.replace(new - 2, new)
        cluster.lists[1] &= set(cluster.nodes)
        reachability.reconfigure([NodeId(peer_id) for peer_id in cluster.lists[1]], 1, SECOND)
        cluster.run(1)
    assert reachability._reached_at.keys() <= cluster.nodes.keys()


def test_broken_pair_excludes_same_node_with_dynamic_membership() -> None:
    cluster = Cluster(3, is_open=True)
    for _ in range(2):  # the second round starts with the first one's reports
        cluster.blocked = {(1, 3), (3, 1)}
        cluster.run(3)
        assert cluster.excluded() == {1: set(), 2: {3}, 3: {2}}
        cluster.blocked.clear()
        cluster.run(3)
        assert not any(cluster.excluded().values())
