"""A child process connected to its supervisor by a socket.

The child dies with the supervisor. Its descendants are killed when it exits, unless they have left
its process group.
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
from unisono.sam.messages import DESCRIPTOR, DESCRIPTOR_VARIABLE

_LAUNCHER: Final = Path(unisono._linux.__file__).with_name("bound_process.py")


class Process:
    """One run of the supervised program.

    When one of its descriptors becomes readable, check `has_ended` and read `messages`.
    """

    __slots__ = ("_at_eof", "_process", "_socket", "_pidfd")

    def __init__(self, command: Sequence[str], handshake: bytes) -> None:
        """Start `command` and queue `handshake` for it. Raises OSError on failure."""
        self._at_eof = False
        self._socket, child_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        try:
            self._socket.send(handshake)
            arguments = [str(os.getpid()), str(child_end.fileno()), str(DESCRIPTOR), *command]
            self._process = subprocess.Popen(
                [sys.executable, "-I", "-S", "-B", str(_LAUNCHER), *arguments],
                pass_fds=[child_end.fileno()],
                env={**os.environ, DESCRIPTOR_VARIABLE: str(DESCRIPTOR)},
                process_group=0,
            )
            self._pidfd = pidfd_open(self._process.pid)
        except OSError:
            self._socket.close()
            raise
        finally:
            child_end.close()

    def descriptors(self) -> list[int]:
        """Return the descriptors to poll: the pidfd and, until end of file, the socket."""
        return [self._pidfd] if self._at_eof else [self._pidfd, self._socket.fileno()]

    def messages(self) -> Iterator[bytes]:
        """Yield the messages received since the last call, without blocking."""
        for _ in range(SAM_MESSAGES_PER_READ_MAX):
            try:
                message = self._socket.recv(2 * SAM_DATA_BYTES_MAX, socket.MSG_DONTWAIT)
            except BlockingIOError:
                return
            except ConnectionResetError:  # the handshake was never read; messages may follow
                continue
            if not message:
                self._at_eof = True
                return
            yield message

    @property
    def has_ended(self) -> bool:
        """Whether the process has exited, so that `reap` will not block."""
        poll = select.poll()
        poll.register(self._pidfd, select.POLLIN)
        return bool(poll.poll(0))

    def signal(self, number: int) -> None:
        """Send a signal to the process. SIGKILL goes to its whole process group."""
        with suppress(ProcessLookupError):
            if number == signal.SIGKILL:
                os.killpg(self._process.pid, number)
            else:
                pidfd_send_signal(self._pidfd, number)

    def reap(self) -> int:
        """Wait for the process to exit, kill its process group and return its exit status.

        The status is the negated signal number if a signal killed the process.
        """
        poll = select.poll()
        poll.register(self._pidfd, select.POLLIN)
        poll.poll()
        self.signal(signal.SIGKILL)  # safe: the pid cannot be reused before wait()
        status = self._process.wait()
        os.close(self._pidfd)
        self._socket.close()
        return status
