"""Tests for the blocking API, against real daemons that run in another thread."""

import os
import select
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from queue import SimpleQueue
from unittest.mock import patch

import pytest

from tests.ais.client.threaded import ThreadedCluster, in_thread
from unisono import ais
from unisono._base.errors import ClusterError, ConnectionLost, CsError, UsageError
from unisono.ais import sa
from unisono.ais.client.handle_table import HandleTable
from unisono.ais.client.values import nanoseconds
from unisono.ais.daemon.leases import Leases
from unisono.ais.limits import AIS_SECTION_BYTES_MAX
from unisono.ais.sa.service import DISPATCH_BLOCKING, ObjectHandle, find_service
from unisono.ais.wire.msg import MessageArrived
from unisono.ais.wire.objects import END


@pytest.fixture
def threaded(tmp_path: Path) -> Iterator[ThreadedCluster]:
    with in_thread({tmp_path / "alice": (1, 1001)}) as threaded:
        yield threaded


@pytest.fixture
def alice(tmp_path: Path, threaded: ThreadedCluster) -> Iterator[ais.blocking.Session]:
    with ais.blocking.connect(tmp_path / "alice") as alice:
        yield alice


@pytest.mark.long
def test_concurrent_writes_from_threads_are_all_stored(
    alice: ais.blocking.Session,
) -> None:
    with alice.checkpoint("numbers") as table:

        def write(first: int) -> None:
            for number in range(first, 20, 5):
                table.set(b"%d" % number, b"x")

        threads = [threading.Thread(target=write, args=[first]) for first in range(5)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert sorted(int(key) for key, _ in table.items()) == list(range(20))


def test_largest_section_round_trips(alice: ais.blocking.Session) -> None:
    data = os.urandom(AIS_SECTION_BYTES_MAX)
    create = ais.table(4 * len(data), sections=4, section_bytes=len(data))
    with alice.checkpoint("large", create=create) as table:
        table.set("a", data)
        assert table["a"] == data


def test_blocked_reader_does_not_block_other_threads(alice: ais.blocking.Session) -> None:
    got: list[bytes] = []
    with alice.queue("jobs") as jobs:

        def serve() -> None:
            for message in jobs:
                got.append(message.data)
                message.reply(b"done")
                if message.data == b"end":
                    return

        thread = threading.Thread(target=serve)
        thread.start()
        for data in (b"a", b"end"):
            assert alice.call("jobs", data, timeout=30).data == b"done"
        thread.join()
        assert got == [b"a", b"end"]
        with pytest.raises(ClusterError) as caught:
            jobs.get(timeout=0.01)
        assert caught.value.code is CsError.TIMEOUT


def test_closing_session_wakes_blocked_threads(
    alice: ais.blocking.Session,
) -> None:
    errors: list[BaseException] = []
    with alice.queue("jobs") as jobs:

        def wait() -> None:
            try:
                jobs.get()
            except ConnectionLost as reason:
                errors.append(reason)

        threads = [threading.Thread(target=wait) for _ in range(2)]
        for thread in threads:
            thread.start()
        time.sleep(0.02)  # the result is the same if they are not waiting yet
        alice.close()
        for thread in threads:
            thread.join()
    assert len(errors) == 2


def test_dispatch_reports_handles_opened_by_another_thread(
    threaded: ThreadedCluster, tmp_path: Path
) -> None:
    arrived: SimpleQueue[int] = SimpleQueue()
    callbacks = {"saMsgMessageReceivedCallback": arrived.put}
    code, handle, _ = sa.saMsgInitialize(callbacks, instance=str(tmp_path / "alice"))
    assert code == CsError.OK
    service = find_service(handle, "Msg")
    dispatching = threading.Thread(target=sa.saMsgDispatch, args=(handle, DISPATCH_BLOCKING))
    dispatching.start()
    try:
        while service.connection._reader is None:  # until it blocks on the idle socket
            time.sleep(0)
        service.schedule_callback("saMsgMessageReceivedCallback", 1)
        service.update_readiness()
        assert arrived.get(timeout=30) == 1
        service.route(MessageArrived(77))  # overtakes the open response
        opened = ObjectHandle(service, 77)
        assert arrived.get(timeout=30) == opened.handle
    finally:
        code = sa.saMsgFinalize(handle)
        dispatching.join()
    assert code == CsError.OK


@pytest.mark.parametrize("seconds", [None, float("inf"), 1e300])
def test_infinite_duration_maps_to_end(seconds: float | None) -> None:
    assert nanoseconds(seconds) == END


@pytest.mark.long
def test_idle_holders_renew_their_leases_and_notice_a_hung_daemon(
    alice: ais.blocking.Session,
    threaded: ThreadedCluster,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Leases, "seconds", 2)
    (lock := alice.lock("master", shared=True)).acquire()
    _, service, _ = sa.saLckInitialize(instance=tmp_path / "alice")
    _, resource = sa.saLckResourceOpen(service, "master", 0, END)
    _, lock_id, _ = sa.saLckResourceLock(resource, sa.SA_LCK_PR_LOCK_MODE)
    _, descriptor = sa.saLckSelectionObjectGet(service)
    for link in (alice._link, find_service(service, "Lck").link):
        while link.connection.core.keeper.state.answered < 3:
            assert link.connection.core.lost is None
            time.sleep(0.01)
    lock.check()
    assert sa.saLckDispatch(service, sa.SA_DISPATCH_ALL) == CsError.OK

    monkeypatch.setattr(Leases, "_find_end", lambda *_: float("inf"))
    threaded.drop_requests(1)
    assert "lease expired" in lock.lost()
    assert not lock.is_held
    assert sa.saLckDispatch(service, DISPATCH_BLOCKING) == CsError.LIBRARY
    assert select.select([descriptor], [], [], 30)[0]
    assert sa.saLckResourceUnlock(lock_id) == CsError.NOT_EXIST
    lock.release()
    sa.saLckFinalize(service)


BUSY_GREENLET = """
import gevent.monkey, sys
gevent.monkey.patch_all()
from unisono import ais
with ais.blocking.connect(sys.argv[1]) as session, session.lock("master") as lock:
    waiting = gevent.spawn(lock.lost)
    gevent.sleep(0.01)  # it becomes the reader, and then never runs
    while lock.is_held and session._link.connection.core.keeper.state.answered < 3:
        pass
    lock.check()
    waiting.kill()
"""


@pytest.mark.long
@pytest.mark.usefixtures("threaded")
def test_busy_greenlet_keeps_its_lock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Leases, "seconds", 2)
    command = [sys.executable, "-c", BUSY_GREENLET, str(tmp_path / "alice")]
    subprocess.run(command, check=True, timeout=50)


def test_handle_is_not_leaked_if_an_exception_interrupts_its_arrival(
    alice: ais.blocking.Session,
) -> None:
    interrupted = patch.object(HandleTable, "on_response", side_effect=KeyboardInterrupt)
    with interrupted, pytest.raises(KeyboardInterrupt):
        alice.queue("inbox").open()
    with alice.queue("inbox") as queue:  # a queue can be open only once
        alice.send("inbox", b"hello")
        assert queue.get(30).data == b"hello"


def test_refused_thread_cannot_release(alice: ais.blocking.Session) -> None:
    with ThreadPoolExecutor(1) as pool, alice.lock("master") as lock:
        assert isinstance(pool.submit(lock.acquire, wait=False).exception(), UsageError)
        assert isinstance(pool.submit(lock.release).exception(), UsageError)
        lock.check()
