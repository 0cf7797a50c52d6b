"""Tests for the fairness and ordering of request scheduling in the daemon."""

from itertools import count

import pytest

from unisono._base.errors import CsError
from unisono.ais.limits import (
    AIS_BATCH_BYTES_MAX,
    AIS_MESSAGE_BYTES_MAX,
    AIS_OPERATION_OVERHEAD_BYTES,
    AIS_QUERY_OVERHEAD_BYTES,
)
from unisono.ais.services import requests as requests_module
from unisono.ais.services.requests import OperationQueue, Requests, pack, unpack, with_steady_time
from unisono.ais.services.state import State
from unisono.ais.wire.ckpt import CheckpointAttributes, OpenCheckpoint, SetExpiration
from unisono.ais.wire.messages import Operation, OperationType, encode_message, encode_operation
from unisono.ais.wire.msg import Get, OpenQueue, QueueAttributes, Send
from unisono.ais.wire.objects import (
    END,
    LIMITS,
    ConnectionId,
    GetLimits,
    Limit,
    Principal,
    Quota,
    Reply,
    Settings,
)
from unisono.ais.wire.records import encode

ANN, BOB = 1001, 1002
ME = ConnectionId(1, 1, 1)
OPEN = encode_message(OpenCheckpoint(b"x", 7, CheckpointAttributes(1, 9, 0, 1, 9, 0)))
ASK = encode_message(GetLimits())


def has_waiting_queries(requests: Requests) -> bool:
    """Return True if any client is waiting for a TICK."""
    return any(not requests._clients[connection].unsent for connection in requests._waiting)


def test_users_are_served_round_robin() -> None:
    queue = OperationQueue()
    for number in range(10):
        queue.add(ANN, Operation(OperationType.REQUEST, ME, 0, number, body=bytes(100)))
    queue.add(BOB, Operation(OperationType.REQUEST, ME, 0, 77, body=bytes(100)))
    assert queue.size(ANN) == 10 * (100 + AIS_OPERATION_OVERHEAD_BYTES)
    of_three = 3 * (100 + AIS_OPERATION_OVERHEAD_BYTES)
    assert [item.sequence for _, item in queue.take(of_three)] == [0, 77, 1]
    assert [item.sequence for _, item in queue.take(1)] == [2]
    assert (queue.size(ANN), queue.size(BOB)) == (7 * (100 + AIS_OPERATION_OVERHEAD_BYTES), 0)
    queue.add(BOB, Operation(OperationType.DISCONNECT, ME, 0))
    assert len(queue.drop_requests()) == 7
    assert [item.input for _, item in queue.take(1000)] == [OperationType.DISCONNECT]
    assert not queue


def test_unsent_connect_is_withdrawn_on_disconnect() -> None:
    queue = OperationQueue()
    other = ME._replace(number=2)
    queue.add(ANN, Operation(OperationType.CONNECT, ME, 0, body=bytes(100)))
    queue.add(ANN, Operation(OperationType.DISCONNECT, other, 0))
    assert not queue.withdraw(ANN, other)
    assert queue.withdraw(ANN, ME)
    assert queue.size(ANN) == AIS_OPERATION_OVERHEAD_BYTES
    queue.add(BOB, Operation(OperationType.CONNECT, ME, 0))
    queue.add(BOB, Operation(OperationType.REQUEST, ME, 0))
    assert not queue.withdraw(BOB, ME)  # its request must still be executed
    assert len(list(queue.take(1000))) == 3


def test_packed_batches_are_bounded_and_round_trip() -> None:
    operations = [b"a", b"", bytes(AIS_BATCH_BYTES_MAX), b"b", b"c"]
    messages = list(pack(operations))
    assert len(messages) == 3
    assert [item for message in messages for item in unpack(message)] == operations
    for end in range(len(messages[-1])):
        assert len(list(unpack(messages[-1][:end]))) <= 2


def test_query_sees_earlier_write() -> None:
    state = State(1)
    written: list[Operation] = []
    requests = Requests(state, written.append, lambda connection: True)
    requests.begin(ME, ANN)
    principal = encode(Principal(1, 1001, 100))
    state.apply(encode_operation(Operation(OperationType.CONNECT, ME, 1, body=principal)))
    for sequence, body in enumerate((OPEN, ASK, OPEN), 1):
        requests.add(ME, sequence, body)
    assert [item.sequence for item in written] == [1]
    assert not has_waiting_queries(requests)  # its operation must be sent first
    requests.written(written[0])
    assert requests.take_waiting() == {ANN: [ME]}
    state.apply(encode_operation(written[0]))
    state.drain()
    (reply,) = requests.dry_run([ME])
    assert isinstance(reply, Reply)
    assert (reply.sequence, reply.response.code) == (2, CsError.OK)
    assert [item.sequence for item in written] == [1, 3]
    requests.end(ME)
    assert requests.size(ANN) == 0


