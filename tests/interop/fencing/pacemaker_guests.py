"""A Pacemaker cluster running in guests, and the host daemon that fences them.

Guest `n` is cluster node `node<n>` and VM `web<n>`. Each guest is a PID namespace behind a QMP
socket (`guest_machine.py`), which the host daemon cannot tell from QEMU. All processes exit with
the test process.
"""

import os
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from typing import Final, Self

from tests.interop.fencing.fencing_host import OURS, FencingHost
from tests.rigs.namespaces.network import Network
from tests.rigs.namespaces.ring import BIN

MACHINE: Final = Path(__file__).with_name("guest_machine.py")
CONFIGURATION: Final = """fence_virtd {{ listener = "multicast"; backend = "qmp"; }}
listeners {{ multicast {{ key_file = "{{key}}"; interface = "eth0"; }} }}
backends {{ qmp {{ path = "{}"; }} }}
"""
RING: Final = """totem {{
  version: 2
  cluster_name: guests
  transport: ust
  token_coefficient: 0
}}
nodelist {{
{}}}
quorum {{
  provider: corosync_votequorum
}}
logging {{
  to_stderr: yes
  to_syslog: no
}}
"""
NODE: Final = "  node {{\n    name: node{0}\n    nodeid: {0}\n    ring0_addr: {1}\n  }}\n"
BOOT: Final = """set -e
for each in /run /dev/shm /var/log; do mount -t tmpfs -o mode=755 guest $each; done
chmod 1777 /dev/shm
mkdir -p /run/sbin /run/crm /run/lock /run/resource-agents /run/pacemaker /var/log/pacemaker
mount --bind /run/pacemaker /var/lib/pacemaker
for each in blackbox cib cores pengine; do mkdir /var/lib/pacemaker/$each; done
chown -R hacluster:haclient /var/lib/pacemaker /var/log/pacemaker /run/crm
hostname node{n}
{bin}/unisono corosync link-tools /run/sbin fence_xvm
mount -t overlay overlay -o lowerdir=/run/sbin:/usr/sbin /usr/sbin
mount -t overlay overlay -o lowerdir={directory}/agents:/usr/lib/ocf/resource.d \
  /usr/lib/ocf/resource.d
cd /
setsid {bin}/unisonod -f >/var/log/ring.log 2>&1 </dev/null &
echo $! >/run/ring.pid
setsid sh -c 'until corosync-cmapctl -g totem.version; do sleep 0.2; done; exec pacemakerd -f' \
  >/var/log/pacemakerd.log 2>&1 </dev/null &
exec bash -c 'exec -a qemu-web{n} "$@"' - {python} -I {machine} {sockets}/web{n} web{n} {mode}
"""
"""A guest's boot script. Its last command becomes the VM process, the parent of all others.

As under systemd, Pacemaker starts after the ring daemon. If it could not connect for 15 s, it would
exit and leave the node "pending".
"""
DIAGNOSE: Final = """crm_mon -1; cat /proc/[0-9]*/comm; tail -n 20 /var/log/*.log
grep -E '(notice|warning|error|crit):' /var/log/pacemaker/pacemaker.log | tail -n 40
"""
WRITER: Final = """#!/bin/sh
case $1 in
meta-data) echo '<?xml version="1.0"?><resource-agent name="Writer"><version>1.0</version>
<longdesc>Writes to a shared disk</longdesc><shortdesc>Writes</shortdesc><parameters/><actions>
<action name="start" timeout="20"/><action name="stop" timeout="20"/>
<action name="monitor" timeout="20" interval="5"/><action name="meta-data" timeout="5"/></actions>
</resource-agent>' ;;
start)
  [ -e /run/writer ] && exit 0
  setsid sh -c 'while echo $(hostname) >>{disk}; do sleep 0.1; done' >/dev/null 2>&1 </dev/null &
  echo $! >/run/writer ;;
stop) [ ! -e /run/writer ] || kill $(cat /run/writer); rm -f /run/writer ;;
monitor) [ -e /run/writer ] || exit 7 ;;
esac
"""


