"""What tooz's suite leaves out: processes, failures, and cases in which its drivers differ."""

import multiprocessing
import subprocess
import sys
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from typing import TypeAlias

import pytest
from tooz import coordination, partitioner
from tooz.coordination import CoordinationDriver

from tests.contrib.url_table import check_never_leased, check_urls
from tests.rigs.processes.members import MemberCluster, members
from tests.rigs.processes.programs import wait_until
from unisono import blocking
from unisono.store.client.remote.channel import Channel
from unisono.store.wire.messages import Read, Write

Start: TypeAlias = Callable[..., CoordinationDriver]
GROUP = b"workers"


def url_of(cluster: MemberCluster, name: str = "") -> str:
    return f"unisono://{','.join(cluster.sockets)}?object={name}"


@pytest.fixture(scope="module")
def cluster() -> Iterator[MemberCluster]:
    with members(1) as cluster:
        yield cluster


@pytest.fixture
def url(cluster: MemberCluster) -> str:
    return url_of(cluster, uuid.uuid4().hex)


@pytest.fixture
def start(url: str) -> Iterator[Start]:
    started = []

    def start(member: bytes, url: str = url, **options: object) -> CoordinationDriver:
        options = {"timeout": 600, "request_timeout": 60, **options}
        started.append(coordination.get_coordinator(url, member, **options))
        started[-1].start()
        return started[-1]

    yield start
    for coordinator in started:
        if coordinator.is_started:
            coordinator.stop()


def try_lock(url: str, shared: bool) -> bool:
    coordinator = coordination.get_coordinator(url, b"other")
    coordinator.start()
    try:
        return coordinator.get_lock(b"job").acquire(blocking=False, shared=shared)
    finally:
        coordinator.stop()


def record_events(coordinator: CoordinationDriver) -> list[bytes]:
    events: list[bytes] = []
    coordinator.watch_join_group(GROUP, lambda event: events.append(b"+" + event.member_id))
    coordinator.watch_leave_group(GROUP, lambda event: events.append(b"-" + event.member_id))
    return events


# -- locks -----------------------------------------------------------------------------------------


def test_timeout_limits_the_wait_and_not_the_hold(start: Start) -> None:
    held = start(b"a", lock_timeout=1, timeout=1).get_lock(b"job")
    assert held.acquire(timeout=1)
    waiting = start(b"b").get_lock(b"job")
    assert waiting.acquire(timeout=1.5) is False
    assert waiting.acquire(blocking=0.5) is False
    assert held.is_still_owner()


def test_refused_second_acquire_keeps_the_lock(start: Start) -> None:
    lock = start(b"a").get_lock(b"job")
    assert lock.acquire()
    assert not lock.acquire(blocking=False) and not lock.acquire(timeout=0.2)
    assert lock.heartbeat() and not start(b"b").get_lock(b"job").acquire(blocking=False)
    assert lock.release() and not lock.release()


def test_holder_learns_of_a_break(start: Start) -> None:
    lock, other = start(b"a").get_lock(b"job"), start(b"b").get_lock(b"job")
    assert not other.break_()
    assert lock.acquire() and lock.heartbeat()
    assert other.break_()
    assert lock.heartbeat() is False and lock.is_still_owner() is False
    assert other.acquire(blocking=False)
    assert not lock.release() and other.is_still_owner()


def test_broken_lock_fences_nothing(start: Start, cluster: MemberCluster) -> None:
    coordinator = start(b"a")
    first, second = coordinator.get_lock(b"first"), coordinator.get_lock(b"second")
    assert first.acquire() and second.acquire()
    assert first.break_() and second.break_()
    coordinator.join_group_create(GROUP)
    with blocking.connect(*cluster.sockets) as client:
        assert client.open("unrelated", blocking.Dict).set("key", 1)


def test_lost_native_lock_does_not_fence_the_driver(start: Start, cluster: MemberCluster) -> None:
    with blocking.connect(*cluster.sockets) as client:
        with client.lock("native") as native:
            token = native.token
        with client.fenced(token):
            coordinator = start(b"a")
            coordinator.join_group_create(GROUP)
            lock = coordinator.get_lock(b"job")
            assert lock.acquire() and lock.break_()


def test_shared_holders_are_counted_across_processes(start: Start, url: str) -> None:
    coordinator = start(b"a")
    first, second = coordinator.get_lock(b"job"), coordinator.get_lock(b"job")
    assert first.acquire(shared=True) and second.acquire(shared=True)
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as other:
        assert other.submit(try_lock, url, shared=True).result()
        assert second.release()
        assert not other.submit(try_lock, url, shared=False).result()
        assert first.release()
        assert other.submit(try_lock, url, shared=False).result()