def test_clients_of_one_user_share_query_budget(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(requests_module, "AIS_BATCH_BYTES_MAX", 2 * AIS_QUERY_OVERHEAD_BYTES)
    state = State(1)
    requests = Requests(state, lambda _: None, lambda connection: True)
    for number, account in enumerate((ANN, ANN, BOB), 1):
        client = ConnectionId(1, 1, number)
        principal = encode(Principal(1, account, 100))
        state.apply(encode_operation(Operation(OperationType.CONNECT, client, 1, body=principal)))
        requests.begin(client, account)
        for sequence in range(1, 5):
            requests.add(client, sequence, ASK)
    replies = [each for one in requests.take_waiting().values() for each in requests.dry_run(one)]
    assert [(reply.connection.number, reply.sequence) for reply in replies] == [
        (1, 1), (1, 2), (3, 1), (3, 2),
    ]  # fmt: skip


def test_slow_queries_yield_to_other_users() -> None:
    state = State(1)
    requests = Requests(state, lambda _: None, lambda connection: True, count().__next__)
    principal = encode(Principal(1, 1001, 100))
    state.apply(encode_operation(Operation(OperationType.CONNECT, ME, 1, body=principal)))
    requests.begin(ME, ANN)
    for sequence in (1, 2):
        requests.add(ME, sequence, ASK)
    for sequence in (1, 2):
        (reply,) = requests.dry_run(requests.take_waiting()[ANN])
        assert isinstance(reply, Reply)
        assert reply.sequence == sequence


def test_dry_runs_of_queued_writes_are_limited_in_time() -> None:
    """The clock advances by a second whenever it is read, so one dry run fits in each TICK."""
    state = State(1)
    written: list[Operation] = []
    requests = Requests(state, written.append, lambda connection: True, count().__next__)
    principal = encode(Principal(1, 1001, 100))
    state.apply(encode_operation(Operation(OperationType.CONNECT, ME, 1, body=principal)))
    requests.begin(ME, ANN)
    for sequence in (1, 2, 3):
        requests.add(ME, sequence, OPEN)
    for sequence in (1, 2, 3):
        assert requests.dry_run(requests.take_waiting()[ANN]) == []
        assert [item.sequence for item in written] == [sequence]
        requests.written(written.pop())


def test_held_user_is_left_out_of_batch() -> None:
    queue, requests = OperationQueue(), Requests(State(1), lambda _: None, lambda connection: True)
    for account in (ANN, BOB):
        queue.add(account, Operation(OperationType.REQUEST, ME, 0))
        requests.begin(ME._replace(number=account), account)
        requests.add(ME._replace(number=account), 1, ASK)
    for held, served in (({ANN}, BOB), (set(), ANN)):
        assert [account for account, _ in queue.take(1000, held=held)] == [served]
        assert [*requests.take_waiting(held)] == [served]


def test_run_does_not_overtake_queued_requests() -> None:
    written: list[Operation] = []
    requests = Requests(State(1), written.append, lambda connection: True)
    requests.begin(ME, ANN)
    requests.confirm(ME, 3)
    assert requests.add_run(ME, 4, b"run")
    assert written == [Operation(OperationType.REQUESTS, ME, 0, 4, 3, b"run")]
    requests.add(ME, 5, ASK)
    assert not requests.add_run(ME, 6, b"run")
    assert requests.take_waiting() == {}  # the run has not been sent yet
    requests.written(written[0])
    assert requests.take_waiting() == {ANN: [ME]}


def test_requests_wait_until_connect_is_applied() -> None:
    written: list[Operation] = []
    requests = Requests(State(1), written.append, lambda connection: True)
    requests.begin(ME, ANN)
    requests.add(ME, 1, OPEN)
    assert requests.dry_run(requests.take_waiting()[ANN]) == []
    assert has_waiting_queries(requests)
    (refused,) = requests.refuse(CsError.TRY_AGAIN, b"")
    assert refused.sequence == 1


def test_wall_clock_times_are_converted_to_steady_time() -> None:
    def shift(time: int) -> int:
        return time + 5

    def convert(expires: int) -> bytes:
        return with_steady_time(encode_message(SetExpiration(1, b"s", expires)), shift)

    assert convert(10) == encode_message(SetExpiration(1, b"s", 15))
    for time in (END, 0, -1):
        assert convert(time) == encode_message(SetExpiration(1, b"s", time))
    broken = encode_message(SetExpiration(1, b"s", 10))[:-1]
    assert with_steady_time(broken, shift) == broken
    assert with_steady_time(ASK, shift) == ASK


def test_acknowledgement_releases_scarce_quota_promptly() -> None:
    limits = list(LIMITS)
    limits[Quota.RESPONSES] = Limit(AIS_MESSAGE_BYTES_MAX, 10 * AIS_MESSAGE_BYTES_MAX)
    state = State(1)
    settings = encode(Settings(limits=tuple(limits)))
    state.apply(
        encode_operation(Operation(OperationType.SETTINGS, ME._replace(number=0), 1, body=settings))
    )
    principal = encode(Principal(1, 1001, 100))
    state.apply(encode_operation(Operation(OperationType.CONNECT, ME, 1, body=principal)))
    written: list[Operation] = []
    requests = Requests(state, written.append, lambda connection: True)
    requests.begin(ME, ANN)
    queue = OpenQueue(b"x", 1, QueueAttributes((1000,) * 4))
    for sequence, request in enumerate((queue, Send(b"x", bytes(100)), Get(1_002)), 1):
        requests.add(ME, sequence, encode_message(request))
        state.apply(encode_operation(written.pop()))
    assert len(state.connections[ME].responses) == 3
    for _ in range(2):
        requests.confirm(ME, 3)
    (release,) = written  # sent without waiting for the client's next request
    state.apply(encode_operation(release))
    assert not state.connections[ME].responses
    assert not state.rejected
