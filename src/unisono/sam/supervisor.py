"""The supervisor: carries out what the machine decides, in the thread that calls `run`.

Interface:   `Supervisor`.
Corosync:    corosync lib/sam.c.
Invariants:  what the process has said is read before its time is up, however late we are; when
             `run` returns or raises, the process has ended.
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
    from unisono.sam.cluster import QuorumWatch, StateKeys
    from unisono.sam.worker import Worker

_RETRY_NS: Final = SECOND
"""Between two tries to reach a daemon that is lost, while no process runs."""

_SECONDS_MAX: Final = 86_400
"""A day: what is longer is a mistake in the unit."""


class Supervisor:
    """Keeps a program running: a command, or a function that gets a `Worker`.

    * `target`: the program and its arguments, or a function at the top of a module. Either runs in
      a new process; a function's return ends it with status 0.
    * `restart`: `"on-failure"` (a status other than 0, a signal, no report), `"always"`, `"never"`.
    * `interval`: seconds within which the process has to report; None: it need not.
      The first report may take `first_report` seconds.
    * `quorum`: run the program only while this node is quorate.
    * `grace`: seconds between the warning, which is SIGTERM, and SIGKILL.
    * `publish`: show the state in the daemon's key map, as `resources.process.PID.state`.
    * `data`: what `Worker.data` is in the first run.
    * `instance`: directory of the daemon, as in `unisono.connect`.
    """

    __slots__ = (
        "__weakref__", "_command", "_instance", "_policy", "_publish", "_wake", "data",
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
            _restart(restart),
            quorum,
            _nanos("interval", interval or 0.0),
            _nanos("first_report", max(first_report, interval or 0.0)),
            _nanos("grace", grace),
        )
        if len(data) > SAM_DATA_BYTES_MAX:
            raise UsageError(f"data: {len(data)} bytes, at most {SAM_DATA_BYTES_MAX}")
        self.data: bytes = data
        """What the program has stored last."""
        self._publish = publish
        self._instance = None if instance is None else os.fspath(instance)
        self._wake = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        finalize(self, os.close, self._wake)

    def run(self) -> Outcome:
        """Run the program until it is not to be started again. Blocks; see `stop`.

        ConnectionLost when there is no daemon, but `quorum` or `publish` needs one; ClusterError
        ACCESS when it refuses this user.
        """
        with ExitStack() as stack:
            watch = keys = None
            is_quorate = True
            # Only what needs the daemon loads the client's side of it.
            if self._policy.needs_quorum:
                from unisono.sam.cluster import QuorumWatch

                watch = QuorumWatch(self._instance)
                stack.callback(watch.close)
                is_quorate = watch.open()
            if self._publish:
                from unisono.sam.cluster import StateKeys

                keys = StateKeys(self._instance, self._policy)
                stack.callback(keys.close)
            run = _Run(self, watch, keys)
            stack.callback(run.end_process)
            run.machine.receive(machine.QuorumChanged(is_quorate), _now())
            return run.until_finished()

    async def run_async(self) -> Outcome:
        """`run` for asyncio. If the task is cancelled, the program is ended first."""
        import asyncio  # not every supervisor has a loop

        running = asyncio.ensure_future(asyncio.to_thread(self.run))
        try:
            return await asyncio.shield(running)
        except asyncio.CancelledError:
            self.stop()
            await asyncio.wait([running])
            raise

    def stop(self) -> None:
        """End the program, then `run`; for signal handlers and other threads."""
        os.eventfd_write(self._wake, 1)

    def _start(self, run: int) -> Process:
        """A new process."""
        greeting = messages.encode_greeting(run, self._policy.interval_ns / SECOND, self.data)
        return Process(self._command, greeting)

    def _take_stop(self) -> bool:
        """Whether `stop` was called since the last call."""
        with suppress(BlockingIOError):
            return os.eventfd_read(self._wake) > 0
        return False


class _Run:
    """One call of `Supervisor.run`."""

    __slots__ = ("_keys", "_process", "_quorum", "_supervisor", "machine")

    def __init__(
        self, supervisor: Supervisor, quorum: QuorumWatch | None, keys: StateKeys | None
    ) -> None:
        self._supervisor, self._quorum, self._keys = supervisor, quorum, keys
        self._process: Process | None = None
        self.machine = Machine(supervisor._policy)

    def until_finished(self) -> Outcome:
        """Do what the machine wants until it wants no more."""
        while True:
            for effect in self.machine.drain():
                match effect:
                    case machine.Start(run):
                        self._process = self._supervisor._start(run)
                    case machine.Signal(number) if self._process is not None:
                        self._process.signal(number)
                    case machine.Show(word) if self._keys is not None:
                        self._keys.show(word)
                    case machine.Finish(outcome):
                        return outcome
            self._wait()
            self._listen()
            self.machine.expire(_now())

    def end_process(self) -> int:
        """Kill the process if it runs, and collect it; its exit status."""
        process, self._process = self._process, None
        if process is None:
            return 0
        if not process.has_ended:
            process.signal(SIGKILL)
        return process.collect()

    def _wait(self) -> None:
        """Until something happens, or is due."""
        poll = select.poll()
        sources = [self._supervisor._wake]
        for source in (self._process, self._quorum):
            sources += source.descriptors() if source is not None else []
        for descriptor in sources:
            poll.register(descriptor, select.POLLIN)
        due = self.machine.deadline()
        if self._quorum is not None and not self._quorum.is_open:
            retry = Nanos(_now() + _RETRY_NS)
            due = retry if due is None else min(due, retry)
        # Rounded up: a deadline is never found a little too early.
        poll.poll(None if due is None else max(0, -((_now() - due) // MS)))

    def _listen(self) -> None:
        """Tell the machine what has happened."""
        if self._supervisor._take_stop():
            self.machine.receive(machine.StopAsked(), _now())
        if self._quorum is not None:
            self._listen_to_daemon(self._quorum)
        if self._process is not None:
            has_ended = self._process.has_ended
            for message in self._process.messages():
                self._on_message(message)
            if has_ended:
                self.machine.receive(machine.Exited(self.end_process()), _now())

    def _listen_to_daemon(self, quorum: QuorumWatch) -> None:
        verdicts = quorum.read()
        # Connecting may take seconds, so not while a process has to be watched.
        if not quorum.is_open and self.machine.state is machine.State.WAITING:
            with suppress(ClusterError):
                verdicts.append(quorum.open())
        for verdict in verdicts:
            self.machine.receive(machine.QuorumChanged(verdict), _now())

    def _on_message(self, message: bytes) -> None:
        match messages.decode(message):
            case messages.Store(data):
                self._supervisor.data = data
            case messages.ChooseSignal(number):
                self.machine.receive(machine.SignalChosen(number), _now())
            case messages.GiveUp():
                self.machine.receive(machine.GaveUp(), _now())
        self.machine.receive(machine.Reported(), _now())


def _now() -> Nanos:
    return Nanos(time.monotonic_ns())


def _command(target: Sequence[str | os.PathLike[str]] | Callable[[Worker], object]) -> list[str]:
    """What to execute. UsageError."""
    if callable(target):
        place = call.locate(target)
        if place is None:
            text = f"{target!r} cannot be found by a new process: define it at the top of a module"
            raise UsageError(text)
        return [sys.executable, "-P", str(Path(call.__file__)), place]
    command = [target] if isinstance(target, str) else [os.fspath(word) for word in target]
    if not command or shutil.which(command[0]) is None:
        text = (
            f"No such program: {' '.join(command)!r}; give a list of the program and its arguments"
        )
        raise UsageError(text)
    return command


def _restart(name: str) -> Restart:
    try:
        return Restart(name)
    except ValueError:
        allowed = ", ".join(repr(each.value) for each in Restart)
        raise UsageError(f"restart={name!r}; use one of {allowed}") from None


def _nanos(name: str, seconds: float) -> int:
    if not 0 <= seconds <= _SECONDS_MAX:
        raise UsageError(f"{name}={seconds}; use 0 to {_SECONDS_MAX} seconds")
    return int(seconds * SECOND)
