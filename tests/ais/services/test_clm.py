"""Tests for the membership service: error codes, scenarios and known OpenAIS defects."""

import pytest

from unisono._base.errors import CsError
from unisono._base.ids import SECOND
from unisono.ais.services.clm import Membership
from unisono.ais.services.context import RequestError
from unisono.ais.wire.clm import (
    LOCAL_NODE,
    UNKNOWN_TIME,
    Change,
    ClusterNode,
    ClusterView,
    GetNode,
    StopTracking,
    Track,
    TrackCluster,
)
from unisono.ais.wire.objects import END, ConnectionId, Done

ANN, BOB = ConnectionId(2, 1, 1), ConnectionId(2, 1, 2)
NO_CHANGE, JOINED, LEFT, RECONFIGURED = Change


def configured_nodes(*nodes: int) -> list[ClusterNode]:
    """Return the nodes as the configuration describes them."""
    return [ClusterNode(node, b"node%d" % node, (b"::%d" % node,), False, 0, 0) for node in nodes]


def form(membership: Membership, number: int, *nodes: int) -> None:
    """Install a view and report the boot time of each node."""
    membership.change_view(number, configured_nodes(*nodes), 0)
    for node in nodes:
        membership.record_boot_time(node, 1000 + node)


@pytest.fixture
def membership() -> Membership:
    """The membership as seen by node 2 of three."""
    membership = Membership(2)
    form(membership, 8, 1, 2, 3)
    return membership


def changes(view: ClusterView) -> dict[int, Change]:
    return {node.node.node: node.change for node in view.nodes}


def drain_changes(membership: Membership) -> list[dict[int, Change]]:
    return [changes(notification.value) for notification in membership.drain()]


def code(membership: Membership, request: TrackCluster | StopTracking | GetNode) -> CsError:
    with pytest.raises(RequestError) as refused:
        membership.ask(ANN, request)
    return refused.value.code


def test_d_clm_5_clm_1_local_node_is_found_by_id(membership: Membership) -> None:
    expected = ClusterNode(2, b"node2", (b"::2",), True, 1002, 8)
    assert membership.ask(ANN, GetNode()) == expected
    assert membership.ask(ANN, GetNode(2)) == expected


def test_d_clm_1_clm_2_unknown_node_is_rejected(membership: Membership) -> None:
    assert code(membership, GetNode(4)) == CsError.INVALID_PARAM
    assert code(membership, GetNode(0)) == CsError.INVALID_PARAM
    assert code(membership, GetNode(LOCAL_NODE, 0)) == CsError.TIMEOUT
    assert code(Membership(1), GetNode()) == CsError.TRY_AGAIN
    assert code(Membership(1), TrackCluster(Track.CURRENT)) == CsError.TRY_AGAIN


def test_d_clm_2_clm_3_departure_is_reported_with_full_view(
    membership: Membership,
) -> None:
    membership.ask(ANN, TrackCluster(Track.CHANGES))
    form(membership, 12, 1, 2)
    (notification,) = membership.drain()
    view = notification.value
    assert changes(view) == {1: NO_CHANGE, 2: NO_CHANGE, 3: LEFT}
    assert (view.number, view.members, view.nodes[2].node.is_member) == (12, 2, False)


def test_d_clm_3_clm_4_simultaneous_joins_share_one_notification() -> None:
    membership = Membership(1)
    form(membership, 4, 1)
    membership.ask(ANN, TrackCluster(Track.CHANGES_ONLY))
    form(membership, 8, 1, 2, 3)
    assert drain_changes(membership) == [{2: JOINED, 3: JOINED}]


def test_clm_5_invalid_tracking_returns_error_codes(membership: Membership) -> None:
    for request, expected in (
        (TrackCluster(0), CsError.BAD_FLAGS),
        (TrackCluster(Track.LOCAL), CsError.BAD_FLAGS),
        (TrackCluster(16), CsError.BAD_FLAGS),
        (TrackCluster(Track.CHANGES | Track.CHANGES_ONLY), CsError.BAD_FLAGS),
        (TrackCluster(Track.CHANGES, has_callback=False), CsError.INIT),
        (TrackCluster(Track.CURRENT, nodes_max=0), CsError.INVALID_PARAM),
        (TrackCluster(Track.CURRENT, nodes_max=2), CsError.NO_SPACE),
    ):
        assert code(membership, request) == expected, request


def test_clm_6_stopped_tracker_is_not_notified(membership: Membership) -> None:
    assert code(membership, StopTracking()) == CsError.NOT_EXIST
    for connection in (ANN, BOB):
        membership.ask(connection, TrackCluster(Track.CHANGES))
    assert membership.ask(ANN, StopTracking()) == Done()
    membership.leave(BOB)
    form(membership, 12, 2)
    assert membership.drain() == []


def test_d_clm_4_large_view_lists_all_nodes(membership: Membership) -> None:
    form(membership, 12, *range(1, 385))
    view = membership.ask(ANN, TrackCluster(Track.CURRENT, has_callback=False))
    assert isinstance(view, ClusterView)
    assert len(view.nodes) == view.members == 384


def test_local_tracker_sees_only_its_own_node(membership: Membership) -> None:
    view = membership.ask(ANN, TrackCluster(Track.CURRENT | Track.CHANGES | Track.LOCAL))
    assert isinstance(view, ClusterView)
    assert changes(view) == {2: NO_CHANGE}
    form(membership, 12, 1, 2)
    assert drain_changes(membership) == []
    membership.record_boot_time(2, 5)
    assert drain_changes(membership) == [{2: RECONFIGURED}]


def test_view_is_published_without_boot_time_after_timeout(membership: Membership) -> None:
    membership.ask(ANN, TrackCluster(Track.CHANGES_ONLY))
    membership.change_view(12, configured_nodes(1, 2, 3, 4), 5 * SECOND)
    assert drain_changes(membership) == []
    membership.expire(6 * SECOND - 1)
    assert (drain_changes(membership), membership.deadline()) == ([], 6 * SECOND)
    membership.expire(6 * SECOND)
    assert (drain_changes(membership), membership.deadline()) == ([{4: JOINED}], END)
    late = membership.ask(ANN, GetNode(4))
    assert isinstance(late, ClusterNode)
    assert late.booted == UNKNOWN_TIME
    membership.record_boot_time(4, 7)
    membership.record_boot_time(4, 7)
    membership.record_boot_time(9, 7)
    assert drain_changes(membership) == [{4: RECONFIGURED}]


def test_view_numbers_always_increase(membership: Membership) -> None:
    form(membership, 8, 1, 2)
    view = membership.ask(ANN, TrackCluster(Track.CURRENT))
    assert isinstance(view, ClusterView)
    assert view.number == 9
