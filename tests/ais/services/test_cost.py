"""Tests for the cost estimates that bound the duration of a batch."""

from functools import partial
from itertools import count
from typing import Any

import pytest

from tests.ais.services.cluster import ReplicaPair, restored
from unisono._base.ids import SECOND
from unisono._base.limits import MIB
from unisono.ais.limits import (
    AIS_BATCH_BYTES_MAX,
    AIS_COMPARISON_BYTES,
    AIS_FANOUT_THRESHOLD,
    AIS_OPERATION_OVERHEAD_BYTES,
    AIS_PADDING_BYTES_PER_COMPARISON,
    AIS_RUN_REQUEST_BYTES_MIN,
    AIS_SECTION_BYTES_MAX,
)
from unisono.ais.services import collection
from unisono.ais.services.policy import Decision, decide
from unisono.ais.services.requests import OperationQueue, Requests, is_costly, weigh
from unisono.ais.wire.ckpt import (
    CheckpointAttributes,
    CreateSection,
    DeleteSection,
    OpenCheckpoint,
    Overwrite,
    Part,
    SetActiveReplica,
    TrackSections,
    Write,
)
from unisono.ais.wire.evt import Filter, FilterKind, OpenChannel, Publish, Subscribe
from unisono.ais.wire.lck import Lock, LockMode, OpenResource
from unisono.ais.wire.messages import Operation, OperationType, encode_message, encode_operation
from unisono.ais.wire.msg import (
    CreateGroup,
    InsertQueue,
    OpenQueue,
    QueueAttributes,
    Send,
    TrackGroup,
)
from unisono.ais.wire.objects import SAME_CREDENTIALS, ConnectionId, GetLimits, Kind, SetPolicy
from unisono.ais.wire.series import encode_run
from unisono.ais.wire.versions import BOUNDED_EXPIRY_LEVEL

EVERYTHING = (Filter(FilterKind.PASS_ALL),)


def weight(cluster: ReplicaPair, request: Any) -> int:
    """Return a request's weight in excess of its size."""
    operation = Operation(
        OperationType.REQUEST, ConnectionId(1, 1, 1), 0, body=encode_message(request)
    )
    return weigh(cluster.states[0], operation) - len(operation.body)


def test_publish_cost_grows_with_subscribers(cluster: ReplicaPair) -> None:
    ann, numbers = cluster.connect(), count()
    alone, crowded = (ann.open(OpenChannel(name, 7)) for name in (b"alone", b"crowded"))
    ann.ask(Subscribe(alone, 1, EVERYTHING))
    runs = [
        encode_run([encode_message(Publish(handle, (b"p",), data)) for data in (b"1", b"2")])
        for handle in (alone, crowded)
    ]
    for _ in range(AIS_FANOUT_THRESHOLD + 1):
        assert [is_costly(cluster.states[0], run) for run in runs] == [False, False]
        listener = ann.open(OpenChannel(b"crowded", 2))
        ann.ask(Subscribe(listener, next(numbers), EVERYTHING))
    cluster.join()
    for state in cluster.states:
        assert [is_costly(state, run) for run in runs] == [False, True]
    events = (Publish(handle, (b"p",)) for handle in (alone, crowded))
    assert [weight(cluster, event) for event in events] == [0, 17 * AIS_COMPARISON_BYTES]
    assert weight(cluster, Publish(1, (b"p",))) == 0


def test_subscribe_cost_grows_with_retained_events(cluster: ReplicaPair) -> None:
    ann = cluster.connect()
    channel = ann.open(OpenChannel(b"x", 7))
    least = weight(cluster, Subscribe(channel, 1, EVERYTHING))
    for _ in range(AIS_FANOUT_THRESHOLD + 1):
        ann.ask(Publish(channel, (b"p",), retention=SECOND))
    assert weight(cluster, Subscribe(channel, 1, EVERYTHING)) == least + 17 * AIS_COMPARISON_BYTES


def test_batch_adds_few_listeners(cluster: ReplicaPair) -> None:
    """The requests that follow them in the batch are weighed as if they did not exist."""
    for request in (Subscribe(1, 1, EVERYTHING), TrackSections(1, True)):
        assert AIS_FANOUT_THRESHOLD * weight(cluster, request) >= AIS_BATCH_BYTES_MAX


