"""Postpones the default action of SIGTERM until the work in progress is done."""

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final


class Termination:
    """The blocks of the main thread that SIGTERM waits for. A second signal does not wait.

    They are kept by process ID, because a forked child must die as its parent expects it to.
    """

    def __init__(self) -> None:
        self._blocks: list[int] = []
        self._signalled = 0

    @property
    def is_pending(self) -> bool:
        """Whether the process is about to end, so that no further block should begin."""
        return self._signalled == os.getpid()

    @contextmanager
    def postponed(self) -> Iterator[None]:
        """Protect a block, unless it is in another thread or the application handles SIGTERM."""
        if not self._set_handler(self._on_signal):
            yield
            return
        self._blocks.append(pid := os.getpid())
        try:
            yield
        finally:
            self._blocks.remove(pid)
            if pid not in self._blocks:
                self._restore()

    def _set_handler(self, handler: "signal._HANDLER") -> bool:
        if signal.getsignal(signal.SIGTERM) not in (signal.SIG_DFL, self._on_signal):
            return False
        try:
            signal.signal(signal.SIGTERM, handler)
        except ValueError:  # this is not the main thread
            return False
        return True

    def _on_signal(self, *_: object) -> None:
        if signal.getsignal(signal.SIGTERM) != self._on_signal:
            return  # the application has installed a handler, which calls its predecessor
        is_repeated, self._signalled = self.is_pending, os.getpid()
        if is_repeated or os.getpid() not in self._blocks:
            self._restore()

    def _restore(self) -> None:
        self._set_handler(signal.SIG_DFL)
        if self.is_pending:
            signal.raise_signal(signal.SIGTERM)


TERMINATION: Final = Termination()
