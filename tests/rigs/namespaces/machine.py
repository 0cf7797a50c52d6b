"""A virtual host that can lose power: a persistent disk, and a PID namespace for each boot.

/etc and /var are private, so all programs use their default paths. Every process dies with the
boot's init process, and so at the latest with the thread that switched the power on.
"""

import os
import shlex
import signal
import subprocess
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from tests.rigs.namespaces.network import Namespace, PidNamespace
from tests.rigs.processes.programs import poll
from unisono._os.linux.syscalls import pidfd_send_signal

SECONDS_MAX: Final = 120
"""Timeout for things that take a second on an idle machine."""
_PRIVATE_DISK: Final = """
set -e
mkdir /run/upper /run/work
cp /etc/hosts /run/upper
mount -t overlay lab -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
"""
_EMPTY_DISK: Final = """
set -e
for place in /var/lib /var/log /var/cache /etc/libvirt /etc/corosync /etc/cluster; do
  mkdir -p $place
  mount -t tmpfs -o mode=755 lab $place
done
mkdir -p /var/lib/corosync /var/log/corosync /var/lib/unisono-fenced
"""
_CAPABILITIES: Final = shlex.quote(str(Path(__file__).resolve().parents[3] / "build" / "qemu"))
SHARE_QEMU_CAPABILITIES: Final = f"""
mkdir -p {_CAPABILITIES} /var/cache/libvirt/qemu/capabilities
mount --bind {_CAPABILITIES} /var/cache/libvirt/qemu/capabilities
"""
"""Probing QEMU takes libvirtd a second, so all hosts share the result. It replaces a stale one."""
_BOOT: Final = """
for place in /run /dev/shm; do mount -t tmpfs -o mode=755 lab $place; done
mkdir /run/unisono-fenced /run/machines
cat /proc/sys/kernel/random/uuid >/run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
"""
_INIT: Final = "cat  # the shell waits, and reaps orphans meanwhile"


class CommandFailed(Exception):
    """A command was refused or failed, which is an ordinary event on a host that has faults."""


def eventually(
    condition: Callable[[], object], seconds: float = SECONDS_MAX, interval: float = 0.01
) -> bool:
    """Poll with back-off until `condition` holds; return False on timeout."""
    return bool(poll(condition, seconds, interval, pause_max=0.3))


class Machine:
    """A host with named daemons. It is off until `power_on`."""

    def __init__(
        self,
        number: int,
        namespace: Namespace,
        directory: Path,
        commands: Mapping[str, Sequence[str]],
    ) -> None:
        """Prepare a host that runs the daemons in `commands` and logs to `directory`."""
        self.number = number
        self.name = f"host{number}"
        self.pid = 0
        """The process ID of the latest boot's init process, as the test sees it."""
        self.frozen: set[str] = set()
        self._namespace = namespace
        self._directory = directory
        self._commands = commands
        self._boot: PidNamespace | None = None
        self._pids: dict[str, int] = {}
        namespace.check("sh", "-c", _PRIVATE_DISK)
        self.replace_disk()

    def replace_disk(self) -> None:
        """Empty the directories of libvirt, the ring and fencing. The host must be off."""
        assert not self.is_powered
        self._namespace.check("sh", "-c", _EMPTY_DISK + SHARE_QEMU_CAPABILITIES)

    def disk(self, inside: str) -> Path:
        """Translate a path in /etc or /var, which is accessible even without power."""
        return self._namespace.path(inside)

    def path(self, inside: str) -> Path:
        """Translate any path of the running host."""
        return Path(f"/proc/{self.pid}/root{inside}")

    def write(self, inside: str, content: str | bytes, mode: int = 0o600) -> None:
        """Write a file on the running host."""
        assert self._boot is not None
        self._boot.write(inside, content, mode)

    def log(self, program: str) -> Path:
        return self._directory / f"{self.name}-{program}.log"

    # -- Power -------------------------------------------------------------------------------------

    @property
    def is_powered(self) -> bool:
        return self._boot is not None

    def power_on(self) -> None:
        """Boot the host without starting any daemon."""
        self._boot = PidNamespace(self._namespace, _BOOT, _INIT)
        self.pid = self._boot.pid

    def power_off(self) -> None:
        """Kill all processes at once and wait until they are gone. Idempotent."""
        if self._boot is not None:
            self._boot.close()
        self._boot = None
        self._pids.clear()
        self.frozen.clear()

    # -- Processes ---------------------------------------------------------------------------------

    def run(self, *argv: str) -> "subprocess.CompletedProcess[str]":
        """Run a command and capture its output. Raise CommandFailed if the host has no power."""
        if self._boot is None:
            raise CommandFailed(f"{self.name} has no power")
        command = self._boot.command("timeout", "-s", "KILL", str(SECONDS_MAX), *argv)
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)

    def check(self, *argv: str) -> str:
        """Run a command and return its stdout, or raise CommandFailed."""
        done = self.run(*argv)
        if done.returncode:
            raise CommandFailed(" ".join((done.stderr or done.stdout).split()) or "timed out")
        return done.stdout

    def spawn(self, program: str, argv: Sequence[str]) -> int:
        """Start a background process that logs as `program`, and return its pid on the host."""
        script = 'setsid "$@" >>"$0" 2>&1 & echo $!'
        return int(self.check("sh", "-c", script, str(self.log(program)), *argv))

    def is_alive(self, pid: int) -> bool:
        return self.is_powered and self.path(f"/proc/{pid}").exists()

    def send_signal(self, pid: int, number: int) -> None:
        with suppress(FileNotFoundError, ProcessLookupError):
            descriptor = os.open(self.path(f"/proc/{pid}"), os.O_DIRECTORY)  # serves as a pidfd
            try:
                pidfd_send_signal(descriptor, number)
            finally:
                os.close(descriptor)

    def terminate(self, pid: int, number: int = signal.SIGKILL) -> None:
        """Send a signal and wait until the process has exited."""
        self.send_signal(pid, number)
        assert eventually(lambda: not self.is_alive(pid)), f"{self.name}: {pid} does not exit"

    # -- Daemons -----------------------------------------------------------------------------------

    @property
    def daemons(self) -> tuple[str, ...]:
        return tuple(self._commands)

    def is_running(self, daemon: str) -> bool:
        return daemon in self._pids and self.is_alive(self._pids[daemon])

    def reap(self) -> list[str]:
        """Return the daemons that have exited by themselves since the last call."""
        exited = [daemon for daemon in self._pids if not self.is_running(daemon)]
        self._pids = {daemon: pid for daemon, pid in self._pids.items() if daemon not in exited}
        return exited

    def is_responsive(self, daemon: str) -> bool:
        return self.is_running(daemon) and daemon not in self.frozen

    def start(self, daemon: str) -> None:
        """Start a daemon, or thaw it if it is frozen."""
        if not self.is_running(daemon):
            self._pids[daemon] = self.spawn(daemon, self._commands[daemon])
        self.send_signal(self._pids[daemon], signal.SIGCONT)
        self.frozen.discard(daemon)

    def freeze(self, daemon: str) -> None:
        if self.is_running(daemon):
            self.send_signal(self._pids[daemon], signal.SIGSTOP)
            self.frozen.add(daemon)

    def stop(self, daemon: str, number: int) -> None:
        if self.is_running(daemon):
            self.terminate(self._pids[daemon], signal.SIGKILL if daemon in self.frozen else number)
        self._pids.pop(daemon, None)
        self.frozen.discard(daemon)
