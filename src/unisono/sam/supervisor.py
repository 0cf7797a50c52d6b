"""The driver that executes the state machine's effects in the thread that calls `run`.

Pending messages are always read before a deadline is checked, so a supervisor that was itself
delayed does not kill a healthy process. The process has exited by the time `run` returns or raises.

See Corosync's lib/sam.c.
"""

from __future__ import annotations

import os
import select
import shutil
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from signal import SIGKILL
from typing import TYPE_CHECKING, Final, Literal
from weakref import finalize

from unisono._base.errors import ClusterError, UsageError
from unisono._base.ids import MS, SECOND, Nanos
from unisono.sam import call, machine, messages
from unisono.sam._limits import SAM_DATA_BYTES_MAX
from unisono.sam.machine import Machine, Outcome, Policy, Restart
from unisono.sam.process import Process

if TYPE_CHECKING:
    from unisono._client.quorum_watch import QuorumWatch
    from unisono.sam.cluster import StateKeys
    from unisono.sam.worker import Worker

_RETRY_NS: Final = SECOND
"""Interval between attempts to reconnect to the daemon while no process is running."""

_SECONDS_MAX: Final = 86_400
"""Upper bound for durations. A larger value most likely has the wrong unit."""


class Supervisor:
    """Runs a command or function in a child process and restarts it when it fails.

    Restarts are delayed by 0.1 seconds, doubling up to 30 seconds while the program keeps failing
    soon after it starts.

    Args:
        target: A program and its arguments, or a module-level function that takes a `Worker`. If
            the function returns, the process exits with status 0.
        restart: When to restart: `"on-failure"` (after a non-zero exit status, a signal, a missed
            heartbeat or loss of quorum), `"always"` or `"never"`.
        interval: Maximum time between heartbeats, in seconds. None disables health checks.
        first_report: Maximum time until the first heartbeat, in seconds.
        quorum: If True, run the program only while this node is quorate.
        grace: Time between the warning signal (SIGTERM by default) and SIGKILL, in seconds.
        publish: If True, publish the state in CMAP as `resources.process.PID.state`.
        data: The value of `Worker.data` in the first run, at most 64 KiB.
        instance: The daemon's instance directory, as in `unisono.connect`.

    Raises:
        UsageError: If the target cannot be found or an argument is out of range.

    Example:
        >>> supervisor = sam.Supervisor(["sh", "-c", "exit 0"], restart="on-failure")
        >>> supervisor.run()
        Outcome(reason=<Reason.EXITED: 'exited'>, status=0, runs=1)
    """

    __slots__ = (
        "__weakref__", "_command", "_instance", "_policy", "_publish", "_stop_fd", "data",
    )  # fmt: skip

    def __init__(
        self,
        target: Sequence[str | os.PathLike[str]] | Callable[[Worker], object],
        *,
        restart: Literal["on-failure", "always", "never"] = "on-failure",
        interval: float | None = None,
        first_report: float = 30.0,
        quorum: bool = False,
        grace: float = 5.0,
        publish: bool = False,
        data: bytes = b"",
        instance: str | os.PathLike[str] | None = None,
    ) -> None:
        self._command = _command(target)
        self._policy = Policy(
            _parse_restart(restart),
            quorum,
            _to_nanoseconds("interval", interval or 0.0),
            _to_nanoseconds("first_report", max(first_report, interval or 0.0)),
            _to_nanoseconds("grace", grace),
        )
        if len(data) > SAM_DATA_BYTES_MAX:
            raise UsageError(f"data is too large: {len(data)} bytes (maximum {SAM_DATA_BYTES_MAX})")
        self.data: bytes = data
        """The data most recently stored by the program with `Worker.store`."""
        self._publish = publish
        self._instance = None if instance is None else os.fspath(instance)
        self._stop_fd = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        finalize(self, os.close, self._stop_fd)

    def run(self) -> Outcome:
        """Run the program, blocking until it has ended and is not to be restarted.

        Call `stop` from another thread or a signal handler to end supervision early.

        Returns:
            The reason that supervision ended, the last exit status and the number of runs.

        Raises:
            ConnectionLost: If `quorum` or `publish` is set and no daemon is running.
            ClusterError: With code ACCESS, if the daemon rejects this user.
            OSError: If the process cannot be started.
        """
        with ExitStack() as stack:
            watch = keys = None
            is_quorate = True
            # Imported lazily: supervisors that do not use the daemon need no client code.
            if self._policy.needs_quorum:
                from unisono._client.quorum_watch import QuorumWatch

                watch = QuorumWatch(self._instance)
                stack.callback(watch.close)
                is_quorate = watch.open()
            if self._publish:
                from unisono.sam.cluster import StateKeys

                keys = StateKeys(self._instance, self._policy)
                stack.callback(keys.close)
            run = _Run(self, watch, keys)
            stack.callback(run.kill_and_reap)
            run.machine.receive(machine.QuorumChanged(is_quorate), _now())
            return run.run_to_completion()

    async def run_async(self) -> Outcome:
        """Call `run` in a worker thread and return its outcome.

        Raises the same exceptions as `run`. If the calling task is cancelled, the program is
        stopped before the cancellation propagates.
        """
        import asyncio  # imported lazily: blocking callers do not need it

        running = asyncio.ensure_future(asyncio.to_thread(self.run))
        try:
            return await asyncio.shield(running)
        except asyncio.CancelledError:
            self.stop()
            await asyncio.wait([running])
            raise

    def stop(self) -> None:
        """Ask `run` to terminate the program and return.

        This does not wait. It is safe to call from signal handlers and other threads.
        """
        os.eventfd_write(self._stop_fd, 1)

    def _start(self, run: int) -> Process:
        """Start the process for run number `run`."""
        handshake = messages.encode_handshake(run, self._policy.interval_ns / SECOND, self.data)
        return Process(self._command, handshake)

    def _consume_stop_request(self) -> bool:
        """Return True if `stop` has been called since the last check."""
        with suppress(BlockingIOError):
            return os.eventfd_read(self._stop_fd) > 0
        return False


