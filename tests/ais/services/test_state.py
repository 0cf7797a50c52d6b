"""Tests for the behaviour of the replicated state that is common to all services."""

import re
from pathlib import Path
from random import Random

import pytest

from tests.ais.services.cluster import START_TIME, ReplicaPair, daemons_on, load_snapshot, restored
from tests.ais.services.rules import RULES
from unisono._base.errors import CsError, WireError
from unisono._base.ids import SECOND
from unisono.ais.limits import (
    AIS_GRACE_SECONDS,
    AIS_LOST_CONNECTION_TTL_NS,
    AIS_REQUEST_BYTES_MAX,
    AIS_REQUESTS_PER_CONNECTION_MAX,
)
from unisono.ais.services import state as state_module
from unisono.ais.services.context import ClusterClock
from unisono.ais.services.state import State
from unisono.ais.wire.ckpt import (
    CheckpointAttributes,
    CreateSection,
    OpenCheckpoint,
    Overwrite,
    Range,
    Read,
)
from unisono.ais.wire.evt import Filter, FilterKind, OpenChannel, Publish, Subscribe
from unisono.ais.wire.lck import Lock, LockMode, LockStatus, OpenResource
from unisono.ais.wire.messages import Operation, OperationType, encode_message, encode_operation
from unisono.ais.wire.msg import Get, GetQueueStatus, OpenQueue, QueueAttributes, Send
from unisono.ais.wire.objects import (
    END,
    LIMITS,
    ConnectionId,
    CredentialFlag,
    GetLimits,
    GetOutcome,
    Limit,
    Limits,
    Notification,
    Outcome,
    Principal,
    Quota,
    Reply,
    RequestState,
    Response,
    Settings,
)
from unisono.ais.wire.records import encode
from unisono.ais.wire.series import encode_run

ATTRIBUTES = CheckpointAttributes(1, 1000, 0, 10, 100, 10)
QUEUE = QueueAttributes((100,) * 4)
ANN = Principal(1, 1001, 1001)
HERE = ConnectionId(1, 5, 1)
RECOVERY_TESTS = Path(__file__).parents[1] / "daemon" / "test_recovery.py"


def test_rules_and_test_names_match() -> None:
    shown = set()
    for path in (*Path(__file__).parent.glob("test_*.py"), RECOVERY_TESTS):
        for name in re.findall(r"def test_(\w+)", path.read_text()):
            while found := re.match(r"((?:d_)?(?:clm|ckpt|evt|msg|lck|tmr|dist)_\d+)_", name):
                shown.add(found[1].replace("_", "-").upper())
                name = name[found.end() :]
    assert shown == set(RULES)


def operation(
    kind: int, body: bytes = b"", time: int = START_TIME, sequence: int = 0, confirmed: int = 0
) -> bytes:
    return encode_operation(Operation(kind, HERE, time, sequence, confirmed, body))


@pytest.fixture
def state() -> State:
    """A state with one connection."""
    state = State()
    state.apply(operation(OperationType.CONNECT, encode(ANN)))
    return state


def submit(state: State, request: object, sequence: int, confirmed: int = 0) -> list[Response]:
    state.apply(
        operation(OperationType.REQUEST, encode_message(request), START_TIME, sequence, confirmed)
    )
    return [output.response for output in state.drain() if isinstance(output, Reply)]


def test_dist_4_duplicate_request_is_executed_once(state: State) -> None:
    open_request = OpenCheckpoint(b"x", 7, ATTRIBUTES)
    first = submit(state, open_request, 1)
    assert first[0].code == CsError.OK
    assert submit(state, open_request, 1) == first
    assert submit(restored(state), open_request, 1) == first
    assert len(state.connections[HERE].handles) == 1
    assert submit(state, GetLimits(), 2, confirmed=1) != []
    assert submit(state, open_request, 1) == []
    resource = int.from_bytes(submit(state, OpenResource(b"x", True), 3)[0].body[2:10], "little")
    submit(state, Lock(resource, LockMode.EXCLUSIVE), 4)
    assert state.connections[HERE].pending == {}


