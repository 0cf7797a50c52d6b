"""Tests for the lock service: error codes, scenarios and known OpenAIS defects."""

from itertools import permutations
from typing import Any

import pytest

from tests.ais.services.cluster import Client, ReplicaPair
from tests.support.cases import in_one_test
from unisono._base.errors import CsError
from unisono._base.ids import SECOND
from unisono.ais.services.lck import FORGOTTEN
from unisono.ais.wire.lck import (
    EndLease,
    Lock,
    Locked,
    LockFlag,
    LockMode,
    LockStatus,
    LockWanted,
    OpenResource,
    Purge,
    Unlock,
)
from unisono.ais.wire.messages import Announcement, OperationType
from unisono.ais.wire.objects import (
    ALL_RIGHTS,
    EVERYBODY,
    LIMITS,
    Cancel,
    Close,
    ConnectionId,
    Done,
    Entry,
    Kind,
    Limit,
    Quota,
    Right,
    Settings,
    Unlink,
)
from unisono.ais.wire.records import encode
from unisono.ais.wire.versions import LEVELS

PR, EX = LockMode.SHARED, LockMode.EXCLUSIVE
NO_QUEUE, ORPHAN = LockFlag.NO_QUEUE, LockFlag.ORPHAN


def resource(client: Client, name: bytes = b"x", **more: Any) -> int:
    return client.open(OpenResource(name, creates=True, **more))


def lock(client: Client, handle: int, mode: LockMode = EX, flags: int = 0, **more: Any) -> int:
    """Acquire a lock that must be granted immediately, and return its ID."""
    locked = client.ask(Lock(handle, mode, flags, **more))
    assert locked == Locked(locked.lock, LockStatus.GRANTED)
    return int(locked.lock)


def status(client: Client, sequence: int) -> Any:
    response = client.response(sequence)
    return response.status if isinstance(response, Locked) else response


def test_invalid_lock_requests_return_error_codes(cluster: ReplicaPair) -> None:
    client = cluster.connect()
    handle = resource(client)
    for request, code in (
        (OpenResource(b"y"), CsError.NOT_EXIST),
        (OpenResource(b"y", True, timeout=0), CsError.TIMEOUT),
        (Lock(handle, EX, 4), CsError.BAD_FLAGS),
        (Lock(handle, EX, timeout=0), CsError.TIMEOUT),
        (Lock(1, EX), CsError.BAD_HANDLE),
        (Purge(1), CsError.BAD_HANDLE),
        (Cancel(1), CsError.NOT_EXIST),
        (Unlink(Kind.RESOURCE, b"x"), CsError.NOT_SUPPORTED),
    ):
        assert client.ask(request) == code, request
    assert client.ask(Unlock(lock(client, handle), 0)) == CsError.TIMEOUT


def test_lck_1_holder_is_notified_and_waiter_is_granted_next(cluster: ReplicaPair) -> None:
    one, two = cluster.connect(1), cluster.connect(2, pid=7, groups=(5,))
    handle, other = resource(one), resource(two)
    held = lock(one, handle)
    assert two.ask(Lock(other, EX, NO_QUEUE)) == Locked(0, LockStatus.NOT_QUEUED)
    waiting = two.send(Lock(other, EX, signal=42))
    assert one.take_notifications() == [LockWanted(held, EX, EX, 42, two.principal)]
    assert two.response(waiting) is None
    assert one.ask(Unlock(held)) == Done()
    assert status(two, waiting) == LockStatus.GRANTED


def test_d_lck_3_lck_2_lock_is_regranted_when_holders_node_dies(
    cluster: ReplicaPair,
) -> None:
    one, two = cluster.connect(1), cluster.connect(2)
    lock(one, resource(one))
    waiting = two.send(Lock(resource(two), EX))
    cluster.join()
    cluster.lose(1)
    assert status(two, waiting) == LockStatus.GRANTED


def test_lck_3_orphan_lock_stays_until_purged(cluster: ReplicaPair) -> None:
    one, two, three = cluster.connect(1), cluster.connect(2), cluster.connect(2)
    lock(one, resource(one), EX, ORPHAN)
    one.exit()
    handle = resource(two)
    assert two.ask(Lock(handle, PR, ORPHAN)) == Locked(0, LockStatus.ORPHANED)
    waiting = two.send(Lock(handle, PR))
    assert status(two, waiting) is None
    assert three.ask(Purge(resource(three))) == Done(1)
    assert status(two, waiting) == LockStatus.GRANTED
    assert two.take_notifications() == []


