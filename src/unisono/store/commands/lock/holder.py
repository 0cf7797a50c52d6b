"""The life of a `unisono lock` process: connect, acquire, run the command and release.

SAM's driver supervises the command, whose permission to run is the lease of the lock. The command's
process tree ends before the lock moves, for these reasons:

* The lock is released only after the guardians have reported that the tree is empty.
* The guardians know when the lease ends and kill the tree a grace period later, even if this
  process is stopped. The members wait for `KILL_MARGIN_SECONDS` more than that.
* If this process dies, the guardians kill the tree immediately. Its exit proves nothing about the
  tree, so it does not tell the members its identity, and they wait for the lease.

Signals are received in a way that tells Ctrl-C, which the terminal also sends to the command, from
kill(1).
"""

import argparse
import asyncio
import json
import logging
import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from unisono._base.errors import Unavailable, UnisonoError, UsageError
from unisono._base.holds import GRACE_SHARE_MAX
from unisono._base.ids import SECOND
from unisono._os.command import EXIT_USAGE
from unisono._os.lease_host import LeaseHost, ProcessIdentity, lease_host
from unisono.sam import guardian
from unisono.sam.driver import Driver, GuardiansLost, Program
from unisono.sam.lease import Lease
from unisono.sam.machine import (
    SAM_FIRST_REPORT_SECONDS,
    Outcome,
    Policy,
    Reason,
    Restart,
    RestartBackoff,
)
from unisono.store.client.aio.cluster import Cluster
from unisono.store.client.aio.locks import Acquisition
from unisono.store.client.remote.writer import LEASE_SHARE
from unisono.store.commands.client_command import CONNECT_SECONDS, connect
from unisono.store.commands.lock import statuses

KILL_MARGIN_SECONDS: Final = 2.0
"""The time allowed between SIGKILL and the exit of the last process."""
_RUNNING_SHARE: Final = 0.6
"""The default `--lease`, as a share of a session. With time to stop, the lock moves within 10 s."""
_LEASE_POLL_SECONDS_MAX: Final = 0.25
_CONNECT_SECONDS_MIN: Final = 1.0
_HINT_SECONDS: Final = 3.0
_ROUNDING_SECONDS: Final = 0.001
_MAJORITY_HINT: Final = "locks are stored by members, not by the daemons, so each node needs one"
STOPPING_SIGNALS: Final = (signal.SIGTERM, signal.SIGHUP, signal.SIGINT, signal.SIGQUIT)
FORWARDED_SIGNALS: Final = (signal.SIGUSR1, signal.SIGUSR2)
_SI_KERNEL: Final = 0x80


def hold(options: argparse.Namespace) -> int:
    """Run the command while holding the lock, and return the exit status of `unisono lock`."""
    lease_host.set(AnonymousHost())
    holder = _Holder(options)
    status = asyncio.run(holder.run())
    if status - statuses.SIGNAL_BASE in holder.signals:
        die_from(status - statuses.SIGNAL_BASE)
    return status


