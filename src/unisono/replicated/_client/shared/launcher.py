"""Finding the shared member, and starting or replacing it if necessary.

Whichever process gets the flock(2) on the lock file starts the member, which inherits the lock as
its standard input and holds it until it exits. The file's two lines describe that member: its
settings, and its process ID.
"""

import fcntl
import json
import logging
import os
import signal
import socket
import time
import weakref
from contextlib import closing, suppress
from functools import cached_property, partial
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from unisono._base.errors import ConfigError, UsageError
from unisono._base.inline_calls import run_inline
from unisono._base.limits import KIB, MIB
from unisono._linux.credentials import peer_credentials
from unisono._linux.socket_claim import is_claimed
from unisono._os import forks
from unisono._os.native import original, start_thread
from unisono._os.trusted_path import Role, explain_distrust
from unisono.replicated._client.shared.directory import is_permanent, member_directory
from unisono.replicated._client.shared.settings import Settings

LOG: Final = logging.getLogger("unisono.replicated")
LOG_BYTES_MAX: Final = MIB
"""A larger log is renamed when a member starts, replacing the previous one."""
YIELD_SECONDS: Final = 5.0
"""How long a process leaves the restart of the member to those of a later generation."""
POLL_SECONDS: Final = 0.5
"""The interval of supervision. Each check also counts as a visit by a client."""
RETRY_SECONDS: Final = 10.0
_DETACH: Final = (
    "import os, subprocess, sys\n"
    "member = subprocess.Popen(sys.argv[1:], cwd='/', close_fds=True)\n"
    "os.write(0, b'%d\\n' % member.pid)\n"
    "os._exit(0)"
)
"""An intermediate process, so that the member is not our child and has none of our descriptors."""


class _Record(NamedTuple):
    generation: int
    settings: dict[str, str]
    pid: int


class _LockFile:
    """An open lock file. A forked child closes it, or the lock would outlive the member."""

    def __init__(self, path: Path) -> None:
        self.descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND, 0o600)
        forks.watch(self)

    def try_lock(self) -> bool:
        try:
            fcntl.flock(self.descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True

    def close(self) -> None:
        descriptor, self.descriptor = self.descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)

    disown = close


