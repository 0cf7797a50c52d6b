"""Tests of the blocking API with embedded members on real sockets."""

import os
import signal
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from copy import copy
from pathlib import Path

import pytest

from tests.engine.embedded.cluster import unique_addresses
from unisono import blocking
from unisono._base.errors import ConnectionLost, LockLost, UsageError
from unisono._cli.local_cluster import await_members, make_daemons
from unisono._client.sync.loop_thread import _FairLock
from unisono.replicated import Change, Counter, Dict, Queue, Replicated, command

SECONDS_MAX = 60


class Stock(Replicated, version=1):
    """A user-defined replicated object."""

    def __init__(self) -> None:
        self.items: dict[str, list[int]] = {}

    @command
    def add(self, name: str, number: int = 1) -> int:
        """Add a delivery of an item and return the new total."""
        self.items[name] = [*self.items.get(name, []), number]
        return self.count(name)

    @command
    def take(self, name: str) -> int:
        """Remove and return the most recent delivery of an item."""
        if name not in self.items:
            raise LookupError(f"{name} is sold out")
        return self.items[name].pop()

    def count(self, name: str) -> int:
        """Return the total quantity of an item."""
        return sum(self.items[name])

    def find(self, is_wanted: Callable[[str], object]) -> list[str]:
        """Return the item names that match a predicate."""
        return [name for name in self.items if is_wanted(name)]

    def sizes(self) -> Iterator[int]:
        """Yield the number of deliveries of each item."""
        yield from map(len, self.items.values())


@contextmanager
def cluster(tmp_path: Path, number: int) -> Iterator[Sequence[blocking.Node]]:
    """Open `number` members concurrently, with timeouts generous enough for a busy machine."""
    peers = unique_addresses(number)
    nodes = [
        blocking.embedded(
            "test", listen=address, peers=peers, key_file=tmp_path / "key", timeout=SECONDS_MAX
        )
        for address in peers
    ]
    with ExitStack() as stack, ThreadPoolExecutor(number) as threads:
        list(threads.map(stack.enter_context, nodes))
        yield nodes


@pytest.fixture
def node(tmp_path: Path) -> Iterator[blocking.Node]:
    """Open a single-member cluster."""
    with cluster(tmp_path, 1) as (node,):
        yield node


def test_members_share_objects_locks_and_groups(tmp_path: Path) -> None:
    inside: list[int] = []

    def work(node: blocking.Node) -> list[bytes]:
        carts, number = node.replicated("carts", Dict), node.replicated("number", Counter)
        carts.set(node.node_id, ["tea"])
        assert carts.until(lambda: len(carts) == 2)
        with node.lock("one at a time") as lock:
            inside.append(node.node_id)
            assert len(inside) == 1
            lock.check()
            number.add(int(lock.token > 0))
            inside.clear()
        with node.group("orders") as group:
            node.barrier("joined", 2).wait()
            group.commit(b"%d" % node.node_id)
            found: list[bytes] = []
            while len(found) < 2:
                event = group.next(SECONDS_MAX)
                found += [event.data] if isinstance(event, blocking.Message) else []
            node.barrier("read", 2).wait()
        assert number.latest().value == 2
        return found

    with cluster(tmp_path, 2) as nodes, ThreadPoolExecutor(2) as threads:
        first, second = threads.map(work, nodes)
    assert first == second
    assert len(set(first)) == 2


def test_user_defined_object_works_through_the_proxy(node: blocking.Node) -> None:
    with node.replicated("stock", Stock) as stock:
        assert stock.add("tea", 2) == 2
        assert stock.add("tea", number=3) == 5
        with pytest.raises(LookupError, match="coffee is sold out"):
            stock.take("coffee")
        found = stock.items
        assert found == {"tea": [2, 3]}
        found["tea"].clear()  # modifies only a copy
        assert stock.latest().count("tea") == 5
        assert list(stock.sizes()) == [2]
        with pytest.raises(UsageError, match="@command"):
            stock.items = {}
        with pytest.raises(AttributeError):
            stock.price("tea")
        with pytest.raises(AttributeError):
            copy(stock)
    with pytest.raises(UsageError, match="closed"):
        stock.add("tea")


