"""Runs Debian's libvirtd with QEMU on a lab host, isolated and without systemd.

The guests have no disk or network. They share a PID namespace with libvirtd, so all of them exit
together. See libvirtd(8) and virsh(1).
"""

import os
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, Self
from uuid import uuid4

from tests.rigs.namespaces.machine import SHARE_QEMU_CAPABILITIES
from tests.rigs.namespaces.network import Namespace, PidNamespace
from tests.rigs.processes.programs import wait_until

TOOLS: Final = ("libvirtd", "virsh", "qemu-system-x86_64")
URI: Final = "qemu:///system"
SIMULATED_URI: Final = "test+unix:///default"
"""libvirtd's test driver. Its connections share one state, unlike those to a test driver file."""
_CONFIGURATION: Final = {
    "libvirtd.conf": 'auth_unix_rw = "none"\nlisten_tls = 0\nlisten_tcp = 1\nauth_tcp = "none"\n',
    "qemu.conf": 'user = "root"\ngroup = "root"\nsecurity_driver = "none"\nstdio_handler = "file"\n'
    "cgroup_controllers = []\nnamespaces = []\nremember_owner = 0\n",
}
_USERS: Final = {
    "passwd": "libvirt-qemu:x:64055:64055::/:/usr/sbin/nologin\n",
    "group": "libvirt-qemu:x:64055:\nkvm:x:64056:\n",
}
"""Accounts that libvirtd requires even if its configuration names others."""
_SET_UP: Final = """
for file in passwd group; do mount --bind {0}/$file /etc/$file; done
for place in /etc/libvirt /var/lib/libvirt /var/cache/libvirt; do
  mkdir -p $place
  mount -t tmpfs lab $place
done
cp {0}/libvirtd.conf {0}/qemu.conf /etc/libvirt
"""
_MAIN: Final = """
libvirtd --listen </dev/null &
while head -n 1 | grep -q .; do  # a line restarts; unlike `read`, this lets the shell reap orphans
  kill $!; wait $! || :
  libvirtd --listen </dev/null &
  echo >{0}/restarted
done
"""


def libvirt_files() -> dict[str, str]:
    """Return the files in /etc that a new host needs to run libvirtd, by path."""
    files = {f"/etc/libvirt/{name}": text for name, text in _CONFIGURATION.items()}
    # Without an identity of its own, every host would seem to be the same one.
    files["/etc/libvirt/libvirtd.conf"] += f'host_uuid = "{uuid4()}"\n'
    return files | {
        f"/etc/{name}": Path("/etc", name).read_text() + _USERS[name] for name in _USERS
    }


class Libvirtd:
    """A context manager that runs libvirtd."""

    def __init__(self, host: Namespace, directory: Path) -> None:
        self._host = host
        self._directory = directory
        self._log = directory / "libvirtd.log"
        for path, text in libvirt_files().items():
            (directory / Path(path).name).write_text(text)

    def __enter__(self) -> Self:
        setup = _SET_UP.format(self._directory) + SHARE_QEMU_CAPABILITIES
        main = _MAIN.format(self._directory)
        self._tree = PidNamespace(self._host, setup, main, self._log)
        self._await_ready()
        return self

    def restart(self) -> None:
        """Restart libvirtd, which leaves the VMs running."""
        assert self._tree.process.stdin is not None
        os.mkfifo(done := self._directory / "restarted")
        self._tree.process.stdin.write(b"restart\n")
        done.read_bytes()
        done.unlink()
        self._await_ready()

    def _await_ready(self) -> None:
        try:
            wait_until(
                lambda: self._ask("list").returncode == 0,
                process=self._tree.process,
                log=self._log,
                pause=0.1,
            )
        except BaseException:
            self._tree.close()
            raise

    def __exit__(self, *_: object) -> None:
        self._tree.close()

    def start_guest(self, name: str) -> None:
        """Start a diskless VM and pause it, since its BIOS would otherwise use a whole core."""
        file = self._directory / f"{name}.xml"
        file.write_text(
            f"<domain type='qemu'><name>{name}</name><memory unit='MiB'>16</memory>"
            "<os><type arch='x86_64' machine='pc'>hvm</type></os><devices>"
            "<emulator>/usr/bin/qemu-system-x86_64</emulator>"
            "<controller type='usb' model='none'/><memballoon model='none'/></devices></domain>"
        )
        for arguments in (("define", str(file)), ("start", name), ("suspend", name)):
            self.virsh(*arguments)

    @contextmanager
    def simulating_guests(self, guests: Mapping[str, str]) -> Iterator[None]:
        """Run only `guests` (XML by name) at `SIMULATED_URI` during the block."""
        commands = ["destroy test", "undefine test"]  # the driver's built-in VM
        for name, description in guests.items():
            (file := self._directory / f"{name}.xml").write_text(description)
            commands += [f"define '{file}'", f"start {name}"]
        # The driver forgets its state when its last connection closes, so this one stays open.
        commands.append("event --event lifecycle --loop")
        virsh = ("virsh", "-c", SIMULATED_URI)
        with self._host.start(*virsh, "; ".join(commands), log=self._log) as holder:
            try:
                wait_until(
                    lambda: (
                        set(self._host.run(*virsh, "list", "--name").stdout.split()) == set(guests)
                    ),
                    process=holder,
                    log=self._log,
                    pause=0.1,
                )
                yield
            finally:
                holder.kill()

    def virsh(self, *arguments: str) -> str:
        """Run a virsh command that must succeed, and return its output."""
        done = self._ask(*arguments)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def save_guest(self, name: str) -> None:
        """Suspend a VM to disk, as libvirt-guests does at host shutdown."""
        self.virsh("managedsave", name)

    def move_guest(self, name: str, address: str) -> None:
        """Live-migrate a VM to the libvirtd at `address`, keeping its local definition."""
        self.virsh("migrate", "--live", "--unsafe", name, f"qemu+tcp://{address}/system")

    @contextmanager
    def moving_guest(self, name: str, address: str) -> Iterator[None]:
        """Keep a migration in progress during the block by throttling the link."""
        self._host.configure("tc qdisc add dev eth0 root tbf rate 24kbit burst 2000 latency 2s")
        arguments = ("migrate", "--live", "--unsafe", name, f"qemu+tcp://{address}/system")
        moving = self._host.start("virsh", "-c", URI, *arguments)
        try:
            yield
        finally:
            self._host.configure("tc qdisc del dev eth0 root")
            moving.wait(60)

    def is_paused(self, name: str) -> bool:
        """Return True if the VM exists and is paused."""
        return self._ask("domstate", name).stdout.startswith("paused")

    def _ask(self, *arguments: str) -> "subprocess.CompletedProcess[str]":
        return self._host.run("virsh", "-c", URI, *arguments, timeout=120)


def processes_of(guest: str) -> list[int]:
    """Return the pids of a guest's QEMU processes in all namespaces."""
    found = []
    for directory in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            arguments = (directory / "cmdline").read_bytes().split(b"\0")
            if f"guest={guest},debug-threads=on".encode() in arguments:
                found.append(int(directory.name))
    return found
