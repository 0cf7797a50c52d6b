"""A helper that drives an example program through its standard input and output."""

import os
import select
import signal
import subprocess
from pathlib import Path
from typing import Self

from tests.support import forked
from tests.support.interrupts import interrupt_when_idle

EXAMPLES = Path(__file__).parents[3] / "examples"
SECONDS_MAX = 60.0
"""Maximum time without output. There is no limit on the total run time."""
WITHOUT_EINTR = Path(__file__).with_name("without_eintr.py")


class Program:
    """An example running in a child process. `send` writes lines and `expect` waits for one.

    If `eintr` is False, SIGINT does not interrupt system calls, so only a wake-up descriptor can
    make a waiting program notice it.
    """

    def __init__(self, name: str, *arguments: str, eintr: bool = True) -> None:
        self.process = forked.start(
            *(() if eintr else (WITHOUT_EINTR,)),
            *(EXAMPLES / name, *arguments),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        self.lines_read: list[str] = []
        self._buffer = b""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self.process.poll() is None:
            self.process.kill()
        self.process.communicate()

    @property
    def pid(self) -> int:
        return self.process.pid

    def send(self, *lines: str) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write("".join(f"{line}\n" for line in lines).encode())
        self.process.stdin.flush()

    def expect(self, text: str) -> str:
        """Skip output up to the next line that contains `text`, and return that line."""
        while True:
            line = self._next_line()
            self.lines_read.append(line)
            if text in line:
                return line

    def _next_line(self) -> str:
        assert self.process.stdout is not None
        descriptor = self.process.stdout.fileno()
        while b"\n" not in self._buffer:
            ready, _, _ = select.select([descriptor], [], [], SECONDS_MAX)
            chunk = os.read(descriptor, 65_536) if ready else b""
            if not chunk:
                raise AssertionError(
                    f"no output after {self.lines_read}; {self._kill_and_read_stderr()}"
                )
            self._buffer += chunk
        line, _, self._buffer = self._buffer.partition(b"\n")
        return line.decode()

    def _kill_and_read_stderr(self) -> str:
        self.process.kill()
        return self.process.communicate()[1].decode()

    def read_rest(self) -> str:
        """Wait for the program to exit, and return the output that `expect` has not read."""
        assert self.process.stdout is not None
        return bytes(self._buffer + self.process.stdout.read()).decode()

    def finish(self, warning: str = "") -> str:
        """Close standard input, assert a clean exit and return the remaining output.

        Standard error must be empty, or else one line that contains `warning`.
        """
        out, err = self.process.communicate(timeout=SECONDS_MAX)
        errors = err.decode()
        assert (self.process.returncode, len(errors.splitlines())) == (0, bool(warning)), errors
        assert warning in errors
        return (self._buffer + out).decode()

    def interrupt(self) -> None:
        """Send SIGINT, and assert that the program exits quietly with status 130."""
        interrupt_when_idle(self.process)
        self.process.wait(SECONDS_MAX)  # `communicate` would end it by closing standard input
        assert (self.process.returncode, self.process.communicate()[1]) == (130, b"")

    def kill(self) -> None:
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()