class PacemakerGuests:
    """The guests and their host. Host 1 runs the daemon; guest `n` uses host `n + 1`'s network."""

    def __init__(self, directory: Path, count: int) -> None:
        self.directory = directory
        self.numbers = range(1, count + 1)
        self.disk = directory / "disk"
        self.sockets = directory / "machines"
        self.sockets.mkdir()
        agents = directory / "agents" / "test"
        agents.mkdir(parents=True)
        (agents / "Writer").write_text(WRITER.replace("{disk}", str(self.disk)))
        (agents / "Writer").chmod(0o755)
        self.network = Network(count + 1)
        configuration = CONFIGURATION.format(self.sockets)
        self.host = FencingHost(directory, configuration, OURS, self.network)
        self._guests: dict[int, subprocess.Popen[bytes]] = {}
        self._spaces: dict[int, int] = {}
        """Inode of the PID namespace from each guest's last boot."""
        nodes = "".join(NODE.format(n, self.network.addresses(n + 1)[0]) for n in self.numbers)
        key = os.urandom(256)
        for n in self.numbers:
            place = self.network.host(n + 1).path("/etc/corosync")
            (place / "corosync.conf").write_text(RING.format(nodes))
            (place / "authkey").write_bytes(key)
            (place / "authkey").chmod(0o400)

    def __enter__(self) -> Self:
        try:
            for n in self.numbers:
                self.start(n)
            self.host.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.host.stop()
        for guest in self._guests.values():
            guest.kill()
            guest.wait(60)
        self.network.close()

    # -- Guests ------------------------------------------------------------------------------------

    def start(self, n: int, mode: str = "") -> None:
        """Boot a guest that is currently off."""
        if n in self._guests:
            self._guests[n].wait(60)
        script = BOOT.format(
            n=n, mode=mode, bin=BIN, directory=self.directory, python=sys.executable,
            machine=MACHINE, sockets=self.sockets,
        )  # fmt: skip
        kinds = ("--pid", "--fork", "--kill-child", "--mount-proc", "--mount", "--uts")
        argv = self.network.host(n + 1).command("unshare", *kinds, "sh", "-c", script)
        (self.sockets / f"web{n}").unlink(missing_ok=True)
        with (self.directory / f"guest{n}").open("ab") as log:
            self._guests[n] = subprocess.Popen(argv, stdout=log, stderr=log, cwd="/")
        self.wait_for((self.sockets / f"web{n}").exists, f"guest {n} has started")
        self._spaces[n] = os.stat(f"/proc/{self._first_process(n)}/ns/pid").st_ino

    def _first_process(self, n: int) -> int:
        """Return the pid of the guest's init process, as seen from the host."""
        pid = self._guests[n].pid  # has exec'd nsenter, setpriv and unshare in turn
        return int(Path(f"/proc/{pid}/task/{pid}/children").read_text().split()[0])

    def processes(self, n: int) -> list[str]:
        """Return the command lines of all processes that remain from the guest's last boot."""
        found = []
        for place in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):  # the process has exited
                if os.stat(place / "ns/pid").st_ino == self._spaces[n]:
                    found.append((place / "cmdline").read_text().replace("\0", " "))
        return found

    def run(
        self, n: int, *arguments: str, seconds: float = 90
    ) -> "subprocess.CompletedProcess[str]":
        """Run a command in a guest."""
        enter = ("nsenter", "-t", str(self._first_process(n)), "-n", "-m", "-u", "-p", "--")
        return subprocess.run([*enter, *arguments], capture_output=True, text=True, timeout=seconds)

    def do(self, n: int, *arguments: str) -> str:
        """Run a command in a guest, assert that it succeeds and return its output."""
        done = self.run(n, *arguments)
        assert done.returncode == 0, f"{' '.join(arguments)}\n{done.stdout}{done.stderr}"
        return done.stdout

    # -- Cluster -----------------------------------------------------------------------------------

    def wait_for(self, condition: Callable[[], bool], what: str, seconds: float = 90) -> None:
        """Poll until the condition holds, failing with diagnostics on timeout."""
        end = time.monotonic() + seconds
        while not condition():
            assert time.monotonic() < end, f"not within {seconds} s: {what}\n{self._diagnostics()}"
            time.sleep(0.2)

    def is_complete(self, n: int) -> bool:
        """Return True if node `n` sees all nodes online."""
        nodes = " ".join(f"node{host_id}" for host_id in self.numbers)
        return f"Online: [ {nodes} ]" in self.run(n, "crm_mon", "-1").stdout

    def wait_until_idle(self, n: int) -> None:
        """Wait until Pacemaker has no action left to execute, as seen from node `n`.

        It plans to fence any node that leaves, even one that an administrator is already fencing.
        A guest that boots before that plan is dropped could be declared dead while it joins.
        """
        self.do(n, "crm_resource", "--wait")

    def writers(self) -> list[str]:
        """Return the nodes that have written to the shared disk, in order."""
        lines = self.disk.read_text().split() if self.disk.exists() else []
        return [name for name, _ in groupby(lines)]

    def _diagnostics(self) -> str:
        """Collect the logs and cluster status for a failure message."""
        sections = [self.host.log.read_text()] if self.host.log.exists() else []
        for n, guest in self._guests.items():
            sections.append((self.directory / f"guest{n}").read_text())
            if guest.poll() is None:
                sections.append(self.run(n, "sh", "-c", DIAGNOSE).stdout)
        return "\n".join(sections)
