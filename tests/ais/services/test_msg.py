"""Tests for the message service: error codes, scenarios and known OpenAIS defects."""

from collections import Counter
from typing import Any

import pytest

from tests.ais.services.cluster import Client, ReplicaPair
from unisono._base.errors import CsError
from unisono._base.ids import SECOND
from unisono.ais.limits import AIS_AREA_BYTES_MAX, AIS_MESSAGE_BYTES_MAX
from unisono.ais.wire.msg import (
    AreaStatus,
    CancelGets,
    CreateGroup,
    Get,
    GetQueueStatus,
    GroupChange,
    GroupMember,
    GroupMembers,
    GroupPolicy,
    InsertQueue,
    MessageArrived,
    OpenQueue,
    QueueAttributes,
    QueueCapacity,
    QueueFlag,
    Received,
    RemoveQueue,
    Replied,
    Reply,
    Send,
    SetQueueRetention,
    SetThresholds,
    TrackGroup,
)
from unisono.ais.wire.objects import (
    ALL_RIGHTS,
    END,
    EVERYBODY,
    EVERYBODY_SENDS,
    LIMITS,
    Cancel,
    Close,
    Closed,
    Done,
    Entry,
    Kind,
    Limit,
    Quota,
    Right,
    Settings,
    Unlink,
)

CREATE, CALLBACK, EMPTY = QueueFlag.CREATE, QueueFlag.RECEIVE_CALLBACK, QueueFlag.EMPTY
ATTRIBUTES = QueueAttributes((100,) * 4, retention=2 * SECOND)
PERSISTENT = QueueAttributes((100,) * 4, is_persistent=True)


def queue(
    client: Client,
    name: bytes = b"x",
    attributes: QueueAttributes = ATTRIBUTES,
    flags: int = CREATE,
    **more: Any,
) -> int:
    return client.open(OpenQueue(name, flags, attributes, **more))


def drain(client: Client, handle: int) -> list[bytes]:
    """Take all queued messages and return their data."""
    messages = []
    while isinstance(received := client.ask(Get(handle, timeout=0)), Received):
        messages.append(received.data)
    assert received == CsError.TIMEOUT
    return messages


def test_invalid_message_requests_return_error_codes(cluster: ReplicaPair) -> None:
    client = cluster.connect()
    handle = queue(client)
    persistent = queue(client, b"p", PERSISTENT)
    client.ask(CreateGroup(b"g"))
    client.ask(CreateGroup(b"all", GroupPolicy.BROADCAST))
    for request, code in (
        (OpenQueue(b"x", 8), CsError.BAD_FLAGS),
        (OpenQueue(b"x", CREATE), CsError.INVALID_PARAM),
        (OpenQueue(b"x", 0, ATTRIBUTES), CsError.INVALID_PARAM),
        (OpenQueue(b"y", CREATE, QueueAttributes((1,))), CsError.INVALID_PARAM),
        (OpenQueue(b"y", CREATE, QueueAttributes((-1,) * 4)), CsError.INVALID_PARAM),
        (OpenQueue(b"y", CREATE, QueueAttributes((AIS_AREA_BYTES_MAX + 1,) * 4)), CsError.TOO_BIG),
        (OpenQueue(b"y", CREATE, ATTRIBUTES, timeout=0), CsError.TIMEOUT),
        (OpenQueue(b"y"), CsError.NOT_EXIST),
        (OpenQueue(b"x", CREATE, PERSISTENT), CsError.EXIST),
        (OpenQueue(b"g", CREATE, ATTRIBUTES), CsError.EXIST),
        (GetQueueStatus(b"y"), CsError.NOT_EXIST),
        (SetQueueRetention(handle, -1), CsError.INVALID_PARAM),
        (SetQueueRetention(persistent, 1), CsError.BAD_OPERATION),
        (SetThresholds(handle, (1,), (1,)), CsError.INVALID_PARAM),
        (SetThresholds(handle, (50,) * 4, (60,) * 4), CsError.INVALID_PARAM),
        (Unlink(Kind.QUEUE, b"y"), CsError.NOT_EXIST),
        (Unlink(Kind.GROUP, b"y"), CsError.NOT_EXIST),
        (CreateGroup(b"g"), CsError.EXIST),
        (CreateGroup(b"x"), CsError.EXIST),
        (InsertQueue(b"y", b"x"), CsError.NOT_EXIST),
        (InsertQueue(b"g", b"y"), CsError.NOT_EXIST),
        (RemoveQueue(b"g", b"x"), CsError.NOT_EXIST),
        (TrackGroup(b"y", 1), CsError.NOT_EXIST),
        (TrackGroup(b"g", 0), CsError.BAD_FLAGS),
        (TrackGroup(b"g", 6), CsError.BAD_FLAGS),
        (Send(b"y"), CsError.NOT_EXIST),
        (Send(b"g"), CsError.QUEUE_NOT_AVAILABLE),
        (Send(b"x", timeout=0), CsError.TIMEOUT),
        (Send(b"x", bytes(101)), CsError.TOO_BIG),
        (Send(b"x", bytes(AIS_MESSAGE_BYTES_MAX + 1)), CsError.TOO_BIG),
        (Send(b"x", reply_bytes_max=-2), CsError.INVALID_PARAM),
        (Send(b"x", claim=bytes(257)), CsError.INVALID_PARAM),
        (Get(handle, -1), CsError.INVALID_PARAM),
        (Get(handle, timeout=0), CsError.TIMEOUT),
        (CancelGets(handle), CsError.NOT_EXIST),
        (Reply(5), CsError.NOT_EXIST),
    ):
        assert client.ask(request) == code, request
    client.ask(InsertQueue(b"g", b"x"))
    assert client.ask(InsertQueue(b"g", b"x")) == CsError.EXIST