@pytest.mark.parametrize("mode", [EX, PR])
def test_ungranted_lock_leaves_no_orphan(cluster: ReplicaPair, mode: LockMode) -> None:
    holder, waiting, survivor = cluster.connect(1), cluster.connect(1), cluster.connect(2)
    first = lock(survivor, resource(survivor), PR)
    if mode == EX:
        survivor.ask(Unlock(first))
        lock(holder, resource(holder))
    else:
        holder.send(Lock(resource(holder), EX))
    waiting.send(Lock(resource(waiting), mode, ORPHAN))
    cluster.lose(1)
    if mode == PR:
        survivor.ask(Unlock(first))
    assert survivor.ask(Lock(resource(survivor), EX, ORPHAN)).status == LockStatus.GRANTED


@pytest.mark.parametrize("is_acknowledged", [False, True])
def test_unacknowledged_orphan_does_not_block_its_own_process(
    cluster: ReplicaPair, is_acknowledged: bool
) -> None:
    other, process = cluster.connect(2), {"pid": 7, "process": 70}
    handle = resource(other)
    before = cluster.connect(**process)
    lock(before, resource(before), EX, ORPHAN)
    if is_acknowledged:
        resource(before)  # the next request acknowledges the grant
    cluster.restart(1)
    assert other.ask(Lock(handle, EX, ORPHAN)).status == LockStatus.ORPHANED
    again = cluster.connect(**process)
    expected = LockStatus.ORPHANED if is_acknowledged else LockStatus.GRANTED
    assert again.ask(Lock(resource(again), EX, ORPHAN)).status == expected


def test_purging_foreign_orphan_needs_manage(cluster: ReplicaPair) -> None:
    everybody = (Entry(ALL_RIGHTS, is_owner=True), Entry(Right.OPEN | Right.LOCK, everybody=True))
    ann, bob, root = cluster.connect(), cluster.connect(uid=1002), cluster.connect(uid=0)
    lock(ann, resource(ann, policy=everybody), EX, ORPHAN)
    ann.exit()
    assert bob.ask(Purge(resource(bob, expect=EVERYBODY))) == CsError.ACCESS
    handle = resource(root, expect=EVERYBODY)
    assert root.ask(Purge(handle)) == CsError.ACCESS
    assert root.ask(Purge(handle, as_admin=True)) == Done(1)


def test_lck_4_relocking_reports_duplicate_or_deadlock(cluster: ReplicaPair) -> None:
    client = cluster.connect()
    handle = resource(client)
    held = lock(client, handle)
    assert client.ask(Lock(handle, EX)) == Locked(0, LockStatus.DUPLICATE_EXCLUSIVE)
    assert client.ask(Lock(handle, PR)) == Locked(0, LockStatus.DEADLOCK)
    client.ask(Unlock(held))
    assert lock(client, handle, PR) != lock(client, handle, PR)
    assert client.ask(Lock(handle, EX)) == Locked(0, LockStatus.DEADLOCK)


def test_d_lck_6_lck_5_request_that_closes_cycle_is_refused(
    cluster: ReplicaPair,
) -> None:
    clients = [cluster.connect(node) for node in (1, 2, 3)]
    names = b"x", b"y", b"z"
    for client, name in zip(clients, names, strict=True):
        lock(client, resource(client, name))
    waiting = [
        client.send(Lock(resource(client, name), EX))
        for client, name in zip(clients, (b"y", b"z", b"x"), strict=True)
    ]
    responses = [status(*item) for item in zip(clients, waiting, strict=True)]
    assert responses == [None, None, LockStatus.DEADLOCK]


def test_deadlock_through_waiter_is_detected(cluster: ReplicaPair) -> None:
    one, two, three = (cluster.connect() for _ in range(3))
    lock(one, resource(one, b"x"), PR)
    lock(three, resource(three, b"y"))
    two.send(Lock(resource(two, b"x"), EX))
    one.send(Lock(resource(one, b"y"), EX))
    assert three.ask(Lock(resource(three, b"x"), PR)) == Locked(0, LockStatus.DEADLOCK)


def test_deadlock_detection_can_be_disabled() -> None:
    cluster = ReplicaPair(Settings(finds_deadlocks=False))
    one, two = cluster.connect(), cluster.connect()
    lock(one, resource(one, b"x"))
    lock(two, resource(two, b"y"))
    one.send(Lock(resource(one, b"y"), EX))
    assert two.ask(Lock(resource(two, b"x"), EX, timeout=SECOND)) is None
    cluster.wait(1)
    assert two.response(two.sequence) == CsError.TIMEOUT
    cluster.check()


