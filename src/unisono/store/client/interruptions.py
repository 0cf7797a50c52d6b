"""Tells the failure of a job from a request to stop its consumer.

An `Exception` is always the job's. Others may be either: a handler can await a cancelled task of
its own, or call a library that uses `sys.exit`. Such a job would end one consumer after another.
"""

import os
import signal
import sys
from traceback import walk_tb
from types import CodeType
from typing import Final

from unisono._os.callbacks import find_function

_PACKAGE: Final = __name__.partition(".")[0]


class Interruptions:
    """The ways in which one consumer can be told to stop. Create it in the consumer's task."""

    def __init__(self) -> None:
        self._pid = os.getpid()
        self._cancellations = 0
        self._handlers = _list_signal_handlers()  # one may remove itself before it raises

    def begin_job(self) -> None:
        """Disregard the cancellations that earlier jobs have absorbed.

        Before Python 3.13, a `TaskGroup` whose subtask fails can leave one counted for good.
        """
        self._cancellations = _count_cancellations()

    @property
    def is_cancelled(self) -> bool:
        """Whether the task has been cancelled since `begin_job`."""
        return _count_cancellations() > self._cancellations

    def include(self, error: BaseException) -> bool:
        """Return True if an error that has ended a handler must also end its consumer."""
        if isinstance(error, Exception):
            return False
        if isinstance(error, BaseExceptionGroup):
            return any(map(self.include, error.exceptions))
        if isinstance(error, KeyboardInterrupt | GeneratorExit) or os.getpid() != self._pid:
            return True
        if (asyncio := sys.modules.get("asyncio")) and isinstance(error, asyncio.CancelledError):
            return self.is_cancelled
        frames = [frame for frame, _ in walk_tb(error.__traceback__)]
        # gevent throws into a greenlet to stop it, and our calls end a daemon thread at exit.
        origin = str(frames[-1].f_globals.get("__name__")).partition(".")[0]
        if origin in {_PACKAGE, "gevent"} or type(error).__module__ == "greenlet":
            return True
        handlers = self._handlers | _list_signal_handlers()
        return any(frame.f_code in handlers for frame in frames)


def _count_cancellations() -> int:
    asyncio = sys.modules.get("asyncio")  # blocking programs need not have imported it
    task = asyncio and asyncio._get_running_loop() and asyncio.current_task()
    return int(task.cancelling()) if task else 0


def _list_signal_handlers() -> set[CodeType | None]:
    handlers = filter(callable, map(signal.getsignal, signal.valid_signals()))
    return {getattr(find_function(each), "__code__", None) for each in handlers}
