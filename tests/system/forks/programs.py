"""Programs that fork while they use a client: `python programs.py NAME python|c [ARGUMENT...]`.

With `c`, Unisono's fork hooks never run, as under uWSGI. Each child ends with `sys.exit`, so that
it unwinds its parent's `with` blocks and runs the exit handlers and finalizers.
"""

# ruff: noqa: E402  # the hooks are withheld before Unisono is imported
import asyncio
import ctypes
import faulthandler
import gc
import mmap
import os
import select
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

IS_FORKED_BY_C = sys.argv[2] == "c"
SECONDS_MAX = 40
CHILD_STATUS = 7


def _register_unless_ours(register: Callable[..., None], **hooks: Any) -> None:
    if not any(str(getattr(x, "__module__", "")).startswith("unisono") for x in hooks.values()):
        register(**hooks)


if IS_FORKED_BY_C:
    os.register_at_fork = partial(_register_unless_ours, os.register_at_fork)

import unisono
from unisono import ais, blocking, replication, sam
from unisono._base.errors import CsError
from unisono._base.log_events import Level
from unisono._os import forks
from unisono._os.linux.syscalls import pidfd_open
from unisono.ais import sa
from unisono.blackbox.file_blackbox import CURRENT, FileBlackbox
from unisono.blackbox.recorder import Blackbox


def fork() -> int:
    # The interpreter itself can hang if C forks while another thread is waiting for the GIL. Where
    # there are threads, the fork therefore goes through Python, but still without our hooks.
    is_raw = IS_FORKED_BY_C and threading.active_count() == 1
    return int(ctypes.PyDLL(None).fork()) if is_raw else os.fork()


def in_child(act: Callable[[], object] = lambda: None) -> None:
    """Run `act` in a child, which then exits normally, and wait for it."""
    if (child := fork()) == 0:
        act()
        sys.exit(CHILD_STATUS)
    has_exited = select.select([pidfd_open(child)], [], [], SECONDS_MAX)[0]
    if not has_exited:
        os.kill(child, 9)
    assert has_exited, "the child hangs"
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == CHILD_STATUS


@contextmanager
def held_by_a_thread(*mutexes: AbstractContextManager[Any]) -> Iterator[None]:
    """Let another thread, which a child does not inherit, hold some mutexes during the block."""
    is_held, is_over, parent = threading.Event(), threading.Event(), os.getpid()

    def hold() -> None:
        for mutex in mutexes:
            mutex.__enter__()
        is_held.set()
        is_over.wait()
        for mutex in mutexes:
            mutex.__exit__(None, None, None)

    threading.Thread(target=hold, daemon=True).start()
    is_held.wait()
    try:
        yield
    finally:
        if os.getpid() == parent:
            is_over.set()


def refused(use: Callable[[], object]) -> None:
    try:
        use()
    except unisono.UnisonoError as error:
        assert "parent" in str(error), error  # noqa: PT017  # this is no test module
    else:
        raise AssertionError("the child has used what belongs to its parent")


def on_own_loop(work: Callable[[], Any]) -> None:
    """Await `work` on a new loop, and exit. The child's first thread is in its parent's loop."""
    done: list[object] = []
    thread = threading.Thread(target=lambda: done.append(asyncio.run(work())))
    thread.start()
    thread.join()
    os._exit(CHILD_STATUS if done else 1)


# -- the store -------------------------------------------------------------------------------------


def store_workers(url: str) -> None:
    """Workers use a connection from import time at once, each from several threads."""
    users = blocking.connect(url, timeout=SECONDS_MAX).open("users", blocking.Dict[str, str])
    users.update({name: name for name in "abcdefghijkl"})
    children = []
    for names in ("abc", "def", "ghi", "jkl"):
        if (child := fork()) == 0:
            right: list[bool] = []
            look_up = lambda name, right=right: right.extend(
                users.get(name) == name for _ in range(20)
            )
            threads = [threading.Thread(target=look_up, args=[name]) for name in names]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()
            sys.exit(right != [True] * 60)
        children.append(child)
    assert [os.waitpid(child, 0)[1] for child in children] == [0] * 4
    assert users.get("a") == "a"