def test_run_of_tiny_requests_is_weighed_by_their_number(cluster: ReplicaPair) -> None:
    ann = cluster.connect()
    channel = ann.open(OpenChannel(b"x", 7))
    run = encode_run([encode_message(Publish(channel, (b"p",)))] * 100)
    operation = Operation(OperationType.REQUESTS, ConnectionId(1, 1, 1), 0, body=run)
    assert weigh(cluster.states[0], operation) == 100 * AIS_RUN_REQUEST_BYTES_MIN
    for number in range(3):
        ann.ask(Subscribe(channel, number, EVERYTHING))
    assert weigh(cluster.states[0], operation) == 300 * AIS_RUN_REQUEST_BYTES_MIN


def test_run_that_becomes_costly_while_queued_is_split(cluster: ReplicaPair) -> None:
    ann, queue = cluster.connect(), OperationQueue()
    requests = Requests(cluster.states[0], partial(queue.add, 1001), lambda connection: True)
    requests.begin(ann.ident, 1001)
    event = encode_message(Publish(ann.open(OpenChannel(b"x", 7)), (b"p",)))
    assert requests.add_run(ann.ident, 5, encode_run([event] * 3))
    requests.add(ann.ident, 8, encode_message(GetLimits()))
    for _ in range(AIS_FANOUT_THRESHOLD + 1):
        ann.ask(Subscribe(ann.open(OpenChannel(b"x", 2)), 1, EVERYTHING))
    for sequence in (5, 6, 7):
        assert not requests.take_waiting()  # the query must see all three
        ((_, operation),) = queue.take(1, split=requests.split_if_costly)
        assert operation == Operation(OperationType.REQUEST, ann.ident, 0, sequence, 0, event)
        assert queue.size(1001) == (7 - sequence) * (len(event) + AIS_OPERATION_OVERHEAD_BYTES)
        requests.written(operation)
    assert requests.take_waiting() == {1001: [ann.ident]}


def test_lock_cost_grows_with_waiters(cluster: ReplicaPair) -> None:
    ann = cluster.connect()
    resource = ann.open(OpenResource(b"x", True))
    for _ in range(AIS_FANOUT_THRESHOLD + 2):
        assert weight(cluster, Lock(resource, LockMode.SHARED)) == 0
        waiting = cluster.connect()
        waiting.send(Lock(waiting.open(OpenResource(b"x")), LockMode.EXCLUSIVE))
    assert weight(cluster, Lock(resource, LockMode.SHARED)) == 17 * AIS_COMPARISON_BYTES


def test_lock_cost_grows_with_holders(cluster: ReplicaPair) -> None:
    ann, bob = cluster.connect(), cluster.connect()
    resource = ann.open(OpenResource(b"x", True))
    for _ in range(AIS_FANOUT_THRESHOLD + 1):
        ann.ask(Lock(resource, LockMode.SHARED))
    request = Lock(bob.open(OpenResource(b"x")), LockMode.EXCLUSIVE)
    assert weight(cluster, request) == 17 * AIS_COMPARISON_BYTES


def test_send_cost_grows_with_group_size(cluster: ReplicaPair) -> None:
    ann = cluster.connect()
    for group, size in ((b"small", 2), (b"large", AIS_FANOUT_THRESHOLD + 1)):
        ann.ask(CreateGroup(group))
        for number in range(size):
            queue = b"%s %d" % (group, number)
            ann.ask(OpenQueue(queue, 1, QueueAttributes((10,) * 4)))
            ann.ask(InsertQueue(group, queue))
    weights = [weight(cluster, Send(name)) for name in (b"small", b"large", b"no", b"small 1")]
    assert weights == [0, 17 * AIS_COMPARISON_BYTES, 0, 0]


def test_set_policy_cost_grows_with_handles(cluster: ReplicaPair) -> None:
    ann = cluster.connect()
    narrower = SetPolicy(Kind.CHANNEL, b"x", SAME_CREDENTIALS)
    for _ in range(AIS_FANOUT_THRESHOLD + 1):
        assert weight(cluster, narrower) == 0
        ann.open(OpenChannel(b"x", 7))
    assert weight(cluster, narrower) == 17 * AIS_COMPARISON_BYTES


def test_group_change_cost_grows_with_trackers(cluster: ReplicaPair) -> None:
    ann = cluster.connect()
    ann.ask(CreateGroup(b"g"))
    for _ in range(AIS_FANOUT_THRESHOLD + 1):
        assert weight(cluster, InsertQueue(b"g", b"q")) == 0
        ann.ask(TrackGroup(b"g", 2))
    assert weight(cluster, InsertQueue(b"g", b"q")) == 17 * AIS_COMPARISON_BYTES


