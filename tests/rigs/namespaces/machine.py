"""A virtual host that can lose power: a persistent disk, and a PID namespace for each boot.

/etc and /var are private, so all programs use their default paths. Every process dies with the
boot's init process, which exits when the test process closes a pipe or dies.
"""

import os
import signal
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from tests.rigs.namespaces.network import SPACES, Namespace, run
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
mkdir -p /var/cache/libvirt/qemu/capabilities
mount --bind "$0" /var/cache/libvirt/qemu/capabilities
"""
_INIT: Final = """
set -e
read -r pid _ </proc/self/stat  # still the outer /proc, so this is the outer pid
mount -t proc proc /proc
for place in /run /dev/shm; do mount -t tmpfs -o mode=755 lab $place; done
mkdir /run/unisono-fenced /run/machines
cat /proc/sys/kernel/random/uuid >/run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
echo $pid
cat  # the shell waits, and reaps orphans meanwhile
"""


class CommandFailed(Exception):
    """A command was refused or failed, which is an ordinary event in this test."""


def wait_until(
    condition: Callable[[], object], seconds: float = SECONDS_MAX, interval: float = 0.01
) -> bool:
    """Poll until `condition` holds; return False on timeout."""
    deadline, longest = time.monotonic() + seconds, max(interval, 0.3)
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(interval)
        interval = min(1.5 * interval, longest)
    return True


class Machine:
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
        self.frozen: set[str] = set()
        self._namespace = namespace
        self._directory = directory
        self._commands = commands
        self._init: subprocess.Popen[str] | None = None
        self._init_pid = 0
        self._pids: dict[str, int] = {}
        run(namespace.command("sh", "-c", _PRIVATE_DISK))
        self.replace_disk()

    def replace_disk(self) -> None:
        """Empty the directories of libvirt, the ring and fencing. The host must be off."""
        assert not self.is_powered
        # Probing QEMU takes libvirtd seconds, so the hosts share the result.
        capabilities = self._directory / "capabilities"
        capabilities.mkdir(exist_ok=True)
        run(self._namespace.command("sh", "-c", _EMPTY_DISK, str(capabilities)))

    def disk(self, inside: str) -> Path:
        """Translate a path in /etc or /var, which is accessible even without power."""
        return self._namespace.path(inside)

    def path(self, inside: str) -> Path:
        """Translate any path of the running host."""
        return Path(f"/proc/{self._init_pid}/root{inside}")

    def log(self, program: str) -> Path:
        return self._directory / f"{self.name}-{program}.log"

    # -- Power -------------------------------------------------------------------------------------

    @property
    def is_powered(self) -> bool:
        return self._init is not None

    def power_on(self) -> None:
        """Boot the host without starting any daemon."""
        argv = self._namespace.command("unshare", "--mount", "--pid", "--fork", "sh", "-c", _INIT)
        self._init = subprocess.Popen(
            argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        assert self._init.stdout is not None
        self._init_pid = int(self._init.stdout.readline())

    def power_off(self) -> None:
        """Kill all processes at once and wait until they are gone. Idempotent."""
        if self._init is not None:
            self._init.communicate(timeout=SECONDS_MAX)
        self._init = None
        self._pids.clear()
        self.frozen.clear()

    # -- Processes ---------------------------------------------------------------------------------

    def run(self, *argv: str) -> str:
        """Run a command and return its output, or raise CommandFailed."""
        if not self.is_powered:
            raise CommandFailed(f"{self.name} has no power")
        enter = ("nsenter", "-t", str(self._init_pid), "--pid", *SPACES, "--")
        done = subprocess.run(
            [*enter, "timeout", "-s", "KILL", str(SECONDS_MAX), *argv],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
        )
        if done.returncode:
            raise CommandFailed(" ".join((done.stderr or done.stdout).split()) or "timed out")
        return done.stdout

    def spawn(self, program: str, argv: Sequence[str]) -> int:
        """Start a background process that logs as `program`, and return its pid on the host."""
        script = 'setsid "$@" >>"$0" 2>&1 & echo $!'
        return int(self.run("sh", "-c", script, str(self.log(program)), *argv))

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
        assert wait_until(lambda: not self.is_alive(pid)), f"{self.name}: {pid} does not exit"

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