def test_requests_of_one_connection_are_granted_in_order(cluster: ReplicaPair) -> None:
    one, two = cluster.connect(), cluster.connect()
    held, handle = lock(one, resource(one)), resource(two)
    first, second = two.send(Lock(handle, EX)), two.send(Lock(handle, EX))
    one.ask(Unlock(held))
    assert status(two, second) is None
    two.ask(Unlock(two.response(first).lock))
    assert status(two, second) == LockStatus.GRANTED


def test_lck_6_shared_request_queues_behind_exclusive_waiter(
    cluster: ReplicaPair,
) -> None:
    one, two, three = (cluster.connect(node) for node in (1, 2, 3))
    handle = resource(one)
    held = lock(one, handle, PR)
    writer = two.send(Lock(resource(two), EX))
    reader = three.send(Lock(resource(three), PR))
    assert status(three, reader) is None
    again = lock(one, handle, PR)  # a holder may overtake the waiters
    one.ask(Unlock(held))
    one.ask(Unlock(again))
    assert (status(two, writer), status(three, reader)) == (LockStatus.GRANTED, None)
    two.ask(Unlock(two.response(writer).lock))
    assert status(three, reader) == LockStatus.GRANTED


@in_one_test("order", permutations(("unlock", "time", "cancel", "death")))
def test_d_lck_2_lck_7_first_of_racing_events_decides(order: tuple[str, ...]) -> None:
    cluster = ReplicaPair()
    one, two, three = cluster.connect(1), cluster.connect(2), cluster.connect(3)
    held = lock(one, resource(one))
    waiting = two.send(Lock(resource(two), EX, timeout=SECOND))
    next_one = three.send(Lock(resource(three), EX))
    happens = {
        "unlock": lambda: one.ask(Unlock(held)),
        "time": lambda: cluster.wait(1),
        "cancel": lambda: two.ask(Cancel(waiting)),
        "death": lambda: cluster.lose(1),
    }
    for what in order:
        happens[what]()
    first = {
        "unlock": LockStatus.GRANTED, "death": LockStatus.GRANTED,
        "time": CsError.TIMEOUT, "cancel": CsError.INTERRUPT,
    }[order[0]]  # fmt: skip
    assert status(two, waiting) == first
    assert status(three, next_one) == (None if first == LockStatus.GRANTED else LockStatus.GRANTED)
    cluster.check()


def test_d_lck_4_lck_8_timed_out_locks_release_quota() -> None:
    limits = list(LIMITS)
    limits[Quota.LOCKS] = Limit(3, 5)
    cluster = ReplicaPair(Settings(limits=tuple(limits)))
    one, two = cluster.connect(), cluster.connect()
    handle, other = resource(one), resource(two)
    held = lock(one, handle)
    for _ in range(10):
        two.send(Lock(other, EX, timeout=SECOND))
        cluster.wait(1)
    waiting = two.send(Lock(other, EX))
    two.send(Lock(other, EX))
    assert two.ask(Lock(other, EX)) == Locked(0, LockStatus.NO_MORE)
    one.ask(Unlock(held))
    assert two.response(waiting).status == LockStatus.GRANTED
    cluster.check()


def test_d_lck_1_d_lck_5_foreign_lock_cannot_be_released(cluster: ReplicaPair) -> None:
    one, two = cluster.connect(), cluster.connect()
    handle = resource(one)
    held = lock(one, handle, EX, ORPHAN)
    resource(two)
    assert two.ask(Unlock(held)) == CsError.BAD_HANDLE
    assert two.ask(Lock(handle, EX)) == CsError.BAD_HANDLE
    assert one.ask(Unlock(held + 100)) == CsError.BAD_HANDLE
    one.ask(Close(handle))
    assert one.ask(Unlock(held)) == CsError.BAD_HANDLE
    handle = resource(one)
    assert one.ask(Purge(handle)) == Done(1)
    held = lock(one, handle)
    assert one.ask(Unlock(held)) == Done()
    assert one.ask(Unlock(held)) == CsError.BAD_HANDLE