def store_holds(url: str) -> None:
    def act() -> None:
        assert not held.is_held and "parent" in held.lost()
        assert not cluster.lock("report").acquire(wait=False)
        assert cluster.lease.id not in (0, session)
        assert mirror.get("theme") == "dark"
        in_child()

    def fail() -> None:
        sys.excepthook = lambda *_: os._exit(CHILD_STATUS)
        raise RuntimeError("a failure of the child is not one of its parent's job")

    with blocking.connect(url, timeout=SECONDS_MAX, lease=SECONDS_MAX * 2) as cluster:
        jobs, config = cluster.open("jobs", blocking.Queue), cluster.open("config", blocking.Dict)
        jobs.put("only job")
        config.set("theme", "dark", ephemeral=True)
        mirror = config.mirror()
        lock = cluster.lock("report")
        with cluster.grant_lease(600) as lease, lock as held, jobs.reserve():
            session = cluster.lease.id
            for each in (act, fail, lock.release, held.release, cluster.close, lambda: None):
                with held_by_a_thread(cluster._session.mutex):
                    in_child(each)
                held.check()
                lease.renew()
                assert config.get("theme") == "dark" and cluster.lease.id == session


def store_lease(url: str) -> None:
    """A child may take over a lease only if its parent had no block open at the fork."""

    def act() -> None:
        assert not held.revoke()
        refused(held.renew)
        refused(held.__enter__)
        assert "parent" in held.lost()

    def act_after_the_block() -> None:
        held.__exit__(None, None, None)
        act()
        os._exit(CHILD_STATUS)

    with blocking.connect(url, timeout=SECONDS_MAX) as cluster:
        keys, loose = cluster.open("keys", blocking.Dict), cluster.grant_lease(600)
        with cluster.grant_lease(600) as held:
            keys.set("held", 1, lease=held)
            keys.set("loose", 1, lease=loose)
            in_child(act)
            in_child(act_after_the_block)
            in_child(lambda: (loose.renew(), loose.revoke()))
            assert dict(keys.items()) == {"held": 1}


def store_at_exit(url: str) -> None:
    """The child never uses the client, so only the exit handler and finalizers can notice."""
    cluster = blocking.connect(url, timeout=SECONDS_MAX)
    held = cluster.lock("report").acquire()
    in_child()
    held.check()


async def store_asyncio(url: str) -> None:
    async def use() -> None:
        assert not await cluster.lock("report").acquire(wait=False)
        assert cluster.lease.id not in (0, session)
        await cluster.close()

    async with unisono.connect(url, timeout=SECONDS_MAX) as cluster:
        async with cluster.lock("report") as lock:
            session = cluster.lease.id
            in_child(lambda: on_own_loop(use))
            in_child()
            await lock.check()


def embedded_member(directory: str) -> None:
    with blocking.embedded("shop", data_dir=directory, timeout=SECONDS_MAX) as cluster:
        carts = cluster.open("carts", blocking.Dict)
        with cluster.lock("report") as lock, cluster.group("g") as group:
            carts.set("ann", 1)
            files = sorted(Path(directory).rglob("*"))
            in_child(lambda: (refused(lambda: carts.set("child", 1)), refused(group.next)))
            in_child()
            assert sorted(Path(directory).rglob("*")) == files
            lock.check()
            group.commit(b"parent")
        assert dict(carts.items()) == {"ann": 1}


def tooz_coordinator(url: str) -> None:
    def act() -> None:
        assert not lock.release() and not lock.acquire(blocking=False)
        assert coordinator.get_members(b"g").get() == {b"parent"}
        coordinator.stop()

    coordinator = import_module("tooz.coordination").get_coordinator(url, b"parent", timeout=600)
    coordinator.start(start_heart=True)
    assert (lock := coordinator.get_lock(b"job")).acquire()
    coordinator.join_group_create(b"g")
    in_child(act)
    assert lock.is_still_owner()
    assert coordinator.get_members(b"g").get() == {b"parent"}
    coordinator.stop()


class Operations(list[bytes]):
    def apply(self, operation: bytes) -> None:
        self.append(operation)

    def snapshot(self) -> list[bytes]:
        return list(self)

    def restore(self, records: Iterator[bytes]) -> None:
        self[:] = records


