"""Programs that use the blocking client: `python blocking_programs.py NAME URL [gevent]`."""

import sys

if "gevent" in sys.argv:
    __import__("gevent.monkey").monkey.patch_all()

import os
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from typing import Any

import unisono
from unisono import blocking

cluster = blocking.connect(sys.argv[2], timeout=50)
visits = cluster.open("visits", blocking.Counter)


def stays_light() -> None:
    cluster.open("carts", blocking.Dict[str, int]).set("ann", visits.add())
    assert threading.active_count() == 1
    with cluster.lock("report"):
        assert threading.active_count() == 2
    heavy = "asyncio", "ssl", "cryptography", "unisono.replication."
    loaded = {name for name in sys.modules if name.startswith(heavy)}
    assert loaded <= {"unisono.replication.levels"}, loaded
    while threading.active_count() > 1:
        time.sleep(0.05)


def shares_its_connection() -> None:
    """One caller waits throughout, and so often reads for the others."""

    def add(_number: int) -> int:
        with cluster.lock("report", permits=4):
            return visits.add()

    with ThreadPoolExecutor(9) as pool:
        waiting = pool.submit(cluster.barrier("end", 2).wait)
        assert sorted(pool.map(add, range(100))) == [*range(1, 101)]
        cluster.close()
        assert isinstance(waiting.exception(), unisono.UsageError)


def renews_while_computing() -> None:
    with cluster.lock("report"):
        session = cluster._session.core.writer.session
        while not session.answered:
            pass


def survives_forks() -> None:
    def fork(depth: int) -> None:
        lease = cluster.lease.id
        if pid := os.fork():
            assert os.waitpid(pid, 0)[1] == 0
            return
        assert not lock.is_held
        assert not cluster.lock("report").acquire(wait=False)
        visits.add()
        assert cluster.lease.id != lease
        if depth:
            fork(depth - 1)
        sys.exit()

    with cluster.lock("report") as lock:
        fork(1)
        lock.check()
        assert visits.add() == 3


def survives_interruptions() -> None:
    """Raise KeyboardInterrupt on entering and leaving each function of a write in turn."""

    def interrupt(_frame: Any, event: str, function: Any) -> None:
        # Python 3.15 also reports the return of a mutex's `__enter__`, where no signal can arrive.
        is_entering = event == "c_return" and function.__name__ == "__enter__"
        if event != "c_call" and not is_entering and next(steps) == step:
            raise KeyboardInterrupt

    total = visits.add()
    for step in count():
        steps = count()
        with suppress(KeyboardInterrupt):
            sys.setprofile(interrupt)
            visits.add()
            sys.setprofile(None)
        seen = visits.get()
        assert seen - total in {0, 1}, step
        total = visits.add()
        assert total == seen + 1, step
        if next(steps) < step:
            return


def serves_a_signal_handler() -> None:
    def arrive(*_arguments: object) -> None:
        try:
            cluster.barrier("both", 2).wait()
        except unisono.UsageError:  # the other call was not waiting yet
            signal.setitimer(signal.ITIMER_REAL, 0.1)

    def alarm() -> None:
        while not cluster._session.core._asked:
            time.sleep(0.01)
        signal.setitimer(signal.ITIMER_REAL, 0.01)

    signal.signal(signal.SIGALRM, arrive)
    threading.Thread(target=alarm).start()
    cluster.barrier("both", 2).wait()


def keeps_a_polled_socket_open() -> None:
    """The leader times out and is replaced, and its socket fails, all before the hub runs."""
    import socket
    from tempfile import TemporaryDirectory

    import gevent

    def call(seconds: float) -> None:
        with suppress(blocking.Unavailable), blocking.timeout(seconds):
            keys.get(1)

    def take_over() -> None:
        listener.close()
        gevent.monkey.get_original("time", "sleep")(0.05)
        call(0.1)

    gevent.setswitchinterval(10)
    with TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"{directory}/s")
        listener.listen()
        keys = blocking.connect(f"unix:{directory}/s").open("keys", blocking.Dict)
        call(0.05)
        callers = [gevent.spawn(call, 0.02), gevent.spawn(take_over), gevent.spawn(call, 0.1)]
        gevent.joinall(callers, raise_error=True)


def transfers_large_values() -> None:
    files = cluster.open("files", blocking.Dict)
    files.set("a", data := os.urandom(900_000))
    assert files.get("a") == data


globals()[sys.argv[1]]()
