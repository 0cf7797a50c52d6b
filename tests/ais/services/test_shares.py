"""Tests that no user can starve another of a queue, a checkpoint or a quota."""

from collections.abc import Callable
from typing import Any

import pytest

from tests.ais.services.cluster import Client, ReplicaPair
from unisono._base.errors import CsError
from unisono._base.ids import SECOND
from unisono.ais.limits import AIS_SUBSCRIPTIONS_PER_HANDLE_MAX, AIS_TURN_LENGTH
from unisono.ais.services import delivery_queue, state
from unisono.ais.services.delivery_queue import Backlog, DeliveryQueue
from unisono.ais.wire.ckpt import (
    CheckpointAttributes,
    CreateSection,
    DeleteSection,
    OpenCheckpoint,
    Overwrite,
    Part,
    Write,
)
from unisono.ais.wire.evt import (
    Event,
    EventDelivered,
    Filter,
    FilterKind,
    OpenChannel,
    Publish,
    Subscribe,
    Unsubscribe,
)
from unisono.ais.wire.lck import OpenResource
from unisono.ais.wire.msg import Get, OpenQueue, QueueAttributes, Send
from unisono.ais.wire.objects import (
    ALL_RIGHTS,
    END,
    EVERYBODY,
    LIMITS,
    Close,
    Done,
    Entry,
    GetLimits,
    Kind,
    Limit,
    Limits,
    Principal,
    Quota,
    Response,
    Settings,
    Unlink,
)

PUBLIC = (Entry(ALL_RIGHTS, everybody=True),)
TABLE = CheckpointAttributes(1, 1_600, END, 16, 1_600, 8)


def limited(quota: Quota, per_user: int, total: int) -> ReplicaPair:
    limits = list(LIMITS)
    limits[quota] = Limit(per_user, total)
    return ReplicaPair(Settings(limits=tuple(limits)))


def repeat(client: Client, request: Callable[[int], Any]) -> int:
    """Make requests until one is refused, and return how many succeeded."""
    return next(n for n in range(100) if isinstance(client.ask(request(n)), CsError))


def public_queue(owner: Client, name: bytes = b"x") -> int:
    return owner.open(OpenQueue(name, 1, QueueAttributes((1_600,) * 4), PUBLIC))


def message(size: int, to: bytes = b"x") -> Send:
    return Send(to, bytes(size), expect=EVERYBODY)


def fill(client: Client) -> int:
    """Send as many bytes as the queue accepts, and return their number."""
    return sum(size * repeat(client, lambda _, size=size: message(size)) for size in (100, 10, 1))


def table(client: Client, name: bytes = b"x") -> int:
    return client.open(OpenCheckpoint(name, 7, TABLE, PUBLIC, EVERYBODY))


def test_owner_can_fill_its_queue(cluster: ReplicaPair) -> None:
    owner = cluster.connect()
    public_queue(owner)
    assert fill(owner) == 1_600


def test_lone_guest_gets_three_quarters_of_a_queue(cluster: ReplicaPair) -> None:
    owner, guest = cluster.connect(), cluster.connect(uid=1002)
    handle = public_queue(owner)
    assert guest.ask(message(1_201)) == CsError.TOO_BIG
    assert fill(guest) == 1_200
    cluster.join()
    assert guest.ask(message(1)) == CsError.QUEUE_FULL
    owner.ask(Get(handle))
    assert fill(guest) == 100


def test_flooding_guests_leave_room_for_each_other_and_the_owner(cluster: ReplicaPair) -> None:
    owner = cluster.connect()
    public_queue(owner)
    taken = [fill(cluster.connect(uid=uid)) for uid in range(2_000, 2_012)]
    assert taken[:3] == [1_200, 150, 75]
    assert fill(owner) >= 100


def test_unread_queues_of_other_users_cannot_exhaust_a_senders_quota() -> None:
    cluster = limited(Quota.MESSAGES, 16, 1_000)
    sender = cluster.connect()
    for uid in range(2_000, 2_008):
        public_queue(cluster.connect(uid=uid), b"%d" % uid)
        repeat(sender, lambda _, uid=uid: message(0, b"%d" % uid))
    public_queue(sender)
    assert sender.ask(message(1)) == Done(1)
    cluster.check()


