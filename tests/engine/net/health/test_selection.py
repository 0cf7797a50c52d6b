"""Tests of the choice of a ring from health reports."""

from collections.abc import Collection

from unisono._base.ids import NodeId
from unisono.engine.net.health.reports import BROKEN, Entry, Report, Verdict
from unisono.engine.net.health.selection import Selection
from unisono.engine.quorum import Electorate

OK, SUSPECT, SILENT, LOSSY = (
    Entry(verdict) for verdict in (Verdict.HEALTHY, Verdict.SUSPECT, Verdict.SILENT, Verdict.LOSSY)
)
OUTSIDE = Entry(Verdict.HEALTHY, is_excluded=True)
REMOVED = Entry(Verdict.LOSSY, is_excluded=True)


def select(
    count: int,
    entries: dict[int, dict[int, Entry]],
    *,
    me: int = 1,
    ring: int = 8,
    corosync: Collection[int] = (),
    votes: dict[int, int] | None = None,
    store_voters: Collection[int] = (),
    failover_ms: int = 400,
) -> Selection:
    """Evaluate the reports of nodes 1 to `count`, given as entries by author, on node `me`."""
    weights = {NodeId(node): (votes or {}).get(node, 1) for node in range(1, count + 1)}
    reports = {
        author: Report(
            {NodeId(n): entry for n, entry in entries.get(author, {}).items()},
            ring,
            failover_ms,
            store_quorum=2 * (author in store_voters),
            is_store_guest=True,
        )
        for author in weights
        if author not in corosync
    }
    reachable = weights.keys() - reports[NodeId(me)].nodes(BROKEN)
    electorate = Electorate(weights, sum(weights.values()))
    return Selection(NodeId(me), reports, electorate, reachable, [*map(NodeId, corosync)])


def test_all_nodes_resolve_a_broken_pair_alike() -> None:
    entries = {1: {3: SILENT}, 2: {1: OK, 3: OK}, 3: {1: SILENT}}
    selections = [select(3, entries, me=me) for me in (1, 2, 3)]
    assert [selection.best for selection in selections] == [{1, 2}] * 3
    assert [selection.is_arbiter for selection in selections] == [False, True, False]


def test_nodes_that_suspect_a_peer_are_witnesses_too() -> None:
    entries = {1: {5: SILENT}, 2: {5: SUSPECT}, 3: {5: SUSPECT}}
    assert select(5, entries).witnesses(NodeId(5)) == [1, 2, 3]


def test_node_with_more_complaints_loses_a_tie() -> None:
    assert select(3, {1: {3: SILENT, 2: SUSPECT}}, me=2).best == {2, 3}


def test_newcomer_does_not_displace_a_member() -> None:
    entries = {2: {1: OUTSIDE}, 3: {1: SILENT}}
    assert select(5, entries, me=2, votes={1: 2}).best == {2, 3, 4, 5}


def test_restarted_node_does_not_displace_a_member() -> None:
    """Node 2 has returned with a nodelist that lacks node 3, before anyone could exclude it."""
    one, two, three = nodes = [NodeId(node) for node in (1, 2, 3)]
    reports = {one: Report({}, 8), two: Report({}, 0), three: Report({two: SILENT}, 8)}
    electorate = Electorate(dict.fromkeys(nodes, 1), 3)
    assert Selection(one, reports, electorate, nodes, []).best == {1, 3}


def test_degraded_voter_is_called_back_only_if_the_store_needs_it() -> None:
    entries = {author: {3: REMOVED} for author in (1, 2, 4)}
    assert select(4, entries, store_voters=(1, 2, 3)).best == {1, 2, 4}
    assert select(4, entries, store_voters=(2, 3)).best == {1, 2, 3, 4}


def test_member_without_a_vote_stays_while_the_store_has_a_quorum() -> None:
    entries = {2: {1: OUTSIDE}, 3: {1: SILENT}}
    assert select(4, entries, me=2, store_voters=(1, 2, 4)).best == {2, 3, 4}


