"""Tests that a name leads only to an object whose owner, policy and incarnation are accepted."""

from collections.abc import Callable
from typing import Any

from tests.ais.services.cluster import Client, ReplicaPair
from tests.support.cases import in_one_test
from unisono._base.errors import CsError
from unisono._base.ids import SECOND
from unisono.ais.services.policy import may_create
from unisono.ais.wire.ckpt import CheckpointAttributes, OpenCheckpoint
from unisono.ais.wire.evt import OpenChannel
from unisono.ais.wire.lck import Lock, LockFlag, LockMode, OpenResource
from unisono.ais.wire.msg import (
    CreateGroup,
    Get,
    GetQueueStatus,
    GroupPolicy,
    InsertQueue,
    OpenQueue,
    QueueAttributes,
    RemoveQueue,
    Reply,
    Send,
    SetQueueRetention,
    TrackGroup,
)
from unisono.ais.wire.objects import (
    ALL_RIGHTS,
    END,
    EVERYBODY,
    EVERYBODY_SENDS,
    SAME_CREDENTIALS,
    Close,
    Closed,
    Done,
    Entry,
    Kind,
    Namespace,
    Opened,
    Principal,
    Right,
    SetPolicy,
    Settings,
    Unlink,
)

PUBLIC = (Entry(ALL_RIGHTS, everybody=True),)
ANN, MALLORY = (Entry(0, uid=1001),), (Entry(0, uid=1002),)
Opener = Callable[..., Any]


def checkpoint(name: bytes = b"x", **more: Any) -> OpenCheckpoint:
    return OpenCheckpoint(name, 7, CheckpointAttributes(1, 10, END, 1, 10, 0), **more)


def channel(name: bytes = b"x", **more: Any) -> OpenChannel:
    return OpenChannel(name, 7, **more)


def queue(name: bytes = b"x", **more: Any) -> OpenQueue:
    return OpenQueue(name, 1, QueueAttributes((100,) * 4, is_persistent=True), **more)


def resource(name: bytes = b"x", **more: Any) -> OpenResource:
    return OpenResource(name, True, **more)


OPENERS = [checkpoint, channel, queue, resource]


def create(client: Client, request: Any) -> bytes:
    """Create an object that other clients can open, and return its incarnation."""
    opened: Opened = client.ask(request)
    if isinstance(request, OpenQueue):
        client.ask(Close(opened.handle))
    return opened.incarnation


@in_one_test("opener", OPENERS)
def test_squatted_name_is_refused_unless_its_owner_is_expected(opener: Opener) -> None:
    cluster = ReplicaPair()
    create(cluster.connect(uid=1002), opener(policy=PUBLIC))
    for victim in (cluster.connect(), cluster.connect(uid=0), cluster.connect(uid=1002, gid=7)):
        for more in ({}, {"policy": PUBLIC}, {"policy": SAME_CREDENTIALS}, {"expect": ANN}):
            assert victim.ask(opener(**more)) == CsError.ACCESS
    cluster.connect().open(opener(expect=MALLORY))
    cluster.check()


def test_every_use_of_a_name_checks_the_owner(cluster: ReplicaPair) -> None:
    ann, mallory = cluster.connect(), cluster.connect(uid=1002)
    mallory.open(queue(b"q", policy=PUBLIC))
    mallory.ask(CreateGroup(b"g", policy=PUBLIC))
    mallory.ask(InsertQueue(b"g", b"q"))
    ann.open(queue(b"own"))
    ann.ask(CreateGroup(b"ours"))
    for request in (
        Send(b"q"),
        Send(b"g"),
        GetQueueStatus(b"q"),
        TrackGroup(b"g", 1),
        InsertQueue(b"g", b"own"),
        InsertQueue(b"ours", b"q"),
        RemoveQueue(b"g", b"q"),
        SetPolicy(Kind.QUEUE, b"q", (*PUBLIC, *PUBLIC)),
        Unlink(Kind.QUEUE, b"q"),
    ):
        assert ann.ask(request) == CsError.ACCESS, request
        assert not isinstance(ann.ask(request._replace(expect=EVERYBODY)), CsError), request


def test_broadcast_skips_queues_of_unaccepted_owners(cluster: ReplicaPair) -> None:
    ann, mallory = cluster.connect(), cluster.connect(uid=1002)
    ann.ask(CreateGroup(b"g", GroupPolicy.BROADCAST, PUBLIC))
    ann.open(queue(b"own"))
    ann.ask(InsertQueue(b"g", b"own"))
    tap = mallory.open(queue(b"tap", policy=PUBLIC))
    assert mallory.ask(InsertQueue(b"g", b"tap", EVERYBODY)) == Done()
    assert ann.ask(Send(b"g", b"secret")) == Done(1)
    assert mallory.ask(Get(tap, timeout=0)) == CsError.TIMEOUT


