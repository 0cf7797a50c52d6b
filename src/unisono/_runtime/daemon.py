"""Daemon: a process from its first line to its exit status.

Interface:   `Daemon.run` calls what starts the daemon, which calls `detach` and then `serve`; what
             is served gets a `Running`, with its log, for signals and readiness.
Invariants:  whatever keeps the daemon from running is a line for whoever started it, and an exit
             status; signals wait while something is made or unmade: nobody would remove it.
Corosync:    exec/main.c; exit statuses as in its exec/util.h where they fit.
"""

import asyncio
import os
import signal
import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, Protocol, TypeAlias

from unisono._base.config.diagnostics import ConfigErrors
from unisono._base.config.load import Loaded
from unisono._base.config.settings import LoggingSettings
from unisono._base.errors import AddressUnavailable, ConfigError, UnisonoError
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._linux.memory import keep_freed_memory, lock_memory
from unisono._linux.notify import Notifier
from unisono._linux.process import (
    AlreadyRunning,
    NoNullDevice,
    PidFile,
    ReadyPipe,
    block_signals,
    daemonise,
    is_setuid,
    open_standard_streams,
    raise_descriptor_limit,
    raise_priority,
    unblock_signals,
)
from unisono._runtime import config_wait
from unisono._runtime.errno_hints import errno_hint
from unisono._runtime.gc_policy import IdleGarbageCollector
from unisono._runtime.instance import Instance
from unisono._runtime.logs.daemon_log import DaemonLog, failure_text
from unisono._runtime.readiness import Readiness

STATUS_BAD: Final = 1
STATUS_TRY_AGAIN: Final = os.EX_TEMPFAIL
"""What is in the way may go by itself: service managers start the daemon again."""
STATUS_FORK: Final = 4
EXIT_FATAL_ERROR: Final = 15
"""After an error that nobody foresaw, as Corosync's."""
STATUS_NO_STATE_DIR: Final = 16
STATUS_PID_FILE: Final = 17
STATUS_RUNNING: Final = 18
STATUS_NULL_DEVICE: Final = 19
STATE_DIR_MODE: Final = 0o755
_STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT)
_IGNORED_SIGNALS: Final = (signal.SIGUSR1, signal.SIGUSR2)
"""Their defaults would kill a member of the ring; they mean nothing."""
_HELD_SIGNALS: Final = (*_STOP_SIGNALS, signal.SIGHUP, *_IGNORED_SIGNALS)


class Refused(UnisonoError):
    """The daemon cannot start: text for the administrator and exit status."""

    def __init__(self, text: str, status: int = STATUS_BAD) -> None:
        super().__init__(text)
        self.status = status


class Stop(Protocol):
    """Ends what is served, at once when not `clean`."""

    def __call__(self, reason: str, *, status: int = 0, clean: bool = True) -> None:
        """The reason is for the log."""


