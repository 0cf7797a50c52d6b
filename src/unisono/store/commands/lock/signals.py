"""Signal handling that can tell Ctrl-C from kill(1)."""

import asyncio
import signal
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final

STOPPING: Final = (signal.SIGTERM, signal.SIGHUP, signal.SIGINT, signal.SIGQUIT)
FORWARDED: Final = (signal.SIGUSR1, signal.SIGUSR2)
_SI_KERNEL: Final = 0x80


def watch_signals(handle: Callable[[int, bool], None]) -> None:
    """Call `handle` on the event loop with each signal's number and whether a key caused it.

    Call this before any thread is started. Signals that are ignored, as under nohup(1), stay so.
    """
    loop = asyncio.get_running_loop()
    numbers = [each for each in STOPPING + FORWARDED if signal.getsignal(each) != signal.SIG_IGN]
    signal.pthread_sigmask(signal.SIG_BLOCK, numbers)

    def receive() -> None:
        with suppress(RuntimeError):  # the loop is closed
            while True:
                info = signal.sigwaitinfo(numbers)
                is_key = info.si_code == _SI_KERNEL and info.si_signo != signal.SIGHUP
                loop.call_soon_threadsafe(handle, info.si_signo, is_key)

    threading.Thread(target=receive, name="signals", daemon=True).start()


def die_from(number: int) -> None:
    """End this process with SIGINT, SIGTERM or SIGHUP. Return if `number` is another signal.

    Exiting with 128 + `number` is not the same: a shell would continue its loop after Ctrl-C, and
    systemd would mark a stopped service as failed.
    """
    if number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [number])
        signal.raise_signal(number)
