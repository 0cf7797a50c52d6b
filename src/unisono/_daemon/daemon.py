"""The life cycle of a daemon process, from start-up to exit status.

`Daemon.run` calls a start function, which calls `Daemon.detach` and then `Daemon.serve`. The served
coroutine receives a `RunningDaemon`, which provides the log, signal handling and readiness
notification.

Every start-up failure is reported to the invoking process as a message and an exit status. Signals
are blocked while resources are being created or released, because an interruption there would leak
them.

This corresponds to Corosync's exec/main.c. Exit statuses follow its exec/util.h where applicable.
"""

from __future__ import annotations

import asyncio
import gc
import os
import signal
import sys
import time
from collections.abc import Callable, Collection, Coroutine, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, Protocol, TypeAlias, TypeVar

from unisono._base.conditions import Code, Condition
from unisono._base.config.grammar import ConfigErrors
from unisono._base.config.log_settings import LoggingSettings
from unisono._base.errors import AddressUnavailable, ConfigError, UnisonoError
from unisono._base.log_events import STOPPED_BY_SIGNAL, Level, Log, LogEvent
from unisono._base.text import format_command
from unisono._daemon.instance import Instance
from unisono._daemon.logs import DaemonLog, failure_text
from unisono._daemon.readiness import READY_TIMEOUT_SECONDS, Readiness
from unisono._os.linux.acceptor import on_socket_lost
from unisono._os.linux.control_server import EVERYONE, ControlServer, Response
from unisono._os.linux.endpoint import Endpoint
from unisono._os.linux.listen_socket import ListenError
from unisono._os.linux.memory import keep_freed_memory, lock_memory
from unisono._os.linux.notify import Notifier
from unisono._os.linux.process import (
    AlreadyRunning,
    NoNullDevice,
    PidFile,
    ReadyPipe,
    block_signals,
    daemonise,
    is_setuid,
    open_standard_streams,
    raise_descriptor_limit,
    set_priority,
    unblock_signals,
)
from unisono._os.peer_guard import PEER_KEY
from unisono._os.trusted_path import Role, check_path, errno_hint, explain_distrust
from unisono.blackbox.control import BlackboxControl
from unisono.blackbox.dump_directory import DUMP_SIGNAL, dump_subdirectory

STATUS_FAILURE: Final = 1
STATUS_TRY_AGAIN: Final = os.EX_TEMPFAIL
"""Exit status for a transient failure, after which a service manager should restart the daemon."""
STATUS_FORK: Final = 4
EXIT_FATAL_ERROR: Final = 15
"""Exit status after an unexpected exception. Corosync uses the same value."""
STATUS_NO_STATE_DIR: Final = 16
STATUS_PID_FILE: Final = 17
STATUS_RUNNING: Final = 18
STATUS_NULL_DEVICE: Final = 19
STATE_DIR_MODE: Final = 0o755
DUMP_DIR_MODE: Final = 0o700
CONFIG_RETRY_SECONDS: Final = 1.0
GC_CHECK_SECONDS: Final = 10.0
IDLE_DATAGRAMS_PER_CHECK: Final = 2_000
"""The daemon is idle if it performs fewer reads than this within GC_CHECK_SECONDS."""
COLLECT_OBJECTS_MAX: Final = 500_000
"""Number of new containers that forces a collection even under load."""
COLLECT_OBJECTS_MIN: Final = 500
"""Number of new containers below which an idle collection is skipped."""
_STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT)
_IGNORED_SIGNALS: Final = (signal.SIGUSR1, signal.SIGUSR2)
"""Signals that are ignored unless the daemon handles them, as their default action is fatal."""
_BLOCKED_SIGNALS: Final = (*_STOP_SIGNALS, signal.SIGHUP, *_IGNORED_SIGNALS)
ConfigT = TypeVar("ConfigT")
ServeFunction: TypeAlias = Callable[["RunningDaemon"], Coroutine[Any, Any, int]]
"""A daemon's main coroutine function, which returns the exit status."""


class StartupError(UnisonoError):
    """The daemon cannot start. `status` is the exit status for the process."""

    def __init__(self, text: str, status: int = STATUS_FAILURE) -> None:
        super().__init__(text)
        self.status = status


class StopCallback(Protocol):
    """A callback that stops the service."""

    def __call__(self, reason: str, *, status: int = 0, clean: bool = True) -> None:
        """Log `reason` and stop with `status`. Skip the graceful shutdown if `clean` is False."""