async def replica(directory: str = "") -> None:
    def act() -> None:
        assert not log.is_synced
        refused(partial(log.commit(b"child").send, None))
        refused(partial(log.commit().send, None))
        refused(log.discard_state)

    state = Operations()
    async with unisono.embedded("shop") as cluster:
        async with replication.replicate(
            cluster, "log", state, data_dir=directory or None, in_memory=not directory
        ) as log:
            await log.commit(b"before")
            in_child()
            in_child(act)
            pending = asyncio.create_task(log.commit(b"pending"))
            await asyncio.sleep(0)
            in_child()
            await pending
            await log.commit(b"after")
        assert state == [b"before", b"pending", b"after"]
        if directory:
            stored = Operations()
            async with replication.replicate(cluster, "log", stored, data_dir=directory) as log:
                await log.commit()
            assert stored == state


# -- groups ----------------------------------------------------------------------------------------


def groups(directory: str) -> None:
    def act() -> None:
        refused(lambda: group.send(b"child"))
        refused(lambda: group.commit(b"child"))
        refused(group.next)
        assert len(cluster.admin.group_members("g")) == 1
        with cluster.group("own") as own:
            own.send(b"own")

    with blocking.connect(directory, reconnect=True) as cluster, cluster.group("g") as group:
        group.next()
        group.send_many([b"read", b"unread"])
        assert group.next(SECONDS_MAX).data == b"read"
        in_child(act)
        in_child()
        connection = group._connection
        with held_by_a_thread(connection._read_lock.lock, connection._write_lock.lock):
            in_child(act)
            in_child()
        group.send(b"parent")
        assert [group.next(SECONDS_MAX).data for _ in range(2)] == [b"unread", b"parent"]
        assert len(cluster.admin.group_members("g")) == 1


async def groups_asyncio(directory: str) -> None:
    async def use() -> None:
        for call in (group.send(b"child"), group.commit(b"child"), group.next()):
            refused(partial(call.send, None))
        assert len(await cluster.admin.group_members("g")) == 1
        await cluster.close()

    async with unisono.connect(directory) as cluster, cluster.group("g") as group:
        await group.next()
        in_child(lambda: on_own_loop(use))
        in_child()
        await group.send(b"parent")
        assert (await group.next(SECONDS_MAX)).data == b"parent"


def groups_collected(directory: str) -> None:
    """The collector clears weak references before it runs the finalizers of a cycle."""

    async def join() -> None:
        cluster = await unisono.connect(directory).__aenter__()
        cycle.extend([cycle, cluster, await cluster.group("g").__aenter__()])

    def collect() -> None:
        nonlocal cycle
        cycle = []
        gc.collect()
        os._exit(CHILD_STATUS)

    cycle: list[Any] = []
    loop = asyncio.new_event_loop()
    loop.run_until_complete(join())
    loop.run_until_complete(cycle[2].next())
    in_child(collect)
    loop.run_until_complete(cycle[2].send(b"parent"))
    assert loop.run_until_complete(cycle[2].next(SECONDS_MAX)).data == b"parent"
    loop.run_until_complete(cycle[1].close())


# -- AIS -------------------------------------------------------------------------------------------


def ais_session(directory: str) -> None:
    def act() -> None:
        assert not lock.is_held and not lock.token
        assert not session.lock("x").acquire(wait=False)
        assert not lock.is_held
        checkpoint.set("by", b"child")
        refused(queue.get)

    with ais.blocking.connect(directory) as session:
        with session.checkpoint("c") as checkpoint, session.queue("q") as queue:
            with session.lock("x") as lock:
                session.send("q", b"for the parent")
                for each in (act, lambda: None):
                    with held_by_a_thread(session._link.connection._mutex):
                        in_child(each)
                lock.check()
            assert checkpoint.get("by") == b"child"
            assert queue.get(SECONDS_MAX).data == b"for the parent"


async def ais_asyncio(directory: str) -> None:
    async def use() -> None:
        assert not await session.lock("x").acquire(wait=False)
        assert not lock.is_held
        await session.__aexit__(None, None, None)

    async with ais.connect(directory) as session, session.lock("x") as lock:
        in_child(lambda: on_own_loop(use))
        in_child()
        await lock.check()


