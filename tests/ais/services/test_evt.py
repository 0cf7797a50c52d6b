"""Tests for the event service: error codes, scenarios and known OpenAIS defects."""

from collections.abc import Iterable
from itertools import product
from typing import Any

import pytest

from tests.ais.services.cluster import Client, ReplicaPair
from unisono._base.errors import CsError
from unisono._base.ids import SECOND
from unisono.ais.limits import (
    AIS_EVENT_BYTES_MAX,
    AIS_EVENT_BYTES_WAITING_MAX,
    AIS_RETENTION_NS_MAX,
    AIS_SUBSCRIPTIONS_PER_HANDLE_MAX,
)
from unisono.ais.services.delivery_queue import Backlog, DeliveryQueue
from unisono.ais.services.evt import passes
from unisono.ais.wire.evt import (
    LOST,
    LOST_PATTERN,
    ClearRetention,
    Event,
    EventDelivered,
    Filter,
    FilterKind,
    OpenChannel,
    Publish,
    Subscribe,
    Unsubscribe,
)
from unisono.ais.wire.objects import (
    ALL_RIGHTS,
    EVERYBODY_RECEIVES,
    LIMITS,
    Close,
    Done,
    Entry,
    Kind,
    Limit,
    Notification,
    Principal,
    Quota,
    Settings,
    Unlink,
)

PUBLISHER, SUBSCRIBER, ALL = 1, 2, 7
ANYTHING = (Filter(FilterKind.PASS_ALL),)
ANYBODY = (Entry(0, everybody=True),)


def channel(client: Client, name: bytes = b"x", **more: Any) -> int:
    return client.open(OpenChannel(name, ALL, **more))


def subscriber(
    client: Client, filters: Iterable[Filter] = ANYTHING, ident: int = 1, name: bytes = b"x"
) -> int:
    handle = channel(client, name)
    assert client.ask(Subscribe(handle, ident, tuple(filters))) == Done()
    return handle


def received(client: Client) -> list[bytes]:
    return [
        notification.event.data
        for notification in client.take_notifications()
        if isinstance(notification, EventDelivered)
    ]


def test_invalid_event_requests_return_error_codes(cluster: ReplicaPair) -> None:
    client = cluster.connect()
    handle = channel(client)
    client.ask(Subscribe(handle, 1, ANYTHING))
    publisher = client.open(OpenChannel(b"x", PUBLISHER))
    reader = client.open(OpenChannel(b"x", SUBSCRIBER))
    for request, code in (
        (OpenChannel(b"x", 0), CsError.BAD_FLAGS),
        (OpenChannel(b"x", 9), CsError.BAD_FLAGS),
        (OpenChannel(b"y", SUBSCRIBER), CsError.NOT_EXIST),
        (OpenChannel(b"x", SUBSCRIBER, timeout=0), CsError.TIMEOUT),
        (Publish(handle, ()), CsError.INVALID_PARAM),
        (Publish(handle, (b"p",), priority=4), CsError.INVALID_PARAM),
        (Publish(handle, (b"p",), priority=-1), CsError.INVALID_PARAM),
        (Publish(handle, (b"p",), retention=-1), CsError.INVALID_PARAM),
        (Publish(handle, (b"p",), retention=AIS_RETENTION_NS_MAX + 1), CsError.TOO_BIG),
        (Publish(handle, (b"p",), bytes(AIS_EVENT_BYTES_MAX + 1)), CsError.TOO_BIG),
        (Publish(handle, (b"p",) * 11), CsError.INVALID_PARAM),
        (Publish(handle, (b"p",), claim=bytes(256)), CsError.INVALID_PARAM),
        (Publish(reader, (b"p",)), CsError.ACCESS),
        (Subscribe(publisher, 1, ANYTHING), CsError.ACCESS),
        (Subscribe(handle, 1, ANYTHING), CsError.EXIST),
        (Subscribe(handle, 2, ()), CsError.INVALID_PARAM),
        (Unsubscribe(handle, 2), CsError.NOT_EXIST),
        (ClearRetention(handle, 1000), CsError.INVALID_PARAM),
        (ClearRetention(handle, 1001), CsError.NOT_EXIST),
        (Unlink(Kind.CHANNEL, b"y"), CsError.NOT_EXIST),
    ):
        assert client.ask(request) == code, request