def test_unused_resource_is_deleted(cluster: ReplicaPair) -> None:
    one, two = cluster.connect(), cluster.connect()
    handle, other = resource(one), resource(two)
    lock(one, handle)
    waiting = two.send(Lock(other, EX))
    two.ask(Close(other))
    assert two.response(waiting) == CsError.BAD_HANDLE
    one.ask(Close(handle))
    assert two.ask(OpenResource(b"x")) == CsError.NOT_EXIST


def renew(client: Client, number: int = 1, seconds: int = 8) -> None:
    client.cluster.order(OperationType.LEASE, encode(seconds * SECOND), client.ident, number)


def expire(cluster: ReplicaPair, ident: ConnectionId, renewal: int = 1) -> None:
    cluster.order(OperationType.EXPIRE, encode({ident: renewal}))


def lease_holder(cluster: ReplicaPair, mode: LockMode = EX, flags: int = 0) -> Client:
    holder = cluster.connect(2, pid=7, process=7)
    renew(holder)
    assert holder.ask(Lock(resource(holder), mode, flags)).lock
    return holder


def is_free(client: Client) -> bool:
    return bool(client.ask(Lock(resource(client), EX, LockFlag.NO_QUEUE)).lock)


def contend(cluster: ReplicaPair, flags: int) -> tuple[Client, Client, int, int]:
    """Return a holder on node 2, and a waiter with its handle and its request."""
    holder, waiter = lease_holder(cluster, flags=flags), cluster.connect(1)
    handle = resource(waiter)
    return holder, waiter, handle, waiter.send(Lock(handle, EX, 0))


@pytest.mark.parametrize("flags", [0, ORPHAN])
def test_lock_delay_survives_a_purge_and_a_state_transfer(cluster: ReplicaPair, flags: int) -> None:
    holder, waiter, handle, request = contend(cluster, flags)
    cluster.exclude(2)
    assert waiter.ask(Purge(handle)) == Done(int(flags == ORPHAN))
    cluster.join()
    assert status(waiter, request) is None
    expire(cluster, holder.ident)
    assert status(waiter, request) == LockStatus.GRANTED


def test_orphan_outlasts_its_lock_delay(cluster: ReplicaPair) -> None:
    holder, waiter, handle, request = contend(cluster, ORPHAN)
    cluster.exclude(2)
    expire(cluster, holder.ident)
    assert status(waiter, request) is None
    waiter.ask(Purge(handle))
    assert status(waiter, request) == LockStatus.GRANTED


def test_writer_waits_for_the_last_renewal_of_every_reader(cluster: ReplicaPair) -> None:
    first, second = (lease_holder(cluster, LockMode.SHARED) for _ in range(2))
    renew(second, 2, seconds=1)
    assert cluster.states[0].locks.leases[second.ident].duration == 8 * SECOND
    for reader in (first, second):
        expire(cluster, reader.ident)
    cluster.join()
    assert not is_free(cluster.connect())
    expire(cluster, second.ident, 2)
    assert is_free(cluster.connect())


def test_only_the_holder_can_end_a_lost_connections_lease(cluster: ReplicaPair) -> None:
    holder = lease_holder(cluster, flags=ORPHAN)
    cluster.restart(2)
    cluster.connect(2, pid=8, process=8).ask(EndLease(holder.ident))
    successor = cluster.connect(2, pid=7, process=7)
    assert not is_free(successor)
    successor.ask(EndLease(holder.ident))
    assert is_free(successor)


@pytest.mark.parametrize("holder_exits", [False, True])
def test_unlinked_resource_holds_up_its_successor(cluster: ReplicaPair, holder_exits: bool) -> None:
    holder, root = lease_holder(cluster), cluster.connect(uid=0)
    root.ask(Unlink(Kind.RESOURCE, b"x", as_admin=True))
    cluster.join()
    request = root.send(Lock(resource(root), EX))
    renew(holder, 2)  # void, or a squatter could keep the name
    assert status(root, request) is None
    holder.exit() if holder_exits else expire(cluster, holder.ident)
    assert status(root, request) == LockStatus.GRANTED


def test_nothing_is_granted_for_a_lease_after_operations_were_lost(cluster: ReplicaPair) -> None:
    cluster.order(OperationType.JOINED, Announcement(LEVELS, (), b"", cluster.now).encode())
    for state in cluster.states:
        state.start_view(state.daemons, token_base=10**9)
    client = cluster.connect()
    request = client.send(Lock(resource(client), EX))
    assert status(client, request) is None
    expire(cluster, FORGOTTEN, cluster.states[0].locks.leases[FORGOTTEN].renewal)
    assert status(client, request) == LockStatus.GRANTED