class Daemon:
    """A daemon process, with its PID file, working directory and start-up error reporting.

    Args:
        name: The program name, used in messages and for the PID file.
        directory: The instance directory, or None for the default instance.
        foreground: Whether to stay in the foreground. Otherwise the daemon forks, and the invoking
            process exits once the daemon is ready.
        ready_state: What "ready" means for this daemon, as in "not yet a member of a ring".
        pid_file: A path to use instead of the instance's default PID file.
        config_status: The exit status for a configuration with which the daemon cannot start.
        stop_signals: The signals that stop the daemon. Empty if the caller receives them itself.
    """

    start_directory: Path
    """The working directory at start-up, against which relative paths are resolved."""
    instance: Instance

    def __init__(
        self,
        name: str,
        directory: str | None = None,
        *,
        foreground: bool = False,
        ready_state: str = "ready",
        pid_file: str | None = None,
        config_status: int = STATUS_FAILURE,
        stop_signals: Collection[signal.Signals] = _STOP_SIGNALS,
    ) -> None:
        self.name = name
        self._stop_signals = stop_signals
        self._config_status = config_status
        self._ready_state = ready_state
        self._directory = directory
        self._pid_file_override = pid_file
        self.foreground = foreground
        """Whether to stay in the foreground. It may be changed until `detach` is called."""
        self._notifier = Notifier(os.environ)
        self._ready_pipe: ReadyPipe | None = None
        self._pid_file: PidFile | None = None

    def run(self, start: Callable[[Daemon], int]) -> int:
        """Call `start`, report any start-up error, and return the exit status for the process."""
        open_standard_streams()
        for signum in self._stop_signals:  # until the event loop installs its handlers
            signal.signal(signum, signal.default_int_handler)
        signal.signal(signal.SIGTTOU, signal.SIG_IGN)  # writing to a terminal must not suspend us
        try:
            unblock_signals(self._stop_signals)  # blocked by run_program during imports
            if is_setuid():
                raise StartupError("refusing to run set-uid or set-gid")
            self.start_directory = self._working_directory()
            directory = self.start_directory / self._directory if self._directory else None
            pid_file_override = (
                self.start_directory / self._pid_file_override if self._pid_file_override else None
            )
            self.instance = Instance(directory, self.name, pid_file_override)
            return start(self)
        except ConfigErrors as error:
            hint = [str(Condition(Code.HOST_NOT_READY, daemon=self.name))] * error.is_temporary
            return self._fail(self._config_status, "\n".join(error.errors + hint))
        except (AddressUnavailable, ConfigError, StartupError) as error:
            return self._fail(self.exit_status(error), f"{self.name}: {error}")
        except KeyboardInterrupt:
            return self._fail(STATUS_FAILURE, f"{self.name}: interrupted while starting")
        finally:
            self._unlock()

    def exit_status(self, error: Exception) -> int:
        """Return the status with which the process exits if the start function raises `error`."""
        if isinstance(error, StartupError):
            return error.status
        if isinstance(error, AddressUnavailable):
            return STATUS_TRY_AGAIN
        return self._config_status if isinstance(error, ConfigError) else STATUS_FAILURE

    def read(self, read: Callable[[], ConfigT]) -> tuple[ConfigT, list[str]]:
        """Return the result of `read` and warnings to log, waiting for temporary errors to clear.

        An error is temporary if the host is not ready yet, for example if an address is missing.

        Raises:
            ConfigErrors: If the configuration itself is invalid.
            StartupError: With status 0, if a stop signal arrives during the wait.
        """
        try:
            return read(), []
        except ConfigErrors as error:
            if not error.is_temporary:
                raise
            temporary = error
        try:
            wait_message = _report_wait(self.name, temporary, self._notifier)
            self._become_daemon(
                str(self.start_directory)
            )  # write the PID file so that it can be stopped
            unblock_signals(_STOP_SIGNALS)
            return await_configuration(self.name, read, wait_message, self._ready_pipe)
        except KeyboardInterrupt:
            raise StartupError("stopped while waiting for the host to become ready", 0) from None

    def detach(
        self, state_dir: str, *, option: str = "system.state_dir", files: Iterable[str] = ()
    ) -> None:
        """Fork into the background, unless running in the foreground, and lock the PID file.

        Signals stay blocked until `RunningDaemon.handle_signals` is entered.

        Args:
            state_dir: The state directory, which is created if necessary. A background daemon uses
                it as its working directory.
            option: The configuration key that sets `state_dir`, for use in error messages.
            files: Glob patterns for the files in `state_dir` that the daemon trusts.
        """
        directory = Path(state_dir).absolute()
        try:
            self.instance.prepare()
        except OSError as error:
            text = f"instance directory {self.instance.directory}: {errno_hint(error)}"
            raise StartupError(text, STATUS_NO_STATE_DIR) from error
        try:
            directory.mkdir(mode=STATE_DIR_MODE, exist_ok=True)
        except OSError as error:
            text = (
                f"state directory {directory} cannot be created ({error.strerror}); "
                f"run `{format_command('mkdir -p', directory)}` as root, or set {option}"
            )
            raise StartupError(text, STATUS_NO_STATE_DIR) from error
        if problem := explain_distrust(directory, Role.DIRECTORY, files):
            raise StartupError(f"state directory {directory}: {problem}", STATUS_NO_STATE_DIR)
        self._become_daemon(str(directory))

    def serve(
        self,
        serve: ServeFunction,
        settings: LoggingSettings,
        *,
        node_id: int = 0,
        state_dir: Path | None = None,
        log_name: str | None = None,
    ) -> int:
        """Open the log, run `serve` in a new event loop and return its exit status.

        With `state_dir`, the log is also recorded in a blackbox, which is dumped below that
        directory if the daemon crashes or receives `DUMP_SIGNAL`. `log_name` replaces the program
        name in syslog and in log files.
        """
        if state_dir is not None:
            serve = partial(
                _serve_with_blackbox, serve, settings, dump_subdirectory(state_dir, self.name)
            )
        try:
            log = DaemonLog(settings, name=log_name or self.name, node_id=node_id)
        except OSError as error:
            raise ConfigError(f"cannot open the log file: {error}") from error
        keep_freed_memory()
        return self.serve_with_log(serve, log)

    def serve_with_log(self, serve: ServeFunction, log: DaemonLog) -> int:
        """Run `serve` in a new event loop, close `log` and return the exit status."""
        raise_descriptor_limit()
        try:
            return asyncio.run(self._serve(serve, log))
        finally:
            log.close()

    async def _serve(self, serve: ServeFunction, log: DaemonLog) -> int:
        loop = asyncio.get_running_loop()
        readiness = Readiness(
            self.name, self._ready_state, self._ready_pipe, self._notifier, loop, flush=log.flush
        )
        status = await serve(RunningDaemon(log, readiness))
        readiness.close(status)
        return status

    def _working_directory(self) -> Path:
        try:
            return Path.cwd()
        except OSError as error:
            text = (
                "the working directory was deleted or is unreadable; start {} from another "
                "directory"
            )
            raise StartupError(text.format(self.name)) from error

    def _become_daemon(self, directory: str) -> None:
        """Daemonise and lock the PID file. If already in the background, only change directory."""
        block_signals(_BLOCKED_SIGNALS)
        if self._ready_pipe is not None:
            os.chdir(directory)
        elif not self.foreground:
            try:
                self._ready_pipe = daemonise(directory)
            except NoNullDevice as error:
                raise StartupError(str(error), STATUS_NULL_DEVICE) from error
            except OSError as error:
                text = f"cannot fork into the background: {error.strerror}"
                raise StartupError(text, STATUS_FORK) from error
        if self._pid_file is None:
            self._lock()

    def _lock(self) -> None:
        try:
            self.instance.prepare()
            check_path(
                self.instance.pid_file.parent, Role.PARENT, entries=[self.instance.pid_file.name]
            )
            self._pid_file = PidFile(str(self.instance.pid_file))
        except AlreadyRunning as error:
            raise StartupError(str(error), STATUS_RUNNING) from error
        except OSError as error:
            text = f"cannot write {self.instance.pid_file}: {errno_hint(error)}"
            raise StartupError(text, STATUS_PID_FILE) from error

    def _unlock(self) -> None:
        pid_lock, self._pid_file = self._pid_file, None
        if pid_lock is not None:
            pid_lock.remove()

    def _fail(self, status: int, text: str) -> int:
        self._unlock()
        self._notifier.status(f"Stopped: {text}")
        if self._ready_pipe is not None:  # no daemon is running, so the invoking process must fail
            self._ready_pipe.report_status(status or STATUS_FAILURE, text)
        else:
            sys.stderr.write(f"{text}\n")
        return status


