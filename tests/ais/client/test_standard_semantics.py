"""Tests for cancellation, asynchronous errors, lifetimes and ownership in `unisono.ais.sa`."""

import select
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.ais.client.threaded import ThreadedCluster, in_thread
from unisono._base.errors import CsError as Error
from unisono.ais import sa
from unisono.ais.limits import AIS_REQUESTS_PER_CONNECTION_MAX
from unisono.ais.sa.service import find_service
from unisono.ais.wire.ckpt import CheckpointAttributes, OpenCheckpoint
from unisono.ais.wire.evt import OpenChannel
from unisono.ais.wire.lck import LockStatus, OpenResource
from unisono.ais.wire.msg import CreateGroup, GroupPolicy, InsertQueue, OpenQueue, QueueAttributes
from unisono.ais.wire.objects import ALL_RIGHTS, END, Close, Entry, GetLimits

CALLBACKS = {
    "Ckpt": ("CheckpointOpen", "CheckpointSynchronize"),
    "Evt": ("ChannelOpen", "EventDeliver"),
    "Msg": ("QueueOpen", "QueueGroupTrack", "MessageDelivered", "MessageReceived"),
    "Lck": ("ResourceOpen", "LockGrant", "ResourceUnlock"),
}
TABLE = (sa.SA_CKPT_WR_ACTIVE_REPLICA, 300, 0, 3, 100, 10)
QUEUE = (0, (100,) * 4, 0)
EXCLUSIVE, NO_QUEUE = sa.SA_LCK_EX_LOCK_MODE, sa.SA_LCK_LOCK_NO_QUEUE


class Client:
    """A service handle that records all of its callbacks."""

    def __init__(self, service: str, instance: Path) -> None:
        self.service = service
        self._calls: list[tuple[Any, ...]] = []
        callbacks = {
            f"sa{service}{name}Callback": partial(self._record, name) for name in CALLBACKS[service]
        }
        self.handle = ok(getattr(sa, f"sa{service}Initialize")(callbacks, instance=instance))

    def _record(self, *call: Any) -> None:
        self._calls.append(call)

    def sync(self) -> None:
        """Wait until the daemon has answered or queued all earlier requests."""
        find_service(self.handle, self.service).ask(GetLimits())

    def dispatch(self, count: int = 0) -> list[tuple[Any, ...]]:
        """Dispatch at least `count` callbacks, and all that are pending, and return them."""
        descriptor = ok(getattr(sa, f"sa{self.service}SelectionObjectGet")(self.handle))
        while True:
            getattr(sa, f"sa{self.service}Dispatch")(self.handle, sa.SA_DISPATCH_ALL)
            if len(self._calls) >= count:
                calls, self._calls = self._calls, []
                return calls
            assert select.select([descriptor], [], [], 60)[0]


class ServiceSite:
    """A cluster on which Alice and Mallory start services."""

    def __init__(self, directory: Path, cluster: ThreadedCluster) -> None:
        self.cluster = cluster
        self.clients: list[Client] = []
        self._directory = directory

    def start(self, service: str, user: str = "alice") -> Client:
        self.clients.append(Client(service, self._directory / user))
        return self.clients[-1]

    def resource(self) -> tuple[Client, int]:
        client = self.start("Lck")
        return client, ok(sa.saLckResourceOpen(client.handle, "r", 1, END))


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[ServiceSite]:
    with in_thread({tmp_path / "alice": (1, 1001), tmp_path / "mallory": (1, 1002)}) as cluster:
        lab = ServiceSite(tmp_path, cluster)
        yield lab
        for client in lab.clients:
            getattr(sa, f"sa{client.service}Finalize")(client.handle)


def ok(result: tuple[Any, ...]) -> Any:
    assert result[0] == Error.OK
    return result[1]


# -- Locks -----------------------------------------------------------------------------------------


def test_unlock_cancels_waiting_request(lab: ServiceSite) -> None:
    (_, first), (waiter, second) = lab.resource(), lab.resource()
    held = ok(sa.saLckResourceLock(first, EXCLUSIVE))
    one, two = (ok(sa.saLckResourceLockAsync(second, number, 0, EXCLUSIVE)) for number in (1, 2))
    assert sa.saLckResourceUnlock(one, END) == Error.OK
    assert sa.saLckResourceUnlockAsync(two, 3) == Error.OK
    assert sa.saLckResourceUnlock(held, END) == Error.OK
    assert sa.saLckResourceLock(first, EXCLUSIVE, NO_QUEUE)[2] == LockStatus.GRANTED
    assert waiter.dispatch(3) == [
        ("LockGrant", 1, None, Error.NOT_EXIST),
        ("LockGrant", 2, None, Error.NOT_EXIST),
        ("ResourceUnlock", 3, Error.OK),
    ]
    for lock in (one, two, held):
        assert sa.saLckResourceUnlock(lock, END) == Error.NOT_EXIST
    assert {sa.saLckFinalize(each.handle) for each in lab.clients} == {Error.OK}
    assert sa.saLckResourceUnlock(two, END) == Error.BAD_HANDLE


