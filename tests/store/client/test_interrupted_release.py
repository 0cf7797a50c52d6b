"""A signal handler's exception in the release of a lock must not leave it held and renewed."""

import sys
from itertools import count
from pathlib import Path
from types import FrameType

import pytest

from tests.support.tracing import collector_paused
from unisono import UsageError, blocking
from unisono.store.client import fences


@collector_paused()
def release_with_interrupt(lock: blocking.Lock, position: int) -> bool:
    """Raise at the start of one of the functions that releasing calls. Return False if none did."""
    numbers = count()

    def trace(frame: FrameType, event: str, _argument: object) -> None:
        path = frame.f_code.co_filename
        is_watched = path.endswith(("locks.py", "fences.py", "sync/session.py"))
        if event == "call" and is_watched and next(numbers) == position:
            raise KeyboardInterrupt

    try:
        with lock:
            sys.setprofile(trace)
    except KeyboardInterrupt:
        return True
    finally:
        sys.setprofile(None)
    return False


@pytest.mark.long
def test_interrupted_release_frees_the_lock_and_lifts_the_fence(tmp_path: Path) -> None:
    with blocking.embedded("interrupted", data_dir=tmp_path) as cluster:
        position = 0
        while release_with_interrupt(lock := cluster.lock("report"), position):
            assert not lock.holders()
            assert not fences.current()
            position += 1
        assert position > 3


def test_lock_is_freed_while_the_traceback_of_its_aborted_exit_is_alive(tmp_path: Path) -> None:
    def interrupt(frame: FrameType, event: str, _argument: object) -> None:
        if (event, frame.f_code.co_name) == ("call", "__exit__"):
            raise KeyboardInterrupt

    with blocking.embedded("interrupted", data_dir=tmp_path) as cluster:
        with pytest.raises(KeyboardInterrupt) as caught, (lock := cluster.lock("report")):
            sys.setprofile(interrupt)
        assert caught.traceback[-2].name == "__exit__"
        assert not lock.holders()
        with lock as held:
            assert held.is_held


def test_other_references_to_exit_do_not_release_the_lock(tmp_path: Path) -> None:
    with blocking.embedded("interrupted", data_dir=tmp_path) as cluster:
        with (lock := cluster.lock("report")) as held:
            assert hasattr(lock, "__exit__")
            with pytest.raises(UsageError, match="already in use"), lock:
                pass
            assert held.is_held
        unused, enter = lock.__exit__, lock.__enter__
        held = enter()
        del unused
        assert held.is_held
        lock.__exit__(None, None, None)