class RunningDaemon:
    """Logging, signal handling and readiness notification for a daemon in its event loop."""

    def __init__(self, log: DaemonLog, readiness: Readiness) -> None:
        self.log = log
        self.write_dump: Callable[[], None] | None = None
        """Called on `DUMP_SIGNAL`, if it is set before `handle_signals` is entered."""
        self.readiness = readiness
        self._collector: IdleGarbageCollector | None = None

    @contextmanager
    def handle_signals(self, stop: StopCallback, on_sighup: Callable[[], None]) -> Iterator[None]:
        """Handle signals and uncaught event loop errors for the duration of the block.

        Signals are blocked again on exit.

        Args:
            stop: Called on SIGTERM, SIGINT, SIGQUIT, or an uncaught exception that is not confined
                to one peer.
            on_sighup: Called on SIGHUP.
        """
        loop = asyncio.get_running_loop()

        def on_stop() -> None:
            self.readiness.stopping(STOPPED_BY_SIGNAL)
            stop(STOPPED_BY_SIGNAL)

        def on_error(_loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
            error = context.get("exception") or RuntimeError(context["message"])
            if PEER_KEY in context:
                self.log.write(Level.ERROR, "MAIN", context["message"])
            self.log.log_exception("MAIN", error)
            if PEER_KEY not in context:
                stop(f"Stopping: {failure_text(error)}", status=EXIT_FATAL_ERROR, clean=False)

        loop.set_exception_handler(on_error)
        for signum in _STOP_SIGNALS:
            loop.add_signal_handler(signum, on_stop)
        with self.handle_hangup(on_sighup):
            unblock_signals(_STOP_SIGNALS)
            yield

    @contextmanager
    def handle_hangup(self, on_sighup: Callable[[], None]) -> Iterator[None]:
        """Handle all signals except those that stop the daemon, and block all of them on exit."""
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGHUP, on_sighup)
        for signum in _IGNORED_SIGNALS:
            signal.signal(signum, signal.SIG_IGN)
        if self.write_dump is not None:
            loop.add_signal_handler(DUMP_SIGNAL, self.write_dump)
        unblock_signals((signal.SIGHUP, *_IGNORED_SIGNALS))
        try:
            yield
        finally:
            block_signals(_BLOCKED_SIGNALS)  # closing the loop restores the fatal default actions
            if self._collector is not None:
                self._collector.stop()

    def serve_status(self, endpoint: Endpoint, status: Callable[[], Response]) -> ControlServer:
        """Send `status()` to any local user until the result is closed. Failure is only logged."""
        server = ControlServer(endpoint, EVERYONE, status=status)
        try:
            assert endpoint.path is not None
            endpoint.path.parent.mkdir(mode=STATE_DIR_MODE, exist_ok=True)
            server.start()
        except (OSError, ListenError) as error:
            text = f"Failed to open the status socket; metrics are unavailable: {error}"
            self.log.write(Level.WARNING, "MAIN", text)
        return server

    def report_lost_sockets(self, stop: StopCallback | None = None) -> None:
        """Log the loss of any socket that is opened later, and `stop` if it cannot be restored."""

        def report(text: str, is_restored: bool) -> None:
            self.log.write(Level.WARNING if is_restored else Level.ERROR, "MAIN", text)
            self.readiness.update(text)
            if stop is not None and not is_restored:
                stop(text, status=STATUS_TRY_AGAIN)

        on_socket_lost.set(report)

    def started(self, ready: asyncio.Future[str], work: Callable[[], int] = lambda: 0) -> None:
        """Start readiness notification and idle garbage collection.

        Args:
            ready: Resolves to a human-readable status line when the daemon is ready.
            work: Returns a running count of work done, which is used to detect idle periods.
        """
        self.readiness.watch(ready)
        self._collector = IdleGarbageCollector(asyncio.get_running_loop(), work)
        self._collector.start()


