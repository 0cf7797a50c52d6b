"""Tests for the cluster state machine: commands, lost hosts, replies and heartbeats."""

import pytest

from tests.support.cases import in_one_test
from unisono._base.ids import SECOND, Nanos
from unisono._fencing.core import cluster as cluster_module
from unisono._fencing.core.backend import Machine, Outcome
from unisono._fencing.core.cluster import COMMAND_AGE_NS_MAX, Cluster, PowerJob, QueryJob
from unisono._fencing.core.decision import PowerState, Step
from unisono._fencing.core.heartbeats import Heartbeats, is_after_heartbeat
from unisono._fencing.core.inquiry import Inquiry
from unisono._fencing.core.operations import (
    CommandResult,
    HostInventory,
    Operation,
    PowerCommand,
    StatusQuery,
    StatusReply,
    encode_operation,
)
from unisono._fencing.wire.protocol import OFF, REBOOT, STATUS


def seconds(count: float) -> Nanos:
    return Nanos(int(count * SECOND))


def make_state() -> Cluster:
    """Return the state of host 1 in a cluster of two."""
    cluster = Cluster(10, seconds(0))
    cluster.node = 1
    cluster.on_view((1, 2), (), seconds(0))
    cluster.on_ring(1, (1, 2), seconds(0))
    cluster.start_view([(1, "aa"), (2, "bb")], is_participant=True)
    deliver(cluster, 1, HostInventory(10, 1, "host1", []))
    deliver(cluster, 2, HostInventory(20, 1, "host2", []))
    return cluster


def deliver(cluster: Cluster, node: int, operation: Operation, at: float = 0) -> bool:
    return cluster.apply(encode_operation(operation), node, seconds(at), seconds(at))


def test_command_after_query_is_executed_once() -> None:
    cluster = make_state()
    deliver(cluster, 2, StatusQuery(5, "key", "web"))
    assert cluster.jobs.popleft() == QueryJob(2, 5, "web")
    for _ in range(2):
        deliver(cluster, 2, PowerCommand(5, 1, OFF, "web"), 1)
    assert [*cluster.jobs] == [PowerJob(2, 5, OFF, "web")]


def test_late_misaddressed_or_previous_view_command_is_ignored() -> None:
    cluster = make_state()
    for query_id in (5, 6, 7):
        deliver(cluster, 2, StatusQuery(query_id, "key", "web"))
    cluster.jobs.clear()
    deliver(cluster, 2, PowerCommand(5, 1, OFF, "web"), COMMAND_AGE_NS_MAX / SECOND + 1)
    deliver(cluster, 2, PowerCommand(6, 2, OFF, "web"))
    cluster.on_view((1, 2), (), seconds(1))
    deliver(cluster, 2, PowerCommand(7, 1, OFF, "web"), 1)
    assert not cluster.jobs


def test_replayed_query_and_command_start_no_job() -> None:
    cluster = make_state()
    deliver(cluster, 2, StatusQuery(4, "key", "web"))
    cluster.jobs.clear()
    cluster.start_view([(2, "bb")], is_participant=False)
    deliver(cluster, 2, StatusQuery(5, "key", "web"))
    for query_id in (4, 5):
        deliver(cluster, 2, PowerCommand(query_id, 1, OFF, "web"))
    assert not cluster.jobs


def test_query_from_second_coordinator_is_ignored() -> None:
    cluster = make_state()
    deliver(cluster, 1, StatusQuery(5, "key", "web"))
    deliver(cluster, 2, StatusQuery(5, "key", "web"))
    assert [*cluster.jobs] == [QueryJob(1, 5, "web")]


def test_oldest_query_is_evicted_at_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(cluster_module, "FENCING_PENDING_QUERIES_MAX", 2)
    cluster = make_state()
    for query_id in range(3):
        deliver(cluster, 2, StatusQuery(query_id, f"key{query_id}", "web"))
    cluster.jobs.clear()
    for query_id in range(3):
        deliver(cluster, 2, PowerCommand(query_id, 1, OFF, "web"))
    assert [job.query_id for job in cluster.jobs] == [1, 2]


