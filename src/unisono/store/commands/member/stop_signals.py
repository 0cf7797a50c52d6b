"""The deadline by which `unisono member` obeys a stop signal.

A thread receives the signals, because the main thread may be importing, blocked or waiting for a
hung disk. Exiting at the deadline is as safe as a crash: every confirmed write is on disk, and the
next start replays the log.
"""

import gc
import os
import signal
import threading
import time
from collections.abc import Callable
from typing import Final

SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT)
GRACE_SECONDS: Final = 3.0
"""The time for an orderly stop. A starved process needs the rest of five seconds to react."""
LOG_SECONDS: Final = 0.1
ALARM_SECONDS: Final = 4
"""When the kernel ends a process in which C code holds the GIL past the deadline."""


class StopSignals:
    """Takes over the stop signals of the process. Create it before any other thread."""

    def __init__(self) -> None:
        self.on_signal: Callable[[], object] = lambda: os._exit(0)
        """Called in the thread to begin the stop. At first there is nothing to clean up."""
        self.must_wait: Callable[[], bool] = lambda: False
        """Called in the thread. There is no deadline while it returns True."""
        self.on_deadline: Callable[[], object] = lambda: None
        self.was_received = False
        # Unlike one with the default action, a blocked signal also reaches a container's process 1.
        signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        # The thread must not take SIGHUP while the main thread has blocked it to survive it.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals() - {signal.SIGALRM})
        threading.Thread(target=self._run, name="unisono-stop", daemon=True).start()
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def _run(self) -> None:
        signal.sigwait(SIGNALS)
        self.was_received = True
        gc.disable()  # a collection of a large store would hold the GIL
        self.on_signal()
        while True:
            # A starved process would be too late to put the alarm off, and so would not wait.
            signal.alarm(0 if self.must_wait() else ALARM_SECONDS)
            time.sleep(GRACE_SECONDS)
            if not self.must_wait():
                self.on_deadline()
                time.sleep(LOG_SECONDS)
                os._exit(0)
