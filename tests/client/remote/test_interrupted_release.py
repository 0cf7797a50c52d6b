"""A signal handler's exception in the release of a lock must not leave it held and renewed."""

import sys
from itertools import count
from types import FrameType

from unisono import blocking
from unisono.replicated._client import fences


def release_with_interrupt(lock: blocking.Lock, position: int) -> bool:
    """Raise at the start of one of the functions that releasing calls. Return False if none did."""
    numbers = count()

    def trace(frame: FrameType, event: str, _argument: object) -> None:
        path = frame.f_code.co_filename
        is_watched = path.endswith(("lock_claims.py", "fences.py", "sync/session.py"))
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


def test_interrupted_release_frees_the_lock_and_lifts_the_fence() -> None:
    with blocking.embedded("interrupted") as cluster:
        position = 0
        while release_with_interrupt(lock := cluster.lock("report"), position):
            assert not lock.holders()
            assert not fences.current()
            position += 1
        assert position > 3