class Running:
    """The daemon in its loop."""

    def __init__(self, log: DaemonLog, readiness: Readiness) -> None:
        self.log = log
        self._readiness = readiness
        self._collector: IdleGarbageCollector | None = None

    @contextmanager
    def signals(self, stop: Stop, hang_up: Callable[[], None]) -> Iterator[None]:
        """Within it signals, and errors that nobody expected, are heard; after it they wait."""
        loop = asyncio.get_running_loop()

        def on_stop() -> None:
            self._readiness.stopping()
            stop("Node was shut down by a signal")

        def on_error(_loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
            error = context.get("exception") or RuntimeError(context["message"])
            self.log.failure("MAIN", error)
            stop(f"Stopping: {failure_text(error)}", status=EXIT_FATAL_ERROR, clean=False)

        loop.set_exception_handler(on_error)
        for number in _STOP_SIGNALS:
            loop.add_signal_handler(number, on_stop)
        loop.add_signal_handler(signal.SIGHUP, hang_up)
        for number in _IGNORED_SIGNALS:
            signal.signal(number, signal.SIG_IGN)
        unblock_signals(_HELD_SIGNALS)
        try:
            yield
        finally:
            block_signals(_HELD_SIGNALS)  # the loop leaves them to their defaults, which kill
            if self._collector is not None:
                self._collector.stop()

    def started(self, ready: "asyncio.Future[str]", work: Callable[[], int] = lambda: 0) -> None:
        """All went well so far: tell who waits when `ready` has a result, a sentence for people.

        `work` counts what is done; garbage is collected while that is little.
        """
        self._readiness.follow(ready)
        self._collector = IdleGarbageCollector(asyncio.get_running_loop(), work)
        self._collector.start()


Serve: TypeAlias = Callable[[Running], Coroutine[Any, Any, int]]
"""What the daemon does; its exit status."""


class Daemon:
    """The process of one daemon."""

    started_in: Path
    """The working directory of whoever started it: relative paths are seen from there."""
    instance: Instance

    def __init__(
        self,
        name: str,
        directory: str | None = None,
        *,
        in_front: bool = False,
        goal: str = "ready",
        pid_file: str | None = None,
    ) -> None:
        """`directory` is the instance's; a daemon that is not `in_front` leaves its starter as soon
        as it is its `goal`, in words.
        """
        self.name = name
        self._goal = goal
        self._directory = directory
        self._own_pid_file = pid_file
        self.in_front = in_front
        """May be changed until `detach`."""
        self._notifier = Notifier(os.environ)
        self._ready: ReadyPipe | None = None
        self._pid_file: PidFile | None = None

    def run(self, start: Callable[["Daemon"], int]) -> int:
        """Start the daemon; the exit status of the process."""
        open_standard_streams()
        for number in _STOP_SIGNALS:  # until the loop takes them over
            signal.signal(number, signal.default_int_handler)
        signal.signal(signal.SIGTTOU, signal.SIG_IGN)  # lines for a terminal must not stop us
        try:
            unblock_signals(_STOP_SIGNALS)  # held while all this was loaded
            if is_setuid():
                raise Refused("refusing to run set-uid or set-gid")
            self.started_in = self._working_directory()
            directory = self.started_in / self._directory if self._directory else None
            own_pid_file = self.started_in / self._own_pid_file if self._own_pid_file else None
            self.instance = Instance(directory, self.name, own_pid_file)
            return start(self)
        except ConfigErrors as error:
            hint = [f"{self.name}: a start would wait for this"] if error.is_temporary else []
            return self._refuse(STATUS_BAD, "\n".join(error.errors + hint))
        except AddressUnavailable as error:
            return self._refuse(STATUS_TRY_AGAIN, f"{self.name}: {error}")
        except ConfigError as error:
            return self._refuse(STATUS_BAD, f"{self.name}: {error}")
        except Refused as error:
            return self._refuse(error.status, f"{self.name}: {error}")
        except KeyboardInterrupt:
            return self._refuse(STATUS_BAD, f"{self.name}: interrupted while starting")
        finally:
            self._unlock()

    def read(self, read: config_wait.Read) -> tuple[Loaded, str]:
        """The configuration and its path; while only this host is not ready for it, wait."""
        try:
            return read()
        except ConfigErrors as error:
            if not error.is_temporary:
                raise
            temporary = error
        try:
            missing = config_wait.report_errors(self.name, temporary, self._notifier)
            self._enter(str(self.started_in))  # who waits can be stopped as who runs
            unblock_signals(_STOP_SIGNALS)
            return config_wait.await_configuration(self.name, read, missing, self._ready)
        except KeyboardInterrupt:
            raise Refused("stopped while it waited", 0) from None

    def detach(self, state_dir: str, *, option: str = "system.state_dir") -> None:
        """Go into the background, unless told otherwise, and work in `state_dir`. Signals wait.

        `option` of the configuration names another one.
        """
        directory = Path(state_dir).absolute()
        try:
            self.instance.prepare()
        except OSError as error:
            text = f"instance directory {self.instance.directory}: {errno_hint(error)}"
            raise Refused(text, STATUS_NO_STATE_DIR) from error
        try:
            if not directory.is_dir():
                directory.mkdir(mode=STATE_DIR_MODE)
        except OSError as error:
            text = (
                f"state directory {directory} cannot be created ({error.strerror}); "
                f"run `mkdir -p {directory}` as root, or set {option}"
            )
            raise Refused(text, STATUS_NO_STATE_DIR) from error
        self._enter(str(directory))

    def serve(self, serve: Serve, settings: LoggingSettings, *, node_id: int = 0) -> int:
        """Run `serve` in an event loop, with a log, until it returns the exit status."""
        try:
            log = DaemonLog(settings, name=self.name, node_id=node_id)
        except OSError as error:
            raise Refused(f"cannot open the log file: {error}") from error
        keep_freed_memory()
        raise_descriptor_limit()
        try:
            return asyncio.run(self._serve(serve, log))
        finally:
            log.close()

    async def _serve(self, serve: Serve, log: DaemonLog) -> int:
        loop = asyncio.get_running_loop()
        readiness = Readiness(
            self.name, self._goal, self._ready, self._notifier, loop, flush=log.flush
        )
        status = await serve(Running(log, readiness))
        readiness.close(status)
        return status

    def _working_directory(self) -> Path:
        try:
            return Path.cwd()
        except OSError as error:
            text = "the working directory was deleted or cannot be read; start {} in another one"
            raise Refused(text.format(self.name)) from error

    def _enter(self, directory: str) -> None:
        """Become the daemon, and the only one of the instance; later only change the directory."""
        block_signals(_HELD_SIGNALS)
        if self._ready is not None:
            os.chdir(directory)
        elif not self.in_front:
            try:
                self._ready = daemonise(directory)
            except NoNullDevice as error:
                raise Refused(str(error), STATUS_NULL_DEVICE) from error
            except OSError as error:
                text = f"cannot go into the background: {error.strerror}"
                raise Refused(text, STATUS_FORK) from error
        if self._pid_file is None:
            self._lock()

    def _lock(self) -> None:
        try:
            self.instance.prepare()
            self._pid_file = PidFile(str(self.instance.pid_file))
        except AlreadyRunning as error:
            raise Refused(str(error), STATUS_RUNNING) from error
        except OSError as error:
            text = f"cannot write {self.instance.pid_file}: {errno_hint(error)}"
            raise Refused(text, STATUS_PID_FILE) from error

    def _unlock(self) -> None:
        held, self._pid_file = self._pid_file, None
        if held is not None:
            held.remove()

    def _refuse(self, status: int, text: str) -> int:
        self._unlock()
        if self._ready is not None:  # no daemon runs, so that the starter fails in any case
            self._ready.report_status(status or STATUS_BAD, text)
        else:
            sys.stderr.write(f"{text}\n")
        return status


def ask_for_priority(on_log: Callable[[Log], None], *, real_time: bool) -> None:
    """Priority and locked memory: better with them, and good enough without."""
    if refused := raise_priority(real_time=real_time):
        on_log(Log(LogEvent.PRIORITY_REFUSED, text=refused))
    if refused := lock_memory():
        on_log(Log(LogEvent.MEMORY_LOCK_REFUSED, text=refused))
