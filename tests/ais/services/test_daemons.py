"""Tests of what the state does when daemons come and go: grace periods, levels and IDs."""

import pytest

from tests.ais.services.cluster import START_TIME, Client, ReplicaPair, daemons_on, restored
from unisono._base.errors import CsError
from unisono._base.levels import Levels
from unisono.ais.limits import AIS_GRACE_SECONDS
from unisono.ais.services.daemons import DaemonProcess, Daemons
from unisono.ais.services.state import Snapshot, State
from unisono.ais.wire import ckpt, lck, msg
from unisono.ais.wire.messages import (
    Announcement,
    ClientProcess,
    Operation,
    OperationType,
    encode_operation,
)
from unisono.ais.wire.objects import (
    Close,
    ConnectionId,
    GetOutcome,
    NodeRule,
    Principal,
    RequestState,
    Trust,
)
from unisono.ais.wire.records import encode
from unisono.ais.wire.versions import LEVELS, UnsupportedLevel

OPEN_REQUESTS = (
    ckpt.OpenCheckpoint(b"x", 7, ckpt.CheckpointAttributes(1, 9, 0, 1, 9, 0)),
    msg.OpenQueue(b"x", 1, msg.QueueAttributes((9,) * 4)),
    lck.OpenResource(b"x", True),
)
"""Requests for objects that are deleted as soon as their last handle is closed."""
HOLDER = Principal(2, 1001, 1001, pid=7, process=70)


def count_objects(cluster: ReplicaPair) -> int:
    return sum(len(each.objects) for each in cluster.states[1].collections.values())


def lose_holders_daemon(cluster: ReplicaPair) -> None:
    holder = Client(cluster, ConnectionId(2, 1, 1), HOLDER)
    for request in OPEN_REQUESTS:
        holder.open(request)
    cluster.restart(2)
    cluster.join()


def test_objects_of_a_lost_client_last_for_the_grace_period(cluster: ReplicaPair) -> None:
    lose_holders_daemon(cluster)
    other = Client(cluster, ConnectionId(1, 1, 1), HOLDER._replace(node=1))
    for request in OPEN_REQUESTS:
        other.ask(Close(other.open(request)))
    cluster.wait(AIS_GRACE_SECONDS - 1)
    assert count_objects(cluster) == 3
    cluster.wait(2)
    assert count_objects(cluster) == 0


def test_grace_period_ends_when_the_holder_returns(cluster: ReplicaPair) -> None:
    lose_holders_daemon(cluster)
    holder = Client(cluster, ConnectionId(2, 2, 1), HOLDER)
    for request in OPEN_REQUESTS:
        holder.ask(Close(holder.open(request)))
    assert count_objects(cluster) == 0


@pytest.mark.parametrize(("node", "left"), [(2, 3), (1, 0)])
def test_only_the_holders_daemon_renews_the_grace_period(
    cluster: ReplicaPair, node: int, left: int
) -> None:
    lose_holders_daemon(cluster)
    cluster.wait(AIS_GRACE_SECONDS - 1)
    body = encode((ClientProcess(2, 7, 70),))
    cluster.order(OperationType.RENEW, body, ConnectionId(node, 2, 0))
    cluster.wait(2)
    assert count_objects(cluster) == left


def test_message_is_not_given_to_a_client_of_a_replaced_daemon(cluster: ReplicaPair) -> None:
    """The new daemon on node 2 is in the view, but has not written JOINED yet."""
    reader = Client(cluster, ConnectionId(2, 1, 1), HOLDER)
    sender = Client(cluster, ConnectionId(1, 1, 1), HOLDER._replace(node=1))
    reader.send(msg.Get(reader.open(OPEN_REQUESTS[1])))
    for state in cluster.states:
        state.start_view(daemons_on(1, 2))
        state.start_view(Daemons((DaemonProcess(1, 1), DaemonProcess(2, 99)), (1, 2), {}))
    sender.ask(msg.Send(b"x", b"job"))
    received = sender.ask(msg.Get(sender.open(OPEN_REQUESTS[1]), timeout=0))
    assert received != CsError.TIMEOUT
    assert received.data == b"job"


def test_request_on_an_unannounced_connection_was_not_executed(cluster: ReplicaPair) -> None:
    """Connection 1 has ended normally, so its outcomes are forgotten. Connection 2 never began."""
    Client(cluster, ConnectionId(2, 1, 1), HOLDER).exit()
    client = Client(cluster, ConnectionId(2, 2, 1), HOLDER)
    assert client.ask(GetOutcome(ConnectionId(2, 1, 2), 1)).state == RequestState.NOT_EXECUTED
    for unknown in (ConnectionId(2, 1, 1), ConnectionId(2, 0, 2), ConnectionId(2, 2, 2)):
        assert client.ask(GetOutcome(unknown, 1)) == CsError.NOT_EXIST


def announce(state: State, node: int, newer: int, rules: tuple[NodeRule, ...] = ()) -> int:
    """Announce `newer` levels beyond the lowest, and return how far the state is beyond it."""
    body = Announcement.encode(
        Announcement(Levels(LEVELS.low, LEVELS.low + newer), rules, b"", START_TIME)
    )
    operation = Operation(OperationType.JOINED, ConnectionId(node, 1, 0), START_TIME, body=body)
    state.apply(encode_operation(operation), node)
    return state.level - LEVELS.low


def test_level_rises_only_when_all_voters_support_it() -> None:
    state = State()
    state.start_view(Daemons(daemons_on(1, 2).processes, (1, 2, 3), {}))
    assert [announce(state, node, 1) for node in (1, 2)] == [0, 0]
    state.start_view(daemons_on(1, 2, 3))
    assert [announce(state, *each) for each in ((1, 1), (2, 2), (3, 1))] == [0, 0, 1]
    assert announce(state, 2, 0) == 0


def test_snapshot_of_a_newer_level_is_refused_before_it_is_decoded() -> None:
    with pytest.raises(UnsupportedLevel, match="format level 7, but this daemon supports level 1"):
        Snapshot(0, Levels(1, 1)).add(b"\0" + (7).to_bytes(8, "little") + b"any layout")


def test_replay_uses_the_node_rules_in_the_log() -> None:
    state = State(rules=(NodeRule(1, trust=Trust.DENY),))
    announce(state, 1, 0, (NodeRule(1, realm=5),))
    state, client = restored(state), ConnectionId(1, 1, 1)
    body = encode(Principal(1, 1001, 1001))
    state.apply(encode_operation(Operation(OperationType.CONNECT, client, START_TIME, body=body)))
    assert state.connections[client].principal.realm == 5


@pytest.mark.parametrize("token_base", [10**15 + 10**6, 5])
def test_ids_jump_when_operations_may_have_been_lost(token_base: int) -> None:
    state = State()
    state.start_view(daemons_on(1), b"old", 10**15)
    backup = restored(state)
    lost = state.context.new_ids(1_000)
    backup.start_view(daemons_on(1), b"new", token_base)
    assert backup.context.new_id() > lost[-1]