class _Run:
    """The state of a single `Supervisor.run` call."""

    __slots__ = ("_keys", "_process", "_quorum", "_supervisor", "machine")

    def __init__(
        self, supervisor: Supervisor, quorum: QuorumWatch | None, keys: StateKeys | None
    ) -> None:
        self._supervisor, self._quorum, self._keys = supervisor, quorum, keys
        self._process: Process | None = None
        self.machine = Machine(supervisor._policy)

    def run_to_completion(self) -> Outcome:
        """Execute the state machine's effects until it finishes, and return the outcome."""
        while True:
            for effect in self.machine.drain():
                match effect:
                    case machine.Start(run):
                        self._process = self._supervisor._start(run)
                    case machine.Signal(number) if self._process is not None:
                        self._process.signal(number)
                    case machine.Publish(state) if self._keys is not None:
                        self._keys.publish(state)
                    case machine.Finish(outcome):
                        return outcome
            self._wait()
            self._read_events()
            self.machine.expire(_now())

    def kill_and_reap(self) -> int:
        """Kill the process if it is still running, reap it and return its exit status."""
        process, self._process = self._process, None
        if process is None:
            return 0
        if not process.has_ended:
            process.signal(SIGKILL)
        return process.reap()

    def _wait(self) -> None:
        """Block until a descriptor is readable or the next deadline has passed."""
        poll = select.poll()
        sources = [self._supervisor._stop_fd]
        for source in (self._process, self._quorum):
            sources += source.descriptors() if source is not None else []
        for descriptor in sources:
            poll.register(descriptor, select.POLLIN)
        deadline = self.machine.deadline()
        if self._quorum is not None and not self._quorum.is_open:
            retry = Nanos(_now() + _RETRY_NS)
            deadline = retry if deadline is None else min(deadline, retry)
        # Round up, so that poll() never returns just before the deadline.
        poll.poll(None if deadline is None else max(0, -((_now() - deadline) // MS)))

    def _read_events(self) -> None:
        """Feed pending stop requests, quorum changes and process events to the state machine."""
        if self._supervisor._consume_stop_request():
            self.machine.receive(machine.StopRequested(), _now())
        if self._quorum is not None:
            self._read_quorum(self._quorum)
        if self._process is not None:
            has_ended = self._process.has_ended
            for message in self._process.messages():
                self._on_message(message)
            if has_ended:
                self.machine.receive(machine.Exited(self.kill_and_reap()), _now())

    def _read_quorum(self, quorum: QuorumWatch) -> None:
        states = quorum.read()
        # Connecting can take seconds, so do it only while there is no process to monitor.
        if not quorum.is_open and self.machine.state is machine.State.WAITING:
            with suppress(ClusterError):
                states.append(quorum.open())
        for quorate in states:
            self.machine.receive(machine.QuorumChanged(quorate), _now())

    def _on_message(self, message: bytes) -> None:
        match messages.decode(message):
            case messages.Store(data):
                self._supervisor.data = data
            case messages.SetWarningSignal(number):
                self.machine.receive(machine.WarningSignalSet(number), _now())
            case messages.GiveUp():
                self.machine.receive(machine.GaveUp(), _now())
        self.machine.receive(machine.Heartbeat(), _now())


def _now() -> Nanos:
    return Nanos(time.monotonic_ns())


def _command(target: Sequence[str | os.PathLike[str]] | Callable[[Worker], object]) -> list[str]:
    """Return the command line that runs `target`. Raises UsageError if there is none."""
    if callable(target):
        location = call.locate(target)
        if location is None:
            text = (
                f"cannot import {target!r} in a new process: define it at the top level of a module"
            )
            raise UsageError(text)
        return [sys.executable, "-P", str(Path(call.__file__)), location]
    command = [target] if isinstance(target, str) else [os.fspath(word) for word in target]
    if not command or shutil.which(command[0]) is None:
        text = (
            f"program not found: {' '.join(command)!r}; pass a list of the program and its "
            "arguments"
        )
        raise UsageError(text)
    return command


def _parse_restart(name: str) -> Restart:
    try:
        return Restart(name)
    except ValueError:
        allowed = ", ".join(repr(policy.value) for policy in Restart)
        raise UsageError(f"restart must be one of {allowed}, got {name!r}") from None


def _to_nanoseconds(name: str, seconds: float) -> int:
    if not 0 <= seconds <= _SECONDS_MAX:
        raise UsageError(f"{name} must be between 0 and {_SECONDS_MAX} seconds, got {seconds}")
    return int(seconds * SECOND)
