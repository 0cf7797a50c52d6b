"""A Pacemaker cluster running in guests, and the host daemon that fences them.

Guest `n` is cluster node `node<n>` and VM `web<n>`. Each guest is a PID namespace behind a QMP
socket (`guest_machine.py`), which the host daemon cannot tell from QEMU. All processes exit with
the test process.
"""

import os
import sys
from collections.abc import Callable
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from typing import Final, Self

from tests.interop.fencing.fencing_host import OURS, FencingHost
from tests.interop.pacemaker import PRIVATE_STATE, provide_writer
from tests.rigs.namespaces.conf import CONF_PATH, KEY_PATH
from tests.rigs.namespaces.network import SECONDS_MAX, Network, PidNamespace
from tests.rigs.namespaces.ring import BIN
from tests.rigs.processes.programs import wait_until

COMMAND_SECONDS_MAX: Final = 90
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
system {{
  sched_rr: no
  priority: -15
}}
quorum {{
  provider: corosync_votequorum
}}
logging {{
  to_stderr: yes
  to_syslog: no
}}
"""
NODE: Final = "  node {{\n    name: node{0}\n    nodeid: {0}\n    ring0_addr: {1}\n  }}\n"
SET_UP: Final = """
for each in /run /dev/shm /var/log; do mount -t tmpfs -o mode=755 guest $each; done
chmod 1777 /dev/shm
hostname node{n}
mkdir /run/sbin
{bin}/unisono corosync link-tools /run/sbin fence_xvm
mount -t overlay overlay -o lowerdir=/run/sbin:/usr/sbin /usr/sbin
"""
BOOT: Final = """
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


class PacemakerGuests:
    """The guests and their host. Host 1 runs the daemon; guest `n` uses host `n + 1`'s network."""

    def __init__(self, directory: Path, count: int) -> None:
        self.directory = directory
        self.numbers = range(1, count + 1)
        self.disk = directory / "disk"
        self.sockets = directory / "machines"
        self.sockets.mkdir()
        self._install = PRIVATE_STATE + provide_writer(directory, self.disk)
        self.network = Network(count + 1)
        configuration = CONFIGURATION.format(self.sockets)
        self.host = FencingHost(directory, configuration, OURS, self.network)
        self._guests: dict[int, PidNamespace] = {}
        self._spaces: dict[int, int] = {}
        """Inode of the PID namespace from each guest's last boot."""
        nodes = "".join(NODE.format(n, self.network.addresses(n + 1)[0]) for n in self.numbers)
        key = os.urandom(256)
        for n in self.numbers:
            self.network.host(n + 1).write(CONF_PATH, RING.format(nodes), 0o644)
            self.network.host(n + 1).write(KEY_PATH, key, 0o400)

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
            guest.close()
        self.network.close()

    # -- Guests ------------------------------------------------------------------------------------

    def start(self, n: int, mode: str = "") -> None:
        """Boot a guest that is currently off."""
        if n in self._guests:
            self._guests[n].process.wait(SECONDS_MAX)
            self._guests[n].close()
        setup = SET_UP.format(n=n, bin=BIN) + self._install
        boot = BOOT.format(
            n=n, mode=mode, bin=BIN, python=sys.executable, machine=MACHINE, sockets=self.sockets
        )
        (self.sockets / f"web{n}").unlink(missing_ok=True)
        log = self.directory / f"guest{n}"
        self._guests[n] = PidNamespace(self.network.host(n + 1), setup, boot, log)
        self.wait_for((self.sockets / f"web{n}").exists, f"guest {n} has started")
        self._spaces[n] = os.stat(f"/proc/{self._guests[n].pid}/ns/pid").st_ino

    def processes(self, n: int) -> list[str]:
        """Return the command lines of all processes that remain from the guest's last boot."""
        found = []
        for place in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):  # the process has exited
                if os.stat(place / "ns/pid").st_ino == self._spaces[n]:
                    found.append((place / "cmdline").read_text().replace("\0", " "))
        return found

    def do(self, n: int, *arguments: str) -> str:
        """Run a command in a guest, which must succeed, and return its output."""
        return self._guests[n].check(*arguments, timeout=COMMAND_SECONDS_MAX)

    # -- Cluster -----------------------------------------------------------------------------------

    def wait_for(self, condition: Callable[[], bool], what: str) -> None:
        """Poll until the condition holds, failing with diagnostics on timeout."""
        wait_until(condition, describe=lambda: f"{what}\n{self._diagnostics()}", pause=0.2)

    def is_complete(self, n: int) -> bool:
        """Return True if node `n` sees all nodes online."""
        nodes = " ".join(f"node{host_id}" for host_id in self.numbers)
        return f"Online: [ {nodes} ]" in self._guests[n].run("crm_mon", "-1").stdout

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
            if guest.process.poll() is None:
                sections.append(guest.run("sh", "-c", DIAGNOSE).stdout)
        return "\n".join(sections)