def test_unlock_releases_grant_that_overtook_it(lab: ServiceSite) -> None:
    (_, first), (waiter, second) = lab.resource(), lab.resource()
    held = ok(sa.saLckResourceLock(first, EXCLUSIVE))
    waiting = ok(sa.saLckResourceLockAsync(second, 1, 0, EXCLUSIVE))
    waiter.sync()
    assert sa.saLckResourceUnlock(held, END) == Error.OK
    assert sa.saLckResourceUnlock(waiting, END) == Error.OK
    held = ok(sa.saLckResourceLock(first, EXCLUSIVE, NO_QUEUE))
    assert waiter.dispatch(1) == [("LockGrant", 1, None, Error.NOT_EXIST)]
    assert sa.saLckResourceUnlockAsync(held, 2) == Error.OK
    assert sa.saLckResourceUnlock(held, END) == Error.NOT_EXIST
    assert sa.saLckResourceLock(second, EXCLUSIVE)[2] == LockStatus.GRANTED


@pytest.mark.long
def test_lost_lock_is_not_reported_as_granted(lab: ServiceSite) -> None:
    (client, resource), (closer, closed) = lab.resource(), lab.resource()
    released = ok(sa.saLckResourceLock(closed, EXCLUSIVE))
    assert sa.saLckResourceClose(closed) == Error.OK
    assert sa.saLckResourceUnlock(released, END) == Error.NOT_EXIST
    ok(sa.saLckResourceLockAsync(resource, 1, 0, EXCLUSIVE))
    client.sync()
    lab.cluster.restart(1)
    assert client.dispatch(1) == [("LockGrant", 1, None, Error.TIMEOUT)]
    for each in (client, closer):  # neither has a lost lock left that would block it
        assert sa.saLckResourceOpen(each.handle, "s", 1, END)[0] == Error.OK


# -- Asynchronous calls ----------------------------------------------------------------------------


def test_asynchronous_calls_reject_invalid_arguments_immediately(lab: ServiceSite) -> None:
    ckpt, evt, msg = (lab.start(service).handle for service in ("Ckpt", "Evt", "Msg"))
    lck, resource = lab.resource()
    read_only = ok(sa.saCkptCheckpointOpen(ckpt, "c", TABLE, 5, END))
    invalid = [
        sa.saCkptCheckpointOpenAsync(ckpt, 1, "c", None, 4),
        sa.saCkptCheckpointOpenAsync(ckpt, 1, "c", (3, *TABLE[1:]), 4),
        sa.saEvtChannelOpenAsync(evt, 1, "", 7),
        sa.saMsgQueueOpenAsync(msg, 1, "q", QUEUE, 0),
        sa.saMsgMessageSendAsync(msg, 1, "q", sa.message(b"", priority=4)),
        sa.saLckResourceOpenAsync(lck.handle, 1, "", 1),
    ]
    assert set(invalid) == {Error.INVALID_PARAM}
    bad_flags = [
        sa.saCkptCheckpointOpenAsync(ckpt, 1, "c", None, 8),
        sa.saEvtChannelOpenAsync(evt, 1, "e", 8),
        sa.saMsgQueueOpenAsync(msg, 1, "q", None, 8),
        sa.saMsgMessageSendAsync(msg, 1, "q", sa.message(b""), 2),
        sa.saLckResourceLockAsync(resource, 1, 0, EXCLUSIVE, 4)[0],
    ]
    assert set(bad_flags) == {Error.BAD_FLAGS}
    assert sa.saCkptCheckpointSynchronizeAsync(read_only, 1) == Error.ACCESS
    assert sa.saMsgMessageSendAsync(msg, 1, "q", sa.message(b"")) == Error.NOT_EXIST
    for client in lab.clients:
        client.sync()
        assert client.dispatch() == []