def test_malformed_message_is_counted() -> None:
    cluster = make_state()
    assert not cluster.apply(b"nonsense", 2, seconds(0), seconds(0))
    assert cluster.malformed == 1


def test_lost_daemon_and_rejoin_without_daemon_are_reported() -> None:
    cluster = make_state()
    cluster.on_view((1,), (2,), seconds(1))
    cluster.on_ring(2, (1,), seconds(1))
    (loss,) = cluster.find_losses()
    assert (loss.node, loss.incarnation, loss.ring) == (2, 20, 2)
    deliver(cluster, 1, loss)
    assert not [*cluster.find_losses()]
    assert [host.node for host in cluster.find_lost()] == [2]
    cluster.on_ring(3, (1, 2), seconds(2))
    (back,) = cluster.find_losses()
    deliver(cluster, 1, back)
    assert not [*cluster.find_losses()]
    assert not [*cluster.find_lost()]  # the node is in the ring
    cluster.on_gap(seconds(3))
    assert cluster.members == frozenset()


# -- Replies ---------------------------------------------------------------------------------------


def start_query(cluster: Cluster, action: int) -> tuple[Inquiry, int]:
    inquiry = Inquiry("key", action, "web")
    return inquiry, cluster.start_query(inquiry).query_id


def test_reply_from_previous_incarnation_is_ignored() -> None:
    cluster = make_state()
    deliver(cluster, 2, StatusReply(1, 1, PowerState.ON, "web"))
    inquiry, query_id = start_query(cluster, STATUS)
    for node in (1, 2):
        deliver(cluster, node, StatusReply(1, query_id, PowerState.ABSENT))
    assert inquiry.has_all_replies((1, 2))
    assert inquiry.decide(cluster.records, (1, 2), is_quorate=True).step is Step.QUERY
    deliver(cluster, 2, HostInventory(21, 1, "host2", []))
    decision = inquiry.decide(cluster.records, (1, 2), is_quorate=True)
    assert (decision.step, inquiry.wait_reason) == (Step.WAIT, decision.reason)


def test_reply_to_earlier_query_is_ignored() -> None:
    cluster = make_state()
    inquiry, old = start_query(cluster, STATUS)
    query_id = cluster.start_query(inquiry).query_id
    assert query_id != old
    deliver(cluster, 2, StatusReply(1, old, PowerState.ABSENT))
    assert not inquiry.has_all_replies((2,))
    cluster.forget(inquiry)
    deliver(cluster, 2, StatusReply(1, query_id, PowerState.ABSENT))
    assert not inquiry.has_all_replies((2,))


@in_one_test(
    ("action", "done", "step", "outcome"),
    [
        (OFF, CommandResult(1, 0, Outcome.DONE, "", True), Step.RESPOND, Outcome.DONE),
        (OFF, CommandResult(1, 0, Outcome.DONE, "already off"), Step.QUERY, Outcome.SILENT),
        (OFF, CommandResult(1, 0, Outcome.UNKNOWN, "migrated"), Step.QUERY, Outcome.SILENT),
        (REBOOT, CommandResult(1, 0, Outcome.DONE, "", True), Step.RESPOND, Outcome.DONE),
    ],
)
def test_second_query_is_skipped_only_if_command_stopped_the_vm(
    action: int, done: CommandResult, step: Step, outcome: Outcome
) -> None:
    cluster = make_state()
    inquiry, query_id = start_query(cluster, action)
    deliver(cluster, 1, StatusReply(1, query_id, PowerState.ABSENT))
    deliver(cluster, 2, StatusReply(1, query_id, PowerState.ON, "web"))
    decision = inquiry.decide(cluster.records, (1, 2), is_quorate=True)
    assert inquiry.start_commands(decision) == [PowerCommand(query_id, 2, action, "web")]
    assert not inquiry.has_all_results((1, 2))
    deliver(cluster, 2, done._replace(query_id=query_id))
    assert inquiry.has_all_results((1, 2))
    assert not inquiry.failure
    query_id = cluster.start_query(inquiry).query_id
    for node in (1, 2):
        deliver(cluster, node, StatusReply(1, query_id, PowerState.ABSENT))
    found = inquiry.decide(cluster.records, (1, 2), is_quorate=True)
    assert (found.step, found.outcome) == (step, outcome)