class _Holder:
    def __init__(self, options: argparse.Namespace) -> None:
        self.signals: set[int] = set()
        """The signals that this process has received."""
        self._options = options
        self._grace: float = options.grace + KILL_MARGIN_SECONDS
        self._reporter = _Reporter(options)
        self._report = self._reporter.report
        self._driver: Driver | None = None
        self._interruptible: asyncio.Task[None] | None = None
        """The task to cancel if a signal arrives while no command is running."""
        self._status: int | None = None
        self._is_stopping = False
        self._was_interrupted = False
        """Whether the command has received Ctrl-C, which it may handle without exiting."""

    async def run(self) -> int:
        watch_signals(self._on_signal)
        logging.getLogger("unisono").addHandler(self._reporter)
        self._interruptible = task = asyncio.create_task(self._connect_and_work())
        try:
            await task
        except asyncio.CancelledError:
            if not self._is_stopping:
                raise
        except (UnisonoError, OSError) as error:
            self._report("error", str(error))
            return EXIT_USAGE if isinstance(error, UsageError) else statuses.UNAVAILABLE
        assert self._status is not None
        return self._status

    def _on_signal(self, number: int, is_key: bool) -> None:
        self.signals.add(number)
        if number in FORWARDED_SIGNALS:
            if self._driver is not None:
                self._driver.forward(number)
        elif self._driver is None:
            self._is_stopping = True
            if self._status is None:
                self._status = statuses.SIGNAL_BASE + number
            if self._interruptible is not None:
                self._interruptible.cancel()
        elif is_key:  # the terminal has sent it to the command too
            self._was_interrupted = True
            self._status = statuses.SIGNAL_BASE + number
            self._driver.interrupt(number)
        else:
            self._is_stopping = True
            self._status = statuses.SIGNAL_BASE + number
            self._driver.stop(number)

    async def _connect_and_work(self) -> None:
        cluster = connect(self._options, lease=await self._choose_lease())
        guardian.become_subreaper()
        try:
            await self._work(cluster)
        finally:
            await cluster.close()

    async def _choose_lease(self) -> float:
        """Reach a member, and return a lease that leaves time for stopping the command."""
        options = self._options
        cluster = connect(
            options, timeout=max(options.timeout or CONNECT_SECONDS, _CONNECT_SECONDS_MIN)
        )
        try:
            await cluster._session.start()
            default = cluster._session.lease_seconds * _RUNNING_SHARE
        except Unavailable as error:
            raise Unavailable(f"cannot acquire lock {options.name!r}: {error}") from None
        finally:
            await cluster.close()
        seconds_min = self._grace / GRACE_SHARE_MAX + _ROUNDING_SECONDS
        return max(float(options.lease or default) + self._grace, seconds_min) / LEASE_SHARE

    async def _work(self, cluster: Cluster) -> None:
        backoff, loop = RestartBackoff(), asyncio.get_running_loop()
        while True:
            if not (lock := await self._acquire(cluster)):
                return
            started = loop.time()
            try:
                outcome = await self._run_command(lock)
            finally:
                lock.release()
            if not self._conclude(outcome):
                return
            self._status = None
            await asyncio.sleep(backoff.next_delay(int((loop.time() - started) * SECOND)) / SECOND)

    async def _acquire(self, cluster: Cluster) -> Acquisition | None:
        """Acquire the lock, or report why that failed and set the exit status."""
        options = self._options
        self._report("waiting", f"waiting for lock {options.name!r}", is_routine=True)
        loop = asyncio.get_running_loop()
        hint = loop.call_later(_HINT_SECONDS, self._hint_at_missing_members, cluster)
        # Unlike `acquire`, this tells a busy lock from an outage when the time is up.
        lock = cluster.lock(options.name, grace=self._grace)._prepare(waits=True)
        try:
            if await lock._obtain(0 if options.no_wait else options.timeout or None, None):
                return lock
            reason = ""
        except Unavailable as error:
            reason = _explain(cluster) or str(error)
        finally:
            hint.cancel()
        if reason:
            self._report("unavailable", f"cannot acquire lock {options.name!r}: {reason}")
            self._status = statuses.UNAVAILABLE
        else:
            self._report("conflict", f"lock {options.name!r} {await _explain_conflict(cluster)}")
            self._status = options.conflict_exit_code
        return None

    def _hint_at_missing_members(self, cluster: Cluster) -> None:
        if reason := _explain(cluster):
            self._report("warning", f"still waiting: {reason}")

    async def _run_command(self, lock: Acquisition) -> Outcome:
        options, token = self._options, lock.token
        text = f"acquired lock {options.name!r} with token {token}"
        self._report("acquired", text, is_routine=True, token=token)
        environment = {"UNISONO_LOCK_NAME": options.name, "UNISONO_LOCK_TOKEN": str(token)}
        interval = options.heartbeat or 0
        policy = Policy(
            Restart.NEVER,
            needs_quorum=True,
            interval_ns=int(interval * SECOND),
            first_report_ns=int(max(interval, SAM_FIRST_REPORT_SECONDS) * SECOND),
            grace_ns=int(options.grace * SECOND),
        )
        self._driver = Driver(Program(options.command, environment, shares_terminal=True), policy)
        try:
            return await run_locked(self._driver, lock)
        finally:
            self._driver = None

    def _conclude(self, outcome: Outcome) -> bool:
        """Report how a run ended, set the exit status, and return True to queue again."""
        options = self._options
        if outcome.reason is Reason.NO_QUORUM:
            self._report("lost", f"lost lock {options.name!r}; the command has been stopped")
            self._status, policies = statuses.LOST, {"on-loss", "on-failure", "always"}
        elif outcome.reason is Reason.SILENT:
            self._report("silent", "the command missed its heartbeat and has been stopped")
            self._status, policies = statuses.SILENT, {"on-failure", "always"}
        elif (status := outcome.status) is not None:
            self._status = status if status >= 0 else statuses.SIGNAL_BASE - status
            text = f"the command has exited with status {self._status}"
            self._report("exited", text, is_routine=True, status=self._status)
            policies = {"on-failure", "always"} if status else {"always"}
        else:
            return False
        is_final = self._is_stopping or self._was_interrupted or outcome.reason is Reason.GAVE_UP
        return options.restart in policies and not is_final