def _report_wait(name: str, error: ConfigErrors, notifier: Notifier) -> str:
    """Report the temporary errors to stderr and the service manager, and return the message."""
    text = f"Waiting until this host is ready: {'; '.join(error.errors)}"
    sys.stderr.write(f"{name}: {text}\n")
    sys.stderr.flush()
    notifier.status(text)
    return text


def await_configuration(
    name: str, read: Callable[[], ConfigT], text: str, ready: ReadyPipe | None
) -> tuple[ConfigT, list[str]]:
    """Retry `read` until it succeeds, and return its result with a warning about the wait.

    During boot, addresses and name resolution may become available after the daemon starts. The
    daemon then reports once what it is waiting for and retries instead of exiting, much as Corosync
    with knet joins once its address appears. Each attempt rereads the file, so edits take effect
    too. This runs before the event loop starts.

    Args:
        name: The program name, used in messages.
        read: Loads the configuration.
        text: The message returned by `_report_wait`.
        ready: The pipe to the invoking process, which is released after READY_TIMEOUT_SECONDS. None
            in the foreground.

    Raises:
        ConfigErrors: If the configuration has an error that is not temporary.
    """
    start_time = time.monotonic()
    while True:
        time.sleep(CONFIG_RETRY_SECONDS)
        waited = time.monotonic() - start_time
        try:
            config = read()
        except ConfigErrors as error:
            if not error.is_temporary:
                raise
        else:
            return config, [f"Waited {waited:.0f} s for this host. {text}"]
        if ready is not None and waited >= READY_TIMEOUT_SECONDS:
            ready.report_status(0, f"{name}: running in the background. {text}")