def test_store_that_cannot_serve_does_not_change_the_ring() -> None:
    entries = {2: {1: OUTSIDE}, 3: {1: SILENT}}
    assert select(3, entries, me=2, store_voters=(1,)).best == {2, 3}
    assert select(3, {1: {3: REMOVED}, 2: {3: REMOVED}}, store_voters=(1,)).best == {1, 2}


def test_store_displaces_no_daemon_under_corosyncs_timers() -> None:
    entries = {2: {1: OUTSIDE}, 3: {1: SILENT}}
    assert select(3, entries, me=2, store_voters=(1, 2)).best == {1, 2}
    assert select(3, entries, me=2, store_voters=(1, 2), failover_ms=0).best == {2, 3}
    assert select(4, entries, me=2, store_voters=(1, 2), corosync=[4]).best == {2, 3, 4}


def test_votes_of_outsiders_alone_displace_no_daemon() -> None:
    entries = {3: {1: OUTSIDE, 2: OUTSIDE}, 5: {1: SILENT, 2: SILENT}}
    assert select(5, entries, me=3, store_voters=(1, 2)).best == {3, 4, 5}


def test_store_does_not_cost_the_ring_its_majority() -> None:
    entries = {author: {1: SILENT} for author in (3, 4, 5)}
    assert select(5, entries, me=2, store_voters=(1, 2)).best == {2, 3, 4, 5}


def test_newcomer_displaces_a_member_if_that_gives_quorum() -> None:
    entries = {2: {1: OUTSIDE}, 3: {1: SILENT}}
    assert select(3, entries, me=2, votes={1: 2}).best == {1, 2}


def test_degradation_needs_most_of_the_other_nodes() -> None:
    assert select(5, {1: {5: LOSSY}, 2: {5: LOSSY}}).best == {1, 2, 3, 4, 5}
    assert select(5, {1: {5: LOSSY}, 2: {5: LOSSY}, 3: {5: LOSSY}}).best == {1, 2, 3, 4}


def test_degraded_path_costs_one_of_its_ends() -> None:
    assert select(5, {1: {3: LOSSY}, 3: {1: LOSSY}}).best == {1, 2, 4, 5}
    hub = {1: {2: LOSSY, 3: LOSSY}, 2: {1: LOSSY}, 3: {1: LOSSY}}
    assert select(5, hub).best == {2, 3, 4, 5}
    assert select(5, {1: {3: LOSSY}, 2: {1: OUTSIDE}, 3: {1: LOSSY}}).best == {2, 3, 4, 5}


def test_no_member_is_removed_if_a_degraded_path_would_remain() -> None:
    entries = {n: dict.fromkeys((3, 4) if n < 3 else (1, 2), LOSSY) for n in (1, 2, 3, 4)}
    assert select(4, entries).best == {1, 2, 3, 4}


def test_complaint_of_a_third_node_decides_which_end_is_degraded() -> None:
    assert select(5, {2: {3: LOSSY}, 3: {5: LOSSY}, 5: {3: LOSSY}}).best == {1, 2, 4, 5}


def test_sick_member_stays_until_its_replacement_has_joined() -> None:
    one, two, three = nodes = [NodeId(node) for node in (1, 2, 3)]
    electorate = Electorate(dict.fromkeys(nodes, 1), 3)
    for ring, best in ((0, {1, 2, 3}), (8, {2, 3})):
        reports = {one: Report({}, 8), two: Report({one: LOSSY}, 8)}
        reports[three] = Report({one: LOSSY}, ring)
        assert Selection(two, reports, electorate, nodes, []).best == best


def test_only_as_many_sick_nodes_return_as_quorum_needs() -> None:
    entries = {author: {3: SILENT, 4: REMOVED, 5: REMOVED} for author in (1, 2)}
    assert select(5, entries).best == {1, 2, 4}


def test_nobody_is_kept_out_while_no_ring_has_quorum() -> None:
    assert select(3, {1: {3: REMOVED}, 2: {3: REMOVED}}, ring=0).best == {1, 2, 3}


def test_only_a_lone_corosync_node_is_excluded() -> None:
    entries = {1: {4: LOSSY}, 2: {4: LOSSY}}
    assert select(4, entries, corosync=[4]).best == {1, 2, 3}
    assert select(4, entries, corosync=[3, 4]).best == {1, 2, 3, 4}