@pytest.mark.parametrize("priority", [-1, 4, 255, END])
def test_d_msg_2_invalid_priority_is_rejected(cluster: ReplicaPair, priority: int) -> None:
    client = cluster.connect()
    queue(client)
    assert client.ask(Send(b"x", priority=priority)) == CsError.INVALID_PARAM


def test_msg_1_messages_survive_death_of_reader(
    cluster: ReplicaPair,
) -> None:
    one, two = cluster.connect(1), cluster.connect(2)
    queue(one)
    two.ask(Send(b"x", b"kept"))
    assert two.ask(OpenQueue(b"x")) == CsError.BUSY
    cluster.lose(1)
    handle = two.open(OpenQueue(b"x", CALLBACK))
    assert two.take_notifications() == [MessageArrived(handle)]
    assert drain(two, handle) == [b"kept"]


def test_msg_2_messages_are_ordered_by_priority_then_age(cluster: ReplicaPair) -> None:
    client = cluster.connect()
    handle = queue(client)
    for data, priority in ((b"1", 3), (b"2", 0), (b"3", 3), (b"4", 0), (b"5", 1)):
        client.ask(Send(b"x", data, priority))
    assert drain(client, handle) == [b"2", b"4", b"5", b"1", b"3"]


def test_d_msg_4_msg_3_closed_queue_is_kept_for_retention(cluster: ReplicaPair) -> None:
    one, two = cluster.connect(1), cluster.connect(2)
    one.ask(Close(queue(one)))
    closed = cluster.now
    two.ask(Send(b"x", b"kept"))
    cluster.wait(1)
    assert two.ask(GetQueueStatus(b"x")).closed == closed
    handle = two.open(OpenQueue(b"x"))
    cluster.wait(2)
    assert drain(two, handle) == [b"kept"]
    two.ask(Close(handle))
    cluster.wait(2)
    assert two.ask(OpenQueue(b"x")) == CsError.NOT_EXIST


def test_persistent_queue_stays_until_unlinked(cluster: ReplicaPair) -> None:
    client = cluster.connect()
    client.ask(Close(queue(client, attributes=PERSISTENT)))
    client.ask(Send(b"x", b"old"))
    cluster.wait(10**6)
    handle = client.open(OpenQueue(b"x", EMPTY))
    assert drain(client, handle) == []
    client.ask(Close(handle))
    client.ask(Unlink(Kind.QUEUE, b"x"))
    assert client.ask(OpenQueue(b"x")) == CsError.NOT_EXIST


