"""The blocking client in programs that fork, use gevent or exit without closing it."""

import asyncio
import signal
import subprocess
import sys
import threading
import time
from contextlib import closing
from pathlib import Path

import pytest

from unisono import UsageError
from unisono.blocking import Counter, Dict
from unisono.store.embedded import blocking_api
from unisono.store.embedded.blocking_api import LoopThread
from unisono.testing import Store


def run_program(name: str, *arguments: str) -> str:
    command = [
        sys.executable,
        "-Wignore::DeprecationWarning",
        Path(__file__).with_name(name),
        *arguments,
    ]
    result = subprocess.run(command, capture_output=True, text=True, timeout=50)
    assert not result.returncode and not result.stderr, result.stderr
    return result.stdout


@pytest.mark.long
def test_forked_children_get_their_own_sessions_and_all_say_goodbye() -> None:
    with Store() as store:
        output = run_program("forking.py", store.url)
        assert output == "child grandchild child grandchild parent\n"
        lock = store.connect_blocking().lock("kept until exit")
        assert lock.acquire(wait=False)
        lock.release()


@pytest.mark.parametrize(
    ("when", "is_embedded"),
    [
        pytest.param("before-import", True, marks=pytest.mark.long),
        pytest.param("after-fork", False, marks=pytest.mark.long),
        pytest.param("before-import", False, marks=pytest.mark.slow),
        pytest.param("after-import", False, marks=pytest.mark.slow),
        pytest.param("after-import", True, marks=pytest.mark.long),
        pytest.param("after-open", False, marks=pytest.mark.slow),
    ],
)
def test_calls_cooperate_with_gevent(when: str, is_embedded: bool, tmp_path: Path) -> None:
    with Store() as store:
        address = str(tmp_path) if is_embedded else store.url
        assert run_program("greenlets.py", when, address) == "20\n"


def test_member_that_is_left_open_stops_cleanly_at_exit(tmp_path: Path) -> None:
    program = f"""
from unisono import blocking
cluster = blocking.embedded("shop", data_dir="{tmp_path}/data", serve=["unix:{tmp_path}/s"])
cluster.__enter__().open("visits", blocking.Counter).add()
"""
    result = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True
    )
    assert not result.stderr
    assert not [path for path in tmp_path.rglob("*") if path.is_socket()]


def test_client_connects_on_first_use_and_again_in_a_new_block() -> None:
    with Store() as store:
        client = store.connect_blocking()
        visits = client.open("visits", Counter)
        assert not client._session.is_synced
        assert visits.add() == client.open("visits", Counter).get() == 1
        with pytest.raises(UsageError, match="Counter"):
            client.open("visits", Dict).get("key")
        with client:
            assert visits.add() == 2
        with pytest.raises(UsageError, match="closed"):
            visits.add()
        with pytest.raises(UsageError, match="closed"):
            client.lock("report").acquire()
        with client:
            assert client.open("visits", Counter).get() == 2


class Interrupted(BaseException):
    """Like `gevent.Timeout`, it is not an OSError, which asyncio ignores while waking a loop."""


def test_result_that_an_interrupted_caller_misses_is_undone() -> None:
    """Otherwise a lock that is granted just as `gevent.Timeout` fires would be held forever."""
    signals: list[int] = []  # `Event.set` takes a lock, on which a nested handler would deadlock
    undone = threading.Event()

    def keep_signalling() -> None:
        while not signals:
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
            time.sleep(0.01)

    async def acquire() -> str:
        keep_signalling()
        return "lock"

    def interrupt(number: int, _frame: object) -> None:
        if not signals:
            signals.append(number)
            raise Interrupted

    previous = signal.signal(signal.SIGUSR1, interrupt)
    try:
        with closing(LoopThread()) as loop:
            with pytest.raises(Interrupted):
                loop.run(acquire, undo=lambda result: result == "lock" and undone.set())
            assert undone.wait(60)
    finally:
        signal.signal(signal.SIGUSR1, previous)


def test_exit_does_not_wait_for_a_stuck_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blocking_api, "EXIT_SECONDS_MAX", 0.01)
    with closing(LoopThread(lambda: asyncio.sleep(0))) as loop:
        released = threading.Event()
        loop._schedule(released.wait)
        thread = threading.Thread(target=loop.say_goodbye, daemon=True)
        thread.start()
        thread.join(20)
        has_returned = not thread.is_alive()
        released.set()
    assert has_returned
