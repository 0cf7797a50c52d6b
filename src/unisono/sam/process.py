"""One run of the supervised program: a new process with a socket to its supervisor.

Interface:   `Process(...)` starts it; `messages`, then `has_ended`, when a descriptor is readable.
Invariants:  it ends with its supervisor; what it has started ends with it, as far as that has
             stayed in its process group.
"""

import os
import select
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import unisono._linux
from unisono._linux.syscalls import pidfd_open, pidfd_send_signal
from unisono.sam._limits import SAM_DATA_BYTES_MAX, SAM_MESSAGES_PER_READ_MAX
from unisono.sam.messages import DESCRIPTOR, VARIABLE

_LAUNCHER: Final = Path(unisono._linux.__file__).with_name("bound_process.py")


class Process:
    """A process that runs."""

    __slots__ = ("_is_mute", "_process", "_socket", "_watch")

    def __init__(self, command: Sequence[str], greeting: bytes) -> None:
        """Start `command`. OSError."""
        self._is_mute = False
        self._socket, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        try:
            self._socket.send(greeting)
            bound = [str(os.getpid()), str(theirs.fileno()), str(DESCRIPTOR), *command]
            self._process = subprocess.Popen(
                [sys.executable, "-I", "-S", "-B", str(_LAUNCHER), *bound],
                pass_fds=[theirs.fileno()],
                env={**os.environ, VARIABLE: str(DESCRIPTOR)},
                process_group=0,
            )
            self._watch = pidfd_open(self._process.pid)
        except OSError:
            self._socket.close()
            raise
        finally:
            theirs.close()

    def descriptors(self) -> list[int]:
        """What to wait for: its end, and messages, unless it has closed its side."""
        return [self._watch] if self._is_mute else [self._watch, self._socket.fileno()]

    def messages(self) -> Iterator[bytes]:
        """What the process has said since the last call."""
        for _ in range(SAM_MESSAGES_PER_READ_MAX):
            try:
                message = self._socket.recv(2 * SAM_DATA_BYTES_MAX, socket.MSG_DONTWAIT)
            except BlockingIOError:
                return
            except ConnectionResetError:  # it has not read the greeting; what it said follows
                continue
            if not message:
                self._is_mute = True
                return
            yield message

    @property
    def has_ended(self) -> bool:
        """Whether `collect` returns at once."""
        poll = select.poll()
        poll.register(self._watch, select.POLLIN)
        return bool(poll.poll(0))

    def signal(self, number: int) -> None:
        """Send a signal to the process; SIGKILL also to what it has started."""
        with suppress(ProcessLookupError):
            if number == signal.SIGKILL:
                os.killpg(self._process.pid, number)
            else:
                pidfd_send_signal(self._watch, number)

    def collect(self) -> int:
        """Wait for its end, and end what it has left; its exit status, or minus a signal."""
        poll = select.poll()
        poll.register(self._watch, select.POLLIN)
        poll.poll()
        self.signal(signal.SIGKILL)  # its number is its own until we wait for it
        status = self._process.wait()
        os.close(self._watch)
        self._socket.close()
        return status
