"""The driver that executes the state machine's effects in the calling thread.

Pending messages are always read before a deadline is checked, so a supervisor that was itself
delayed does not kill a healthy process. Leases are different: the guardians enforce them on time,
whatever this thread is doing.

See Corosync's lib/sam.c.
"""

from __future__ import annotations

import os
import select
import time
from collections import deque
from contextlib import suppress
from signal import SIGKILL
from typing import TYPE_CHECKING, Final
from weakref import finalize

from unisono._base.errors import UsageError
from unisono._base.ids import MS, SECOND, Nanos
from unisono._os import forks
from unisono.sam import guardian, machine, messages
from unisono.sam.lease import Lease
from unisono.sam.machine import Machine, Outcome, Policy
from unisono.sam.process import Process, Program

if TYPE_CHECKING:
    from unisono.sam.cluster import StateKeys

_SIGNALS_PENDING_MAX: Final = 64


class Driver:
    """Supervises a program. Other threads and signal handlers may call any method but `run`."""

    def __init__(self, program: Program, policy: Policy, data: bytes = b"") -> None:
        self.data = data
        """The data most recently stored by the program."""
        self._program = program
        self._policy = policy
        self._open_wakeup()
        self._stop_requests: deque[machine.StopRequested] = deque(maxlen=1)
        self._interrupts: deque[int] = deque(maxlen=1)
        self._signals: deque[int] = deque(maxlen=_SIGNALS_PENDING_MAX)
        forks.watch(self, is_lasting=True)

    def disown(self) -> None:
        """Give a forked child an eventfd of its own, or it would consume its parent's wake-ups."""
        self._open_wakeup()

    def _open_wakeup(self) -> None:
        self._wakeup = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        finalize(self, os.close, self._wakeup)

    def wake(self) -> None:
        """Make `run` read its lease and its requests again."""
        forks.check()
        os.eventfd_write(self._wakeup, 1)

    def stop(self, signal: int | None = None) -> None:
        """Ask `run` to stop the program, warning it with `signal` instead of its usual one."""
        self._stop_requests.append(machine.StopRequested(signal))
        self.wake()

    def interrupt(self, signal: int) -> None:
        """Ask `run` to stop a program that is too new to have received a terminal's `signal`."""
        self._interrupts.append(signal)
        self.wake()

    def forward(self, signal: int) -> None:
        """Ask `run` to send a signal to the program's main process."""
        self._signals.append(signal)
        self.wake()

    def run(self, lease: Lease | None = None, keys: StateKeys | None = None) -> Outcome:
        """Supervise the program. Its whole tree has ended when this returns or raises."""
        run = _Run(self, lease, keys)
        try:
            return run.run_to_completion()
        finally:
            run.close_process()


class _Run:
    """The state of a single `Driver.run` call."""

    def __init__(self, driver: Driver, lease: Lease | None, keys: StateKeys | None) -> None:
        self._driver, self._lease, self._keys = driver, lease, keys
        self._machine = Machine(driver._policy)
        self._process: Process | None = None
        self._lease_end = guardian.NEVER if lease is None else 0
        self._revocations = 0
        self._supervisor = forks.current()

    def run_to_completion(self) -> Outcome:
        while True:
            if self._supervisor.is_ancestor():  # a signal handler has forked
                raise UsageError("the program is supervised by the parent process")
            self._read_events()
            self._machine.expire(_now())
            for effect in self._machine.drain():
                match effect:
                    case machine.Start(run):
                        self._start(run)
                    case machine.Signal(number) if self._process is not None:
                        self._process.stop(number)
                    case machine.Publish(state) if self._keys is not None:
                        self._keys.publish(state)
                    case machine.Finish(outcome):
                        return outcome
            if self._keys is not None:
                self._keys.retry()
            self._wait()

    def close_process(self) -> None:
        process, self._process = self._process, None
        if process is not None and not self._supervisor.is_ancestor():
            process.close()

    def _start(self, run: int) -> None:
        driver, policy = self._driver, self._driver._policy
        handshake = messages.encode_handshake(run, policy.interval_ns / SECOND, driver.data)
        self._process = Process(driver._program, handshake, self._lease_end, policy.grace_ns)
        self._process.set_warning_signal(self._machine.warn_signal)

    def _wait(self) -> None:
        """Block until a descriptor is readable or the next deadline has passed."""
        poll = select.poll()
        poll.register(self._driver._wakeup, select.POLLIN)
        for descriptor in self._process.descriptors() if self._process is not None else ():
            poll.register(descriptor, select.POLLIN)
        deadlines = [self._machine.deadline(), self._keys.deadline() if self._keys else None]
        deadline = min((each for each in deadlines if each is not None), default=None)
        # Round up, so that poll() never returns just before the deadline.
        poll.poll(None if deadline is None else max(0, -((_now() - deadline) // MS)))

    def _read_events(self) -> None:
        """Feed pending requests, lease changes and process events to the state machine."""
        driver = self._driver
        with suppress(BlockingIOError):
            os.eventfd_read(driver._wakeup)
        while driver._stop_requests:
            self._machine.receive(driver._stop_requests.popleft(), _now())
        if self._process is not None:
            self._read_process(self._process)
        while driver._interrupts:
            request = machine.StopRequested(driver._interrupts.popleft())
            if self._process is None or not self._process.has_started:
                self._machine.receive(request, _now())
        if self._lease is not None:
            self._read_lease(self._lease)

    def _read_process(self, process: Process) -> None:
        while self._driver._signals:
            process.forward(self._driver._signals.popleft())
        has_ended = process.poll()
        if process.has_expired:
            self._machine.receive(machine.QuorumChanged(False), _now())
        if process.status is not None:
            self._machine.receive(machine.Exiting(), _now())
        for message in process.messages():
            self._on_message(process, message)
        if has_ended:
            self.close_process()
            # Without a report, the program died with the inner guardian.
            status = -SIGKILL if process.status is None else process.status
            self._machine.receive(machine.Exited(status), _now())

    def _read_lease(self, lease: Lease) -> None:
        self._lease_end, revocations, is_final = lease.read()
        if revocations != self._revocations:
            self._revocations = revocations
            self._machine.receive(machine.QuorumChanged(False), _now())
        self._machine.receive(machine.QuorumChanged(guardian.now() < self._lease_end), _now())
        if is_final:
            self._machine.receive(machine.LeaseEnded(), _now())
        # A program that is to be warned gets no more time, in case this thread stalls first.
        if self._process is not None and self._machine.state is machine.State.RUNNING:
            self._process.extend(self._lease_end)

    def _on_message(self, process: Process, message: bytes) -> None:
        match messages.decode(message):
            case messages.Store(data):
                self._driver.data = data
            case messages.SetWarningSignal(number):
                self._machine.receive(machine.WarningSignalSet(number), _now())
                process.set_warning_signal(number)
            case messages.GiveUp():
                self._machine.receive(machine.GaveUp(), _now())
        self._machine.receive(machine.Heartbeat(), _now())


def _now() -> Nanos:
    """Return the time for heartbeats and back-off, which unlike leases ignore suspension."""
    return Nanos(time.monotonic_ns())
