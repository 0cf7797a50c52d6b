"""Two hypervisors with a QEMU guest and a simulated BMC each, and the guests' Pacemaker cluster.

The guests have no operating system. Each one's cluster node runs in namespaces beside it, and a
third node, which has a majority of the votes, stands for the rest of that cluster.
"""

import os
import re
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any, Final

from tests.interop.fencing.libvirt_host import URI, libvirt_files
from tests.rigs.namespaces.conf import corosync_conf
from tests.rigs.namespaces.machine import CommandFailed, Machine, eventually
from tests.rigs.namespaces.network import Network
from tests.rigs.namespaces.ring import BIN
from unisono.engine.client.daemon_status import read_status
from unisono.engine.client.discovery import Endpoint
from unisono.fencing.paths import fenced_endpoint

GUIDES: Final = Path(__file__).parents[3] / "docs" / "how-to"
FENCED: Final = "unisono-fenced"
SECONDS_MAX: Final = 150
_PACEMAKER: Final = """
for each in blackbox cib cores pengine; do mkdir -p /var/lib/pacemaker/$each; done
mkdir -p /run/crm /run/lock /var/log/pacemaker
chown -R hacluster:haclient /var/lib/pacemaker /var/log/pacemaker /run/crm
chmod 1777 /dev/shm
until corosync-cmapctl -g totem.version; do sleep 1; done
exec pacemakerd -f
"""
_DAEMONS: Final = {
    "libvirtd": ("libvirtd", "--listen"),
    "unisonod": ("nice", "-n", "-10", str(BIN / "unisonod"), "-f"),
    "corosync": ("nice", "-n", "-10", "corosync", "-f"),
    "pacemaker": ("sh", "-c", _PACEMAKER),
    "fence_virtd": ("fence_virtd", "-F"),
    FENCED: (str(BIN / FENCED), "-F"),
}
FENCE_VIRT_CONF: Final = f"""
fence_virtd {{ listener = "multicast"; backend = "libvirt"; }}
listeners {{ multicast {{ interface = "eth0"; }} }}
backends {{ libvirt {{ uri = "{URI}"; }} }}
"""
_GUEST: Final = """<domain type='qemu'><name>web{}</name><memory unit='MiB'>16</memory>
<os><type arch='x86_64' machine='pc'>hvm</type></os>
<devices><controller type='usb' model='none'/><memballoon model='none'/></devices></domain>"""
_BMC: Final = """name "bmc{0}"
set_working_mc 0x20
startlan 1
  addr {1} 623
  priv_limit admin
  allowed_auths_admin md5
  guid a123456789abcdefa123456789abcde{0}
endlan
chassis_control "sh /run/chassis /run/power{0}"
user 2 true "fence" "secret" admin 10 md5
"""
_BMC_COMMANDS: Final = """mc_setbmc 0x20
mc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02
mc_enable 0x20
"""
_CHASSIS: Final = """case "$2 $3" in
"set power") echo $4 >$1; echo $1 >>/run/switched ;;
get*) echo $3:$(cat $1) ;;
esac"""


def read_blocks(page: str, heading: str) -> list[str]:
    """Return the code blocks of a section of the manual, with this lab's names and addresses."""
    sections = re.split(r"\n#{2,3} ", (GUIDES / page).read_text())
    (text,) = (section for section in sections if section.startswith(f"{heading}\n"))
    names = {"192.0.2.": "10.77.0.", "kvm": "host", "node1": "host4", "node2": "host5"}
    for documented, actual in names.items():
        text = text.replace(documented, actual)
    # The simulator ignores the request for its ciphers, which costs ipmitool 10 s each time.
    text = re.sub(r"lanplus=1(\s)", r"\g<0>cipher=3\1", text)
    blocks = re.findall(r"(?s)```\w+\n(.*?)```", text)
    return [re.sub(r"(?m)^ *(\[\w+\])?# ", "", block) for block in blocks]


def shell(host: Machine, script: str) -> str:
    """Run a script and return both of its outputs, or raise CommandFailed."""
    setup = f"export PATH={BIN}:$PATH LIBVIRT_DEFAULT_URI={URI}; exec 2>&1"
    return host.check("sh", "-ec", f"{setup}\n{script}").strip()


def succeeds(host: Machine, script: str) -> bool:
    with suppress(CommandFailed):
        shell(host, script)
        return True
    return False