def should_pass(filters: tuple[Filter, ...], patterns: tuple[bytes, ...]) -> bool:
    """Match filters as the table in the specification describes."""
    padded = patterns + (b"",) * (len(filters) - len(patterns))
    return all(
        kind == FilterKind.PASS_ALL
        or (kind == FilterKind.EXACT and data == pattern)
        or (kind == FilterKind.PREFIX and data == pattern[: len(data)])
        or (kind == FilterKind.SUFFIX and data == pattern[max(0, len(pattern) - len(data)) :])
        for (kind, data), pattern in zip(filters, padded, strict=False)
    )


def test_d_evt_7_evt_1_filters_compare_all_bytes() -> None:
    words = b"", b"a", b"a\0x", b"a\0y", b"\xff", b"x"
    for kind, data, pattern in product(FilterKind, words, words):
        filters = (Filter(kind, data),)
        assert passes(filters, (pattern,)) is should_pass(filters, (pattern,))
    assert not passes((Filter(FilterKind.EXACT, b"a\0x"),), (b"a\0y",))


def test_d_evt_6_evt_2_missing_pattern_counts_as_empty() -> None:
    prefix = Filter(FilterKind.PREFIX, b"a")
    three = prefix, Filter(FilterKind.EXACT), Filter(FilterKind.SUFFIX, b"b")
    assert not passes(three, (b"ab",))
    assert passes(three[:2], (b"ab",))
    assert passes((prefix,), (b"a", b"b", b"c", b"d", b"e"))


def test_evt_3_event_is_delivered_once_per_handle(
    cluster: ReplicaPair,
) -> None:
    client = cluster.connect()
    first, second = subscriber(client), subscriber(client)
    client.ask(Subscribe(first, 2, ANYTHING))
    client.ask(Publish(first, (b"p",)))
    received_notifications = client.take_notifications()
    assert [
        (notification.handle, notification.subscription) for notification in received_notifications
    ] == [(first, 1), (second, 1)]


def delivered(priority: int, data: bytes, handle: int = 1, subscription: int = 1) -> EventDelivered:
    event = Event(2000, Principal(1, 0, 0), 0, (b"p",), priority, 0, b"", data)
    return EventDelivered(handle, subscription, event)


def drained(queue: DeliveryQueue) -> list[EventDelivered]:
    return list(iter(queue.take, None))


def test_evt_4_overflow_keeps_high_priority_and_reports_loss_once() -> None:
    queue = DeliveryQueue(10)
    for number in range(30):
        queue.put(delivered(3, b"%d" % number))
    for number in range(5):
        queue.put(delivered(0, b"%d!" % number))
    events = [notification.event for notification in drained(queue)]
    assert [event.data for event in events if event.ident != LOST] == [
        b"0!", b"1!", b"2!", b"3!", b"4!", b"0", b"1", b"2", b"3", b"4",
    ]  # fmt: skip
    assert [event.patterns for event in events if event.ident == LOST] == [(LOST_PATTERN,)]
    for number in range(11):
        queue.put(delivered(0, b"%d" % number))
    assert [notification.event.ident for notification in drained(queue)].count(LOST) == 1


def test_overflow_is_reported_to_each_subscription() -> None:
    queue = DeliveryQueue(10)
    for _ in range(9):
        for handle in (1, 2, 3):
            queue.put(delivered(3, b"", handle))
    queue.discard(1)  # including its lost-event marker
    received_notifications = [item.handle for item in drained(queue) if item.event.ident == LOST]
    assert sorted(received_notifications) == [2, 3]


def test_subscriptions_count_against_handle_quota() -> None:
    limits = list(LIMITS)
    limits[Quota.HANDLES] = Limit(3, 100)
    ann = ReplicaPair(Settings(limits=tuple(limits))).connect()
    for _ in range(2):  # closing the handle releases the quota
        handle = ann.open(OpenChannel(b"x", 7))
        responses = [ann.ask(Subscribe(handle, number, ANYTHING)) for number in range(3)]
        assert responses == [Done(), Done(), CsError.NO_RESOURCES]
        ann.ask(Close(handle))