def distribute(
    sender: Client, readers: dict[bytes, tuple[Client, int]], count: int
) -> Counter[bytes]:
    """Send `count` messages to the group and return how many each queue received."""
    for _ in range(count):
        assert sender.ask(Send(b"g", b"m")) == Done(1)
    return Counter({name: len(drain(*reader)) for name, reader in readers.items()})


def test_d_msg_3_msg_4_round_robin_skips_removed_queues(
    cluster: ReplicaPair,
) -> None:
    one, two = cluster.connect(1), cluster.connect(2)
    one.ask(CreateGroup(b"g"))
    readers = {name: (two, queue(two, name)) for name in (b"a", b"b", b"c", b"d")}
    for name in readers:
        one.ask(InsertQueue(b"g", name))
    assert distribute(one, readers, 8) == Counter(dict.fromkeys(readers, 2))
    one.ask(Send(b"g"))
    drain(*readers[b"a"]), drain(*readers[b"d"])
    one.ask(RemoveQueue(b"g", b"a"))
    two.ask(Unlink(Kind.QUEUE, b"b"))
    drain(*readers.pop(b"a")), drain(*readers.pop(b"b"))
    assert distribute(one, readers, 6) == Counter({b"c": 3, b"d": 3})
    two.ask(Close(readers.pop(b"c")[1]))
    assert distribute(one, readers, 2) == Counter({b"d": 2})
    two.exit()
    assert one.ask(Send(b"g")) == Done(1)
    cluster.wait(2)
    assert one.ask(Send(b"g")) == CsError.QUEUE_NOT_AVAILABLE


def test_msg_5_local_round_robin_prefers_local_readers(cluster: ReplicaPair) -> None:
    one, two = cluster.connect(1), cluster.connect(2)
    one.ask(CreateGroup(b"g", GroupPolicy.LOCAL_ROUND_ROBIN))
    local, remote = queue(one, b"a"), queue(two, b"b")
    one.ask(InsertQueue(b"g", b"a"))
    one.ask(InsertQueue(b"g", b"b"))
    assert distribute(one, {b"a": (one, local), b"b": (two, remote)}, 4) == Counter(
        {b"a": 4, b"b": 0}
    )
    one.ask(Close(local))
    assert distribute(one, {b"b": (two, remote)}, 2) == Counter({b"b": 2})


def test_best_queue_policy_selects_emptiest_local_queue(
    cluster: ReplicaPair,
) -> None:
    client = cluster.connect()
    client.ask(CreateGroup(b"g", GroupPolicy.LOCAL_BEST_QUEUE))
    readers = {name: (client, queue(client, name)) for name in (b"a", b"b")}
    for name in readers:
        client.ask(InsertQueue(b"g", name))
    client.ask(Send(b"a", bytes(50)))
    assert distribute(client, readers, 3) == Counter({b"a": 1, b"b": 3})


def test_msg_6_broadcast_skips_full_queues(cluster: ReplicaPair) -> None:
    one, two = cluster.connect(1), cluster.connect(2)
    one.ask(CreateGroup(b"g", GroupPolicy.BROADCAST))
    full, free = queue(one, b"a"), queue(two, b"b")
    one.ask(InsertQueue(b"g", b"a"))
    one.ask(InsertQueue(b"g", b"b"))
    one.ask(Send(b"a", bytes(100)))
    assert one.ask(Send(b"g", bytes(60))) == Done(1)
    assert one.ask(Send(b"g", bytes(60))) == CsError.QUEUE_FULL
    assert one.ask(Send(b"g", reply_bytes_max=1)) == CsError.INVALID_PARAM
    assert (drain(one, full), drain(two, free)) == ([bytes(100)], [bytes(60)])