def test_sending_to_a_group_needs_permission_on_the_group(cluster: ReplicaPair) -> None:
    ann, bob = cluster.connect(), cluster.connect(uid=1002)
    ann.open(queue(policy=EVERYBODY_SENDS))
    ann.ask(CreateGroup(b"g"))
    ann.ask(InsertQueue(b"g", b"x"))
    assert bob.ask(Send(b"g", expect=ANN)) == CsError.ACCESS
    ann.ask(SetPolicy(Kind.GROUP, b"g", EVERYBODY_SENDS))
    assert bob.ask(Send(b"g", expect=ANN)) == Done(1)


@in_one_test(
    "name, uid, is_accepted",
    [
        (b"system/x", 0, True),
        (b"system/", 1002, False),
        (b"user/1002/x", 1002, True),
        (b"x", 0, False),
        (b"staff/x", 1002, True),
        (b"staff/open/x", 1002, False),
        (b"node/x", 1002, False),
    ],
)
def test_reserved_name_vouches_for_its_owner(name: bytes, uid: int, is_accepted: bool) -> None:
    namespaces = (
        Namespace(b"staff/", (Entry(0, gid=1002),)),
        Namespace(b"staff/open/", (Entry(0, uid=7, denies=True), *EVERYBODY)),
        Namespace(b"node/", (Entry(0, node=1),)),
    )
    cluster = ReplicaPair(Settings(namespaces))
    cluster.connect(uid=uid).open(checkpoint(name, policy=PUBLIC))
    assert isinstance(cluster.connect().ask(checkpoint(name)), Opened) == is_accepted


def test_new_namespace_does_not_vouch_for_an_earlier_squatter(cluster: ReplicaPair) -> None:
    cluster.connect(uid=1002).open(checkpoint(policy=PUBLIC))
    for state in cluster.states:
        state.context.settings = Settings((Namespace(b"x", ANN),))
    assert cluster.connect().ask(checkpoint()) == CsError.ACCESS


@in_one_test("opener", OPENERS)
def test_object_is_not_created_for_a_caller_that_expects_another_owner(opener: Opener) -> None:
    assert ReplicaPair().connect().ask(opener(expect=MALLORY)) == CsError.NOT_EXIST


@in_one_test("opener", OPENERS)
def test_stated_policy_must_equal_that_of_the_object(opener: Opener) -> None:
    ann = ReplicaPair().connect()
    create(ann, opener(policy=PUBLIC))
    assert ann.ask(opener(policy=SAME_CREDENTIALS)) == CsError.EXIST
    create(ann, opener(policy=PUBLIC))
    ann.open(opener())


@in_one_test(
    "entry",
    [
        Entry(Right.READ),
        Entry(Right.READ, denies=True),
        Entry(0, uid=1002, denies=True),
        Entry(1 << 20, uid=1002),
        Entry(Right.READ, user=b"mallory", denies=True),
    ],
)
def test_policy_entry_without_effect_is_rejected(entry: Entry) -> None:
    ann, policy = ReplicaPair().connect(), (entry, *PUBLIC)
    ann.open(checkpoint())
    for request in (
        checkpoint(b"y", policy=policy),
        CreateGroup(b"g", policy=policy),
        SetPolicy(Kind.CHECKPOINT, b"x", policy),
    ):
        assert ann.ask(request) == CsError.INVALID_PARAM


def test_policy_change_closes_handles_of_other_users_that_stated_the_policy(
    cluster: ReplicaPair,
) -> None:
    ann, bob = cluster.connect(), cluster.connect(uid=1002)
    policy = (*SAME_CREDENTIALS, Entry(7, uid=1002))
    incarnation = create(ann, checkpoint(policy=policy))
    strict = bob.open(checkpoint(policy=policy, expect=ANN))
    bob.open(checkpoint(expect=ANN))
    ann.ask(SetPolicy(Kind.CHECKPOINT, b"x", PUBLIC))
    (closed,) = bob.take_notifications()
    assert isinstance(closed, Closed)
    assert (closed.handle, ann.take_notifications()) == (strict, [])
    reattach = checkpoint(policy=policy, expect=ANN, incarnation=incarnation)
    assert bob.ask(reattach) == CsError.EXIST
    ann.open(reattach)


@in_one_test("opener", OPENERS)
def test_reattaching_neither_creates_nor_finds_another_object(opener: Opener) -> None:
    ann = ReplicaPair().connect()
    reattach = opener(incarnation=create(ann, opener()))
    ann.open(reattach)
    restarted = ReplicaPair()
    restarted.wait(1)
    ann = restarted.connect()
    assert ann.ask(reattach) == CsError.BAD_HANDLE
    create(ann, opener())
    assert ann.ask(reattach) == CsError.BAD_HANDLE


