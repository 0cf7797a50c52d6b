"""Keeps SystemExit and its like, if an application's class raises them, inside that object.

Every member runs the same command, and runs it again after a restart, so one `sys.exit()` would
otherwise stop the cluster for good.
"""

import signal
from itertools import pairwise
from traceback import walk_tb
from types import FrameType


def contain(error: BaseException) -> Exception:
    """Return an ordinary exception in place of `error`, or raise it if a signal has caused it."""
    if isinstance(error, Exception):
        return error
    may_be_ctrl_c = signal.getsignal(signal.SIGINT) is signal.default_int_handler
    frames = pairwise(frame for frame, _ in walk_tb(error.__traceback__))
    if (may_be_ctrl_c and isinstance(error, KeyboardInterrupt)) or any(map(_is_handler, frames)):
        raise error
    return RuntimeError(f"user code raised {error!r}")


def _is_handler(frames: tuple[FrameType, FrameType]) -> bool:
    """Recognize a signal handler, which receives the interrupted frame as its last argument."""
    caller, callee = frames
    values = callee.f_locals.values()
    return any((each[-1] if type(each) is tuple and each else each) is caller for each in values)
