"""The crash dumper as the daemon sees it: started early, asked for dumps, told when all ends well.

Interface:   with crash_dumper_process.py over a socket that keeps messages apart.
Corosync:    the crash handler and the dump request of corosync exec/main.c, exec/logsys.c.
Invariants:  one crash dumper to a daemon; one that is gone is told once and leaves no zombie. No
             call waits but `start` (for the process to exist) and `finish`.
"""

import os
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from unisono._base.event import event
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._linux import forks
from unisono._linux.spawn import reap_child, spawn_module
from unisono._linux.syscalls import pidfd_open
from unisono._runtime.blackbox.crash_dumper_process import (
    ANSWER_FAILED,
    ANSWER_MADE,
    ANSWER_RENDERED,
    MESSAGE_BYTES_MAX,
    ORDER_DUMP,
    ORDER_END,
)
from unisono._runtime.blackbox.recorder import Blackbox
from unisono._runtime.limits import BLACKBOX_REQUEST_SECONDS_MIN

PATIENCE_SECONDS: Final = 2.0
"""How long `finish` waits: the crash dumper may be writing a dump that was asked for."""


@event
class DumpMade:
    """A dump that was asked for is there."""

    path: Path


@event
class DumpRendered:
    """Beside the last dump is a file for libqb's tools now, unless it was too large for them."""


@event
class DumpFailed:
    """A dump that was asked for could not be written."""

    reason: str


class CrashDumper:
    """The process that holds the recorder's memory and outlives this one by one dump."""

    __slots__ = (
        "__weakref__", "_announce", "_clock", "_directory", "_orders", "_pid", "_requested",
    )  # fmt: skip

    def __init__(
        self,
        directory: Path,
        *,
        announce: Callable[[Log], None] = lambda _marked: None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Dumps go into `directory`; `announce` hears of failures, and may log and count."""
        self._directory = directory
        self._announce = announce
        self._clock = clock
        self._orders: socket.socket | None = None
        self._pid = 0
        self._requested = -float(BLACKBOX_REQUEST_SECONDS_MIN)

    def start(self, recorder: Blackbox) -> bool:
        """Start the process for an open recorder; False, and announced, when that fails."""
        if self._orders is not None:
            return True
        if recorder.descriptor < 0:
            self._announce(Log(LogEvent.CRASH_DUMPER_ENDED, 0, 0, "there is no recorder to keep"))
            return False
        try:
            self._spawn(recorder.descriptor)
        except OSError as error:
            self._announce(
                Log(LogEvent.CRASH_DUMPER_ENDED, error.errno or 0, 0, str(error.strerror))
            )
            return False
        forks.watch(self)
        return True

    def _spawn(self, ring: int) -> None:
        daemon = pidfd_open(os.getpid())
        try:
            directory = os.open(self._directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            try:
                ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
                with theirs:
                    try:
                        given = (ring, theirs.fileno(), daemon, directory)
                        self._pid = spawn_module(
                            "unisono._runtime.blackbox.crash_dumper_process", given
                        )
                    except BaseException:
                        ours.close()
                        raise
            finally:
                os.close(directory)
        finally:
            os.close(daemon)
        ours.setblocking(False)
        self._orders = ours

    @property
    def descriptor(self) -> int:
        """Readable when `receive` has something to tell; -1 without a crash dumper."""
        return -1 if self._orders is None else self._orders.fileno()

    @property
    def pid(self) -> int:
        """The crash dumper's process; 0 without one."""
        return self._pid if self._orders is not None else 0

    def request(self) -> bool:
        """Ask for a dump; the answer comes through `receive`. False: too soon, or no dumper."""
        now = self._clock()
        if self._orders is None or now - self._requested < BLACKBOX_REQUEST_SECONDS_MIN:
            return False
        try:
            self._orders.send(ORDER_DUMP)
        except OSError:  # gone, or so far behind that it has not read the requests before
            return False
        self._requested = now
        return True

    def receive(self) -> list[DumpMade | DumpRendered | DumpFailed]:
        """What the crash dumper has answered; its own end is announced, and `start` may follow."""
        answers: list[DumpMade | DumpRendered | DumpFailed] = []
        while self._orders is not None:
            try:
                message = self._orders.recv(MESSAGE_BYTES_MAX).decode(errors="replace")
            except BlockingIOError:
                break
            except OSError:
                message = ""
            if message.startswith(ANSWER_MADE):
                answers.append(DumpMade(self._directory / message.removeprefix(ANSWER_MADE)))
            elif message.startswith(ANSWER_RENDERED):
                answers.append(DumpRendered())
            elif message:
                answers.append(DumpFailed(message.removeprefix(ANSWER_FAILED)))
            else:
                self._bury()
                self._announce(Log(LogEvent.CRASH_DUMPER_ENDED, 0, 0, "the crash dumper has ended"))
        return answers

    def finish(self) -> None:
        """All ends well: the crash dumper ends without a dump."""
        if self._orders is not None:
            with suppress(OSError):  # it is gone already, or will be killed when patience ends
                self._orders.send(ORDER_END)
            self._bury()

    def disown(self) -> None:
        """Disconnect a forked child from the crash dumper, which belongs to the parent."""
        self.close()

    def close(self) -> None:
        """In a forked child: the crash dumper is the parent's."""
        orders, self._orders = self._orders, None
        if orders is not None:
            orders.close()

    def _bury(self) -> None:
        self.close()
        reap_child(self._pid, PATIENCE_SECONDS)