def test_failed_command_records_its_reason() -> None:
    cluster = make_state()
    inquiry, query_id = start_query(cluster, OFF)
    deliver(cluster, 2, StatusReply(1, query_id, PowerState.ON, "web"))
    inquiry.start_commands(inquiry.decide(cluster.records, (1, 2), is_quorate=True))
    deliver(cluster, 2, CommandResult(1, query_id, Outcome.FAILED, "it hangs"))
    assert inquiry.failure == "it hangs"


def test_same_name_on_two_hosts_is_ambiguous() -> None:
    cluster = make_state()
    inquiry, query_id = start_query(cluster, OFF)
    for node in (1, 2):
        deliver(cluster, node, StatusReply(1, query_id, PowerState.ON, "web", f"uuid{node}"))
    found = inquiry.decide(cluster.records, (1, 2), is_quorate=True)
    assert (found.step, found.outcome) == (Step.RESPOND, Outcome.FAILED)


def test_same_name_on_lost_host_is_ambiguous() -> None:
    cluster = make_state()
    deliver(cluster, 2, HostInventory(20, 1, "host2", [Machine("web", "uuid2", is_on=True)]))
    inquiry, query_id = start_query(cluster, OFF)
    deliver(cluster, 1, StatusReply(1, query_id, PowerState.ON, "web", "uuid1"))
    found = inquiry.decide(cluster.records, (1,), is_quorate=True)
    assert (found.step, found.outcome) == (Step.RESPOND, Outcome.FAILED)


# -- Heartbeats ------------------------------------------------------------------------------------


def test_failed_host_keeps_its_last_heartbeat() -> None:
    heartbeats = Heartbeats(seconds(0))
    heartbeats.on_ring((1, 2), seconds(1))
    heartbeats.on_view((1, 2), (), seconds(1))
    heartbeats.record(2, seconds(5))
    heartbeats.on_view((1,), (2,), seconds(11))
    heartbeats.on_ring((1,), seconds(11))
    assert heartbeats.get(2) == seconds(5)
    assert is_after_heartbeat(6, heartbeats.get(2))
    assert not is_after_heartbeat(5, heartbeats.get(2))


def test_host_counts_as_alive_while_a_snapshot_may_hide_its_heartbeats() -> None:
    for is_synced, expected in ((False, 11), (True, 0)):
        cluster = make_state()
        cluster.on_view((1,), (2,), seconds(11))
        if is_synced:
            cluster.on_synced()
        cluster.on_snapshot(seconds(20))
        assert cluster.heartbeats.get(2) == seconds(expected)


def test_host_without_daemon_is_alive_while_in_ring() -> None:
    heartbeats = Heartbeats(seconds(0))
    heartbeats.on_ring((1, 2), seconds(1))
    heartbeats.on_view((1,), (), seconds(1))
    heartbeats.on_ring((1,), seconds(11))
    assert heartbeats.get(2) == seconds(11)
    heartbeats.on_ring((1, 2), seconds(20))
    assert heartbeats.get(2) == seconds(20)


def test_host_that_rejoins_immediately_counts_as_alive() -> None:
    heartbeats = Heartbeats(seconds(0))
    heartbeats.on_view((1, 2), (), seconds(1))
    heartbeats.on_ring((1, 2), seconds(1))
    heartbeats.on_view((1,), (2,), seconds(11))
    heartbeats.on_ring((1, 2), seconds(11))
    assert heartbeats.get(2) == seconds(11)


def test_heartbeat_times_never_decrease() -> None:
    heartbeats = Heartbeats(seconds(100))
    heartbeats.record(2, seconds(200))
    heartbeats.record(2, seconds(50))
    assert heartbeats.get(2) == seconds(200)
    heartbeats.on_gap(seconds(300))
    assert heartbeats.get(2) == heartbeats.get(3) == seconds(300)
    heartbeats.record_past_fencing(3, 400.5)
    heartbeats.record_past_fencing(3, None)
    assert heartbeats.get(3) == seconds(400.5)