def test_dict_and_queue_work_without_asyncio(node: blocking.Node) -> None:
    carts, queue = node.replicated("carts", Dict), node.replicated("queue", Queue)
    changes = carts.changes()
    carts.update({"ann": ["tea"], "bob": []})
    assert "ann" in carts
    assert carts["ann"] == ["tea"]
    assert dict(carts.items()) == {"ann": ["tea"], "bob": []}
    assert [*carts] == [*carts.keys()] == ["ann", "bob"]
    assert [*carts.values()] == [["tea"], []]
    change = next(changes)
    assert isinstance(change, Change)
    assert change.command == "update"
    changes.close()
    queue.put("job")
    assert queue.get() == "job"


def test_timeout_interrupts_a_blocked_call(node: blocking.Node) -> None:
    queue = node.replicated("queue", Queue)
    with pytest.raises(TimeoutError), blocking.timeout(0.01):
        queue.get()
    with blocking.timeout(SECONDS_MAX):
        queue.put("job")
        assert queue.get() == "job"


def test_callbacks_may_read_but_not_block(
    node: blocking.Node,
) -> None:
    carts = node.replicated("carts", Dict)
    with pytest.raises(UsageError, match="only read in the callback"):
        carts.until(lambda: carts.set("a", 1))
    stock = node.replicated("stock", Stock)
    stock.add("tea")
    assert stock.find(lambda name: name not in carts) == ["tea"]
    with pytest.raises(UsageError, match="only read in the callback"):
        stock.find(stock.take)


def test_breaking_out_of_leader_loop_leaves_the_election(node: blocking.Node) -> None:
    for _ in range(2):
        for leader in node.leader("scheduler"):
            assert leader.is_me
            break


def test_partitioned_lock_holder_fails_its_next_check(tmp_path: Path) -> None:
    with cluster(tmp_path, 2) as (one, two):
        lock = one.lock("report", lease=1)
        lock.__enter__()
        lock.check()
        two.close()
        with pytest.raises(LockLost, match="partitioned"):
            lock.check()
        with pytest.raises(LockLost, match="partitioned"):
            lock.__exit__(None, None, None)


def test_non_blocking_acquire_fails_while_lock_is_held(node: blocking.Node) -> None:
    with node.lock("report"):
        assert not node.lock("report").acquire(wait=False)
    lock = node.lock("report")
    assert lock.acquire(wait=False)
    lock.release()


def test_close_wakes_blocked_callers(node: blocking.Node) -> None:
    queue = node.replicated("queue", Queue)
    with ThreadPoolExecutor(1) as threads:
        waiting = threads.submit(queue.get)
        assert not waiting.done()
        node.close()
        with pytest.raises((UsageError, ConnectionLost), match="closed"):
            waiting.result(SECONDS_MAX)
    with pytest.raises(ConnectionLost, match="closed"):
        queue.put("late")
    assert len(queue) == 0


def test_forked_child_must_open_its_own_node(
    node: blocking.Node,
) -> None:
    carts = node.replicated("carts", Dict)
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
    assert [*carts] == ["parent"]


def test_read_lock_is_reentrant_for_signal_handlers() -> None:
    lock = _FairLock()
    with lock._gate:  # the thread is waiting for the lock
        lock.acquire()
        lock.acquire()  # or has acquired it without recording that yet
        lock.release()
        lock.release()


def test_objects_and_locks_also_work_through_a_daemon(tmp_path: Path) -> None:
    (daemon,) = make_daemons(tmp_path, 1)
    try:
        daemon.start()
        await_members([daemon])
        with blocking.connect(daemon.directory) as node:
            carts = node.replicated("carts", Dict)
            carts.set("ann", 1)
            with node.lock("report") as lock:
                lock.check()
            assert carts["ann"] == 1
    finally:
        daemon.stop()


def test_unopened_node_raises_usage_error() -> None:
    node = blocking.embedded("test", listen="127.0.0.1:1026")
    with pytest.raises(UsageError, match="the node is not open"):
        node.replicated("carts", Dict)
