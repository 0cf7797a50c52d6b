"""Runs Debian's libvirtd with QEMU on a lab host, isolated and without systemd.

The guests have no disk or network. They share a PID namespace with libvirtd, so everything exits
when the test process closes a pipe or dies. See libvirtd(8), virsh(1) and unshare(1).
"""

import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, Self
from uuid import uuid4

from tests.rigs.namespaces.network import Namespace

TOOLS: Final = ("libvirtd", "virsh", "qemu-system-x86_64")
URI: Final = "qemu:///system"
STARTS_SECONDS_MAX: Final = 60
CONFIGURATION: Final = {
    "libvirtd.conf": 'auth_unix_rw = "none"\nlisten_tls = 0\nlisten_tcp = 1\nauth_tcp = "none"\n',
    "qemu.conf": 'user = "root"\ngroup = "root"\nsecurity_driver = "none"\nstdio_handler = "file"\n'
    "cgroup_controllers = []\nnamespaces = []\nremember_owner = 0\n",
}
USERS: Final = {
    "passwd": "libvirt-qemu:x:64055:64055::/:/usr/sbin/nologin\n",
    "group": "libvirt-qemu:x:64055:\nkvm:x:64056:\n",
}
"""Accounts that libvirtd requires even if its configuration names others."""
SET_UP: Final = """
set -e
for file in passwd group; do mount --bind {0}/$file /etc/$file; done
for place in /etc/libvirt /var/lib/libvirt /var/cache/libvirt; do
  mkdir -p $place
  mount -t tmpfs lab $place
done
cp {0}/*.conf /etc/libvirt
echo 'host_uuid = "{1}"' >>/etc/libvirt/libvirtd.conf  # else all would seem to be one host
libvirtd --listen </dev/null &
while head -n 1 | grep -q .; do  # a line restarts; unlike `read`, this lets the shell reap orphans
  kill $!; wait $! || :
  libvirtd --listen </dev/null &
  echo >{0}/restarted
done
"""


class Libvirtd:
    """A context manager that runs libvirtd."""

    def __init__(self, host: Namespace, directory: Path) -> None:
        self._host = host
        self._directory = directory
        for name, text in CONFIGURATION.items():
            (directory / name).write_text(text)
        for name, line in USERS.items():
            (directory / name).write_text(Path("/etc", name).read_text() + line)

    def __enter__(self) -> Self:
        own = ("unshare", "--mount", "--pid", "--fork", "--mount-proc")
        script = SET_UP.format(self._directory, uuid4())
        with (self._directory / "libvirtd.log").open("wb") as log:
            self._daemon = subprocess.Popen(
                self._host.command(*own, "sh", "-c", script),
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
            )
        self._await_ready()
        return self

    def restart(self) -> None:
        """Restart libvirtd, which leaves the VMs running."""
        assert self._daemon.stdin is not None
        os.mkfifo(done := self._directory / "restarted")
        os.write(self._daemon.stdin.fileno(), b"restart\n")
        done.read_bytes()
        done.unlink()
        self._await_ready()

    def _await_ready(self) -> None:
        end = time.monotonic() + STARTS_SECONDS_MAX
        while self._ask("list").returncode:
            if time.monotonic() > end or self._daemon.poll() is not None:
                self.__exit__()
                raise AssertionError((self._directory / "libvirtd.log").read_text())
            time.sleep(0.1)

    def __exit__(self, *_: object) -> None:
        assert self._daemon.stdin is not None
        self._daemon.stdin.close()
        self._daemon.wait(60)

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
            done = self._ask(*arguments)
            assert done.returncode == 0, done.stderr

    def virsh(self, *arguments: str) -> str:
        """Run a virsh command that must succeed, and return its output."""
        done = self._ask(*arguments)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def save_guest(self, name: str) -> None:
        """Suspend a VM to disk, as libvirt-guests does at host shutdown."""
        done = self._ask("managedsave", name)
        assert done.returncode == 0, done.stderr

    def move_guest(self, name: str, address: str) -> None:
        """Live-migrate a VM to the libvirtd at `address`, keeping its local definition."""
        done = self._ask("migrate", "--live", "--unsafe", name, f"qemu+tcp://{address}/system")
        assert done.returncode == 0, done.stderr

    @contextmanager
    def moving_guest(self, name: str, address: str) -> Iterator[None]:
        """Keep a migration in progress during the block by throttling the link."""
        link = ("tc", "qdisc", "add", "dev", "eth0", "root", "tbf")
        link += ("rate", "24kbit", "burst", "2000", "latency", "2s")
        subprocess.run(self._host.command(*link), check=True)
        arguments = ("migrate", "--live", "--unsafe", name, f"qemu+tcp://{address}/system")
        argv = self._host.command("virsh", "-c", URI, *arguments)
        moving = subprocess.Popen(argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            yield
        finally:
            subprocess.run(self._host.command("tc", "qdisc", "del", "dev", "eth0", "root"))
            moving.wait(60)

    def is_paused(self, name: str) -> bool:
        """Return True if the VM exists and is paused."""
        return self._ask("domstate", name).stdout.startswith("paused")

    def _ask(self, *arguments: str) -> "subprocess.CompletedProcess[str]":
        argv = self._host.command("virsh", "-c", URI, *arguments)
        return subprocess.run(argv, check=False, capture_output=True, text=True, timeout=120)


def processes_of(guest: str) -> list[int]:
    """Return the pids of a guest's QEMU processes in all namespaces."""
    found = []
    for directory in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            arguments = (directory / "cmdline").read_bytes().split(b"\0")
            if f"guest={guest},debug-threads=on".encode() in arguments:
                found.append(int(directory.name))
    return found
