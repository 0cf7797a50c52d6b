"""One run of a supervised program: its process tree, and the sockets to it and to its guardians.

`unisono.sam.guardian` explains how the tree is contained.
"""

import os
import select
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from unisono._base.errors import UnisonoError
from unisono._os.linux.syscalls import pidfd_open
from unisono.sam import guardian
from unisono.sam.limits import SAM_DATA_BYTES_MAX, SAM_MESSAGES_PER_READ_MAX
from unisono.sam.messages import DESCRIPTOR, DESCRIPTOR_VARIABLE


class Program(NamedTuple):
    """What to run, and how."""

    command: Sequence[str]
    environment: Mapping[str, str] = {}
    """Variables to add to the supervisor's environment."""
    shares_terminal: bool = False
    """Whether the program joins the supervisor's process group instead of getting its own."""


class GuardiansLost(UnisonoError):
    """Both guardians were killed, so descendants of the program may still be running."""


class Process:
    """The process tree of one run. Call `poll` when one of its descriptors becomes readable."""

    def __init__(self, program: Program, handshake: bytes, lease_end: int, grace_ns: int) -> None:
        """Start the program and queue `handshake` for it. Raises OSError on failure."""
        _check_procfs()
        self.status: int | None = None
        """The program's exit status or negated signal number, once it has been reported."""
        self.has_expired = False
        """Whether a guardian has stopped the program because the lease ran out."""
        self.has_started = False
        """Whether a guardian has reported that the program may exist."""
        self._lease_end = lease_end
        self._is_empty = self._at_eof = False
        with ExitStack() as on_error, ExitStack() as child_ends:
            pairs = []
            for _ in range(3):
                ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
                pairs.append((on_error.enter_context(ours), child_ends.enter_context(theirs)))
            *self._guardians, self._socket = (ours for ours, _ in pairs)
            self._socket.send(handshake)
            supervisor = pidfd_open(os.getpid())
            child_ends.callback(os.close, supervisor)
            descriptors = [supervisor, *(theirs.fileno() for _, theirs in pairs)]
            group = os.getpgrp() if program.shares_terminal else 0
            numbers = map(str, (*descriptors, DESCRIPTOR, group, lease_end, grace_ns))
            self._outer = subprocess.Popen(
                [sys.executable, "-I", "-S", "-B", guardian.__file__, *numbers, *program.command],
                pass_fds=descriptors,
                env={**os.environ, **program.environment, DESCRIPTOR_VARIABLE: str(DESCRIPTOR)},
                process_group=0,
            )
            on_error.pop_all()

    def descriptors(self) -> list[int]:
        """Return the descriptors of the sockets that have not reached end of file."""
        sockets = self._guardians if self._at_eof else [*self._guardians, self._socket]
        return [each.fileno() for each in sockets]

    def messages(self) -> Iterator[bytes]:
        """Yield the program's messages since the last call, without blocking."""
        for message in _receive(self._socket, 2 * SAM_DATA_BYTES_MAX):
            if message:
                yield message
            else:
                self._at_eof = True

    def poll(self) -> bool:
        """Read the guardians' reports, and return True if both guardians have exited."""
        for control in [*self._guardians]:
            for message in _receive(control, guardian.MESSAGE_BYTES_MAX):
                if message:
                    self._on_report(*guardian.decode(message))
                else:
                    self._guardians.remove(control)
                    control.close()
                    self._outer.send_signal(signal.SIGCONT)  # in case it has been stopped
        return not self._guardians

    def _on_report(self, kind: bytes, number: int) -> None:
        match kind:
            case guardian.STARTING:
                self.has_started = True
            case guardian.EXPIRED:
                self.has_expired = True
            case guardian.EXITED:
                self.status = number
            case guardian.EMPTY:
                self._is_empty = True

    def extend(self, lease_end: int) -> None:
        """Let the program run until `lease_end`, if that is later than the current limit."""
        if lease_end > self._lease_end:
            self._lease_end = lease_end
            self._send(guardian.EXTEND, lease_end)

    def set_warning_signal(self, number: int) -> None:
        """Choose the signal that the program receives if the lease runs out."""
        self._send(guardian.SET_WARNING, number)

    def forward(self, number: int) -> None:
        """Send a signal to the program's main process."""
        self._send(guardian.FORWARD, number)

    def stop(self, number: int) -> None:
        """Warn the program, which starts the grace period. SIGKILL kills the whole tree."""
        self._outer.send_signal(signal.SIGCONT)  # it continues the inner guardian in turn
        if number != signal.SIGKILL:
            self._send(guardian.STOP, number)
            return
        for control in self._guardians:
            control.shutdown(socket.SHUT_WR)  # unlike a message, this needs no buffer space

    def _send(self, kind: bytes, number: int) -> None:
        for control in self._guardians:
            with suppress(BlockingIOError, ConnectionError):  # the other guardian takes over
                control.send(
                    guardian.encode(kind, number), socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL
                )

    def close(self) -> None:
        """Kill what is left of the tree and wait until it has ended. Raises GuardiansLost."""
        self.stop(signal.SIGKILL)
        while not self.poll():
            poll = select.poll()
            for control in self._guardians:
                poll.register(control, select.POLLIN)
            poll.poll()
        self._outer.wait()
        self._socket.close()
        if self.has_started and not self._is_empty:
            raise GuardiansLost(
                "both guardian processes were killed: children of the program may still be running"
            )


def _receive(source: socket.socket, size: int) -> Iterator[bytes]:
    """Yield the pending messages, ending with an empty one at end of file."""
    for _ in range(SAM_MESSAGES_PER_READ_MAX):
        try:
            message = source.recv(size, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return
        except ConnectionResetError:  # the peer left something unread; messages may follow
            continue
        yield message
        if not message:
            return


def _check_procfs() -> None:
    with suppress(OSError):
        if Path("/proc/self").readlink().name == str(os.getpid()):
            return
    raise OSError("cannot track the program's processes: mount /proc for this PID namespace")
