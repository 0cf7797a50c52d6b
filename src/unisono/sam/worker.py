"""The supervised process's side: reports, data for the next run, and giving up.

Interface:   `attach` for a program in Python; a function that is supervised gets its `Worker`.
Corosync:    corosync lib/sam.c (sam_hc_send, sam_data_store, sam_mark_failed).
Invariants:  a report never waits: where many are unread, one more says nothing new.
Must not:    load anything that a program would feel at its start.
"""

import os
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from threading import Thread
from typing import Final, NoReturn

from unisono._base.errors import ClusterError, ConnectionLost, CsError, UsageError
from unisono.sam import messages
from unisono.sam._limits import SAM_DATA_BYTES_MAX

REPORTS_PER_INTERVAL: Final = 4
"""Of a check that is called for the program; as in libsam."""


@cache
def attach() -> "Worker":
    """The `Worker` of this process, which a `Supervisor` has started. UsageError without one."""
    descriptor = os.environ.pop(messages.VARIABLE, "")
    if not descriptor.isdigit():
        text = "Not supervised: start this program with unisono.sam.Supervisor([...]).run()"
        raise UsageError(text)
    return Worker(socket.socket(fileno=int(descriptor)))


class Worker:
    """This process as its supervisor knows it."""

    __slots__ = ("_socket", "data", "interval", "run")

    def __init__(self, supervisor: socket.socket) -> None:
        os.set_inheritable(supervisor.fileno(), False)
        self._socket = supervisor
        greeting = messages.decode_greeting(supervisor.recv(2 * SAM_DATA_BYTES_MAX))
        self.run: int = greeting.run
        """1 in the first process, 2 after the first restart, and so on."""
        self.interval: float = greeting.interval
        """A report is due within so many seconds; 0: none is."""
        self.data: bytes = greeting.data
        """What was stored last, by this process or by one before it."""

    def report(self) -> None:
        """Say that all is well. Call it more often than each `interval`."""
        with suppress(BlockingIOError):
            self._send(messages.REPORT, socket.MSG_DONTWAIT)

    def check(self, is_well: Callable[[], object]) -> None:
        """Call `is_well` in a thread, and report as long as it returns something true.

        Afterwards, or when it raises, there are no more reports, so that the program is restarted.
        """
        if self.interval:
            Thread(target=self._check, args=(is_well,), name="unisono.sam", daemon=True).start()

    def _check(self, is_well: Callable[[], object]) -> None:
        while is_well():
            self.report()
            time.sleep(self.interval / REPORTS_PER_INTERVAL)

    def store(self, data: bytes) -> None:
        """Keep up to 64 KiB for the next run, also if this process dies right afterwards."""
        if len(data) > SAM_DATA_BYTES_MAX:
            text = f"{len(data)} bytes, at most {SAM_DATA_BYTES_MAX}: store a file's name instead"
            raise ClusterError(CsError.TOO_BIG, text)
        self._send(messages.encode(messages.Store(data)))
        self.data = data

    def warn_by(self, signal: int) -> None:
        """Ask for this signal in place of SIGTERM before the supervisor kills the process."""
        self._send(messages.encode(messages.ChooseSignal(signal)))

    def give_up(self) -> NoReturn:
        """End this process at once and for good: a restart would not help."""
        self._send(messages.encode(messages.GiveUp()))
        while True:  # the supervisor kills
            time.sleep(1)

    def _send(self, message: bytes, flags: int = 0) -> None:
        try:
            self._socket.send(message, socket.MSG_NOSIGNAL | flags)
        except (BrokenPipeError, ConnectionResetError) as reason:
            raise ConnectionLost("The supervisor of this process has ended") from reason
