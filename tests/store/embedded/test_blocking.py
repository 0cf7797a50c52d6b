"""Tests of the blocking API with embedded members on real sockets."""

import os
import signal
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.store.embedded.cluster import unique_addresses
from unisono import blocking
from unisono._base.errors import ConnectionLost, LeaseLost, UsageError
from unisono.blocking import Counter, Dict, Queue
from unisono.cli.demo.local_cluster import await_members, make_daemons
from unisono.store.embedded.blocking_api import _FairLock

SECONDS_MAX = 60


@contextmanager
def cluster(tmp_path: Path, number: int, **more: float) -> Iterator[Sequence[blocking.Cluster]]:
    """Open `number` members concurrently, with timeouts generous enough for a busy machine."""
    peers = unique_addresses(number)
    nodes = [
        blocking.embedded(
            "test",
            listen=address,
            peers=peers,
            data_dir=tmp_path / address,
            key_file=tmp_path / "key",
            timeout=SECONDS_MAX,
            **more,
        )
        for address in peers
    ]
    with ExitStack() as stack, ThreadPoolExecutor(number) as threads:
        list(threads.map(stack.enter_context, nodes))
        nodes[0].admin.end_lock_delay()  # with these timeouts, it would last about 90 s
        yield nodes


@pytest.fixture
def node(tmp_path: Path) -> Iterator[blocking.Cluster]:
    """Open a single-member cluster."""
    with cluster(tmp_path, 1) as (node,):
        yield node


@pytest.mark.long
def test_members_share_objects_locks_and_groups(tmp_path: Path) -> None:
    inside: list[int] = []

    def work(node: blocking.Cluster) -> list[bytes]:
        carts, number = node.open("carts", Dict), node.open("number", Counter)
        carts.set(node.admin.node_id, ["tea"])
        with node.lock("one at a time") as lock:
            inside.append(node.admin.node_id)
            assert len(inside) == 1
            lock.check()
            number.add(int(lock.token > 0))
            inside.clear()
        with node.group("orders") as group:
            node.barrier("joined", 2).wait()
            group.commit(b"%d" % node.admin.node_id)
            found: list[bytes] = []
            while len(found) < 2:
                event = group.next(SECONDS_MAX)
                found += [event.data] if isinstance(event, blocking.Message) else []
            node.barrier("read", 2).wait()
        assert number.get() == carts.count() == 2
        return found

    with cluster(tmp_path, 2) as nodes, ThreadPoolExecutor(2) as threads:
        first, second = threads.map(work, nodes)
    assert first == second
    assert len(set(first)) == 2


def take(queue: Queue) -> object:
    with queue.reserve() as job:
        return job.value


def test_dict_and_queue_work_without_asyncio(node: blocking.Cluster) -> None:
    carts, queue = node.open("carts", Dict), node.open("queue", Queue)
    changes = carts.watch(after=carts.revision())
    carts.update({"ann": ["tea"], "bob": []})
    assert carts.contains("ann")
    assert carts.get("ann") == ["tea"]
    assert dict(carts.items()) == {"ann": ["tea"], "bob": []}
    assert next(changes).key == "ann"
    queue.put("job")
    assert take(queue) == "job"


def test_timeout_interrupts_a_blocked_call(node: blocking.Cluster) -> None:
    queue = node.open("queue", Queue)
    with pytest.raises(TimeoutError), blocking.timeout(0.01):
        take(queue)
    with blocking.timeout(SECONDS_MAX):
        queue.put("job")
        assert take(queue) == "job"


@pytest.mark.long
def test_partitioned_lock_holder_fails_its_next_check(tmp_path: Path) -> None:
    with cluster(tmp_path, 2, lease=3) as (one, two):
        lock = one.lock("report")
        held = lock.__enter__()
        held.check()
        two.close()
        with pytest.raises(LeaseLost):
            held.check()
        with pytest.raises(LeaseLost):
            lock.__exit__(None, None, None)


def test_non_blocking_acquire_fails_while_lock_is_held(node: blocking.Cluster) -> None:
    with node.lock("report"):
        assert not node.lock("report").acquire(wait=False)
    lock = node.lock("report")
    assert lock.acquire(wait=False)
    lock.release()


def test_close_wakes_blocked_callers(node: blocking.Cluster) -> None:
    queue = node.open("queue", Queue)
    with ThreadPoolExecutor(1) as threads:
        waiting = threads.submit(take, queue)
        assert not waiting.done()
        node.close()
        with pytest.raises((UsageError, ConnectionLost), match="closed"):
            waiting.result(SECONDS_MAX)
    with pytest.raises(UsageError, match="closed"):
        queue.put("late")


def test_forked_child_must_open_its_own_node(
    node: blocking.Cluster,
) -> None:
    carts = node.open("carts", Dict)
    child = os.fork()
    if not child:
        # make the alarm kill the child instead of raising
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.alarm(SECONDS_MAX)
        try:
            carts.set("child", 1)
        except ConnectionLost as error:
            os._exit(7 if "fork" in str(error) else 8)
        finally:
            os._exit(9)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
    carts.set("parent", 1)
    assert dict(carts.items()) == {"parent": 1}


def test_loop_lock_is_reentrant_for_signal_handlers() -> None:
    lock = _FairLock()
    with lock._gate:  # the thread is waiting for the lock
        lock.acquire()
        lock.acquire()  # or has acquired it without recording that yet
        lock.release()
        lock.release()


@pytest.mark.long
def test_objects_and_locks_also_work_through_a_daemon(tmp_path: Path) -> None:
    (daemon,) = make_daemons(tmp_path, 1)
    try:
        daemon.start()
        await_members([daemon])
        with blocking.embedded(daemon.directory, data_dir=tmp_path / "data", insecure=True) as node:
            carts = node.open("carts", Dict)
            carts.set("ann", 1)
            with node.lock("report") as lock:
                lock.check()
            assert carts.get("ann") == 1
    finally:
        daemon.stop()


@pytest.mark.long
def test_unopened_node_raises_usage_error() -> None:
    node = blocking.embedded("test", listen="127.0.0.1:1026")
    with pytest.raises(UsageError, match="the embedded member is not running"):
        node.open("carts", Dict).get("ann")
