"""LCK: return codes, scenarios, and what ours does where OpenAIS has defects."""

from itertools import permutations
from typing import Any

import pytest

from tests.ais.services.cluster import Cluster, Program
from unisono._base.errors import CsError
from unisono._base.ids import SECOND
from unisono.ais._wire.identity import ALL_RIGHTS, Entry, Right
from unisono.ais._wire.lck import (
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
from unisono.ais._wire.objects import (
    LIMITS,
    Cancel,
    Close,
    Done,
    Kind,
    Limit,
    Quota,
    Settings,
    Unlink,
)

PR, EX = LockMode.SHARED, LockMode.EXCLUSIVE
NO_QUEUE, ORPHAN = LockFlag.NO_QUEUE, LockFlag.ORPHAN


def resource(program: Program, name: bytes = b"x", **more: Any) -> int:
    return program.open(OpenResource(name, creates=True, **more))


def lock(program: Program, handle: int, mode: LockMode = EX, flags: int = 0, **more: Any) -> int:
    """The number of a lock that is granted at once."""
    locked = program.ask(Lock(handle, mode, flags, **more))
    assert locked == Locked(locked.lock, LockStatus.GRANTED)
    return int(locked.lock)


def status(program: Program, sequence: int) -> Any:
    response = program.response(sequence)
    return response.status if isinstance(response, Locked) else response


def test_request_when_wrong_then_has_its_code(cluster: Cluster) -> None:
    program = cluster.connect()
    at = resource(program)
    for request, code in (
        (OpenResource(b"y"), CsError.NOT_EXIST),
        (OpenResource(b"y", True, timeout=0), CsError.TIMEOUT),
        (Lock(at, EX, 4), CsError.BAD_FLAGS),
        (Lock(at, EX, timeout=0), CsError.TIMEOUT),
        (Lock(1, EX), CsError.BAD_HANDLE),
        (Purge(1), CsError.BAD_HANDLE),
        (Cancel(1), CsError.NOT_EXIST),
        (Unlink(Kind.RESOURCE, b"x"), CsError.NOT_SUPPORTED),
    ):
        assert program.ask(request) == code, request
    assert program.ask(Unlock(lock(program, at), 0)) == CsError.TIMEOUT


def test_lck_1_lock_when_wanted_then_holder_is_told_and_the_next_gets_it(cluster: Cluster) -> None:
    one, two = cluster.connect(1), cluster.connect(2, pid=7, groups=(5,))
    at, other = resource(one), resource(two)
    held = lock(one, at)
    assert two.ask(Lock(other, EX, NO_QUEUE)) == Locked(0, LockStatus.NOT_QUEUED)
    waiting = two.send(Lock(other, EX, signal=42))
    assert one.told() == [LockWanted(held, EX, EX, 42, two.principal._replace(groups=()))]
    assert two.response(waiting) is None
    assert one.ask(Unlock(held)) == Done()
    assert status(two, waiting) == LockStatus.GRANTED


def test_d_lck_3_lck_2_lock_when_its_node_dies_then_granted_in_the_same_step(
    cluster: Cluster,
) -> None:
    one, two = cluster.connect(1), cluster.connect(2)
    lock(one, resource(one))
    waiting = two.send(Lock(resource(two), EX))
    cluster.join()
    cluster.lose(1)
    assert status(two, waiting) == LockStatus.GRANTED


def test_lck_3_lock_when_orphaned_then_stays_until_it_is_purged(cluster: Cluster) -> None:
    one, two, three = cluster.connect(1), cluster.connect(2), cluster.connect(2)
    lock(one, resource(one), EX, ORPHAN)
    one.exit()
    at = resource(two)
    assert two.ask(Lock(at, PR, ORPHAN)) == Locked(0, LockStatus.ORPHANED)
    waiting = two.send(Lock(at, PR))
    assert status(two, waiting) is None
    assert three.ask(Purge(resource(three))) == Done(1)
    assert status(two, waiting) == LockStatus.GRANTED
    assert two.told() == []


@pytest.mark.parametrize("mode", [EX, PR])
def test_lock_when_its_node_is_lost_before_it_is_granted_then_no_orphan(
    cluster: Cluster, mode: LockMode
) -> None:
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


@pytest.mark.parametrize("has_heard", [False, True])
def test_orphan_when_its_process_never_heard_of_the_lock_then_not_in_its_way(
    cluster: Cluster, has_heard: bool
) -> None:
    other, process = cluster.connect(2), {"pid": 7, "process": 70}
    at = resource(other)
    before = cluster.connect(**process)
    lock(before, resource(before), EX, ORPHAN)
    if has_heard:
        resource(before)  # whoever asks for more confirms what came before
    cluster.restart(1)
    assert other.ask(Lock(at, EX, ORPHAN)).status == LockStatus.ORPHANED
    again = cluster.connect(**process)
    expected = LockStatus.ORPHANED if has_heard else LockStatus.GRANTED
    assert again.ask(Lock(resource(again), EX, ORPHAN)).status == expected


def test_orphan_when_not_ones_own_then_only_managers_purge_it(cluster: Cluster) -> None:
    everybody = (Entry(ALL_RIGHTS, is_owner=True), Entry(Right.OPEN | Right.LOCK, everybody=True))
    ann, bob, root = cluster.connect(), cluster.connect(uid=1002), cluster.connect(uid=0)
    lock(ann, resource(ann, policy=everybody), EX, ORPHAN)
    ann.exit()
    assert bob.ask(Purge(resource(bob))) == CsError.ACCESS
    at = resource(root)
    assert root.ask(Purge(at)) == CsError.ACCESS
    assert root.ask(Purge(at, as_admin=True)) == Done(1)


def test_lck_4_own_lock_when_asked_for_again_then_says_so(cluster: Cluster) -> None:
    program = cluster.connect()
    at = resource(program)
    held = lock(program, at)
    assert program.ask(Lock(at, EX)) == Locked(0, LockStatus.DUPLICATE_EXCLUSIVE)
    assert program.ask(Lock(at, PR)) == Locked(0, LockStatus.DEADLOCK)
    program.ask(Unlock(held))
    assert lock(program, at, PR) != lock(program, at, PR)
    assert program.ask(Lock(at, EX)) == Locked(0, LockStatus.DEADLOCK)


def test_d_lck_6_lck_5_circle_when_closed_then_the_last_request_is_refused(
    cluster: Cluster,
) -> None:
    programs = [cluster.connect(node) for node in (1, 2, 3)]
    names = b"x", b"y", b"z"
    for program, name in zip(programs, names, strict=True):
        lock(program, resource(program, name))
    waiting = [
        program.send(Lock(resource(program, name), EX))
        for program, name in zip(programs, (b"y", b"z", b"x"), strict=True)
    ]
    responses = [status(*each) for each in zip(programs, waiting, strict=True)]
    assert responses == [None, None, LockStatus.DEADLOCK]


def test_circle_when_through_somebody_who_only_waits_then_found(cluster: Cluster) -> None:
    one, two, three = (cluster.connect() for _ in range(3))
    lock(one, resource(one, b"x"), PR)
    lock(three, resource(three, b"y"))
    two.send(Lock(resource(two, b"x"), EX))
    one.send(Lock(resource(one, b"y"), EX))
    assert three.ask(Lock(resource(three, b"x"), PR)) == Locked(0, LockStatus.DEADLOCK)


def test_circle_when_detection_is_off_then_waits() -> None:
    cluster = Cluster(Settings(finds_deadlocks=False))
    one, two = cluster.connect(), cluster.connect()
    lock(one, resource(one, b"x"))
    lock(two, resource(two, b"y"))
    one.send(Lock(resource(one, b"y"), EX))
    assert two.ask(Lock(resource(two, b"x"), EX, timeout=SECOND)) is None
    cluster.wait(1)
    assert two.response(two.sequence) == CsError.TIMEOUT
    cluster.check()


def test_tasks_of_one_program_when_they_want_the_same_then_take_turns(cluster: Cluster) -> None:
    one, two = cluster.connect(), cluster.connect()
    held, at = lock(one, resource(one)), resource(two)
    first, second = two.send(Lock(at, EX)), two.send(Lock(at, EX))
    one.ask(Unlock(held))
    assert status(two, second) is None
    two.ask(Unlock(two.response(first).lock))
    assert status(two, second) == LockStatus.GRANTED


def test_lck_6_shared_lock_when_somebody_waits_for_an_exclusive_one_then_waits_behind(
    cluster: Cluster,
) -> None:
    one, two, three = (cluster.connect(node) for node in (1, 2, 3))
    at = resource(one)
    held = lock(one, at, PR)
    writer = two.send(Lock(resource(two), EX))
    reader = three.send(Lock(resource(three), PR))
    assert status(three, reader) is None
    again = lock(one, at, PR)  # who has one must not wait for those who wait for it
    one.ask(Unlock(held))
    one.ask(Unlock(again))
    assert (status(two, writer), status(three, reader)) == (LockStatus.GRANTED, None)
    two.ask(Unlock(two.response(writer).lock))
    assert status(three, reader) == LockStatus.GRANTED


@pytest.mark.parametrize("order", list(permutations(("unlock", "time", "cancel", "death"))))
def test_d_lck_2_lck_7_lock_when_everything_happens_at_once_then_the_first_decides(
    cluster: Cluster, order: tuple[str, ...]
) -> None:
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


def test_d_lck_4_lck_8_locks_when_many_have_timed_out_then_do_not_count() -> None:
    limits = list(LIMITS)
    limits[Quota.LOCKS] = Limit(3, 5)
    cluster = Cluster(Settings(limits=tuple(limits)))
    one, two = cluster.connect(), cluster.connect()
    at, other = resource(one), resource(two)
    held = lock(one, at)
    for _ in range(10):
        two.send(Lock(other, EX, timeout=SECOND))
        cluster.wait(1)
    waiting = two.send(Lock(other, EX))
    two.send(Lock(other, EX))
    assert two.ask(Lock(other, EX)) == Locked(0, LockStatus.NO_MORE)
    one.ask(Unlock(held))
    assert two.response(waiting).status == LockStatus.GRANTED
    cluster.check()


def test_d_lck_1_d_lck_5_lock_when_of_another_connection_then_unknown(cluster: Cluster) -> None:
    one, two = cluster.connect(), cluster.connect()
    at = resource(one)
    held = lock(one, at, EX, ORPHAN)
    resource(two)
    assert two.ask(Unlock(held)) == CsError.BAD_HANDLE
    assert two.ask(Lock(at, EX)) == CsError.BAD_HANDLE
    assert one.ask(Unlock(held + 100)) == CsError.BAD_HANDLE
    one.ask(Close(at))
    assert one.ask(Unlock(held)) == CsError.BAD_HANDLE
    at = resource(one)
    assert one.ask(Purge(at)) == Done(1)
    held = lock(one, at)
    assert one.ask(Unlock(held)) == Done()
    assert one.ask(Unlock(held)) == CsError.BAD_HANDLE


def test_resource_when_neither_open_nor_locked_then_is_gone(cluster: Cluster) -> None:
    one, two = cluster.connect(), cluster.connect()
    at, other = resource(one), resource(two)
    lock(one, at)
    waiting = two.send(Lock(other, EX))
    two.ask(Close(other))
    assert two.response(waiting) == CsError.BAD_HANDLE
    one.ask(Close(at))
    assert two.ask(OpenResource(b"x")) == CsError.NOT_EXIST
