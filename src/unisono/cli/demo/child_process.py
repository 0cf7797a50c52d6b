"""Child processes and their temporary directory, for `unisono dev run`, the demos and tests."""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from types import FrameType
from typing import Final

import unisono._os.linux
from unisono._base.errors import UnisonoError
from unisono._os.command import find_program

START_SECONDS_MAX: Final = 60.0
STOP_SECONDS_MAX: Final = 5.0
POLL_INTERVAL_SECONDS: Final = 0.05
LOG_LINES_SHOWN: Final = 12
TEMPORARY_BYTES_MAX: Final = 50
"""Maximum length of the temporary directory, so that socket paths below it fit into 107 bytes."""
_LAUNCHER: Final = Path(unisono._os.linux.__file__).with_name("bound_process.py")
_INTERRUPTS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def _raise_interrupt(_signal: int, _frame: FrameType | None) -> None:
    raise KeyboardInterrupt


@contextmanager
def private_directory(prefix: str) -> Iterator[Path]:
    """Create a temporary directory for child processes, and remove it on exit.

    Inside the block, SIGTERM and SIGHUP raise KeyboardInterrupt so that the clean-up runs.
    """
    default = tempfile.gettempdir()
    parent = default if len(os.fsencode(default)) <= TEMPORARY_BYTES_MAX else "/tmp"  # noqa: S108  # mkdtemp creates a private directory
    previous_handlers = {number: signal.getsignal(number) for number in _INTERRUPTS}
    directory = Path(tempfile.mkdtemp(prefix=prefix, dir=parent))
    try:
        signal.signal(signal.SIGTERM, _raise_interrupt)
        signal.signal(signal.SIGHUP, _raise_interrupt)
        yield directory
    finally:
        for number in _INTERRUPTS:  # a second Ctrl-C must not abort the removal
            signal.signal(number, signal.SIG_IGN)
        try:
            _remove(directory)
        finally:
            for number, handler in previous_handlers.items():
                signal.signal(number, handler)


def _remove(directory: Path) -> None:
    """Remove a tree, retrying because the crash dumper of a killed daemon may still add files."""
    for _ in range(3):
        shutil.rmtree(directory, ignore_errors=True)
    if directory.exists():
        shutil.rmtree(directory)


def require_program(name: str) -> str:
    """Return the path of a program. Raises UnisonoError if it is not installed."""
    program = find_program(name)
    if program is None:
        raise UnisonoError(f"{name} is not installed")
    return program


class ChildProcess:
    """A program that can be killed and restarted. It dies with the thread that started it.

    Args:
        name: What to call the process in messages.
        command: The program and its arguments.
        log: The file that receives its output.
    """

    def __init__(self, name: str, command: Sequence[str | Path], log: Path) -> None:
        self.name = name
        self.log = log
        self._command = [str(argument) for argument in command]
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        """The process ID, or 0 if the process is not running."""
        running = self._process is not None and self._process.poll() is None
        return self._process.pid if running and self._process is not None else 0

    @property
    def exit_status(self) -> int | None:
        """The return code if the process exited unexpectedly, otherwise None."""
        return None if self._process is None else self._process.poll()

    def describe_exit(self) -> str:
        """Return how the process ended, as the predicate of a sentence."""
        status = self.exit_status or 0
        if status >= 0:
            return f"exited with status {status}"
        return f"was killed by {signal.Signals(-status).name}"

    def start(self) -> None:
        """Start the process. Raises UnisonoError if the program is not installed."""
        program, *arguments = self._command
        launcher = [sys.executable, "-I", "-S", "-B", str(_LAUNCHER), str(os.getpid())]
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                [*launcher, require_program(program), *arguments],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def check(self) -> None:
        """Raise UnisonoError, with the end of the log, if the process has exited unexpectedly."""
        if self.exit_status is not None:
            raise UnisonoError(f"{self.name} {self.describe_exit()}:\n{self.log_tail()}")

    def wait_until(self, is_ready: Callable[[], object], goal: str) -> None:
        """Poll `is_ready` until it is true. `goal` completes the error "... did not".

        Raises:
            UnisonoError: If the process exits first, or after `START_SECONDS_MAX`.
        """
        deadline = time.monotonic() + START_SECONDS_MAX
        while not is_ready():
            self.check()
            if time.monotonic() > deadline:
                raise UnisonoError(
                    f"{self.name} did not {goal} within {START_SECONDS_MAX:g} s; its log ends "
                    f"with:\n{self.log_tail()}"
                )
            time.sleep(POLL_INTERVAL_SECONDS)

    def log_tail(self) -> str:
        """Return the last lines of the process's output."""
        return read_log_tail(self.log)

    def send_signal(self, number: int) -> None:
        """Send a signal to the process, if it is running."""
        if self._process is not None:
            self._process.send_signal(number)

    def kill(self) -> None:
        """Kill the process with SIGKILL and wait for it to exit."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def stop(self) -> None:
        """Shut the process down gracefully, and kill it if that takes too long."""
        stop_all([self])

    def wait(self, seconds: float) -> None:
        """Wait for the process to exit, for at most `seconds`."""
        if self._process is not None:
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(seconds)


def stop_all(processes: Sequence[ChildProcess]) -> None:
    """Send SIGTERM to all processes, and kill the remaining ones after a timeout or a Ctrl-C."""
    deadline = time.monotonic() + STOP_SECONDS_MAX
    try:
        for process in processes:
            process.send_signal(signal.SIGTERM)
            process.send_signal(signal.SIGCONT)  # in case it is frozen
        for process in processes:
            process.wait(max(0.0, deadline - time.monotonic()))
    finally:
        for process in processes:
            process.kill()


def read_log_tail(path: Path) -> str:
    """Return the last lines of a log file, or an empty string if it does not exist."""
    if not path.exists():
        return ""
    return "\n".join(path.read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:])