def test_nested_shared_acquire_passes_a_waiting_writer(start: Start) -> None:
    reader, writer = start(b"a").get_lock(b"job"), start(b"b").get_lock(b"job")
    latecomer = start(b"c").get_lock(b"job")
    assert reader.acquire(shared=True)
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(writer.acquire, timeout=60)
        wait_until(lambda: not (latecomer.acquire(False, shared=True) and latecomer.release()))
        assert reader.acquire(blocking=False, shared=True)
        assert reader.release() and not writing.done()
        assert reader.release() and writing.result()


def test_stop_frees_locks(start: Start) -> None:
    coordinator = start(b"a")
    lock = coordinator.get_lock(b"job")
    assert lock.acquire()
    coordinator.stop()
    assert start(b"b").get_lock(b"job").acquire(blocking=False)
    assert not lock.is_still_owner() and not lock.release()


def test_similar_names_are_independent(start: Start) -> None:
    coordinator = start(b"a/b")
    names = [b"a", b"a/b", b"a%2Fb", b"\xff"]
    assert all(coordinator.get_lock(name).acquire(blocking=False) for name in names)
    for name in names:
        coordinator.create_group(name).get()
    coordinator.join_group(b"a/b").get()
    assert sorted(coordinator.get_groups().get()) == sorted(names)
    assert [coordinator.get_members(name).get() for name in names] == [
        set(),
        {b"a/b"},
        set(),
        set(),
    ]


# -- groups and leaders ----------------------------------------------------------------------------


def test_heartbeat_rejoins_with_the_latest_capabilities(start: Start) -> None:
    observer, member = start(b"observer"), start(b"a", timeout=3)
    observer.create_group(GROUP).get()
    events = record_events(observer)
    member.join_group(GROUP, {"version": 1}).get()
    member.update_capabilities(GROUP, {"version": 2}).get()
    wait_until(lambda: not observer.get_members(GROUP).get())
    member.heartbeat()
    assert observer.get_members_with_capabilities(GROUP).get() == {b"a": {"version": 2}}
    observer.run_watchers()
    assert events == [b"+a", b"-a", b"+a"]


def test_heartbeat_does_not_undo_a_removal(start: Start) -> None:
    member = start(b"a")
    member.join_group_create(GROUP)
    start(b"a").leave_group(GROUP).get()
    member.heartbeat()
    assert member.get_members(GROUP).get() == set()


def test_heartbeat_leaves_a_membership_that_has_passed_to_a_namesake(start: Start) -> None:
    first, second = start(b"a"), start(b"a")
    first.join_group_create(GROUP)
    second.leave_group(GROUP).get()
    second.join_group(GROUP).get()
    first.heartbeat()
    assert not first._open.groups._joined


