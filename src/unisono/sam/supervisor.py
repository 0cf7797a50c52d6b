"""`Supervisor`, the public interface of `unisono.sam.driver`."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal

from unisono._base.errors import UsageError
from unisono._base.ids import SECOND
from unisono._base.text import show_value
from unisono._os.callbacks import check_callback
from unisono.sam import call
from unisono.sam.driver import Driver, Program
from unisono.sam.lease import Lease
from unisono.sam.machine import (
    SAM_FIRST_REPORT_SECONDS,
    Outcome,
    Policy,
    Restart,
)
from unisono.sam.messages import SAM_DATA_BYTES_MAX

if TYPE_CHECKING:
    from unisono.sam.worker import Worker

_SECONDS_MAX: Final = 86_400
"""Upper bound for durations. A larger value most likely has the wrong unit."""


class Supervisor:
    """Runs a command or function in a child process and restarts it when it fails.

    Restarts are delayed by 0.1 seconds, doubling up to 30 seconds while the program keeps failing
    soon after it starts.

    A run includes all descendants of the program, even those that have started a new session. Those
    that are left when the main process exits receive SIGTERM, and SIGKILL after `grace`. The next
    run starts only when all of them have ended. If the supervisor dies, they are killed at once.

    Args:
        target: A program and its arguments, or a module-level function that takes a `Worker`. If
            the function returns, the process exits with status 0. It cannot be an `async def`: call
            `asyncio.run` in it instead.
        restart: When to restart: `"on-failure"` (after a non-zero exit status, a signal, a missed
            heartbeat or loss of quorum), `"always"` or `"never"`.
        interval: Maximum time between heartbeats, in seconds. None disables health checks.
        first_report: Maximum time until the first heartbeat, in seconds.
        quorum: If True, run the program only while this node is quorate.
        quorum_timeout: How long the program may run after the daemon last proved that it is in a
            quorate ring, in seconds. If the daemon or the supervisor hangs, the program is killed
            within `quorum_timeout + grace`. The default is twice the ring's token and consensus
            timeouts plus 2 seconds, which outlasts a membership change.
        grace: Time between the warning signal (SIGTERM by default) and SIGKILL, in seconds.
        publish: If True, publish the state in CMAP as `resources.process.PID.state`.
        data: The value of `Worker.data` in the first run, at most 64 KiB.
        instance: The daemon's instance directory, as in `unisono.connect`.

    Raises:
        UsageError: If the target cannot be found or called, or an argument is out of range.

    Example:
        >>> supervisor = sam.Supervisor(["sh", "-c", "exit 0"], restart="on-failure")
        >>> supervisor.run()
        Outcome(reason=<Reason.EXITED: 'exited'>, status=0, runs=1)
    """

    __slots__ = ("__weakref__", "_driver", "_instance", "_policy", "_publish", "_timeout_ns")

    def __init__(
        self,
        target: Sequence[str | os.PathLike[str]] | Callable[[Worker], object],
        *,
        restart: Literal["on-failure", "always", "never"] = "on-failure",
        interval: float | None = None,
        first_report: float = SAM_FIRST_REPORT_SECONDS,
        quorum: bool = False,
        quorum_timeout: float | None = None,
        grace: float = 5.0,
        publish: bool = False,
        data: bytes = b"",
        instance: str | os.PathLike[str] | None = None,
    ) -> None:
        program = Program(_command(target))
        self._policy = Policy(
            _parse_restart(restart),
            quorum,
            _to_nanoseconds("interval", interval or 0.0),
            _to_nanoseconds("first_report", max(first_report, interval or 0.0)),
            _to_nanoseconds("grace", grace),
        )
        if len(data) > SAM_DATA_BYTES_MAX:
            raise UsageError(f"data is too large: {len(data)} bytes (maximum {SAM_DATA_BYTES_MAX})")
        if quorum_timeout is not None and not (quorum and quorum_timeout > 0):
            raise UsageError(
                f"quorum_timeout must be positive and needs quorum=True, got {quorum_timeout}"
            )
        self._timeout_ns = _to_nanoseconds("quorum_timeout", quorum_timeout or 0.0) or None
        self._publish = publish
        self._instance = None if instance is None else os.fspath(instance)
        self._driver = Driver(program, self._policy, data)

    @property
    def data(self) -> bytes:
        """The data most recently stored by the program with `Worker.store`."""
        return self._driver.data

    def run(self) -> Outcome:
        """Run the program, blocking until it has ended and is not to be restarted.

        Call `stop` from another thread or a signal handler to end supervision early.

        Returns:
            The reason that supervision ended, the last exit status and the number of runs.

        Raises:
            ConnectionLost: If `quorum` or `publish` is set and no daemon is running at first.
            ClusterError: With code ACCESS, if the daemon rejects this user.
            UsageError: If `quorum` is set, but a cluster of several nodes has no quorum provider.
            UnisonoError: If both helper processes that track the program's descendants are killed.
            OSError: If the process cannot be started.
        """
        with ExitStack() as stack:
            lease = keys = None
            # Imported lazily: supervisors that do not use the daemon need no client code.
            if self._policy.needs_quorum:
                from unisono.sam.quorum_lease import QuorumLease

                lease = Lease(self._driver.wake)
                stack.enter_context(closing(QuorumLease(lease, self._instance, self._timeout_ns)))
            if self._publish:
                from unisono.sam.cluster import StateKeys

                keys = stack.enter_context(closing(StateKeys(self._instance, self._policy)))
            return self._driver.run(lease, keys)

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
        self._driver.stop()


def _command(target: Sequence[str | os.PathLike[str]] | Callable[[Worker], object]) -> list[str]:
    """Return the command line that runs `target`. Raises UsageError if there is none."""
    if callable(target):
        check_callback("target", target, 1)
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
        raise UsageError(f"restart must be one of {allowed}, got {show_value(name)}") from None


def _to_nanoseconds(name: str, seconds: float) -> int:
    if not 0 <= seconds <= _SECONDS_MAX:
        raise UsageError(f"{name} must be between 0 and {_SECONDS_MAX} seconds, got {seconds}")
    return int(seconds * SECOND)