async def _explain_conflict(cluster: Cluster) -> str:
    """Return why a cluster that works has not granted a lock, as the predicate of a sentence."""
    with suppress(UnisonoError):
        for wait in (await cluster.admin.store_status()).waits:
            if wait.kind == "lock-delay":
                return f"is not available yet: {wait.text}"
    return "is held by another process"


def _explain(cluster: Cluster) -> str:
    """Return why no lock can be granted at the moment, or an empty string."""
    reason = cluster._session.explain_unavailability()
    is_member_up = cluster._session.core.channel.is_greeted
    # Healthy daemons may seem to contradict a lack of members.
    return (
        f"{reason} ({_MAJORITY_HINT})"
        if reason and is_member_up and cluster._route.node
        else reason
    )


class _Reporter(logging.Handler):
    """Writes events and the library's warnings to stderr. Stdout belongs to the command."""

    def __init__(self, options: argparse.Namespace) -> None:
        super().__init__(logging.WARNING)
        self._options = options

    def emit(self, record: logging.LogRecord) -> None:
        self.report("warning", record.getMessage())

    def report(self, event: str, text: str, *, is_routine: bool = False, **fields: int) -> None:
        options = self._options
        if options.json:
            line = json.dumps({"event": event, "lock": options.name, "message": text, **fields})
        elif options.verbose or not is_routine:
            line = f"unisono lock: {text}"
        else:
            return
        with suppress(OSError):  # the terminal may have hung up
            print(line, file=sys.stderr, flush=True)


# -- Supervising the command -----------------------------------------------------------------------


class AnonymousHost(LeaseHost):
    """The local host, for a lock holder whose work may outlive its process."""

    def identify(self) -> ProcessIdentity:
        """Return an identity that no member can check."""
        return ProcessIdentity("", os.getpid(), 0)


async def run_locked(driver: Driver, lock: Acquisition) -> Outcome:
    """Run a driver for as long as an acquired lock is held, and wait until its tree has ended.

    The calling process must be a subreaper, which lets it take over if both guardians are killed.
    """
    lease = Lease(driver.wake)
    renewing = asyncio.create_task(_follow_lock(lock, lease))
    running = asyncio.ensure_future(asyncio.to_thread(_run_driver, driver, lease))
    try:
        return await asyncio.shield(running)
    finally:
        driver.stop()
        await asyncio.wait([running])
        renewing.cancel()


def _run_driver(driver: Driver, lease: Lease) -> Outcome:
    try:
        return driver.run(lease)
    except GuardiansLost:
        guardian.kill_descendants({})
        return Outcome(Reason.EXITED, -signal.SIGKILL, 1)


async def _follow_lock(lock: Acquisition, lease: Lease) -> None:
    """Copy each renewal of the lock to the lease, and revoke the lease when the lock is lost."""
    try:
        while lock.is_held:
            end = int(lock._claim.hold.deadline * SECOND)
            lease.extend(end)
            remaining = (end - guardian.now()) / SECOND
            with suppress(TimeoutError):
                async with asyncio.timeout(min(remaining / 4, _LEASE_POLL_SECONDS_MAX)):
                    await lock.lost()
    finally:
        lease.revoke_for_good()


# -- Signals ---------------------------------------------------------------------------------------


def watch_signals(handle: Callable[[int, bool], None]) -> None:
    """Call `handle` on the event loop with each signal's number and whether a key caused it.

    Call this before any thread is started. Signals that are ignored, as under nohup(1), stay so.
    """
    loop = asyncio.get_running_loop()
    numbers = [
        each
        for each in STOPPING_SIGNALS + FORWARDED_SIGNALS
        if signal.getsignal(each) != signal.SIG_IGN
    ]
    signal.pthread_sigmask(signal.SIG_BLOCK, numbers)

    def receive() -> None:
        with suppress(RuntimeError):  # the loop is closed
            while True:
                info = signal.sigwaitinfo(numbers)
                is_key = info.si_code == _SI_KERNEL and info.si_signo != signal.SIGHUP
                loop.call_soon_threadsafe(handle, info.si_signo, is_key)

    threading.Thread(target=receive, name="signals", daemon=True).start()


def die_from(number: int) -> None:
    """End this process with SIGINT, SIGTERM or SIGHUP. Return if `number` is another signal.

    Exiting with 128 + `number` is not the same: a shell would continue its loop after Ctrl-C, and
    systemd would mark a stopped service as failed.
    """
    if number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [number])
        signal.raise_signal(number)
