"""Tests that an excluded node gives up quorum before the majority moves on."""

from dataclasses import replace
from typing import Any

import pytest

from tests.engine.net.health.test_monitor import FAST, FAST_KNET, TOLERANT, formed, play, seen
from tests.simulation.gray.cluster import GrayCluster
from tests.simulation.gray.deployment import Deployment
from unisono._base.errors import WireError
from unisono._base.ids import MS, NodeId
from unisono.engine.ipc_interface import KeysChanged
from unisono.engine.net.links.events import Reconfigure
from unisono.engine.ring_interface import LeaseReceived, NodeDown
from unisono.engine.totem import commit
from unisono.engine.totem.context import State
from unisono.engine.totem.wire import Lease, LeaseKind, decode_lease, encode_commit, encode_lease
from unisono.testing.simulator import trace

EXCLUSION_NS = 20_000 * MS
LOSSY_EXCLUSION_NS = 30_000 * MS
"""Loss near the threshold takes longer to judge, and no deadline is promised for it."""


class Overlap(AssertionError):
    """A majority has installed a ring while a node outside it reports quorum."""


def host(cluster: GrayCluster, node: int) -> Any:
    return cluster.nodes[NodeId(node)]


def watched(count: int = 3, deployment: Deployment = FAST, seed: int = 1) -> GrayCluster:
    """Form an idle cluster that raises `Overlap`."""
    cluster = formed(count, deployment, seed)
    cluster.stop_probes()

    def check(record: trace.Installed) -> None:
        if record.regular and 2 * len(record.members) > count:
            for node in cluster.nodes.keys() - set(record.members):
                other = host(cluster, node)
                if other.running and not other.paused and other.services.quorate:
                    raise Overlap(f"node {node} is still quorate: {record}")

    cluster.trace.listen(trace.Installed, check)
    return cluster


def assert_survivors(cluster: GrayCluster, *members: int) -> None:
    for node in members:
        assert (seen(cluster, node).members, seen(cluster, node).quorum_losses) == (members, 0)


@pytest.mark.parametrize("deployment", [FAST, pytest.param(FAST_KNET, marks=pytest.mark.slow)])
@pytest.mark.parametrize("fault", ["cut 3", "cut 3 in", "cut 3 out", "cut 3 peers=1"])
def test_excluded_node_steps_down_first(deployment: Deployment, fault: str) -> None:
    cluster = watched(3, deployment)
    play(cluster, fault, 0.7 if fault == "cut 3" else 1.3)
    assert_survivors(cluster, 1, 2)


@pytest.mark.long
def test_minority_cannot_renew_its_own_leases() -> None:
    cluster = watched(5)
    play(cluster, "cut 4,5 peers=1,2,3", 0.8)
    assert_survivors(cluster, 1, 2, 3)


@pytest.mark.long
def test_lease_that_was_renewed_without_the_token_is_honoured() -> None:
    cluster = watched()
    play(cluster, "cut 3 peers=1", 0.45, "cut 3", 1.5)
    assert_survivors(cluster, 1, 2)


@pytest.mark.long
@pytest.mark.parametrize("deployment", [FAST, TOLERANT])
def test_false_report_of_an_exit_is_no_shortcut(deployment: Deployment) -> None:
    """Nor is a delayed acknowledgement from before the node joined."""
    cluster = watched(3, deployment)
    play(cluster, 2, "cut 3")
    stale = encode_lease(Lease(LeaseKind.RELEASE, host(cluster, 3).totem.ring.seq - 1))
    for node in (1, 2):
        host(cluster, node).submit(NodeDown(NodeId(3)))
        host(cluster, node).submit(LeaseReceived(NodeId(3), stale))
    cluster.wait(2.5)
    assert_survivors(cluster, 1, 2)


@pytest.mark.long
@pytest.mark.parametrize("dies", [True, False])
def test_lossy_node_is_awaited_until_it_acknowledges(dies: bool) -> None:
    cluster = watched(3, TOLERANT)
    cluster.degrade("loss 3 0.25")
    monitors = [host(cluster, node).transport._health for node in (1, 2)]

    def is_due() -> bool:
        """Let the card die before the report of the exclusion can be in flight."""
        return any(each._exclude.pending if dies else each.excluded for each in monitors)

    assert cluster.scheduler.run_until(cluster.now + LOSSY_EXCLUSION_NS, is_due)
    play(cluster, *(("cut 3", 2.5) if dies else ("-loss 3 0.25", 0.5)))
    assert_survivors(cluster, 1, 2)