def test_requests_do_not_grow_with_the_groups(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Renewals travel on a connection of their own, and are not counted."""
    me, sent, send = start(b"a"), list[type](), Channel.send
    for number in range(5):
        me.join_group_create(b"group %d" % number)
    monkeypatch.setattr(Channel, "send", lambda self, x: (sent.append(type(x)), send(self, x)))
    me.heartbeat()
    assert [each for each in sent if each in (Read, Write)] == [Read]
    sent.clear()
    with me.get_lock(b"lock"):
        pass
    assert [each for each in sent if each in (Read, Write)] == [Write, Write]


def test_watchers_see_every_change_in_order(start: Start) -> None:
    """A callback that raises loses only its own event."""
    observer, a, b = start(b"observer"), start(b"a"), start(b"b")
    observer.create_group(GROUP).get()
    events = record_events(observer)
    for change in (b.join_group, a.join_group, b.leave_group, b.join_group, a.leave_group):
        change(GROUP).get()

    def fail_once(_: object) -> None:
        observer.unwatch_join_group(GROUP, fail_once)
        raise ZeroDivisionError

    observer.watch_join_group(GROUP, fail_once)
    with pytest.raises(ZeroDivisionError):
        observer.run_watchers()
    observer.run_watchers()
    assert events == [b"+b", b"+a", b"-b", b"+b", b"-a"]


def test_partitioners_agree_after_restarts_and_updates(start: Start) -> None:
    a, b, c = start(b"a"), start(b"b"), start(b"c")
    ours = a.join_partitioned_group(GROUP)
    stock = partitioner.Partitioner(a, GROUP)
    b.join_partitioned_group(GROUP, weight=9)
    a.run_watchers()
    c.join_partitioned_group(GROUP)
    c.stop()
    b.stop()
    b = start(b"b")
    restarted = b.join_partitioned_group(GROUP, weight=5)
    a.run_watchers()
    assert ours.ring.nodes == stock.ring.nodes == {b"a": 1, b"b": 5}

    b.update_capabilities(GROUP, {"weight": 2}).get()
    a.run_watchers()
    b.run_watchers()
    assert ours.ring.nodes == {b"a": 1, b"b": 2} and len(ours.ring) == 3 * ours.partitions
    assert all(ours.belongs_to_self(n) != restarted.belongs_to_self(n) for n in range(200))


def test_leadership_moves_when_the_leader_leaves_or_stands_down(start: Start) -> None:
    a, b = start(b"a"), start(b"b")
    elected: list[bytes] = []
    for each in (a, b):
        each.join_group_create(GROUP)
        each.watch_elected_as_leader(GROUP, lambda event: elected.append(event.member_id))
    for each in (a, b, a):
        each.run_watchers()
    assert elected == [b"a"] and not b.stand_down_group_leader(GROUP)
    a.leave_group(GROUP).get()
    for each in (a, b):
        each.run_watchers()
    assert elected == [b"a", b"b"] and a.get_leader(GROUP).get() == b"b"
    assert b.stand_down_group_leader(GROUP) and a.get_leader(GROUP).get() is None


def test_leadership_ends_without_heartbeats(start: Start) -> None:
    a, b = start(b"a", timeout=2), start(b"b")
    a.create_group(GROUP).get()
    for each in (a, b):
        each.watch_elected_as_leader(GROUP, lambda event: event.member_id)
    assert a.run_watchers() == [b"a"]
    wait_until(lambda: b.run_watchers() == [b"b"])
    assert a.run_watchers() == []


# -- failures --------------------------------------------------------------------------------------


def test_state_survives_one_member_and_calls_end_without_quorum(start: Start) -> None:
    with members(3) as cluster:
        a, b = start(b"a", url_of(cluster)), start(b"b", url_of(cluster))
        impatient = start(b"c", url_of(cluster), request_timeout=2)
        a.join_group_create(GROUP)
        events = record_events(a)
        lock = a.get_lock(b"job")
        assert lock.acquire()

        cluster.kill(0)  # the one that the clients prefer
        b.join_group(GROUP).get()
        a.run_watchers()
        assert events == [b"+b"] and a.get_members(GROUP).get() == {b"a", b"b"}
        assert lock.is_still_owner() and not b.get_lock(b"job").acquire(blocking=False)
        a.stop()
        b.stop()

        impatient.join_group(GROUP).get()
        cluster.kill(1)
        assert impatient.get_lock(b"free").acquire(blocking=False) is False
        assert impatient.get_lock(b"free").acquire(timeout=0.5) is False
        impatient.heart.start()
        with pytest.raises(coordination.OperationTimedOut):
            impatient.get_members(GROUP).get()
        impatient.stop()


def test_heartbeat_restores_groups_after_the_cluster_lost_its_data(start: Start) -> None:
    with members(1) as cluster:
        a, b = start(b"a", url_of(cluster)), start(b"b", url_of(cluster))
        a.join_group_create(GROUP, {"weight": 1})
        b.join_group(GROUP, {"weight": 2}).get()
        events = record_events(a)
        cluster.restore_empty(0)
        cluster.start(0)
        b.heartbeat()
        a.heartbeat()
        b.leave_group(GROUP).get()
        assert b.get_members_with_capabilities(GROUP).get() == {b"a": {"weight": 1}}
        a.run_watchers()
        assert [event for event in events if event.endswith(b"b")][-1] == b"-b"
        a.stop()
        b.stop()


def test_reads_are_never_leased() -> None:
    check_never_leased(lambda url: coordination.get_coordinator(url, b"a").start())


def test_urls() -> None:
    check_urls(lambda url: coordination.get_coordinator(url, b"a").start(), needs_scheme=True)


def test_invalid_option_is_refused() -> None:
    with pytest.raises(coordination.ToozError, match="timeout must be a positive number"):
        coordination.get_coordinator("unisono://?timeout=soon", b"a")


@pytest.mark.parametrize("forker", ["python", "c"])
def test_forked_child_leaves_membership_and_lock_to_parent(url: str, forker: str) -> None:
    program = "-m", "tests.system.forks.programs", "tooz_coordinator"
    subprocess.run([sys.executable, *program, forker, url], check=True, timeout=120)