def test_d_msg_6_d_msg_8_msg_7_call_gets_at_most_one_reply(
    cluster: ReplicaPair,
) -> None:
    one, two, other = cluster.connect(1, pid=7), cluster.connect(2), cluster.connect(2)
    handle = queue(two, flags=CREATE | CALLBACK)

    def call(**more: Any) -> tuple[int, Received]:
        sequence = one.send(Send(b"x", b"ask", reply_bytes_max=5, claim=b"me", **more))
        assert two.take_notifications() == [MessageArrived(handle)]
        return sequence, two.ask(Get(handle))

    sequence, received = call()
    assert (received.expects_reply, received.claim) == (True, b"me")
    assert received.sender == one.principal  # same user, so the PID is visible
    assert other.ask(Reply(received.ident, b"false")) == CsError.NOT_EXIST
    assert two.ask(Reply(received.ident, b"true", claim=b"you")) == Done()
    assert one.response(sequence) == Replied(two.principal, cluster.now, 0, 0, b"you", b"true")
    assert two.ask(Reply(received.ident, b"true")) == CsError.NOT_EXIST

    sequence, received = call(timeout=SECOND)
    cluster.wait(1)
    assert one.response(sequence) == CsError.TIMEOUT
    assert two.ask(Reply(received.ident, b"late")) == CsError.NOT_EXIST

    sequence, received = call()
    assert two.ask(Reply(received.ident, b"too big")) == CsError.NO_SPACE
    assert one.response(sequence) == CsError.NO_SPACE

    one.ask(Send(b"x"))
    assert two.ask(Reply(two.ask(Get(handle)).ident)) == CsError.NOT_EXIST


def test_call_fails_as_soon_as_reply_is_impossible(
    cluster: ReplicaPair,
) -> None:
    one, two = cluster.connect(1), cluster.connect(2)
    handle = queue(two, attributes=PERSISTENT)
    taken, left = one.send(Send(b"x", reply_bytes_max=5)), one.send(Send(b"x", reply_bytes_max=5))
    received = two.ask(Get(handle))
    two.ask(Close(handle))
    assert (one.response(taken), one.response(left)) == (CsError.TIMEOUT, None)
    handle = two.open(OpenQueue(b"x"))
    assert two.ask(Reply(received.ident)) == CsError.NOT_EXIST
    two.ask(Close(handle))
    two.open(OpenQueue(b"x", EMPTY))
    assert one.response(left) == CsError.TIMEOUT
    cancelled = one.send(Send(b"x", reply_bytes_max=5))
    assert one.ask(Cancel(cancelled)) == Done()
    assert one.response(cancelled) == CsError.INTERRUPT
    one.send(Send(b"x", reply_bytes_max=5))
    one.exit()
    assert cluster.states[0].deadline() == END


def test_unacknowledged_replies_count_against_quota() -> None:
    limits = list(LIMITS)
    limits[Quota.RESPONSES] = Limit(200, 9_000)
    cluster = ReplicaPair(Settings(limits=tuple(limits)))
    server, caller = cluster.connect(), cluster.connect(uid=1002)
    handle = queue(server, policy=EVERYBODY_SENDS)
    calls = [caller.send(Send(b"x", reply_bytes_max=100, expect=EVERYBODY)) for _ in range(5)]
    responses = [server.ask(Reply(server.ask(Get(handle)).ident, bytes(100))) for _ in calls]
    assert [type(caller.response(call)) for call in calls] == [Replied] + [CsError] * 4
    assert responses == [Done()] + [CsError.NO_SPACE] * 4
    cluster.check()


class UniterableDict(dict[Any, Any]):
    """A dict that fails the test if it is iterated."""

    def __iter__(self) -> Any:
        raise AssertionError

    items = values = __iter__


def test_disconnect_does_not_scan_all_pending_calls() -> None:
    cluster = ReplicaPair()
    server, caller, other = (cluster.connect() for _ in range(3))
    handle = queue(server)
    for client in (caller, other):
        client.send(Send(b"x", reply_bytes_max=1))
    received = server.ask(Get(handle))
    for state in cluster.states:
        (found,) = state.collections[Kind.QUEUE].objects.values()
        found.calls = UniterableDict(found.calls)
    other.exit()
    assert len(found.calls) == 1
    server.ask(Close(handle))
    assert not found.calls
    assert server.ask(Reply(received.ident)) == CsError.NOT_EXIST
    assert not cluster.states[0].faults