def test_section_write_cost_grows_with_trackers(
    cluster: ReplicaPair,
) -> None:
    ann = cluster.connect()
    request = OpenCheckpoint(b"x", 7, CheckpointAttributes(1, 9, 0, 9, 9, 9))
    handle = ann.open(request)
    writes = [Overwrite(handle, b"s", b"x"), DeleteSection(handle, b"s")]
    run = encode_run([encode_message(writes[0])])
    for _ in range(AIS_FANOUT_THRESHOLD + 1):
        assert [weight(cluster, write) for write in writes] == [0, 0]
        assert not is_costly(cluster.states[0], run)
        ann.ask(TrackSections(ann.open(request), True))
    cluster.join()
    for state in cluster.states:
        assert is_costly(state, run)
    assert [weight(cluster, write) for write in writes] == [17 * AIS_COMPARISON_BYTES] * 2


def test_write_cost_includes_zero_padding(
    cluster: ReplicaPair,
) -> None:
    handle = cluster.connect().open(OpenCheckpoint(b"x", 7, CheckpointAttributes(1, 9, 0, 9, 9, 9)))
    near, far = (
        Write(handle, tuple(Part(b"%d" % number, offset, b"x") for number in range(9)))
        for offset in (9, AIS_SECTION_BYTES_MAX)
    )
    assert weight(cluster, near) == 0
    assert weight(cluster, far) > 4 * MIB // AIS_PADDING_BYTES_PER_COMPARISON * AIS_COMPARISON_BYTES
    messages = [encode_message(near)] * 9
    assert not is_costly(cluster.states[0], encode_run(messages))
    assert is_costly(cluster.states[0], encode_run([*messages, encode_message(far)]))


def test_policy_is_evaluated_once_for_equivalent_handles(
    cluster: ReplicaPair, monkeypatch: pytest.MonkeyPatch
) -> None:
    clients = [cluster.connect(pid=number) for number in range(1, 9)]
    for client in clients:
        client.open(OpenChannel(b"x", 7))
    decisions = []

    def counted(*arguments: Any) -> Decision:
        decisions.append(arguments)
        return decide(*arguments)

    monkeypatch.setattr(collection, "decide", counted)
    clients[0].ask(SetPolicy(Kind.CHANNEL, b"x", SAME_CREDENTIALS))
    assert len(decisions) < len(clients)


@pytest.mark.parametrize("is_collocated", [False, True])
def test_closing_a_checkpoint_does_not_visit_all_of_its_handles(
    cluster: ReplicaPair, is_collocated: bool
) -> None:
    """A disconnection closes up to a thousand of them in one operation."""
    ann, visited = cluster.connect(), list[int]()
    request = OpenCheckpoint(
        b"x", 7, CheckpointAttributes(10 if is_collocated else 1, 9, 0, 9, 9, 9)
    )
    handles = [ann.open(request) for _ in range(20)]
    (checkpoint,) = cluster.states[0].collections[Kind.CHECKPOINT].objects.values()
    ann.ask(SetActiveReplica(handles[0]))
    assert checkpoint.active == is_collocated

    class Watched(dict[int, Any]):
        def items(self) -> Any:
            return (visited.append(each[0]) or each for each in super().items())

    checkpoint.handles = Watched(checkpoint.handles)
    ann.exit()
    assert len(visited) <= 2 * len(handles)


@pytest.mark.long
def test_one_operation_expires_a_bounded_number_of_sections() -> None:
    """A user's quota allows about 450,000, which would keep every daemon busy for over a second."""
    cluster, sections = ReplicaPair(), 2 * AIS_BATCH_BYTES_MAX // AIS_COMPARISON_BYTES
    client, due = cluster.connect(), cluster.now + SECOND
    handle = client.open(OpenCheckpoint(b"c", 7, CheckpointAttributes(1, 1, 0, sections, 1, 3)))
    for number in range(sections):
        client.ask(CreateSection(handle, number.to_bytes(3), due))
    cluster.now = due
    cluster.order(OperationType.TICK)
    assert cluster.states[0].deadline() <= due, "the sections have all expired together"

    cluster.join()
    earlier = restored(cluster.states[0])
    earlier.level = BOUNDED_EXPIRY_LEVEL - 1
    for _ in range(3):
        client.ask(GetLimits())
    assert cluster.states[0].deadline() <= due, "a batch of requests would do all the work"
    cluster.order(OperationType.TICK)
    cluster.check()
    assert cluster.states[0].deadline() > due

    request = Operation(OperationType.REQUEST, client.ident, due, body=encode_message(GetLimits()))
    earlier.apply(encode_operation(request))
    assert earlier.deadline() > due, "at the earlier level, every operation passes all deadlines"
