"""A cluster that is managed as Proxmox VE manages one, on hosts in namespaces.

Each host runs a ring daemon and a file system: Proxmox's pmxcfs, or `stand_in.c`. The file system
replicates corosync.conf. Every node writes its own copy when a change reaches it, and the node that
made the change runs `corosync-cfgtool -R` once, whatever the result.

Programs on a host call back into the test for that reload and for `systemctl`, and `Cluster.wait`
serves these calls. The test therefore decides which files are late, not the speed of the machine.
"""

import hashlib
import json
import os
import signal
import socket
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random
from subprocess import CompletedProcess
from typing import Final, NamedTuple

from tests.rigs.namespaces.conf import AUTHKEY, CONF_PATH, KEY_PATH, Section, corosync_conf
from tests.rigs.namespaces.cpg_client import build
from tests.rigs.namespaces.network import Namespace, Network, inside
from tests.rigs.namespaces.ring import RingLab
from tests.rigs.processes.programs import Process, wait_until

_TOTEM: Final = {
    "crypto_cipher": None,
    "crypto_hash": None,
    "transport": None,
    "secauth": "on",
    "ip_version": "ipv4-6",
    "link_mode": "passive",
    "token_coefficient": 125,
    "interface": {"linknumber": 0},
}
"""The settings of `pvecm create`."""
_WITHOUT_REAL_TIME: Final = {"sched_rr": "no"}
_PMXCFS_SOCKET: Final = b"\0pve2".ljust(108, b"\0")
_CALL_BACK: Final = """#!/bin/sh
case "${0##*/} $1" in 'corosync-cfgtool -'[!R]) exec /usr/sbin/corosync-cfgtool "$@" ;; esac
echo "$@" >/run/call.new
mv /run/call.new "/run/calls/${0##*/}"
read -r status <"/run/answers/${0##*/}"
exit "$status"
"""
_PRIVATE_DISK: Final = """
set -e
cp /etc/hosts /run/hosts.copy
for place in /etc /var/lib /root; do
  mkdir -p /run/upper$place /run/work$place
  mount -t overlay lab -o lowerdir=$place,upperdir=/run/upper$place,workdir=/run/work$place $place
done
cp /run/hosts.copy /etc/hosts
for place in /etc/corosync /var/lib/corosync /var/lib/pve-cluster /root/.ssh; do
  mkdir -p $place
  mount -t tmpfs -o mode=755 lab $place
done
"""
_INSTALL_PVECM: Final = """
set -e
mkdir -p /run/upper/usr /run/work/usr /run/lock /var/log/pve /etc/ssh /etc/cron.d
mount -t overlay lab -o "lowerdir=$0:/usr,upperdir=/run/upper/usr,workdir=/run/work/usr" /usr
cp --remove-destination /run/bin/systemctl /run/bin/ssh /usr/bin
ln -sf true /usr/bin/ssh-copy-id
echo PermitRootLogin yes >/etc/ssh/sshd_config
echo ssh-rsa AAAA lab | tee /root/.ssh/id_rsa.pub >/etc/ssh/ssh_host_rsa_key.pub
"""
_SSH: Final = """#!/bin/sh
# Runs a command on host 1, which is the only one that pvecm is told to contact.
until case $1 in pvecm | rsync) ;; *) false ;; esac do shift; done
exec nsenter -t %d --net --mount --uts --root --wd -- "$@"
"""
_COPY_AND_RENAME: Final = """
for file; do
  target=/etc/pve/${file##*/}
  cp "$file" "$target.tmp" && mv "$target.tmp" "$target" || exit
done
"""


@dataclass(frozen=True)
class FileSystem:
    """How to run and use a cluster file system."""

    server: tuple[str, ...]
    copy: tuple[str, ...]
    """The command that copies its arguments into the file system, each atomically."""
    directory: str
    file_bytes_max: int
    is_pmxcfs: bool = False
    pvecm: Path | None = None
    """Proxmox's tool, in PREFIX/bin. Without it, `Cluster` takes the same steps itself."""