def test_event_backlog_is_bounded_per_user() -> None:
    backlog = Backlog()
    queues = [DeliveryQueue(backlog=backlog) for _ in range(10)]
    most = AIS_EVENT_BYTES_WAITING_MAX // AIS_EVENT_BYTES_MAX
    for _ in range(most):
        for queue in queues:
            queue.put(delivered(3, bytes(AIS_EVENT_BYTES_MAX)))
    assert backlog.event_bytes <= AIS_EVENT_BYTES_WAITING_MAX + 100_000
    assert most * 0.8 < sum(map(len, queues)) - len(queues) < most
    queues[0].put(delivered(0, b"important"))
    assert next(event for event in drained(queues[0]) if event.event.ident != LOST).event.data == (
        b"important"
    )
    for queue in queues:
        queue.clear()
    assert backlog.event_bytes == 0


def test_d_evt_9_evt_8_closing_handle_drops_only_its_events() -> None:
    queue = DeliveryQueue(10)
    for handle, subscription in product((1, 2), (1, 2)):
        queue.put(delivered(3, b"", handle, subscription))
    queue.discard(1)
    assert len(queue) == 2
    queue.discard(2, 1)
    assert [(item.handle, item.subscription) for item in drained(queue)] == [(2, 2)]


def test_d_evt_10_evt_5_retained_event_is_delivered_once(cluster: ReplicaPair) -> None:
    one, two = cluster.connect(1), cluster.connect(2)
    handle = subscriber(one)
    one.ask(Publish(handle, (b"p",), b"kept", retention=10 * SECOND))
    assert received(one) == [b"kept"]
    cluster.wait(9)
    cluster.join()
    late = subscriber(two)
    two.ask(Subscribe(late, 2, ANYTHING))
    one.ask(Unsubscribe(handle, 1))
    one.ask(Subscribe(handle, 2, ANYTHING))
    assert (received(one), received(two)) == ([], [b"kept"])
    cluster.wait(1)
    subscriber(two)
    assert received(two) == []


def test_evt_6_cleared_event_is_not_delivered(cluster: ReplicaPair) -> None:
    one, two = cluster.connect(1), cluster.connect(2)
    handle = channel(one)
    event = one.ask(Publish(handle, (b"p",), retention=10 * SECOND)).event
    assert one.ask(ClearRetention(handle, event)) == Done()
    subscriber(two)
    assert received(two) == []


def test_d_evt_11_evt_7_evt_10_unlinked_channel_is_separate_from_new_one(
    cluster: ReplicaPair,
) -> None:
    one, two = cluster.connect(1), cluster.connect(2)
    old, other_old = subscriber(one), subscriber(two)
    one.ask(Publish(old, (b"p",), b"kept", retention=SECOND))
    two.ask(Unlink(Kind.CHANNEL, b"x"))
    cluster.join()
    assert one.ask(OpenChannel(b"x", SUBSCRIBER)) == CsError.NOT_EXIST
    received(one), received(two)
    new = subscriber(one)
    one.ask(Publish(old, (b"p",), b"old"))
    two.ask(Publish(other_old, (b"p",), b"old"))
    one.ask(Publish(new, (b"p",), b"new"))
    assert received(one) == [b"old", b"old", b"new"]
    assert received(two) == [b"old", b"old"]
    one.ask(Close(old))
    two.ask(Close(other_old))
    assert len(cluster.states[0].collections[Kind.CHANNEL].objects) == 1


def test_d_evt_1_evt_9_retained_event_memory_is_bounded(
    cluster: ReplicaPair,
) -> None:
    client = cluster.connect()
    handle = channel(client)
    client.ask(Publish(handle, (b"p",), retention=SECOND))
    size = len(list(cluster.states[0].snapshot())[-1])
    for _ in range(50):
        subscriber(client)
    assert len(received(client)) == 50
    for _ in range(200):
        client.ask(Subscribe(handle, 1, ANYTHING))
        client.ask(Unsubscribe(handle, 1))
    assert len(received(client)) == 1
    assert len(list(cluster.states[0].snapshot())[-1]) < size + 64 * 1_000


def test_d_evt_2_d_evt_3_d_evt_4_false_lengths_are_rejected(
    cluster: ReplicaPair,
) -> None:
    from unisono.ais.wire.messages import encode_message

    client = cluster.connect()
    handle = channel(client)
    data = encode_message(Subscribe(handle, 1, (Filter(FilterKind.EXACT, b"abc"),)))
    for position in range(18, len(data)):
        changed = data[:position] + b"\xff" + data[position + 1 :]
        assert client.ask(changed) in (CsError.INVALID_PARAM, CsError.EXIST, Done())
    assert client.ask(data[:-1]) == CsError.INVALID_PARAM
    assert client.ask(OpenChannel(b"x" * 257, ALL)) == CsError.INVALID_PARAM