@pytest.mark.long
def test_majority_keeps_quorum_through_a_second_consensus_timeout() -> None:
    cluster = formed(5, TOLERANT)
    cluster.stop_probes()
    token_seconds = cluster.settings.token_timeout_ns / (1_000 * MS)
    play(cluster, "cut 5", 1.5 * token_seconds, "cut 4", 2.5 * token_seconds)
    assert_survivors(cluster, 1, 2, 3)


@pytest.mark.long
def test_doomed_end_of_a_dead_pair_cannot_split_the_majority() -> None:
    cluster = formed(5, TOLERANT)
    cluster.stop_probes()
    play(cluster, "cut 3 peers=2", 4)
    assert_survivors(cluster, 1, 2, 4, 5)


def test_clean_exit_is_not_awaited() -> None:
    cluster = watched(3, TOLERANT)
    play(cluster, "stop 3", 0.1)
    assert_survivors(cluster, 1, 2)


@pytest.mark.parametrize("deaf", [1, 2])
def test_exit_is_relayed_to_a_member_that_missed_it(deaf: int) -> None:
    cluster = watched(3, TOLERANT)
    play(cluster, f"cut 3 out peers={deaf}", "stop 3", 0.6)
    assert_survivors(cluster, 1, 2)


@pytest.mark.parametrize("deaf", [1, 2])
@pytest.mark.parametrize(("fault", "seconds"), [("cut {} in", 0.55), ("pause {} 60000", 2.5)])
def test_exit_reaches_a_member_that_missed_the_relay_too(
    deaf: int, fault: str, seconds: float
) -> None:
    cluster = watched(3, Deployment("ust"))
    fault = fault.format(deaf)
    play(cluster, fault, "stop 3", seconds, f"-{fault}", 0.5)
    assert_survivors(cluster, 1, 2)


@pytest.mark.parametrize("deployment", [FAST, TOLERANT])
def test_frozen_node_gives_up_quorum_before_it_serves_a_request(deployment: Deployment) -> None:
    cluster = watched(3, deployment)
    frozen = host(cluster, 3)
    frozen.pause()
    cluster.wait(2.5)
    assert_survivors(cluster, 1, 2)
    frozen.core.submit(KeysChanged(""), frozen._clock.now)
    assert not frozen.services.quorate


@pytest.mark.long
def test_restarted_node_keeps_the_promises_that_it_has_forgotten() -> None:
    cluster = watched(3, Deployment("ust", failover_ms=1_000))
    play(cluster, "stop 3", 2, "cut 1", "crash 2", "-crash 2", "-stop 3", 2)
    assert seen(cluster, 2).members == (2, 3)


