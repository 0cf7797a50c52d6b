"""The same without `await`, in threads, with a cluster in another thread."""

import os
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from queue import SimpleQueue

import pytest

from tests.ais.client.cluster import Threaded, in_thread
from unisono import ais
from unisono._base.errors import ClusterError, ConnectionLost, CsError
from unisono.ais import sa
from unisono.ais._client.values import nanoseconds
from unisono.ais._limits import AIS_SECTION_BYTES_MAX
from unisono.ais._wire.msg import MessageArrived
from unisono.ais._wire.objects import END
from unisono.ais.sa.service import DISPATCH_BLOCKING, Opening, find_service


@pytest.fixture
def threaded(tmp_path: Path) -> Iterator[Threaded]:
    with in_thread({tmp_path / "alice": (1, 1001), tmp_path / "bob": (2, 1002)}) as threaded:
        yield threaded


@pytest.fixture
def alice(tmp_path: Path, threaded: Threaded) -> Iterator[ais.blocking.Session]:
    with ais.blocking.connect(tmp_path / "alice") as alice:
        yield alice


def test_checkpoint_when_many_threads_write_then_all_is_there(
    alice: ais.blocking.Session,
) -> None:
    with alice.checkpoint("numbers") as table:

        def write(first: int) -> None:
            for number in range(first, 100, 5):
                table.set(b"%d" % number, b"x")

        threads = [threading.Thread(target=write, args=[first]) for first in range(5)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert sorted(int(key) for key, _ in table.items()) == list(range(100))


def test_checkpoint_when_data_are_large_then_they_come_back(alice: ais.blocking.Session) -> None:
    data = os.urandom(AIS_SECTION_BYTES_MAX)
    create = ais.table(4 * len(data), sections=4, section_bytes=len(data))
    with alice.checkpoint("large", create=create) as table:
        table.set("a", data)
        assert table["a"] == data


def test_queue_when_one_thread_waits_then_others_go_on(alice: ais.blocking.Session) -> None:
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


def test_session_when_another_thread_closes_it_then_whoever_waits_is_told(
    alice: ais.blocking.Session,
) -> None:
    told: list[BaseException] = []
    with alice.queue("jobs") as jobs:

        def wait() -> None:
            try:
                jobs.get()
            except ConnectionLost as reason:
                told.append(reason)

        threads = [threading.Thread(target=wait) for _ in range(2)]
        for thread in threads:
            thread.start()
        time.sleep(0.02)  # most often they wait by now; the result is the same
        alice.close()
        for thread in threads:
            thread.join()
    assert len(told) == 2


def test_timer_when_periodic_then_it_expires_until_it_is_cancelled() -> None:
    timer = ais.blocking.Timer(0.001, 0.001)
    counts = []
    for expired in timer:
        counts.append(expired.times)
        if len(counts) == 3:
            timer.cancel()
    assert counts == sorted(set(counts))
    assert len(counts) == 3
    assert [expired.times for expired in ais.blocking.Timer(0)] == [1]


def test_dispatch_when_another_thread_opens_and_asks_then_hears_by_the_programs_numbers(
    threaded: Threaded, tmp_path: Path
) -> None:
    arrived: SimpleQueue[int] = SimpleQueue()
    callbacks = {"saMsgMessageReceivedCallback": arrived.put}
    code, handle, _ = sa.saMsgInitialize(callbacks, instance=str(tmp_path / "alice"))
    assert code == CsError.OK
    service = find_service(handle)
    dispatching = threading.Thread(target=sa.saMsgDispatch, args=(handle, DISPATCH_BLOCKING))
    dispatching.start()
    while not service.connection._has_reader:  # it waits, and nothing comes from the daemon
        time.sleep(0)
    service.later("saMsgMessageReceivedCallback", 1)
    service.mark()
    assert arrived.get(timeout=30) == 1
    service.read_notice(service, MessageArrived(77))  # told before the answer was looked at
    opened = Opening(service, 77)
    assert arrived.get(timeout=30) == opened.handle
    assert sa.saMsgFinalize(handle) == CsError.OK
    dispatching.join(30)
    assert not dispatching.is_alive()


@pytest.mark.parametrize("seconds", [None, float("inf"), 1e300])
def test_duration_when_without_end_then_possible(seconds: float | None) -> None:
    assert nanoseconds(seconds) == END