def test_d_evt_5_d_evt_12_event_carries_sender_and_respects_policy(
    cluster: ReplicaPair,
) -> None:
    ann, bob = cluster.connect(1, pid=7), cluster.connect(2, uid=1002)
    handle = channel(ann, policy=EVERYBODY_RECEIVES)
    assert bob.ask(OpenChannel(b"x", PUBLISHER)) == CsError.ACCESS
    reader = bob.open(OpenChannel(b"x", SUBSCRIBER, expect=ANYBODY))
    bob.ask(Subscribe(reader, 1, ANYTHING))
    ann.ask(Publish(handle, (b"p",), b"not wanted", retention=SECOND))
    assert received(bob) == []
    bob.ask(Subscribe(reader, 2, ANYTHING, (Entry(0, uid=1001),)))
    (notification,) = bob.take_notifications()
    assert notification.event.sender == ann.principal._replace(pid=0)
    assert notification.event.published == cluster.now
    ann.ask(
        Publish(handle, (b"p",), b"secret", audience=(Entry(0, is_same=True),), retention=SECOND)
    )
    bob.ask(Subscribe(reader, 3, ANYTHING, ANYBODY))
    assert received(bob) == []


def test_d_evt_8_clearing_foreign_event_needs_manage(
    cluster: ReplicaPair,
) -> None:
    ann, bob = cluster.connect(), cluster.connect(uid=1002)
    policy = Entry(ALL_RIGHTS, is_owner=True), Entry(ALL_RIGHTS & ~128, everybody=True)
    handle, other = channel(ann, policy=policy), channel(bob, expect=ANYBODY)
    mine = ann.ask(Publish(handle, (b"p",), retention=SECOND)).event
    yours = bob.ask(Publish(other, (b"p",), retention=SECOND)).event
    assert bob.ask(ClearRetention(other, mine)) == CsError.ACCESS
    elsewhere = channel(bob, b"y")
    assert bob.ask(ClearRetention(elsewhere, yours)) == CsError.NOT_EXIST
    assert bob.ask(ClearRetention(other, yours)) == Done()
    assert ann.ask(ClearRetention(handle, mine)) == Done()


def test_retained_event_quota_is_enforced_and_released() -> None:
    limits = list(LIMITS)
    limits[Quota.RETAINED_EVENTS] = Limit(2, 3)
    cluster = ReplicaPair(Settings(limits=tuple(limits)))
    client = cluster.connect()
    handle = channel(client)
    for _ in range(2):
        client.ask(Publish(handle, (b"p",), retention=SECOND))
    assert client.ask(Publish(handle, (b"p",), retention=SECOND)) == CsError.NO_RESOURCES
    cluster.wait(1)
    client.ask(Publish(handle, (b"p",), retention=SECOND))
    client.ask(Unlink(Kind.CHANNEL, b"x"))
    client.ask(Publish(handle, (b"p",), retention=SECOND))
    client.exit()
    assert (None, Quota.RETAINED_EVENTS, 0) not in cluster.states[0].context.used
    cluster.check()


def test_state_transfer_reports_lost_events(cluster: ReplicaPair) -> None:
    one, two = cluster.connect(1), cluster.connect(2)
    subscriber(one)
    handle = subscriber(two)
    *_, notification = cluster.states[0].catch_up(2)
    assert isinstance(notification, Notification)
    assert notification == Notification(
        two.ident, EventDelivered(handle, 1, notification.value.event)
    )
    assert notification.value.event.ident == LOST


@pytest.mark.parametrize("count", [AIS_SUBSCRIPTIONS_PER_HANDLE_MAX])
def test_subscriptions_per_handle_are_limited(cluster: ReplicaPair, count: int) -> None:
    client = cluster.connect()
    handle = channel(client)
    for ident in range(count):
        assert client.ask(Subscribe(handle, ident, ANYTHING)) == Done()
    assert client.ask(Subscribe(handle, count, ANYTHING)) == CsError.NO_RESOURCES