def start_bmc(machine: Machine, n: int, address: str) -> None:
    """Serve host `n`'s power state over IPMI at a local address, with OpenIPMI's simulator.

    The state is in /run/power`n`, and each change appends that path to /run/switched.
    """
    machine.write("/run/chassis", _CHASSIS)
    machine.write("/run/commands", _BMC_COMMANDS)
    machine.write(f"/run/bmc{n}", _BMC.format(n, address))
    shell(machine, f"echo 1 >/run/power{n}; touch /run/switched")
    machine.spawn("bmc", f"ipmi_sim -n -c /run/bmc{n} -f /run/commands -s /run".split())


class TwoHypervisors:
    """Machines 1 and 2 host web1 and web2, whose nodes are 4 and 5. Machine 3 is the observer."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self._network = stack.enter_context(closing(Network(5)))
        self.machines = {
            n: Machine(n, self._network.host(n), directory, _DAEMONS) for n in self._network.numbers
        }
        self.one, self.two, self.observer = (self.machines[n] for n in (1, 2, 3))
        self.hosts = (self.one, self.two)
        key = os.urandom(2048).hex()
        for machine in self.machines.values():
            stack.callback(machine.power_off)
            machine.power_on()
            machine.write("/etc/cluster/fence_xvm.key", key)
        for host in self.hosts:
            host.write("/etc/corosync/authkey", key[:256])
            self._start_hypervisor(host)

    def _start_hypervisor(self, host: Machine) -> None:
        for path, text in libvirt_files().items():
            host.write(path, text, 0o644)
        ring = corosync_conf((1, 2), "udpu", 4, system={"sched_rr": "no"}, quorum="two_node: 1\n")
        host.write("/etc/corosync/corosync.conf", ring)
        host.write("/run/guest.xml", _GUEST.format(host.number))
        host.start("libvirtd")
        host.start("unisonod")
        self.wait_for(host, "virsh define /run/guest.xml")
        shell(host, f"virsh start web{host.number}")

    def start_fencing(self, section: str = 'cluster { pacemaker = "no"; }') -> None:
        for host in self.hosts:
            host.write("/etc/fence_virt.conf", FENCE_VIRT_CONF + section)
            host.start(FENCED)
        for host in self.hosts:
            self.wait_for(self.observer, f"fence_xvm -o status -n web{host.number} -t 4")

    def start_bmcs(self) -> None:
        """Run the hosts' BMCs on the observer."""
        for n in (1, 2):
            shell(self.observer, f"ip addr add 10.77.0.10{n}/24 dev eth0")
            start_bmc(self.observer, n, f"10.77.0.10{n}")

    def start_guest_cluster(self) -> None:
        ring = corosync_conf((3, 4, 5), "udpu", 4, system={"sched_rr": "no"})
        ring = ring.replace("nodeid: 3\n", "nodeid: 3\n    quorum_votes: 3\n")
        for n in (3, 4, 5):
            self.machines[n].write("/etc/corosync/corosync.conf", ring)
            self.machines[n].start("corosync")
            self.machines[n].start("pacemaker")

    def add_guest_device(self) -> None:
        """Give the guests' cluster the device that the manual describes, with Debian's agent."""
        self.wait_for(self.observer, "crm_mon -1 | grep 'Online.*host3 host4 host5'")
        shell(self.observer, read_blocks("fence-one-host.md", "3. In the cluster")[0])
        self.wait_for(self.observer, "crm_mon -1 | grep 'fence_xvm.*Started'")

    def kill(self, *numbers: int) -> None:
        for n in numbers:
            self._network.unplug(n)
            self.machines[n].power_off()

    def cluster_status(self) -> Any:
        """Return what the first host's daemon reports about the cluster."""
        socket = self.one.path(str(fenced_endpoint(None).path))
        return read_status(Endpoint(FENCED, socket))["fencing"]["cluster"]

    def wait_for(self, host: Machine, script: str) -> None:
        """Repeat a script until it succeeds."""
        self.wait_until(lambda: succeeds(host, f"{script} || {{ sleep 1; false; }}"), script)

    def wait_until(self, condition: Callable[[], object], description: str) -> None:
        if not eventually(condition, SECONDS_MAX):
            log = self.one.log(FENCED)
            raise AssertionError(
                f"{description}\n{log.read_text()[-3000:] if log.exists() else ''}"
            )