def ais_standard_functions(directory: str) -> None:
    def act() -> None:
        assert sa.saClmFinalize(service) == sa.saTmrFinalize(timers) == CsError.BAD_HANDLE
        assert sa.saClmFinalize(sa.saClmInitialize(instance=directory)[1]) == CsError.OK

    service, timers = sa.saClmInitialize(instance=directory)[1], sa.saTmrInitialize()[1]
    in_child(act)
    assert sa.saClmDispatch(service, 2) == CsError.OK
    assert sa.saClmFinalize(service) == sa.saTmrFinalize(timers) == CsError.OK


# -- SAM and the blackbox --------------------------------------------------------------------------


def sam_worker() -> None:
    if "UNISONO_TEST_IS_WORKER" not in os.environ:
        os.environ["UNISONO_TEST_IS_WORKER"] = "1"
        supervisor = sam.Supervisor([sys.executable, *sys.argv], restart="never")
        assert (supervisor.run().status, supervisor.data) == (0, b"parent")
        return
    worker = sam.attach()
    worker.store(b"parent")
    in_child(lambda: (refused(worker.report), refused(lambda: worker.store(b"child"))))
    worker.report()


def blackbox() -> None:
    recorder = Blackbox(1)
    assert recorder.open()
    listener = recorder.fast_listener({1: 0}, (), lambda _: None)
    entry = type("Entry", (), {"event": 1, "a": 0, "b": 0, "text": ""})
    read = lambda: os.pread(recorder.descriptor, recorder.ring_bytes, 0)
    before = read()
    in_child(lambda: recorder.on_log(1))
    in_child(lambda: listener(entry))
    in_child(lambda: recorder.log(3, "MAIN", "child"))
    assert read() == before
    recorder.on_log(1)
    assert read() != before


def blackbox_file(directory: str) -> None:
    def act() -> None:
        box.discard()
        box.listener(Level.ERROR, "MAIN", "the child's line")
        box.close()
        assert not faulthandler.is_enabled()

    box = FileBlackbox()
    box.persist(Path(directory))
    with held_by_a_thread(box._lock):
        in_child(act)
    assert Path(directory, CURRENT).exists()
    assert b"child" not in box.read(is_current=True)


# -- the mechanism ---------------------------------------------------------------------------------


class Resource:
    def __init__(self, fails: bool = False, *, is_lasting: bool = False) -> None:
        self.fails, self.disowned = fails, 0
        forks.watch(self, is_lasting=is_lasting)

    def disown(self) -> None:
        forks.check()
        self.disowned += 1
        if self.fails:
            raise RuntimeError("the loop is closed")


def disowns_each_once() -> None:
    """Some fail. What the child creates before its first check is its own."""

    def act() -> None:
        with suppress(RuntimeError):
            forks.check()
        own = Resource()
        assert [each.disowned for each in (*inherited, lasting, own)] == [1] * 11 + [0]
        in_child(lambda: again(own))

    def again(parents: Resource) -> None:
        own = Resource()
        assert [each.disowned for each in (*inherited, parents, lasting, own)] == [1] * 11 + [2, 0]

    sys.unraisablehook = lambda _: None
    inherited, lasting = [Resource(each % 2 == 0) for each in range(10)], Resource(is_lasting=True)
    in_child(act)
    assert not any(each.disowned for each in (*inherited, lasting))


def descendant_with_the_same_pid() -> None:
    def act() -> None:
        os.getpid = lambda: pid
        assert parent.is_ancestor() and resource.disowned

    pid, parent, resource = os.getpid(), forks.current(), Resource()
    in_child(act)
    assert not parent.is_ancestor()


def kernel_without_wiped_pages() -> None:
    def act() -> None:
        assert parent.is_ancestor() and resource.disowned == 1
        assert not forks.current().is_ancestor()

    forks._wiped_byte, forks.IS_CHECKED = None, memoryview(mmap.mmap(-1, 1))
    parent, resource = forks.current(), Resource()
    in_child(act)
    assert not (parent.is_ancestor() or resource.disowned)


if __name__ == "__main__":
    if asyncio.iscoroutine(result := globals()[sys.argv[1]](*sys.argv[3:])):
        from tests.support.forked import exit_in_child

        asyncio.run(exit_in_child(result))
