"""The blocking client in programs that fork, use gevent or exit without closing it."""

import asyncio
import signal
import subprocess
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable
from contextlib import closing
from pathlib import Path

import pytest

from tests.client.remote.lab import members
from unisono import UsageError, blocking
from unisono._client.sync import loop_thread
from unisono._client.sync.loop_thread import LoopThread
from unisono.replicated import Counter, Dict


async def run_program(name: str, *arguments: str) -> str:
    command = [
        sys.executable,
        "-Wignore::DeprecationWarning",
        Path(__file__).with_name(name),
        *arguments,
    ]
    result = await asyncio.to_thread(
        subprocess.run, command, capture_output=True, text=True, timeout=50
    )
    assert not result.returncode and not result.stderr, result.stderr
    return result.stdout


@pytest.mark.long
async def test_forked_children_get_their_own_sessions_and_all_say_goodbye(tmp_path: Path) -> None:
    async with members(tmp_path) as cluster:
        output = await run_program("forking.py", cluster.addresses[0])
        assert output == "child grandchild child grandchild parent\n"
        lock = cluster.nodes[0].lock("kept until exit")
        assert await lock.acquire(wait=False)
        lock.release()


@pytest.mark.parametrize(
    ("when", "is_embedded"),
    [
        pytest.param("before-import", True, marks=pytest.mark.long),
        pytest.param("after-fork", False, marks=pytest.mark.long),
        pytest.param("before-import", False, marks=pytest.mark.slow),
        pytest.param("after-import", False, marks=pytest.mark.slow),
        pytest.param("after-import", True, marks=pytest.mark.slow),
        pytest.param("after-open", False, marks=pytest.mark.slow),
    ],
)
async def test_calls_cooperate_with_gevent(tmp_path: Path, when: str, is_embedded: bool) -> None:
    async with members(tmp_path) as cluster:
        address = "embedded" if is_embedded else cluster.addresses[0]
        assert await run_program("greenlets.py", when, address) == "20\n"


async def test_client_opens_on_first_use_and_shares_its_objects(tmp_path: Path) -> None:
    def use(client: blocking.Client) -> None:
        assert not client.is_synced
        with client.replicated("visits", Counter) as outer:
            client.open()
            with client.replicated("visits", Counter) as inner:
                assert inner.add() == outer.value == 1
            with pytest.raises(UsageError, match="already open"):
                client.replicated("visits", Dict)
            assert outer.add() == 2
        with pytest.raises(UsageError, match="closed"):
            outer.add()
        client.close()
        with pytest.raises(UsageError, match="has been closed"):
            client.lock("report")
        with client:
            assert client.replicated("visits", Counter).value == 2

    async with members(tmp_path) as cluster:
        await asyncio.to_thread(use, blocking.client(cluster.addresses[0]))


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


def finishes_while_paused(loop: LoopThread, work: Callable[[], object]) -> bool:
    thread = threading.Thread(target=work, daemon=True)
    with loop.paused():
        thread.start()
        thread.join(20)
        return not thread.is_alive()


def test_exit_does_not_wait_for_a_stuck_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(loop_thread, "EXIT_SECONDS_MAX", 0.01)
    with closing(LoopThread(lambda: asyncio.sleep(0))) as loop:
        assert finishes_while_paused(loop, loop.say_goodbye)


def test_discarding_an_iterator_does_not_wait_for_the_loop() -> None:
    """The garbage collector can do it in a thread that holds a lock which the loop needs."""
    closed = threading.Event()

    async def source() -> AsyncIterator[int]:
        try:
            yield 1
        finally:
            closed.set()

    with closing(LoopThread()) as loop:
        iterators = [loop.iterate(source())]
        assert next(iterators[0]) == 1
        assert finishes_while_paused(loop, iterators.clear)
        assert closed.wait(60)