def test_msg_8_cancelled_get_is_interrupted(cluster: ReplicaPair) -> None:
    client = cluster.connect()
    handle = queue(client)
    waits = [client.send(Get(handle)) for _ in range(3)]
    assert client.ask(Cancel(waits[1])) == Done()
    assert client.ask(CancelGets(handle)) == Done(2)
    assert [client.response(wait) for wait in waits] == [CsError.INTERRUPT] * 3
    assert client.ask(CancelGets(handle)) == CsError.NOT_EXIST


def test_pending_get_receives_message_or_times_out(cluster: ReplicaPair) -> None:
    one, two = cluster.connect(1), cluster.connect(2)
    handle = queue(one, flags=CREATE | CALLBACK)
    waits = [one.send(Get(handle, timeout=SECOND)) for _ in range(3)]
    cluster.join()
    two.ask(Send(b"x", b"1"))
    assert one.response(waits[0]).data == b"1"
    assert one.take_notifications() == []
    cluster.wait(1)
    assert one.response(waits[1]) == CsError.TIMEOUT
    last = one.send(Get(handle))
    one.ask(Close(handle))
    assert one.response(last) == CsError.BAD_HANDLE


def test_d_msg_9_msg_9_oversized_message_stays_queued(
    cluster: ReplicaPair,
) -> None:
    client = cluster.connect()
    handle = queue(client)
    waiting = client.send(Get(handle, 2))
    client.ask(Send(b"x", b"abc"))
    assert client.response(waiting) == CsError.NO_SPACE
    assert client.ask(Get(handle, 2)) == CsError.NO_SPACE
    assert client.responses[client.sequence].part == 3
    assert client.ask(Get(handle, 3)).data == b"abc"


def test_d_msg_11_msg_10_messages_survive_membership_changes(
    cluster: ReplicaPair,
) -> None:
    one, two = cluster.connect(1), cluster.connect(2)
    handle = queue(two, attributes=QueueAttributes((1000,) * 4))
    for number in range(100):
        two.ask(Send(b"x", b"%d" % number))
    cluster.join()
    received = [two.ask(Get(handle)).data for _ in range(50)]
    cluster.lose(1)
    assert one.ask(GetQueueStatus(b"x")) == CsError.BAD_HANDLE
    cluster.join()
    assert received + drain(two, handle) == [b"%d" % number for number in range(100)]


def test_d_msg_7_msg_11_group_changes_reach_every_tracker(cluster: ReplicaPair) -> None:
    one, two = cluster.connect(1), cluster.connect(2)
    for name in (b"a", b"b"):
        queue(one, name)
    one.ask(CreateGroup(b"g"))
    one.ask(InsertQueue(b"g", b"a"))
    unchanged = GroupMember(b"a", GroupChange.NO_CHANGE)
    assert two.ask(TrackGroup(b"g", 1)) == GroupMembers(0, (unchanged,), 1)
    both, only = two.ask(TrackGroup(b"g", 3)), two.ask(TrackGroup(b"g", 4))
    assert (both.members, only.members) == ((unchanged,), ())
    one.ask(InsertQueue(b"g", b"b"))
    added = GroupMember(b"b", GroupChange.ADDED)
    assert two.take_notifications() == [
        GroupMembers(both.handle, (unchanged, added), 2),
        GroupMembers(only.handle, (added,), 2),
    ]
    two.ask(Close(both.handle))
    one.exit()
    cluster.wait(2)
    assert [notification.members[-1].change for notification in two.take_notifications()] == [
        GroupChange.REMOVED
    ] * 2
    two.ask(Unlink(Kind.GROUP, b"g"))
    assert two.take_notifications() == [Closed(only.handle, b"the queue group was deleted")]


def test_d_msg_1_msg_12_call_to_missing_queue_fails(
    cluster: ReplicaPair,
) -> None:
    client = cluster.connect()
    assert client.response(client.send(Send(b"x", reply_bytes_max=5))) == CsError.NOT_EXIST
    assert cluster.states[0].context.connections[client.ident].pending == {}