def stand_in() -> FileSystem:
    """Compile the program that stands in for pmxcfs."""
    program = str(build(Path(__file__).with_name("stand_in.c"), "-lcmap", "-lquorum"))
    return FileSystem(("env", "-C", "/run/pve", program), (program,), "/run/pve", 128 << 10)


def pmxcfs(program: Path, pvecm: Path | None) -> FileSystem:
    """Describe the real file system."""
    copy = ("sh", "-c", _COPY_AND_RENAME, "copy")
    return FileSystem((str(program), "--foreground"), copy, "/etc/pve", 1 << 20, True, pvecm)


class View(NamedTuple):
    """What a node's file system has learned from its daemon."""

    config_version: int
    configured: set[int]
    online: set[int]
    is_quorate: bool


class Cluster:
    """Hosts of a lab, of which those in `nodes` are in the nodelist."""

    def __init__(
        self,
        lab: RingLab,
        file_system: FileSystem,
        nodes: Iterable[int],
        system: Section = _WITHOUT_REAL_TIME,
    ) -> None:
        """Prepare the hosts. `system` is that section of their configuration."""
        self.lab = lab
        self._system = system
        self.file_system = file_system
        self.nodes = set(nodes)
        self.config_version = 1
        self.reloads: list[CompletedProcess[str]] = []
        """The results of the reloads that the file systems have run."""
        self._servers: dict[int, Process] = {}
        self._frozen: set[int] = set()
        self._digests: dict[str, str] = {}
        self._random = Random(1)
        for n in lab.nodes:
            self._prepare(self.host(n))

    def host(self, n: int) -> Namespace:
        return self.lab.network.host(n)

    def _prepare(self, host: Namespace) -> None:
        for directory in ("bin", "calls", "answers", "outbox", "pve"):
            host.path(f"/run/{directory}").mkdir()
        for name in ("corosync-cfgtool", "systemctl"):
            host.write(f"/run/bin/{name}", _CALL_BACK, 0o755)
            os.mkfifo(host.path(f"/run/answers/{name}"))
        host.path(CONF_PATH).unlink()
        if self.file_system.is_pmxcfs:
            host.check("sh", "-c", _PRIVATE_DISK)
        if self.file_system.pvecm:
            host.write("/run/bin/ssh", _SSH % self.host(1).pid, 0o755)
            host.check("sh", "-c", _INSTALL_PVECM, str(self.file_system.pvecm.parents[1]))

    def _configuration(self) -> str:
        totem = {**_TOTEM, "config_version": self.config_version}
        text = corosync_conf(sorted(self.nodes), "knet", 4, totem, self._system)
        return text.replace("    ring0_addr", "    quorum_votes: 1\n    ring0_addr")

    # -- Services ----------------------------------------------------------------------------------

    def form(self) -> None:
        """Start the nodes one at a time, and wait for the whole cluster."""
        for n in sorted(self.nodes):
            self.host(n).write(CONF_PATH, self._configuration(), 0o644)
            self.host(n).write(KEY_PATH, AUTHKEY, 0o400)
            self.lab.start(n, client=False)
            self.start_file_system(n)
            self.wait_online(self._servers)
        self.settle()
        if self.file_system.pvecm:  # An installation has them, and pvecm takes its locks there.
            self.host(1).check("mkdir", "/etc/pve/priv", "/etc/pve/nodes")

    def start_file_system(self, n: int) -> None:
        host, path = self.host(n), f"/run/bin:{os.environ['PATH']}"
        log = host.path("/run/file-system.log")
        self._servers[n] = host.start(*self.file_system.server, log=log, variables={"PATH": path})
        self.wait(f"the file system of node {n}", lambda: self.view(n))

    def stop_file_system(self, n: int) -> None:
        server = self._servers.pop(n)
        server.terminate()

        def has_exited() -> bool:
            # With either daemon, the thread of pmxcfs that serves local clients may not notice the
            # request until a client connects. On a real node, Proxmox's services do that.
            with inside(self.host(n).pid), socket.socket(socket.AF_UNIX) as client:
                client.setblocking(False)
                client.connect_ex(_PMXCFS_SOCKET)
            return server.poll() is not None

        wait_until(has_exited, describe=self.describe, pause=0.1)

    def shut_down(self, n: int) -> None:
        self.stop_file_system(n)
        assert self.lab.stop(n) == 0

    def replace_daemon(self, n: int, kind: str) -> None:
        """Stop the daemon of node `n`, and start one of this kind under the same file system."""
        assert self.lab.stop(n) == 0
        self.wait(f"node {n} loses quorum", lambda: (view := self.view(n)) and not view.is_quorate)
        self.wait_online(self.nodes - {n})
        self.lab.kinds[n] = kind
        self.lab.start(n, client=False)

    @contextmanager
    def frozen(self, n: int) -> Iterator[None]:
        """Suspend the file system of node `n`, so that its corosync.conf is late."""
        self._frozen.add(n)
        self._servers[n].send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self._servers[n].pid, os.WSTOPPED)
        try:
            yield
        finally:
            self._servers[n].send_signal(signal.SIGCONT)
            self._frozen.remove(n)

    # -- Files -------------------------------------------------------------------------------------

    def _start_copy(self, n: int, files: dict[str, bytes]) -> Process:
        host = self.host(n)
        for name, data in files.items():
            host.write(f"/run/outbox/{name}", data)
        return self._start_command(n, *self.file_system.copy, *(f"/run/outbox/{f}" for f in files))

    def _start_command(self, n: int, *argv: str) -> Process:
        return self.host(n).start(*argv, log=self.host(n).path("/run/commands.log"))

    def _exit_status(self, command: Process) -> int:
        self.wait(f"the end of {command.args}", lambda: command.poll() is not None)
        return int(command.returncode)

    def finish(self, command: Process) -> None:
        """Wait for a command, which must succeed."""
        assert self._exit_status(command) == 0, self.describe()

    def can_write(self, n: int) -> bool:
        return self._exit_status(self._start_copy(n, {f"probe{n}": b"probe"})) == 0

    def write(self, nodes: Iterable[int], count: int = 3, size: int = 2000) -> None:
        """Write `count` new files of `size` bytes on each of these nodes, concurrently."""
        writers = []
        for n in nodes:
            first = len(self._digests)
            files = {f"file{first + i}": self._random.randbytes(size) for i in range(count)}
            self._digests |= {name: _digest(data) for name, data in files.items()}
            writers.append(self._start_copy(n, files))
        for writer in writers:
            self.finish(writer)

    def _path(self, n: int, name: str = "") -> Path:
        return self.host(n).path(f"{self.file_system.directory}/{name}")

    def missing_files(self, n: int) -> set[str]:
        """Return the files from `write` that node `n` lacks, or has with other contents."""
        found = {path.name: path for path in self._path(n).glob("file*")}
        return {
            name
            for name, digest in self._digests.items()
            if name not in found or _digest(found[name].read_bytes()) != digest
        }

    def local_configuration(self, n: int) -> str:
        """Return the copy of corosync.conf that the daemon of node `n` reads."""
        return self.host(n).path(CONF_PATH).read_text()

    # -- Changes of the configuration, all from node 1 ---------------------------------------------

    def edit(self) -> None:
        """Publish the next version of corosync.conf, and wait for its reload."""
        self.config_version += 1
        self.finish(self._start_copy(1, {"corosync.conf": self._configuration().encode()}))

    def start_adding(self, n: int) -> "Process | None":
        """Run `pvecm add` on host `n` until its services have started.

        Returns:
            The real tool, if there is one. It goes on to write certificates, so it can only finish
            when no file system is frozen.
        """
        self.nodes.add(n)
        if not self.file_system.pvecm:
            self.edit()
            self.host(n).write(KEY_PATH, AUTHKEY, 0o644)  # as PVE::Cluster::Setup::finish_join does
            self.host(n).write(CONF_PATH, self.local_configuration(1), 0o644)
            self.lab.start(n, client=False)
            self.start_file_system(n)
            return None
        self.config_version += 1
        self.start_file_system(n)
        options = ("--use_ssh", "--nodeid", str(n), "--link0", Network.addresses(n)[0])
        tool = self._start_command(n, "pvecm", "add", "host1", *options)
        self.wait(f"pvecm starts node {n}", lambda: n in self.lab.daemons, tool)
        return tool

    def delete(self, n: int) -> None:
        """Run `pvecm delnode` for host `n`."""
        self.nodes.remove(n)
        if self.file_system.pvecm:
            self.config_version += 1
            self.finish(self._start_command(1, "pvecm", "delnode", f"host{n}"))
        else:
            self.lab.run(1, "corosync-cfgtool", "-k", str(n))  # fails if the node is down
            self.edit()

    # -- Waiting -----------------------------------------------------------------------------------

    def view(self, n: int) -> View | None:
        """Read `.members` on node `n`. Return None if the file system is not up yet."""
        try:
            members = json.loads(self._path(n, ".members").read_bytes())
        except (FileNotFoundError, json.JSONDecodeError):  # pmxcfs may change it between two reads
            return None
        nodes, cluster = members.get("nodelist", {}).values(), members.get("cluster", {})
        online = {node["id"] for node in nodes if node["online"]}
        configured = {node["id"] for node in nodes}
        return View(cluster.get("version", 0), configured, online, bool(cluster.get("quorate")))

    def wait_online(self, nodes: Iterable[int]) -> None:
        """Wait until these nodes see only each other, and have quorum if they are a majority."""
        side = set(nodes)
        view = View(self.config_version, self.nodes, side, 2 * len(side) > len(self.nodes))
        self.wait(str(view), lambda: all(self.view(n) == view for n in side))

    def settle(self, nodes: Iterable[int] = ()) -> None:
        """Wait until these nodes (default: all) are online, can write, and have every file."""
        side = set(nodes) or self.nodes
        self.wait_online(side)
        for n in side:
            self.wait(f"node {n} can write", lambda n=n: self.can_write(n))
        self.wait("equal files", lambda: not any(map(self.missing_files, side)))

    def wait(
        self, what: str, condition: Callable[[], object], tool: "Process | None" = None
    ) -> None:
        """Serve the hosts' calls until the condition holds. No service or `tool` may exit."""

        def check() -> object:
            for process in (*self.lab.daemons.values(), *self._servers.values()):
                assert process.poll() is None, f"{process.args} exited\n{self.describe()}"
            self._serve_calls()
            return condition()

        wait_until(check, process=tool, describe=lambda: f"{what}\n{self.describe()}", pause=0.02)

    def _serve_calls(self) -> None:
        for n in self.lab.nodes:
            for call in self.host(n).path("/run/calls").iterdir():
                if call.name == "corosync-cfgtool" and not self._files_agree():
                    continue  # pmxcfs allows one second for this
                words = call.read_text().split()
                call.unlink()
                status = self._systemctl(n, *words) if call.name == "systemctl" else self._reload(n)
                self.host(n).path(f"/run/answers/{call.name}").write_text(f"{status}\n")

    def _files_agree(self) -> bool:
        return len(set(map(self.local_configuration, self.lab.daemons.keys() - self._frozen))) == 1

    def _reload(self, n: int) -> int:
        self.reloads.append(self.lab.run(n, "corosync-cfgtool", "-R"))
        return self.reloads[-1].returncode

    def _systemctl(self, n: int, *words: str) -> int:
        match words:
            case ("stop", "pve-cluster"):
                self.stop_file_system(n)
            case ("start", "corosync", "pve-cluster"):
                self.lab.start(n, client=False)
                self.start_file_system(n)
            case _:
                assert words == ("reload-or-restart", "pvedaemon", "pveproxy")
        return 0

    def describe(self) -> str:
        """Return the views and the ends of all logs, for a failure message."""
        running = [n for n, server in self._servers.items() if server.poll() is None]
        parts = [f"node {n}: {self.view(n)}" for n in running if n not in self._frozen]
        for n in self.lab.nodes:
            for name in ("file-system", "commands"):
                if (log := self.host(n).path(f"/run/{name}.log")).exists():
                    lines = log.read_text(errors="replace").splitlines()[-15:]
                    parts.append("\n    ".join([f"{name} of host {n}:", *lines]))
        return "\n".join([*parts, self.lab.describe()])


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()