def test_guest_gets_a_share_of_the_sections(cluster: ReplicaPair) -> None:
    owner, guest, other = (cluster.connect(uid=uid) for uid in (1001, 1002, 1003))
    own, handle = table(owner), table(guest)
    assert repeat(guest, lambda n: CreateSection(handle, b"%d" % n)) == 12
    cluster.join()
    assert guest.ask(CreateSection(handle, b"more")) == CsError.NO_SPACE
    guest.ask(DeleteSection(handle, b"0"))
    assert repeat(guest, lambda _: CreateSection(handle, b"")) == 1
    assert repeat(other, lambda _: CreateSection(table(other), b"")) == 1
    assert repeat(owner, lambda _: CreateSection(own, b"")) == 3


def test_guest_gets_a_share_of_the_bytes_however_it_writes(cluster: ReplicaPair) -> None:
    owner, guest = cluster.connect(), cluster.connect(uid=1002)
    own, handle = table(owner), table(guest)
    owner.ask(CreateSection(own, b"s"))
    assert guest.ask(CreateSection(handle, b"t", END, bytes(1_201))) == CsError.NO_SPACE
    assert guest.ask(Overwrite(handle, b"s", bytes(1_201))) == CsError.NO_RESOURCES
    assert repeat(guest, lambda n: Write(handle, (Part(b"s", n * 100, bytes(100)),))) == 12
    assert guest.ask(Overwrite(handle, b"s", bytes(1_200))) == Done()
    assert owner.ask(Overwrite(own, b"s", bytes(1_600))) == Done()


def test_users_together_cannot_exhaust_a_cluster_wide_limit() -> None:
    cluster = limited(Quota.OBJECTS, 40, 64)
    taken = [
        repeat(cluster.connect(uid=uid), lambda n, uid=uid: OpenChannel(b"%d.%d" % (uid, n), 7))
        for uid in (*range(2_000, 2_008), 0)
    ]
    assert taken == [40, 16, 1, 1, 0, 0, 0, 0, 6]


@pytest.mark.parametrize(("quota", "limit"), [(Quota.OBJECTS, 1), (Quota.BYTES, 5_000)])
def test_unlinked_object_held_by_others_yields_to_its_owner(quota: Quota, limit: int) -> None:
    cluster = limited(quota, limit, 100 * limit)
    owner, guest = cluster.connect(), cluster.connect(uid=1002)
    own, handle = table(owner), table(guest)
    owner.ask(Unlink(Kind.CHECKPOINT, b"x"))
    assert owner.ask(OpenCheckpoint(b"y", 7, TABLE)) == CsError.NO_RESOURCES
    owner.ask(Close(own))
    assert repeat(guest, lambda _: CreateSection(handle, b"s")) == 1
    table(owner, b"y")
    assert [closed.handle for closed in guest.take_notifications()] == [handle]
    cluster.check()


def test_lock_resource_held_by_others_is_not_charged_to_its_owner() -> None:
    cluster = limited(Quota.OBJECTS, 1, 100)
    owner, guest = cluster.connect(), cluster.connect(uid=1002)
    own = owner.open(OpenResource(b"x", True, PUBLIC))
    guest.open(OpenResource(b"x", expect=EVERYBODY))
    assert owner.ask(OpenResource(b"y", True)) == CsError.NO_RESOURCES
    owner.ask(Close(own))
    owner.open(OpenResource(b"y", True))
    cluster.check()


def test_flood_does_not_displace_another_publishers_events() -> None:
    queue = DeliveryQueue(10)
    for number in range(100):
        uid, priority = (1001, 3) if number in (0, 50) else (1002, 0)
        event = Event(2_000 + number, Principal(1, uid, uid), 0, (b"p",), priority, 0, b"", b"")
        queue.put(EventDelivered(1, 1, event))
    events = [delivery.event for delivery in iter(queue.take, None)]
    assert [event.ident for event in events if event.sender.uid == 1001] == [2_000, 2_050]
    assert (len(events), sum(event.is_lost for event in events)) == (11, 1)