@pytest.mark.parametrize("old", [1, 3])
def test_member_without_leases_selects_corosync_timers(
    old: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Like Corosync, the member drops the end of the commit token."""
    monkeypatch.setattr(
        commit,
        "encode_commit",
        lambda token: encode_commit(
            replace(token, failover_ms=None) if token.sender == old else token
        ),
    )
    cluster = watched()
    play(cluster, "cut 3", 1.5)
    assert_survivors(cluster, 1, 2, 3)
    assert host(cluster, 2).services.status()["failover_timeout_ms"] == 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("before_ms", "after_ms", "delay", "members"),
    [(400, 0, 1, (1, 2, 3)), (0, 400, 0, (1, 2, 3)), (0, 400, 3, (1, 2))],
)
def test_change_of_mode_applies_once_all_have_agreed(
    before_ms: int, after_ms: int, delay: float, members: tuple[int, ...]
) -> None:
    cluster = watched(3, Deployment("ust", before_ms, token_ms=1_000))
    for node in (1, 2, 3) if delay else (1, 2):
        config = replace(host(cluster, node)._plan(), failover_ns=after_ms * MS)
        host(cluster, node).submit_to_transport(Reconfigure(config))
    play(cluster, delay, "cut 3", 1)
    assert_survivors(cluster, *members)


@pytest.mark.long
@pytest.mark.parametrize("deployment", [FAST, TOLERANT])
@pytest.mark.parametrize("failure", ["stop 1", "cut 1"])
def test_partly_reachable_node_replaces_the_member_that_it_cannot_reach(
    deployment: Deployment, failure: str
) -> None:
    cluster = formed(3, deployment)
    cluster.stop_probes()
    play(cluster, "cut 3 peers=1", 3.5)
    assert_survivors(cluster, 1, 2)
    play(cluster, failure, 0.5 if failure == "stop 1" else 3)
    assert (seen(cluster, 2).members, seen(cluster, 2).quorum_losses) == ((2, 3), 0)


@pytest.mark.long
@pytest.mark.parametrize(
    ("deployment", "fault"), [(FAST, "cut 3 peers=1"), (TOLERANT, "loss 3 0.25")]
)
@pytest.mark.parametrize("failure", ["stop 1", "cut 1"])
def test_exclusion_is_revoked_if_a_second_member_fails_meanwhile(
    deployment: Deployment, fault: str, failure: str
) -> None:
    cluster = formed(3, deployment)
    cluster.stop_probes()
    cluster.degrade(fault)
    monitor = host(cluster, 2).transport._health
    wait_ns = EXCLUSION_NS if deployment is FAST else LOSSY_EXCLUSION_NS
    assert cluster.scheduler.run_until(cluster.now + wait_ns, lambda: bool(monitor.excluded))
    play(cluster, failure, f"-{fault}", 3)
    assert (seen(cluster, 2).members, seen(cluster, 2).quorum_losses) == ((2, 3), 0)


@pytest.mark.long
@pytest.mark.parametrize("transport", ["knet", "ust"])
def test_exit_that_crosses_an_exclusion_costs_no_quorum(transport: str) -> None:
    cluster = formed(3, Deployment(transport, failover_ms=0, token_ms=1_000))
    cluster.stop_probes()
    cluster.degrade("cut 3 peers=1")
    assert cluster.scheduler.run_until(
        cluster.now + 5_000 * MS, lambda: host(cluster, 1).totem.state is State.COMMIT
    )
    play(cluster, "stop 1", 1)
    assert (seen(cluster, 2).members, seen(cluster, 2).quorum_losses) == ((2, 3), 0)


@pytest.mark.long
@pytest.mark.parametrize(("deployment", "direction"), [(FAST, "in"), (FAST_KNET, "out")])
def test_idle_paths_show_which_end_is_too_narrow(deployment: Deployment, direction: str) -> None:
    cluster = watched(3, deployment)
    play(cluster, 2, f"mtu 1 300 {direction}")
    sender, receiver = (3, 1) if direction == "in" else (1, 2)
    host(cluster, sender).transport._health._peers[receiver].links.frames_sent += 10
    cluster.wait(3)
    assert_survivors(cluster, 2, 3)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["loss 3 0.4", "mtu 3 300"])
def test_fault_shorter_than_the_token_timeout_removes_no_node(fault: str) -> None:
    cluster = formed(3, Deployment("knet", token_ms=10_000))
    cluster.poll_ns = 1_000 * MS
    play(cluster, fault, 9.5, f"-{fault}", 6)
    assert_survivors(cluster, 1, 2, 3)


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["knet", "ust"])
def test_bad_line_between_equal_sites_removes_no_node(transport: str) -> None:
    cluster = formed(4, Deployment(transport, failover_ms=0))
    cluster.poll_ns = 1_000 * MS
    play(cluster, "loss 3,4 0.15 peers=1,2", 30)
    assert_survivors(cluster, 1, 2, 3, 4)


def test_malformed_lease_message_is_rejected() -> None:
    message = Lease(LeaseKind.GRANT, 1, 2, 3)
    data = encode_lease(message)
    assert decode_lease(data) == message
    for invalid in (b"", data[:-1], b"\5" + data[1:]):
        with pytest.raises(WireError):
            decode_lease(invalid)