class Launcher:
    """One client's part in keeping the shared member running."""

    def __init__(self, settings: Settings, instance: Path | None = None) -> None:
        self._settings = settings
        self._instance = instance
        self._has_seen_start = False
        self._yield_until: float | None = None

    @cached_property
    def _directory(self) -> Path:
        return member_directory(self._settings.name, self._instance)

    @property
    def address(self) -> str:
        """The address at which the member serves its clients."""
        return f"unix:{self._directory}/member.sock"

    @property
    def log(self) -> Path:
        """The member's log file."""
        return self._directory / "member.log"

    @property
    def _lock_path(self) -> Path:
        return self._directory / "member.lock"

    @property
    def _wanted_path(self) -> Path:
        """Holds the generation of the last process that has started or stopped a member."""
        return self._directory / "generation"

    def find(self) -> str:
        """Return the member's address, or else take the next step towards having a member.

        Raises:
            OSError: If the caller should try again later.
            ConfigError: If the member has failed to start, or runs with other settings.
        """
        if run_inline.get():
            raise UsageError(
                "shared() starts a real process, which a simulation cannot reach: use connect()"
            )
        if not self.is_listening():
            self._start()
            raise ConnectionRefusedError(f"the member is starting; see {self.log}")
        self._has_seen_start, self._yield_until = False, None
        self._check_member()
        return self.address

    def is_listening(self) -> bool:
        """Return True if the member accepts connections."""
        if explain_distrust(self._directory, Role.PRIVATE):  # it has been deleted and taken
            return False
        try:
            self._ask_for_pid()
        except (FileNotFoundError, ConnectionRefusedError):
            return False
        return True

    def _ask_for_pid(self) -> int:
        with socket.socket(socket.AF_UNIX) as stream:
            stream.setblocking(False)
            stream.connect(self.address.removeprefix("unix:"))
            return peer_credentials(stream).pid

    def _should_yield(self) -> bool:
        try:
            if int(self._wanted_path.read_text()) <= self._settings.generation:
                return False
        except (FileNotFoundError, ValueError):
            return False
        now = time.monotonic()
        self._yield_until = self._yield_until or now + YIELD_SECONDS
        return now < self._yield_until

    def _check_member(self) -> None:
        own, record = self._settings, self._read_record()
        if record is None:
            raise ConnectionRefusedError(f"{self._lock_path} does not describe the member")
        if record.generation < own.generation:
            self._stop_member()
            raise ConnectionRefusedError(f"the previous member (pid {record.pid}) is stopping")
        if record.generation == own.generation and record.settings != own.describe():
            remedy = (
                "stop"
                if "--daemon" in own.flags
                else f"pass generation={own.generation + 1} to replace"
            )
            raise ConfigError(
                f"the shared member {own.name!r} (pid {record.pid}) is running with other "
                f"settings: {_compare(record.settings, own.describe())}. Use the same arguments in "
                f"all processes, or {remedy} the member"
            )

    def _stop_member(self) -> None:
        """Ask an older member to exit. The recorded process ID may be of another PID namespace."""
        pid = self._ask_for_pid()
        record = self._read_record()  # another process may have replaced the member meanwhile
        if record is None or record.generation >= self._settings.generation:
            return
        if not pid:
            raise ConfigError(
                f"cannot replace the shared member {self._settings.name!r}, which runs in another "
                "PID namespace: stop it there, or raise `generation` in that container first"
            )
        self._wanted_path.write_text(str(self._settings.generation))
        os.kill(pid, signal.SIGTERM)

    def _read_record(self) -> _Record | None:
        try:
            description, pid = self._lock_path.read_text().splitlines()
            generation, settings = json.loads(description)
            return _Record(generation, settings, int(pid))
        except (FileNotFoundError, ValueError):  # it is being written
            return None

    def _start(self) -> None:
        if is_claimed(self._directory / "member.sock"):  # it will restore its socket, or exit
            return
        self._directory = member_directory(self._settings.name, self._instance)  # it may have gone
        with closing(_LockFile(self._lock_path)) as lock:
            has_seen_start, self._has_seen_start = self._has_seen_start, True
            if not lock.try_lock():
                return
            if self._should_yield():
                self._has_seen_start = False  # a newer generation's failure is not this client's
                return
            if has_seen_start and (reason := self._find_failure()):
                self._has_seen_start = False
                name = self._settings.name
                raise ConfigError(f"cannot start the member {name!r}: {reason} (see {self.log})")
            pid = self._spawn(lock.descriptor)
        start_thread(partial(_reap, pid), "unisono-launcher")

    def _find_failure(self) -> str:
        """Return the error with which the last member has exited, if that was its last line."""
        with suppress(FileNotFoundError), self.log.open("rb") as log:
            log.seek(max(0, log.seek(0, os.SEEK_END) - 4 * KIB))
            line = log.read().decode(errors="replace").rstrip().rpartition("\n")[2]
            if "error: " in line or "Error" in line or "No module named" in line:
                return line.split("error: ", 1)[-1].lstrip()
        return ""

    def _choose_storage(self) -> str:
        if is_permanent(self._directory):
            return f"--data-dir={self._directory}/data"
        LOG.warning(
            "The shared member %r will lose its data when it exits, because %s is temporary: "
            "pass `data_dir` to keep the data, or `in_memory=True` to accept that",
            self._settings.name,
            self._directory,
        )
        return "--in-memory"

    def _spawn(self, lock: int) -> int:
        settings = self._settings
        command = settings.command(self.address)
        if settings.has_default_storage:
            command.append(self._choose_storage())
        self._wanted_path.write_text(str(settings.generation))
        os.ftruncate(lock, 0)
        os.write(lock, json.dumps([settings.generation, settings.describe()]).encode() + b"\n")
        with suppress(FileNotFoundError):
            if self.log.stat().st_size > LOG_BYTES_MAX:
                self.log.replace(self.log.with_suffix(".log.1"))
        LOG.info("Starting the shared member %r, which logs to %s", settings.name, self.log)
        self.log.touch(0o600)  # other users may be able to read the directory
        with self.log.open("a") as log:
            print(f"Started by process {os.getpid()}", file=log, flush=True)
            copies = enumerate((lock, log.fileno(), log.fileno()))
            # gevent's replacements for this and for `subprocess` only work in the main thread.
            pid: int = original("os", "posix_spawn")(
                command[0],
                [command[0], "-I", "-S", "-c", _DETACH, *command],
                settings.environment(),
                file_actions=[(os.POSIX_SPAWN_DUP2, source, target) for target, source in copies],
                setsid=True,
                setsigmask=(),
                setsigdef=(signal.SIGCHLD, signal.SIGINT, signal.SIGTERM),
            )
        return pid


class _Client(Protocol):
    @property
    def is_closed(self) -> bool: ...


def supervise(settings: Settings, client: _Client) -> None:
    """Keep the member running until `client` is closed or dropped, even if it makes no calls."""
    launcher, reference = Launcher(settings), weakref.ref(client)

    def check() -> float:
        try:
            launcher.find()
        except ConfigError as error:
            LOG.warning("%s", error)
            return RETRY_SECONDS
        except OSError:  # the member is starting
            pass
        return POLL_SECONDS

    def run(seconds: float) -> None:
        sleep(seconds)
        while not getattr(reference(), "is_closed", True):
            sleep(check())

    sleep = original("time", "sleep")
    # The first check runs here, because a server may fork as soon as this returns.
    start_thread(partial(run, check()), "unisono-launcher")


def _compare(running: dict[str, str], own: dict[str, str]) -> str:
    return ", ".join(
        f"{name} is {running.get(name, 'unset')} there and {own.get(name, 'unset')} here"
        for name in sorted({*running, *own})
        if running.get(name) != own.get(name)
    )


def _reap(pid: int) -> None:
    """Wait for the intermediate process, which exits as soon as it has started the member."""
    with suppress(ChildProcessError):  # servers reap all of their children
        original("os", "waitpid")(pid, 0)