async def _serve_with_blackbox(
    serve: ServeFunction, settings: LoggingSettings, directory: Path, running: RunningDaemon
) -> int:
    """Run `serve` while recording its log, and leave a dump unless it ends in an orderly way."""
    blackbox = _open_blackbox(settings, directory, running.log)
    running.write_dump = blackbox.dump
    status = EXIT_FATAL_ERROR
    try:
        status = await serve(running)
    except (StartupError, ConfigError, AddressUnavailable):
        status = STATUS_FAILURE
        raise
    except Exception as error:  # noqa: BLE001  # logged and turned into an exit status
        running.log.log_exception("MAIN", error)
    finally:
        blackbox.close(clean=status != EXIT_FATAL_ERROR)
    return status


def _open_blackbox(settings: LoggingSettings, directory: Path, log: DaemonLog) -> BlackboxControl:
    if settings.blackbox:
        with suppress(OSError):  # the blackbox logs that it cannot open the directory
            directory.mkdir(mode=DUMP_DIR_MODE, exist_ok=True)
    loop = asyncio.get_running_loop()
    blackbox = BlackboxControl(
        settings, 0, directory, on_log=log.on_log, report=lambda _report: None, loop=loop
    )
    blackbox.open()
    log.listener, log.event_listener = blackbox.listener, blackbox.record
    return blackbox


def request_priority(on_log: Callable[[Log], None], *, real_time: bool, priority: str) -> None:
    """Try to set the scheduling priority and lock memory. Failures are only logged."""
    if refused := set_priority(real_time=real_time, priority=priority):
        fallback = ["using nice -20 instead"] if real_time and len(refused) == 1 else []
        on_log(Log(LogEvent.PRIORITY_REFUSED, text="; ".join(refused + fallback)))
    if error_text := lock_memory():
        on_log(Log(LogEvent.MEMORY_LOCK_REFUSED, text=error_text))


class IdleGarbageCollector:
    """A timer that runs the garbage collector. `work` returns the total number of reads so far.

    It schedules collections for idle periods, so that they do not delay the token. Objects created
    during start-up are frozen. Later reference cycles are collected when the daemon is idle, or
    regardless of load once more than COLLECT_OBJECTS_MAX new containers exist.
    """

    __slots__ = ("_loop", "_timer", "_work", "_previous_work")

    def __init__(self, loop: asyncio.AbstractEventLoop, work: Callable[[], int]) -> None:
        self._loop = loop
        self._work = work
        self._previous_work = 0
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Freeze existing objects, disable automatic collection and start the timer."""
        gc.collect()
        gc.freeze()
        gc.disable()
        self._arm()

    def stop(self) -> None:
        """Stop the timer and restore automatic collection."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            gc.unfreeze()
            gc.enable()

    def check(self) -> bool:
        """Run a collection if one is due, and return True if it ran."""
        work = self._work()
        idle = work - self._previous_work < IDLE_DATAGRAMS_PER_CHECK
        self._previous_work = work
        new_objects = gc.get_count()[0]
        due = new_objects > COLLECT_OBJECTS_MAX or (idle and new_objects > COLLECT_OBJECTS_MIN)
        if due:
            gc.collect()
        return due

    def _arm(self) -> None:
        self._timer = self._loop.call_later(GC_CHECK_SECONDS, self._on_timer)

    def _on_timer(self) -> None:
        self.check()
        self._arm()
