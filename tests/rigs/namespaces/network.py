"""Virtual hosts: Linux namespaces connected by a bridge.

The namespaces are anonymous. Each is held by a process that reads a pipe from the test process, so
parallel workers cannot collide and nothing is left behind, even after SIGKILL. See unshare(1),
nsenter(1), setpriv(1) and nft(8).
"""

import ctypes
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from ipaddress import IPv6Address
from pathlib import Path
from typing import Any, Final

from tests.rigs.processes.programs import Process, spawn, wait_until
from tests.rigs.processes.usage import list_children

SECONDS_MAX: Final = 60.0
"""Default timeout for events that take a few seconds on an idle machine."""
PRIVATE_DIRECTORIES: Final = (
    "/run",
    "/dev/shm",
    "/var/lib/corosync",
    "/etc/corosync",
    "/var/log",
)
_HOST_SETUP: Final = """
set -e
for directory in %s; do mkdir -p $directory; mount -t tmpfs -o mode=755 lab $directory; done
chmod 1777 /dev/shm
mkdir -p /var/log/corosync
hostname %s
[ -z "%s" ] || { printf '%%b' '%s' > /run/hosts; mount --bind /run/hosts /etc/hosts; }
echo ready
exec cat
"""
_PID_NAMESPACE_SETUP: Final = """
set -e
exec 3>&1 >&2
read -r outer_pid _ </proc/self/stat  # /proc still belongs to the outer namespace
mount -t proc proc /proc
%s
echo $outer_pid >&3
exec 3>&-
%s
"""
_SPACES: Final = ("--net", "--mount", "--uts", "--root", "--wd")
"""Options for nsenter. Without `--root`, entering the mount namespace would escape a chroot."""
_CLONE_NEWNET: Final = 0x4000_0000
_INPUT_FILTER: Final = """
table inet lab {
  chain input {
    type filter hook input priority 0
    %s
  }
}
"""
_SWITCH_FILTER: Final = """
table bridge faults {
  chain forward {
    type filter hook forward priority 0
    %s
  }
}
"""


class NetworkError(Exception):
    """A namespace or network command failed. The message includes its output."""


def run(argv: Sequence[str], text: str = "") -> str:
    """Run a command and return its stdout, raising NetworkError if it fails."""
    done = subprocess.run(argv, input=text, capture_output=True, text=True, timeout=SECONDS_MAX)
    if done.returncode:
        raise NetworkError(f"{' '.join(argv)}\n{text}\n{done.stdout}{done.stderr}")
    return done.stdout


@contextmanager
def inside(pid: int) -> Iterator[None]:
    """Move the calling thread into a process's network namespace for the duration of the block."""
    with open("/proc/thread-self/ns/net") as original:
        enter(pid)
        try:
            yield
        finally:
            _set_namespace(original.fileno())


def enter(pid: int) -> None:
    """Move the calling thread into a process's network namespace."""
    with open(f"/proc/{pid}/ns/net") as target:
        _set_namespace(target.fileno())