def test_d_msg_5_foreign_queue_is_inaccessible(cluster: ReplicaPair) -> None:
    one, two, bob = cluster.connect(), cluster.connect(), cluster.connect(uid=1002)
    handle = queue(one)
    for request in (
        Get(handle), CancelGets(handle), Close(handle), SetQueueRetention(handle, 1),
        SetThresholds(handle, (1,) * 4, (1,) * 4),
    ):  # fmt: skip
        assert two.ask(request) == CsError.BAD_HANDLE
    one.ask(CreateGroup(b"g"))
    for request in (
        Send(b"x"), GetQueueStatus(b"x"), Unlink(Kind.QUEUE, b"x"), Unlink(Kind.GROUP, b"g"),
        TrackGroup(b"g", 1), InsertQueue(b"g", b"x"), RemoveQueue(b"g", b"x"),
    ):  # fmt: skip
        assert bob.ask(request) == CsError.ACCESS, request
    bob.ask(CreateGroup(b"h"))
    assert bob.ask(InsertQueue(b"h", b"x")) == CsError.ACCESS
    one.ask(InsertQueue(b"g", b"x"))
    assert bob.ask(Send(b"g")) == CsError.ACCESS


def test_d_msg_10_unlink_frees_queue_name_immediately(cluster: ReplicaPair) -> None:
    one, two = cluster.connect(1), cluster.connect(2)
    old = queue(one)
    one.ask(Send(b"x", b"old"))
    two.ask(Unlink(Kind.QUEUE, b"x"))
    new = queue(two)
    one.ask(Send(b"x", b"new"))
    assert one.ask(SetQueueRetention(old, 1)) == CsError.BAD_OPERATION
    assert (drain(one, old), drain(two, new)) == ([b"old"], [b"new"])
    one.ask(Close(old))
    assert len(cluster.states[0].collections[Kind.QUEUE].objects) == 1


def test_send_is_refused_if_reader_is_unexpected(cluster: ReplicaPair) -> None:
    ann, bob, root = cluster.connect(), cluster.connect(uid=1002), cluster.connect(uid=0)
    everybody = Entry(ALL_RIGHTS, is_owner=True), Entry(Right.OPEN | 24, everybody=True)
    ann.ask(Close(queue(ann, policy=everybody, attributes=PERSISTENT)))
    expect = (Entry(0, uid=1001),)
    assert root.ask(Send(b"x", expect=expect)) == Done(1)
    bob.open(OpenQueue(b"x", expect=expect))
    assert root.ask(Send(b"x", expect=expect)) == CsError.ACCESS
    assert root.ask(Send(b"x", expect=EVERYBODY)) == Done(1)


def test_reader_is_notified_of_watermarks(cluster: ReplicaPair) -> None:
    client = cluster.connect()
    handle = queue(client)
    client.ask(SetThresholds(handle, (80,) * 4, (20,) * 4))
    for _ in range(2):
        client.ask(Send(b"x", bytes(45)))
    assert client.take_notifications() == [QueueCapacity(handle, 3, True)]
    assert client.ask(GetQueueStatus(b"x")).areas[3] == AreaStatus(100, 90, 2, 80, 20)
    drain(client, handle)
    assert client.take_notifications() == [QueueCapacity(handle, 3, False)]


def test_flooding_user_does_not_block_other_senders() -> None:
    limits = list(LIMITS)
    limits[Quota.MESSAGES] = Limit(3, 10)
    cluster = ReplicaPair(Settings(limits=tuple(limits)))
    ann, bob = cluster.connect(), cluster.connect(uid=1002)
    handle = queue(ann, policy=EVERYBODY_SENDS)
    queue(bob, b"own")
    for name in (b"x", b"x", b"own"):
        assert bob.ask(Send(name, expect=EVERYBODY)) == Done(1)
    assert bob.ask(Send(b"x", expect=EVERYBODY)) == CsError.NO_RESOURCES
    assert ann.ask(Send(b"x")) == Done(1)
    drain(ann, handle)
    assert bob.ask(Send(b"x", expect=EVERYBODY)) == Done(1)
    cluster.check()