def test_duplicate_run_is_executed_once(state: State) -> None:
    opened = submit(state, OpenCheckpoint(b"x", 7, ATTRIBUTES), 1)
    handle = int.from_bytes(opened[0].body[2:10], "little")
    requests = [CreateSection(handle, b"a"), *[Overwrite(handle, b"a", b"1")] * 2, GetLimits()]
    body = encode_run(map(encode_message, requests))
    state.apply(operation(OperationType.REQUESTS, body, START_TIME, 2))
    state.drain()
    before, responses = list(state.snapshot()), state.connections[HERE].responses
    state.apply(operation(OperationType.REQUESTS, body, START_TIME, 2))
    again = {output.sequence: output.response for output in state.drain()}  # type: ignore[union-attr]  # replies
    assert again == {number: responses[number] for number in range(2, 6)}
    assert list(state.snapshot()) == before
    state.apply(operation(OperationType.REQUESTS, body[:-1], START_TIME, 2))
    assert state.rejected == 1


def test_dist_4_outcome_is_available_after_daemon_restart(
    cluster: ReplicaPair,
) -> None:
    client, other = cluster.connect(process=7), cluster.connect(2, process=7)
    handle = client.open(OpenCheckpoint(b"x", 7, ATTRIBUTES._replace(retention=END)))
    resource = client.open(OpenResource(b"x", True))
    other.ask(Lock(other.open(OpenResource(b"x", True)), LockMode.EXCLUSIVE))
    waiting = client.send(Lock(resource, LockMode.EXCLUSIVE))
    created = client.send(CreateSection(handle, b"", data=b"1"))
    cluster.restart(1)
    again = cluster.connect(process=7)
    assert [
        again.ask(GetOutcome(client.ident, index)) for index in range(waiting, created + 2)
    ] == [
        Outcome(RequestState.ABORTED, None),
        Outcome(RequestState.COMPLETED, client.responses[created]),
        Outcome(RequestState.NOT_EXECUTED, None),
    ]
    question = GetOutcome(client.ident, created)
    for other_process in (cluster.connect(process=8), cluster.connect(2, process=7), other):
        assert other_process.ask(question) == CsError.NOT_EXIST
    assert again.ask(GetOutcome(other.ident, 1)) == CsError.NOT_EXIST  # that connection is not lost
    cluster.check()
    cluster.wait(AIS_LOST_CONNECTION_TTL_NS / SECOND)
    assert again.ask(question) == CsError.NOT_EXIST