def _set_namespace(descriptor: int) -> None:
    # os.setns needs Python 3.12.
    if ctypes.CDLL(None, use_errno=True).setns(descriptor, _CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def _kill_with_children(process: Process) -> None:
    """Kill the children first, since a crash dumper would write a dump that nobody reads."""
    if process.poll() is None:
        for child in list_children(process.pid):
            with suppress(ProcessLookupError):
                os.kill(child, signal.SIGKILL)
    process.kill()


class _Enterable:
    """The files and commands in the namespaces of the process `pid`."""

    pid: int
    _spaces: tuple[str, ...] = _SPACES

    def path(self, inside: str) -> Path:
        """Translate a path inside the host to a path that the test process can open."""
        return Path(f"/proc/{self.pid}/root{inside}")

    def write(self, inside: str, content: str | bytes, mode: int = 0o600) -> Path:
        """Write a file, set its mode, and return its `path`."""
        file = self.path(inside)
        file.touch(mode)
        file.chmod(mode)
        file.write_bytes(content.encode() if isinstance(content, str) else content)
        return file

    def command(self, *argv: str) -> list[str]:
        """Wrap `argv` to run inside the host and be killed when the spawning thread exits."""
        nsenter = ["nsenter", "-t", str(self.pid), *self._spaces, "--"]
        return [*nsenter, "setpriv", "--pdeathsig", "KILL", *argv]

    def run(
        self, *argv: str, text: str = "", timeout: float = SECONDS_MAX
    ) -> "subprocess.CompletedProcess[str]":
        """Run a command in the C locale with `text` as its input, and capture its output."""
        return subprocess.run(
            self.command(*argv),
            input=text,
            capture_output=True,
            text=True,
            timeout=timeout,
            env=os.environ | {"LC_ALL": "C"},
        )

    def check(self, *argv: str, text: str = "", timeout: float = SECONDS_MAX) -> str:
        """Run a command and return its stdout, raising NetworkError if it fails."""
        done = self.run(*argv, text=text, timeout=timeout)
        if done.returncode:
            raise NetworkError(f"{' '.join(argv)}\n{text}\n{done.stdout}{done.stderr}")
        return done.stdout


class Namespace(_Enterable):
    """A host's namespaces, kept alive by a process until its stdin is closed."""

    def __init__(self, name: str, directories: Sequence[str] = (), hosts_file: str = "") -> None:
        script = _HOST_SETUP % (" ".join(directories) or "/run", name, hosts_file, hosts_file)
        kinds = ["--net", "--mount", "--uts", "--propagation", "private"]
        self._processes: list[subprocess.Popen[bytes]] = []
        self._holder = subprocess.Popen(
            ["unshare", *kinds, "--", "sh", "-c", script],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            cwd="/",
            text=True,
        )
        assert self._holder.stdout is not None
        if self._holder.stdout.readline() != "ready\n":
            self.close()
            raise NetworkError(f"failed to create namespaces for {name}")
        self.pid = self._holder.pid

    def start(self, *argv: object, **options: Any) -> Process:
        """Start a background process, which `close` kills if it is still running.

        The options are those of `programs.spawn`, such as `log` and `variables`.
        """
        command = self.command(*map(str, argv))
        self._processes.append(spawn(*command, **{"stdin": subprocess.DEVNULL, **options}))
        return self._processes[-1]

    def ip(self, commands: str) -> None:
        """Run ip(8) commands, one per line, and wait until addresses with `nodad` are usable."""
        self.configure("ip -batch -", commands)
        # The kernel adds an IPv6 address's local route from a work queue, after ip(8) has exited.
        # Until then the address can be bound, but datagrams to it are lost.
        added = re.findall(r"(\S+)/\d+ dev (\S+) nodad", commands)
        wanted = {(IPv6Address(address).packed.hex(), device) for address, device in added}
        if wanted:
            wait_until(lambda: wanted <= self._list_host_routes())

    def _list_host_routes(self) -> set[tuple[str, str]]:
        """Return the address, in hexadecimal, and the device of each route to one IPv6 address."""
        rows = map(str.split, Path(f"/proc/{self.pid}/net/ipv6_route").read_text().splitlines())
        return {(row[0], row[-1]) for row in rows if int(row[1], 16) == 128}

    def filter(self, ruleset: str = "") -> None:
        """Replace the nft(8) ruleset atomically."""
        self.configure("nft -f -", f"flush ruleset\n{ruleset}")

    def filter_input(self, rule: str = "") -> None:
        """Replace the ruleset by one rule for incoming packets."""
        self.filter(_INPUT_FILTER % rule if rule else "")

    def configure(self, command: str, text: str = "") -> str:
        """Run a network tool such as tc(8), whatever the host has mounted over it."""
        return run(["nsenter", "-t", str(self.pid), "--net", "--", *command.split()], text)

    def close(self) -> None:
        """Kill the processes from `start`, and release the namespaces. Idempotent."""
        for process in self._processes:
            _kill_with_children(process)
        for process in self._processes:
            with process:  # closes its pipes
                process.wait(SECONDS_MAX)
        assert self._holder.stdin is not None
        assert self._holder.stdout is not None
        self._holder.stdin.close()
        self._holder.stdout.close()
        self._holder.wait(SECONDS_MAX)


class PidNamespace(_Enterable):
    """A process tree on a host, with its own pids and mounts.

    The kernel kills the whole tree when its init process, `pid`, exits. That happens at the latest
    when the creating thread does.
    """

    _spaces = (*_SPACES, "--pid")

    def __init__(self, host: Namespace, setup: str, main: str, log: Path | None = None) -> None:
        """Run the shell script `setup` to its end, and leave `main` running as the init process.

        Both append their output to `log`. The input of `main` is `process.stdin`.
        """
        unshare = ("unshare", "--mount", "--pid", "--fork", "--kill-child")
        argv = host.command(*unshare, "sh", "-c", _PID_NAMESPACE_SETUP % (setup, main))
        self.process = spawn(
            *argv, log=log, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0
        )
        assert self.process.stdout is not None
        if not (line := self.process.stdout.readline()):
            self.process.communicate()
            raise NetworkError(f"set-up failed:\n{setup}\n{log.read_text() if log else ''}")
        self.pid = int(line)

    def close(self) -> None:
        """Kill all processes at once and wait until they are gone. Idempotent."""
        with self.process, suppress(ProcessLookupError):
            if self.process.poll() is None:
                os.kill(self.pid, signal.SIGKILL)


class Network:
    """Hosts numbered 1 to `count` on a bridge, with a second bridge for partitions."""

    def __init__(self, count: int, mtu: int = 1500) -> None:
        self.numbers = range(1, count + 1)
        self._namespaces: dict[int, Namespace] = {}
        try:
            self._switch = Namespace("switch")
            names = "".join(
                rf"{address}\thost{n}\n" for n in self.numbers for address in self.addresses(n)
            )
            for n in self.numbers:
                self._namespaces[n] = Namespace(f"host{n}", PRIVATE_DIRECTORIES, names)
            self._connect(mtu)
        except BaseException:
            self.close()
            raise

    @staticmethod
    def addresses(n: int) -> tuple[str, str]:
        """Return the IPv4 and IPv6 addresses of host `n`."""
        return f"10.77.0.{n}", f"fd77::{n:x}"

    def host(self, n: int) -> Namespace:
        return self._namespaces[n]

    @property
    def switch(self) -> Namespace:
        """The namespace that contains the bridges, where all traffic is visible."""
        return self._switch

    def _connect(self, mtu: int) -> None:
        lines = []
        for bridge in ("side0", "side1"):
            lines.append(f"link add {bridge} type bridge mcast_snooping 0")
            lines.append(f"link set {bridge} mtu {mtu} up")
        for n, host in self._namespaces.items():
            lines.append(f"link add port{n} mtu {mtu} type veth peer name eth0 netns {host.pid}")
            lines.append(f"link set port{n} master side0 up")
        self._switch.ip("\n".join(lines))
        for n, host in self._namespaces.items():
            ipv4, ipv6 = self.addresses(n)
            host.ip(
                f"link set lo up\nlink set eth0 mtu {mtu} up\n"
                f"addr add {ipv4}/24 dev eth0\naddr add {ipv6}/64 dev eth0 nodad\n"
                "route add 224.0.0.0/4 dev eth0\n"
            )

    def partition(self, *others: int) -> None:
        """Move these hosts to the second bridge, partitioning them from the rest."""
        self._move(1, others)

    def heal(self) -> None:
        """Move all hosts back to the first bridge."""
        self._move(0, self.numbers)

    def _move(self, side: int, hosts: Sequence[int]) -> None:
        self._switch.ip("\n".join(f"link set port{n} master side{side}" for n in hosts))

    def lose(self, n: int, fraction: float) -> None:
        """Randomly drop a fraction of the UDP datagrams that host `n` receives."""
        rule = f"meta l4proto udp numgen random mod 1000 < {round(fraction * 1000)}"
        self.drop(n, rule if fraction else "")

    def drop(self, n: int, rule: str = "") -> None:
        """Drop incoming packets on host `n` that match an nft rule, replacing any earlier rule."""
        self.host(n).filter_input(f'iifname "eth0" {rule} drop' if rule else "")

    def drop_on_switch(self, *matches: str) -> None:
        """Make the switch drop the frames that match any of these nft expressions, and no other."""
        self._switch.filter(_SWITCH_FILTER % "\n".join(f"{match} drop" for match in matches))

    def add_delay_line(self, n: int) -> Callable[[float], None]:
        """Route host `n`'s packets through a relay, and return a function that sets their delay."""
        inner, outer, pipe = f"inner{n}", f"outer{n}", subprocess.PIPE
        argv = (sys.executable, "-IS", Path(__file__).with_name("delay_line.py"), inner, outer)
        relay = self._switch.start(*argv, stdin=pipe, stdout=pipe, bufsize=0)
        control, output = relay.stdin, relay.stdout
        assert control is not None
        assert output is not None
        if output.readline() != b"ready\n":
            raise NetworkError("failed to create TAP devices; is /dev/net/tun available?")
        self._switch.ip(
            f"link add wire{n} up type bridge mcast_snooping 0\n"
            f"link set {inner} master wire{n} up\n"
            f"link set {outer} master side0 up\n"
            f"link set port{n} master wire{n}"
        )

        def set_delay(seconds: float) -> None:
            control.write(f"{seconds}\n".encode())

        return set_delay

    def plug(self, n: int) -> None:
        """Bring up the switch port of host `n`."""
        self._switch.ip(f"link set port{n} up")

    def unplug(self, n: int) -> None:
        """Take down the switch port of host `n`."""
        self._switch.ip(f"link set port{n} down")

    def capture(self, file: Path) -> "subprocess.Popen[bytes]":
        """Start tcpdump on the bridge. The caller should terminate it, so that it flushes."""
        tcpdump = ("tcpdump", "-Z", "root", "-U", "--immediate-mode", "-i", "side0")
        return self._switch.start(*tcpdump, "-w", str(file), "udp", log=Path(os.devnull))

    def close(self) -> None:
        """Remove all hosts, and kill the processes from their `start`. Idempotent."""
        for namespace in [*self._namespaces.values(), *filter(None, [vars(self).get("_switch")])]:
            namespace.close()
        self._namespaces.clear()


def add_loss(network: Network, fraction: float) -> None:
    """Make every host drop a fraction of the datagrams that it receives, each independently."""
    for n in network.numbers:
        # veth passes a GSO batch on as one packet, which would make loss events far rarer.
        network.host(n).ip("link set eth0 gso_max_segs 1")
        network.lose(n, fraction)
