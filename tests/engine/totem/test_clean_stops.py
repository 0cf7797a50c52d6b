"""Tests that no node waits for one that has stopped cleanly, however long the token timeout is."""

import pytest

from tests.engine.totem.test_overtime import WatchedCluster, each_transport
from tests.simulation.splits.plan import DEVICE, TWO_NODE
from unisono._base.ids import SECOND, NodeId, RingSeq
from unisono.engine.net.knet.machine import KnetTransport
from unisono.engine.net.links.events import Shutdown
from unisono.engine.ring_interface import ReformRing
from unisono.engine.totem.context import State
from unisono.engine.totem.wire import Join, encode_join

pytestmark = pytest.mark.long


def make_cluster(size: int, transport: str, *quorum: str) -> WatchedCluster:
    return WatchedCluster(size, transport, *quorum, token_ms=30_000)


@pytest.fixture(params=["udpu", "knet", "ust", "knet without EXIT"])
def transport(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Each transport, and knet with nothing but Totem's leave, which is all that Corosync sends."""
    if "without" in request.param:
        submit = KnetTransport.submit
        monkeypatch.setattr(
            KnetTransport,
            "submit",
            lambda self, each, now: None if isinstance(each, Shutdown) else submit(self, each, now),
        )
    return str(request.param.split()[0])


@pytest.mark.parametrize("apart", [0, 0.05, 3])
@pytest.mark.parametrize(("first", "second", "last"), [(3, 2, 1), (1, 2, 3)])
def test_last_node_loses_quorum_at_once(
    transport: str, apart: float, first: int, second: int, last: int
) -> None:
    lab = make_cluster(3, transport)
    lab.play(f"stop {first}", apart, f"stop {second}", 1)
    assert (lab.members(last), lab.losers & {last}) == ((last,), {last})


@pytest.mark.parametrize(
    ("size", "quorum", "stays_quorate"),
    [(2, (), False), (2, (TWO_NODE,), True), (2, (DEVICE,), True), (4, (DEVICE,), False)],
)
def test_consecutive_stops_with_quorum_options(
    transport: str, size: int, quorum: tuple[str, ...], stays_quorate: bool
) -> None:
    lab = make_cluster(size, transport, *quorum)
    for node in range(size, 1, -1):
        lab.play(f"stop {node}", 1)
        assert lab.members(1) == tuple(range(1, node))
    assert (1 not in lab.losers) == stays_quorate


@pytest.mark.parametrize("state", [State.GATHER, State.COMMIT, State.RECOVERY])
@pytest.mark.parametrize("watched", [1, 3])
def test_stop_while_a_ring_forms(transport: str, state: State, watched: int) -> None:
    lab = make_cluster(3, transport)
    cluster = lab.cluster
    lab[2].submit(ReformRing())
    assert cluster.scheduler.run_until(
        cluster.now + SECOND, lambda: lab[watched].totem.state is state
    )
    lab.play("stop 3", 1)
    assert (lab.members(1), lab.losers - {3}) == ((1, 2), set())
    lab.play("stop 2", 1)
    assert lab.members(1) == (1,)


@pytest.mark.parametrize("seconds", [0.05, 1])
def test_node_that_restarts_quickly_returns_at_once(transport: str, seconds: float) -> None:
    lab = make_cluster(3, transport)
    lab.play("stop 3", seconds, "-stop 3", 2)
    assert (lab.members(1), lab.losers - {3}) == ((1, 2, 3), set())


@each_transport
@pytest.mark.parametrize("state", [State.OPERATIONAL, State.GATHER, State.COMMIT, State.RECOVERY])
def test_replayed_leave_does_not_remove_a_node_that_has_returned(
    transport: str, state: State
) -> None:
    lab = make_cluster(3, transport)
    cluster, host, node = lab.cluster, lab[1], NodeId(3)
    leave = Join(node, [NodeId(1), NodeId(2)], [node], RingSeq(host.totem.ring.seq), leave=True)
    lab.play("stop 3", 1, "-stop 3", 2)
    lab[2].submit(ReformRing())
    assert cluster.scheduler.run_until(cluster.now + SECOND, lambda: host.totem.state is state)
    host.core.receive(encode_join(leave), node, host._clock.now)
    assert not cluster.scheduler.run_until(cluster.now + SECOND, lambda: 3 not in lab.members(1))
    assert (host.totem.state, lab.losers - {3}) == (State.OPERATIONAL, set())


@pytest.mark.parametrize("kind", ["knet", "ust"])
def test_excluded_node_that_has_stopped_is_not_called_back(kind: str) -> None:
    lab = WatchedCluster(3, kind)
    lab.play("cut 3 peers=1", 6)
    assert lab.members(2) == (1, 2)
    lab.play("stop 3", 0.05, "stop 1", 0.3)
    assert lab.members(2) == (2,)