@pytest.mark.long
def test_asynchronous_send_reports_every_outcome(lab: ServiceSite) -> None:
    client = lab.start("Msg")
    queue = ok(sa.saMsgQueueOpen(client.handle, "q", QUEUE, 1, END))
    send = partial(sa.saMsgMessageSendAsync, client.handle)
    assert send(1, "q", sa.message(bytes(100)), 0) == Error.OK
    assert send(2, "q", sa.message(b"x"), 0) == Error.QUEUE_FULL  # no callback could report it
    assert [send(number, "q", sa.message(bytes(101))) for number in (3, 4)] == [Error.OK] * 2
    assert client.dispatch(2) == [("MessageDelivered", n, Error.QUEUE_FULL) for n in (3, 4)]
    burst = range(AIS_REQUESTS_PER_CONNECTION_MAX + 10)
    assert {send(number, "q", sa.message(b"")) for number in burst} == {Error.OK}
    assert client.dispatch(len(burst)) == [("MessageDelivered", n, Error.OK) for n in burst]
    assert len(ok(sa.saMsgMessageGet(queue, END, 0)).data) == 100


def test_reply_to_sender_that_gave_up_fails_with_not_exist(lab: ServiceSite) -> None:
    server, caller = lab.start("Msg"), lab.start("Msg")
    queue = ok(sa.saMsgQueueOpen(server.handle, "q", QUEUE, 3, END))
    results: list[Any] = []
    call = partial(sa.saMsgMessageSendReceive, caller.handle, "q", sa.message(b""), END, 10)
    thread = threading.Thread(target=lambda: results.append(call()))
    thread.start()
    assert server.dispatch(1) == [("MessageReceived", queue)]
    assert sa.saMsgFinalize(caller.handle) == Error.OK
    thread.join()
    assert results == [(Error.TIMEOUT, None, None)]
    assert (
        sa.saMsgMessageSendReceive(server.handle, "q", sa.message(b""), 1, 10)[0] == Error.TIMEOUT
    )
    _, sender = (sa.saMsgMessageGet(queue, END, 0)[3] for _ in range(2))
    assert sa.saMsgMessageReplyAsync(server.handle, 1, sa.message(b""), sender) == Error.NOT_EXIST


def test_each_message_gets_a_callback(lab: ServiceSite) -> None:
    client = lab.start("Msg")
    queue = ok(sa.saMsgQueueOpen(client.handle, "q", QUEUE, 3, END))
    for _ in range(3):
        assert sa.saMsgMessageSend(client.handle, "q", sa.message(b""), END) == Error.OK
    client.sync()
    assert client.dispatch() == [("MessageReceived", queue)] * 3


# -- Lifetimes -------------------------------------------------------------------------------------


def test_close_ends_iterations_events_and_callbacks(lab: ServiceSite) -> None:
    ckpt, evt = lab.start("Ckpt"), lab.start("Evt")
    closed, kept = (ok(sa.saCkptCheckpointOpen(ckpt.handle, "c", TABLE, 7, END)) for _ in "12")
    iteration = ok(sa.saCkptSectionIterationInitialize(closed, sa.SA_CKPT_SECTIONS_ANY))
    assert sa.saCkptCheckpointClose(iteration) == sa.saMsgQueueClose(closed) == Error.BAD_HANDLE
    assert sa.saEvtFinalize(ckpt.handle) == Error.BAD_HANDLE
    for number, checkpoint in enumerate((closed, kept)):
        assert sa.saCkptCheckpointSynchronizeAsync(checkpoint, number) == Error.OK
    assert sa.saCkptCheckpointClose(closed) == Error.OK
    assert sa.saCkptSectionIterationFinalize(iteration) == Error.BAD_HANDLE
    assert ckpt.dispatch() == [("CheckpointSynchronize", 1, Error.OK)]

    channels = [ok(sa.saEvtChannelOpen(evt.handle, "e", 7, END)) for _ in range(3)]
    for number, channel in enumerate(channels):
        assert sa.saEvtEventSubscribe(channel, [(4, b"")], number) == Error.OK
    event = ok(sa.saEvtEventAllocate(channels[0]))
    assert sa.saEvtEventAttributesSet(event, [b"p"], 0, 0) == Error.OK
    ok(sa.saEvtEventPublish(event))
    evt.sync()
    assert sa.saEvtChannelClose(channels[0]) == sa.saEvtEventUnsubscribe(channels[1], 1) == Error.OK
    assert sa.saEvtEventFree(event) == Error.BAD_HANDLE
    ((_, subscription, received, _),) = evt.dispatch(1)
    assert (subscription, sa.saEvtEventFree(received)) == (2, Error.OK)
    assert sa.saEvtEventFree(received) == Error.BAD_HANDLE