def test_tracker_does_not_reattach_to_a_new_group(cluster: ReplicaPair) -> None:
    ann = cluster.connect()
    ann.ask(CreateGroup(b"g"))
    reattach = TrackGroup(b"g", 2, incarnation=ann.ask(TrackGroup(b"g", 2)).incarnation)
    ann.open(reattach)
    ann.ask(Unlink(Kind.GROUP, b"g"))
    ann.ask(CreateGroup(b"g"))
    assert ann.ask(reattach) == CsError.BAD_HANDLE


def test_late_reply_does_not_reach_a_new_caller_after_the_state_was_lost() -> None:
    message_ids = []
    for token_base in (1_000_000, 2_000_000):
        cluster = ReplicaPair()
        for state in cluster.states:
            state.start_view(state.daemons, token_base=token_base)
        server = cluster.connect()
        handle = server.open(queue())
        cluster.connect().send(Send(b"x", reply_bytes_max=10))
        message_ids.append(server.ask(Get(handle)).ident)
    assert [server.ask(Reply(ident)) for ident in message_ids] == [CsError.NOT_EXIST, Done()]


def test_message_carries_supplementary_groups(cluster: ReplicaPair) -> None:
    server = cluster.connect()
    handle = server.open(queue(policy=EVERYBODY_SENDS))
    cluster.connect(uid=1002, groups=(5, 6)).ask(Send(b"x", expect=ANN))
    assert server.ask(Get(handle)).sender.groups == (5, 6)


def test_reader_of_a_foreign_queue_needs_manage_to_set_retention(cluster: ReplicaPair) -> None:
    ann, bob = cluster.connect(), cluster.connect(uid=1002)
    readers = (Entry(Right.OPEN | Right.RECEIVE, everybody=True),)
    create(ann, OpenQueue(b"x", 1, QueueAttributes((1,) * 4, retention=SECOND), readers))
    assert bob.ask(SetQueueRetention(bob.open(OpenQueue(b"x", expect=ANN)), END)) == CsError.ACCESS


def test_refusal_names_the_owner_only_to_callers_with_status(cluster: ReplicaPair) -> None:
    ann, mallory = cluster.connect(), cluster.connect(uid=1002)
    for name, policy, is_named in ((b"a", PUBLIC, True), (b"b", EVERYBODY_SENDS, False)):
        mallory.open(queue(name, policy=policy))
        assert (b"1002" in ann.responses[ann.send(Send(name))].reason) == is_named


def test_deny_entry_that_comes_too_late_is_rejected(cluster: ReplicaPair) -> None:
    ann, deny = cluster.connect(), Entry(ALL_RIGHTS, uid=1002, denies=True)
    staff, nobody = Entry(Right.SEND, gid=50), Entry(ALL_RIGHTS, everybody=True, denies=True)
    for policy in ((*EVERYBODY_SENDS, deny), (staff, deny), (*PUBLIC, deny, staff)):
        assert ann.ask(channel(policy=policy)) == CsError.INVALID_PARAM
    ann.open(channel(b"a", policy=(deny, *EVERYBODY_SENDS)))
    ann.open(channel(b"b", policy=(*SAME_CREDENTIALS, deny, staff, nobody)))


def test_namespace_is_not_open_to_the_same_uid_in_another_realm() -> None:
    stranger = Principal(4, 1001, 1001, realm=1)
    assert not may_create(stranger, b"x", (Namespace(b"x", ANN),)).is_allowed
    assert may_create(stranger, b"x", (Namespace(b"x", (Entry(0, uid=1001, realm=1),)),)).is_allowed


@in_one_test("departure", ["none", "exit", "node"])
def test_root_can_reclaim_the_name_of_a_lock(departure: str) -> None:
    cluster = ReplicaPair()
    root, ann, mallory = cluster.connect(uid=0), cluster.connect(), cluster.connect(2, uid=1002)
    mallory.ask(Lock(mallory.open(resource(policy=PUBLIC)), LockMode.EXCLUSIVE, LockFlag.ORPHAN))
    waiting = ann.send(Lock(ann.open(resource(expect=MALLORY)), LockMode.EXCLUSIVE))
    if departure == "exit":
        mallory.exit()
    elif departure == "node":
        cluster.lose(2)
    unlink = Unlink(Kind.RESOURCE, b"x", True, EVERYBODY)
    assert ann.ask(unlink) == CsError.NOT_SUPPORTED
    assert root.ask(unlink) == Done()
    assert ann.response(waiting) == CsError.BAD_HANDLE
    assert not cluster.states[0].collections[Kind.RESOURCE].objects
    assert ann.ask(Lock(ann.open(resource()), LockMode.EXCLUSIVE)).lock
    cluster.check()