def test_lost_connections_of_one_user_do_not_displace_those_of_another(
    cluster: ReplicaPair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(state, "AIS_LOST_CONNECTIONS_MAX", 3)
    cluster.connect(1)
    victim = cluster.connect(2)
    flood = [cluster.connect(2, uid=1002).ident for _ in range(5)]
    cluster.lose(2)
    assert list(cluster.states[0].context.lost_connections) == [victim.ident, *flood[-2:]]


@pytest.mark.parametrize("priority", [0, 3])
def test_flooding_users_cannot_keep_a_message_from_the_reader(
    cluster: ReplicaPair, priority: int
) -> None:
    owner, victim, *flooders = (cluster.connect(uid=uid) for uid in range(1001, 1005))
    handle = public_queue(owner)
    for flooder in flooders * 3 * AIS_TURN_LENGTH:
        flooder.ask(message(0)._replace(priority=priority))
    victim.ask(message(1)._replace(priority=3))
    senders = []
    for _ in range(6 * AIS_TURN_LENGTH + 1):
        senders.append(owner.ask(Get(handle)).sender.uid)
        if len(senders) == AIS_TURN_LENGTH:
            cluster.join()
    assert senders.index(1002) == 2 * AIS_TURN_LENGTH
    assert owner.ask(Get(handle, timeout=0)) == CsError.TIMEOUT


def test_turns_preserve_the_order_of_one_users_messages(cluster: ReplicaPair) -> None:
    owner = cluster.connect()
    handle = public_queue(owner)
    sent = [(number % 4, b"%02d" % number) for number in range(3 * AIS_TURN_LENGTH)]
    for priority, data in sent:
        owner.ask(Send(b"x", data, priority))
    assert [owner.ask(Get(handle)).data for _ in sent] == [data for _, data in sorted(sent)]


def delivery(uid: int, priority: int) -> EventDelivered:
    event = Event(2_000, Principal(1, uid, uid), 0, (b"p",), priority, 0, b"", b"")
    return EventDelivered(1, 1, event)


def test_endless_flood_does_not_hold_back_another_publishers_event() -> None:
    queue, senders = DeliveryQueue(10), set()
    queue.put(delivery(1001, 3))
    for _ in range(4 * AIS_TURN_LENGTH):
        queue.put(delivery(1002, 0))
        queue.put(delivery(1002, 0))
        taken = queue.take()
        assert taken
        senders.add(taken.event.sender.uid)
    assert 1001 in senders


def test_flooded_client_leaves_room_for_the_events_of_its_users_other_clients(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(delivery_queue, "AIS_EVENT_BYTES_WAITING_MAX", 20_000)
    backlog = Backlog()
    stalled, healthy = DeliveryQueue(backlog=backlog), DeliveryQueue(backlog=backlog)
    for _ in range(100):
        stalled.put(delivery(1002, 0))
    healthy.put(delivery(1001, 3))
    assert healthy.take() == delivery(1001, 3)


def test_retained_event_of_another_user_cannot_block_subscriptions(cluster: ReplicaPair) -> None:
    owner, guest = cluster.connect(), cluster.connect(uid=1002)
    own, handle = (each.open(OpenChannel(b"x", 7, PUBLIC, EVERYBODY)) for each in (owner, guest))
    guest.ask(Publish(handle, (b"p",), retention=1_000 * SECOND))
    for number in range(2 * AIS_SUBSCRIPTIONS_PER_HANDLE_MAX):
        assert owner.ask(Subscribe(own, number, (Filter(FilterKind.PASS_ALL),))) == Done()
        owner.ask(Unsubscribe(own, number))


def test_unacknowledged_responses_of_other_users_do_not_block_requests() -> None:
    cluster = limited(Quota.RESPONSES, 1_000, 1_000)
    hoarder, victim = cluster.connect(uid=1002), cluster.connect()
    for replica in cluster.states:  # a response is stored even if it overshoots the quota
        connection = replica.connections[hoarder.ident]
        replica.context.charge_response(connection, Response(CsError.OK, body=bytes(1_001)))
    assert isinstance(victim.ask(GetLimits()), Limits)