def test_tracker_is_notified_when_group_is_deleted(lab: ServiceSite) -> None:
    client = lab.start("Msg")
    msg = client.handle
    assert sa.saMsgQueueGroupCreate(msg, "g", GroupPolicy.BROADCAST) == Error.OK
    for name in "ab":
        ok(sa.saMsgQueueOpen(msg, name, QUEUE, 1, END))
        assert sa.saMsgQueueGroupInsert(msg, "g", name) == Error.OK
    flags = sa.SA_TRACK_CURRENT | sa.SA_TRACK_CHANGES
    assert sa.saMsgQueueGroupTrack(msg, "g", flags, 1) == (Error.NO_SPACE, None)
    assert ok(sa.saMsgQueueGroupTrack(msg, "g", flags, 2)).selection == GroupPolicy.BROADCAST
    assert sa.saMsgQueueGroupDelete(msg, "g") == Error.OK
    assert client.dispatch(1) == [("QueueGroupTrack", b"g", None, 0, Error.NOT_EXIST)]
    assert sa.saMsgQueueGroupTrackStop(msg, "g") == Error.NOT_EXIST


# -- Ownership -------------------------------------------------------------------------------------


def test_squatted_name_is_refused(lab: ServiceSite) -> None:
    """Mallory's objects admit everybody, so only the check of their owner protects Alice."""
    anybody = (Entry(ALL_RIGHTS, everybody=True),)
    mallory = find_service(lab.start("Msg", "mallory").handle, "Msg")
    mallory.ask(OpenCheckpoint(b"x", 7, CheckpointAttributes(*TABLE), anybody))
    mallory.ask(OpenChannel(b"x", 7, anybody))
    mallory.ask(OpenResource(b"x", True, anybody))
    mallory.ask(Close(mallory.ask(OpenQueue(b"x", 1, QueueAttributes(QUEUE[1], True), anybody))[0]))
    mallory.ask(CreateGroup(b"g", policy=anybody))
    mallory.ask(InsertQueue(b"g", b"x"))
    ckpt, evt, lck, msg = (lab.start(name).handle for name in ("Ckpt", "Evt", "Lck", "Msg"))
    ok(sa.saMsgQueueOpen(msg, "own", QUEUE, 1, END))
    secret = sa.message(b"secret")
    codes = [
        sa.saCkptCheckpointOpen(ckpt, "x", TABLE, 7, END)[0],
        sa.saEvtChannelOpen(evt, "x", 7, END)[0],
        sa.saLckResourceOpen(lck, "x", 1, END)[0],
        sa.saMsgQueueOpen(msg, "x", None, 0, END)[0],
        sa.saMsgQueueStatusGet(msg, "x")[0],
        sa.saMsgQueueGroupInsert(msg, "g", "own"),
        sa.saMsgQueueGroupTrack(msg, "g", sa.SA_TRACK_CURRENT, -1)[0],
        *(sa.saMsgMessageSend(msg, name, secret, END) for name in "xg"),
        *(sa.saMsgMessageSendAsync(msg, 1, name, secret) for name in "xg"),
        sa.saMsgMessageSendReceive(msg, "x", secret, 1, 10)[0],
    ]
    assert codes == [Error.ACCESS] * len(codes)
    assert sa.saCkptCheckpointOpenAsync(ckpt, 1, "x", TABLE, 7) == Error.OK
    assert lab.clients[1].dispatch(1) == [("CheckpointOpen", 1, None, Error.ACCESS)]


@pytest.mark.long
def test_handle_never_moves_to_another_object(lab: ServiceSite) -> None:
    """Unlinking frees the name for another queue while the first is still open."""
    msg = lab.start("Msg").handle
    old = ok(sa.saMsgQueueOpen(msg, "q", QUEUE, 1, END))
    assert sa.saMsgQueueUnlink(msg, "q") == Error.OK
    new = ok(sa.saMsgQueueOpen(msg, "q", (1, (100,) * 4, 0), 1, END))
    assert sa.saMsgQueueCapacityThresholdsSet(new, (9,) * 4, (1,) * 4) == Error.OK
    assert sa.saMsgQueueCapacityThresholdsGet(old)[1] != (9,) * 4
    assert sa.saMsgQueueClose(new) == Error.OK
    lab.cluster.restart(1)
    assert sa.saMsgMessageGet(old, END, 0)[0] == Error.BAD_HANDLE
    assert sa.saMsgQueueClose(old) == Error.BAD_HANDLE