def test_oldest_lost_connections_are_discarded(
    cluster: ReplicaPair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(state_module, "AIS_LOST_CONNECTIONS_MAX", 2)
    clients = [cluster.connect(process=number) for number in range(4)]
    clients.append(cluster.connect(2))
    for client in clients:
        client.ask(GetLimits())
    cluster.restart(1)
    assert list(cluster.states[0].context.lost_connections) == [
        client.ident for client in clients[2:4]
    ]


def test_dist_4_responses_survive_state_transfer(
    state: State,
) -> None:
    (response,) = submit(state, GetLimits(), 1)
    assert restored(state).catch_up(1) == [Reply(HERE, 1, response)]
    assert restored(state).catch_up(2) == []


def test_unacknowledged_responses_are_limited(state: State) -> None:
    for sequence in range(1, AIS_REQUESTS_PER_CONNECTION_MAX + 1):
        assert submit(state, GetLimits(), sequence)[0].code == CsError.OK
    assert submit(state, GetLimits(), sequence + 1)[0].code == CsError.TRY_AGAIN
    assert submit(state, GetLimits(), sequence + 2, confirmed=sequence)[0].code == CsError.OK


def test_message_stays_queued_when_response_quota_is_full(
    state: State,
) -> None:
    limits = list(LIMITS)
    limits[Quota.RESPONSES] = Limit(200, 1000)
    state.apply(operation(OperationType.SETTINGS, encode(Settings(limits=tuple(limits)))))
    submit(state, OpenQueue(b"x", 1, QueueAttributes((1000,) * 4)), 1)
    (handle,) = state.connections[HERE].handles
    for sequence in range(2, 6):
        submit(state, Send(b"x", bytes(100)), sequence, confirmed=sequence - 1)
    assert submit(state, Get(handle), 6, confirmed=5)[0].code == CsError.OK
    assert submit(state, Get(handle), 7, confirmed=5)[0].code == CsError.TRY_AGAIN
    assert restored(state).context.used == state.context.used
    assert submit(state, Get(handle), 8, confirmed=7)[0].code == CsError.OK
    assert submit(state, GetQueueStatus(b"x"), 9, confirmed=8)[0].code == CsError.OK


def test_dist_5_corrupt_snapshot_leaves_state_unchanged(state: State) -> None:
    submit(state, OpenCheckpoint(b"x", 7, ATTRIBUTES), 1)
    records = list(state.snapshot())
    for broken in (
        [*records[:-1], records[-1][:-1]],
        [b"\x77"],
        [b""],
        [records[0][:3]],
        [*records, b"\1"],
    ):
        other = restored(state)
        with pytest.raises(WireError):
            other.restore(load_snapshot(broken))
        assert list(other.snapshot()) == records
        assert other.deadline() == state.deadline()


def test_dist_6_ckpt_14_partitioned_clients_lose_their_connections(
    cluster: ReplicaPair,
) -> None:
    one, two = cluster.connect(1), cluster.connect(2)
    one.open(OpenCheckpoint(b"x", 7, ATTRIBUTES))
    old = restored(cluster.states[0])  # node 2 has no quorum and sends nothing
    cluster.lose(2)
    handle = one.open(OpenCheckpoint(b"x", 3))
    one.ask(CreateSection(handle, b"s", END, b"new"))
    old.restore(load_snapshot(cluster.states[0].snapshot()))
    assert two.ident not in old.connections
    assert old.dry_run(two.ident, encode_message(GetLimits())) == Response(
        CsError.BAD_HANDLE, b"the connection is unknown to the cluster"
    )
    assert old.digests() == cluster.states[0].digests()


def test_dist_7_departed_nodes_resources_are_released_atomically(cluster: ReplicaPair) -> None:
    one, two = cluster.connect(1), cluster.connect(2)
    resource = two.open(OpenResource(b"x", True))
    two.ask(Lock(resource, LockMode.EXCLUSIVE))
    two.open(OpenCheckpoint(b"x", 7, ATTRIBUTES))
    queue = two.open(OpenQueue(b"x", 1, QUEUE))
    waits = [
        one.send(Lock(one.open(OpenResource(b"x")), LockMode.SHARED)),
        one.send(Send(b"x", reply_bytes_max=5)),
    ]
    two.ask(Get(queue))
    two.send(Get(queue))
    cluster.lose(2)
    assert one.response(waits[0]).status == LockStatus.GRANTED
    assert one.response(waits[1]) == CsError.TIMEOUT
    cluster.wait(AIS_GRACE_SECONDS)
    assert [one.ask(item) for item in (OpenCheckpoint(b"x", 1), OpenQueue(b"x"))] == [
        CsError.NOT_EXIST
    ] * 2
    assert list(cluster.states[0].connections) == [one.ident]


def test_new_incarnation_drops_old_connections(state: State) -> None:
    state.daemons = daemons_on(1, 2)
    for incarnation, left in ((4, 1), (5, 1), (6, 0)):
        again = ConnectionId(1, incarnation, 0)
        state.apply(encode_operation(Operation(OperationType.JOINED, again, START_TIME)))
        assert len(state.connections) == left


def test_departed_client_is_released_at_the_time_of_the_next_joined(state: State) -> None:
    state.start_view(daemons_on(2))
    state = restored(state)
    assert list(state.connections) == [HERE]
    later = START_TIME + 1_000 * SECOND
    state.apply(encode_operation(Operation(OperationType.JOINED, ConnectionId(2, 1, 0), later)), 2)
    assert list(state.connections) == []
    assert state.context.lost_connections[HERE].until > later


def test_connection_over_quota_is_closed(
    state: State,
) -> None:
    limits = list(LIMITS)
    limits[Quota.CONNECTIONS] = Limit(1, 5)
    state.apply(operation(OperationType.SETTINGS, encode(Settings(limits=tuple(limits)))))
    other = HERE._replace(number=2)
    body = encode(ANN)
    state.apply(encode_operation(Operation(OperationType.CONNECT, other, START_TIME, body=body)))
    (notification,) = state.drain()
    assert isinstance(notification, Notification)
    assert (notification.connection, notification.value.handle) == (other, 0)
    assert other not in state.connections


def test_older_settings_are_ignored(state: State) -> None:
    for settings in (Settings(version=2), Settings(is_permissive=True, version=1)):
        state.apply(operation(OperationType.SETTINGS, encode(settings)))
    assert state.context.settings == Settings(version=2)
    broken = Settings(limits=LIMITS[1:], version=3)
    state.apply(operation(OperationType.SETTINGS, encode(broken)))
    assert (state.context.settings.version, state.rejected) == (2, 1)


def test_dist_8_deadlines_survive_state_transfer(cluster: ReplicaPair) -> None:
    client = cluster.connect()
    handle = client.open(OpenCheckpoint(b"x", 7, ATTRIBUTES))
    for seconds in (3, 1, 2):
        client.ask(CreateSection(handle, b"%d" % seconds, cluster.now + seconds * SECOND))
    other = restored(cluster.states[0])
    for seconds in (1, 2, 3):
        assert other.deadline() == cluster.states[0].deadline() == START_TIME + seconds * SECOND
        other.apply(operation(OperationType.TICK, time=START_TIME + seconds * SECOND))
        cluster.wait(1)
    assert other.digests() == cluster.states[0].digests()


def test_dist_9_digests_are_per_object_kind(state: State) -> None:
    before = state.digests()
    submit(state, OpenCheckpoint(b"x", 7, ATTRIBUTES), 1)
    after = state.digests()
    assert {kind for kind in after if after[kind] != before[kind]} == {"checkpoint"}


def test_dist_2_cluster_time_never_decreases(
    state: State,
) -> None:
    state.apply(operation(OperationType.TICK, time=START_TIME + 5))
    state.apply(operation(OperationType.TICK, time=START_TIME))
    assert state.context.now == START_TIME + 5
    for time in (-1, END, END // 2):
        state.apply(operation(OperationType.TICK, time=time))
    assert (state.context.now, state.rejected) == (START_TIME + 5, 3)


def test_dist_1_corrupt_operations_are_handled_deterministically() -> None:
    random = Random(1)
    states = [State(), State()]
    requests = (
        OpenCheckpoint(b"x", 7, ATTRIBUTES), OpenChannel(b"x", 7), OpenResource(b"x", True),
        OpenQueue(b"x", 1, QUEUE), CreateSection(1002, b"s"), Publish(1004, (b"p",)),
        Subscribe(1004, 1, (Filter(FilterKind.PASS_ALL),)), Lock(1006, LockMode.SHARED),
        Send(b"x", b"data", reply_bytes_max=4), Get(1008), Read(1002, (Range(b"s"),)),
    )  # fmt: skip
    limits = encode(Settings())
    valid = [
        operation(OperationType.CONNECT, encode(ANN)),
        operation(OperationType.SETTINGS, limits),
    ]
    valid += [operation(OperationType.JOINED), operation(9)]
    for sequence in range(1, 1500):
        body = encode_message(random.choice(requests))
        valid.append(operation(OperationType.REQUEST, body, START_TIME, sequence, sequence - 1))
        data = bytearray(random.choice(valid[:4]) if random.random() < 0.1 else valid[-1])
        for _ in range(random.choice((0, 0, 1, 2))):
            data[random.randrange(len(data))] = random.choice((0, 1, 2, 127, 255))
        for state in states:
            state.apply(bytes(data))
        assert states[0].drain() == states[1].drain()
    assert list(states[0].snapshot()) == list(states[1].snapshot())
    assert states[0].rejected > 10
    assert not states[0].faults
    restored(states[0])


def test_dist_3_dist_12_dry_run_answers_queries_without_changes(
    state: State,
) -> None:
    (response,) = submit(state, GetLimits(), 1)
    assert state.dry_run(HERE, encode_message(GetLimits())) == response
    assert response.body == encode_message(Limits(LIMITS))
    before = list(state.snapshot())
    open_request = encode_message(OpenCheckpoint(b"x", 7, ATTRIBUTES))
    assert state.dry_run(HERE, open_request) is None
    assert (list(state.snapshot()), state.drain()) == (before, [])
    denied = state.dry_run(HERE, encode_message(OpenCheckpoint(b"system/x", 7, ATTRIBUTES)))
    assert denied is not None
    assert denied.code == CsError.ACCESS
    assert len(state.drain()) == 1  # the audit record


def test_dist_11_oversized_request_is_rejected(state: State) -> None:
    response = state.dry_run(HERE, bytes(AIS_REQUEST_BYTES_MAX + 1))
    assert response is not None
    assert response.code == CsError.TOO_BIG


def test_connect_for_another_node_is_rejected(state: State) -> None:
    other = Operation(OperationType.CONNECT, HERE._replace(number=2), START_TIME, body=encode(ANN))
    state.apply(encode_operation(other), 2)
    foreign = encode(ANN._replace(node=2))
    state.apply(encode_operation(other._replace(body=foreign)), 1)
    assert (len(state.connections), state.rejected) == (1, 2)
    state.apply(encode_operation(other), 1)
    assert len(state.connections) == 2


@pytest.mark.parametrize(
    "hostile",
    [
        Operation(OperationType.CONNECT, ConnectionId(1, END + 1, 2), START_TIME, body=encode(ANN)),
        Operation(OperationType.CONNECT, ConnectionId(1, 5, END + 1), START_TIME, body=encode(ANN)),
        Operation(
            OperationType.REQUESTS,
            HERE,
            START_TIME,
            2**64 - 1,
            body=encode_run([encode_message(GetLimits())] * 2),
        ),
    ],
    ids=["incarnation", "number", "sequence"],
)
def test_huge_number_in_a_header_cannot_spoil_snapshots(state: State, hostile: Operation) -> None:
    state.apply(encode_operation(hostile), 1)
    assert [*restored(state).snapshot()] == [*state.snapshot()]
    assert state.rejected == 1


def test_internal_error_is_reported_and_contained(
    state: State, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(state._handlers, GetLimits, lambda *_: 1 / 0)
    assert submit(state, GetLimits(), 1)[0].code == CsError.LIBRARY
    assert "ZeroDivisionError" in state.faults[0]


def test_unmapped_user_cannot_create_objects(cluster: ReplicaPair) -> None:
    client = cluster.connect(flags=CredentialFlag.UNMAPPED)
    assert client.ask(OpenCheckpoint(b"x", 7, ATTRIBUTES)) == CsError.ACCESS


def test_cluster_clock_follows_state() -> None:
    clock = ClusterClock(wall=1000, monotonic=10)
    assert clock.read(20) == 1010
    clock.follow(1005, 20)
    assert clock.read(20) == 1010
    clock.follow(1500, 20)
    assert clock.read(21) == 1501
    clock.adopt(700, 30)
    assert clock.read(31) == 701


def test_clock_conversion_ignores_jitter_but_follows_a_step() -> None:
    clock = ClusterClock(wall=1_000 * SECOND, monotonic=0)
    assert clock.convert(2_000 * SECOND, wall=1_000 * SECOND, monotonic=700) == 2_000 * SECOND
    assert clock.convert(2_000 * SECOND, wall=1_060 * SECOND, monotonic=0) == 1_940 * SECOND
