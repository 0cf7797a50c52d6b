"""The machines of the guide to two hypervisors, as they are before its first step.

The VMs have no operating system. Their commands run in namespaces beside them, where web1 is a
Pacemaker cluster of one node. The BMCs are OpenIPMI's simulator. They record what they are told to
do, and the test itself cuts and restores the power.
"""

import shlex
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final
from uuid import uuid4

from tests.interop.fencing.chaos.evidence import FIRMWARE, MEMORY_MIB, Process, processes_on
from tests.interop.fencing.chaos.managers import DOMAIN, QEMU
from tests.interop.fencing.guide.page import PLACES, REWRITES, Block, Command
from tests.interop.fencing.libvirt_host import libvirt_files
from tests.interop.fencing.test_fencing_how_to import matches_documented
from tests.interop.fencing.two_hypervisors import shell, start_bmc
from tests.rigs.namespaces import services
from tests.rigs.namespaces.machine import Machine
from tests.rigs.namespaces.network import Network, run
from tests.rigs.namespaces.ring import BIN

ROOT: Final = Path(__file__).parents[4]
ADDRESSES: Final = {"kvm1": 1, "kvm2": 2, "web1": 11, "web2": 12, "bmcs": 100}
"""The last byte of each machine's address."""
MACHINES_MAX: Final = len(ADDRESSES) + 2
"""A reinstalled host and a rebuilt VM are new machines."""
_NAMES: Final = "127.0.0.1 localhost\n" + "".join(
    f"192.0.2.{byte} {name}.example.org {name}\n" for name, byte in ADDRESSES.items()
)
_INSTALL_SYSTEM: Final = """
set -e
hostname {name}.example.org
ip link set eth0 down
ip link set eth0 name br0 address 02:00:00:00:00:{byte:02x} up
ip address flush dev br0
ip address add 192.0.2.{byte}/24 dev br0
ip route add default dev br0
rm -f /etc/fence_virt.conf
"""
_LIBVIRT_UNITS: Final = {
    "libvirtd": "Type=notify\nExecStart=libvirtd --listen\n",
    "libvirt-guests": "After=libvirtd.service\n"
    "ExecStop=sh -c 'for vm in $(virsh list --name); do virsh destroy $vm; done'\n",
}
"""Debian has these in libvirt-daemon-system, which would reconfigure the machine of the tests."""
_UNPACK: Final = {
    "./unisono_*.deb": f"""
        ln -sf {BIN}/unisono* /usr/bin
        cp -r {ROOT}/packaging/systemd/unisono*.service /lib/systemd/system""",
    "pacemaker": services.PREPARE_PACEMAKER
    + """
        cat >/etc/corosync/corosync.conf <<END
totem {
version: 2
cluster_name: debian
}
system {
sched_rr: no
}
quorum {
provider: corosync_votequorum
}
nodelist {
node {
name: node1
nodeid: 1
ring0_addr: 127.0.0.1
}
}
END
        systemctl enable --now corosync pacemaker""",
    "pcs": services.START_PCSD,
    **dict.fromkeys(("python3-libvirt", "fence-agents-ipmilan", "fence-virt", "rsync"), ""),
}
"""What installing each package does, apart from providing programs that this machine has."""


class Site:
    def __init__(self, directory: Path, stack: ExitStack) -> None:
        """Create the machines, which log to `directory`. `stack` removes them."""
        self._directory = directory
        self._stack = stack
        self._network = stack.enter_context(closing(Network(MACHINES_MAX)))
        self._unused = iter(self._network.numbers)
        self.machines: dict[str, Machine] = {}
        (directory / "firmware").write_bytes(FIRMWARE)
        for name in ADDRESSES:
            self.install_system(name)
        self.start_bmc("kvm1")
        self.start_bmc("kvm2")
        self.shell("web1", _UNPACK["pacemaker"].replace("node1", "web1"))

    def shell(self, name: str, script: str) -> str:
        """Run a script on a machine and return its output, or raise CommandFailed."""
        return shell(self.machines[name], script)

    # -- Machines ----------------------------------------------------------------------------------

    def install_system(self, name: str) -> None:
        """Create and boot a machine with a fresh disk, which has libvirt if it is a host."""
        if name in self.machines:
            self.cut_power(name)
        number = next(self._unused)
        namespace, logs = self._network.host(number), self._directory / f"{name}-{number}"
        machine = self.machines[name] = Machine(number, namespace, self._directory, {})
        self._stack.callback(machine.power_off)
        services.install_systemctl(namespace, logs)
        namespace.check("sh", "-c", _INSTALL_SYSTEM.format(name=name, byte=ADDRESSES[name]))
        machine.disk("/etc/hosts").write_text(_NAMES)
        self.boot(name)
        if name in PLACES["hosts"]:
            self._install_libvirt(machine)

    def _install_libvirt(self, host: Machine) -> None:
        for path, text in libvirt_files().items():
            host.write(path, text, 0o644)
        for unit, text in _LIBVIRT_UNITS.items():
            host.write(f"/usr/lib/systemd/system/{unit}.service", text)
        shell(host, "systemctl enable --now libvirtd libvirt-guests")

    def boot(self, name: str) -> None:
        machine = self.machines[name]
        self._network.plug(machine.number)
        machine.power_on()
        self.shell(name, services.BOOT)

    def cut_power(self, *names: str) -> None:
        for name in names:
            # The network namespace outlives the processes, and would go on answering.
            self._network.unplug(self.machines[name].number)
        for name in names:
            self.machines[name].power_off()

    def start_bmc(self, name: str) -> None:
        self.connect_bmc(name)
        start_bmc(self.machines["bmcs"], ADDRESSES[name], f"192.0.2.10{ADDRESSES[name]}")

    def connect_bmc(self, name: str) -> None:
        self.shell("bmcs", f"ip address add 192.0.2.10{ADDRESSES[name]}/24 dev br0")

    def disconnect_bmc(self, name: str) -> None:
        self.shell("bmcs", f"ip address delete 192.0.2.10{ADDRESSES[name]}/24 dev br0")

    def take_fenced_hosts(self) -> set[str]:
        """Return the hosts whose BMCs have been told to switch the power since the last call."""
        switched = self.shell("bmcs", "cat /run/switched; : >/run/switched")
        return {f"kvm{file[-1]}" for file in switched.split()}

    # -- VMs ---------------------------------------------------------------------------------------

    def define(self, vm: str, *hosts: str) -> None:
        """Define a VM with a new UUID."""
        firmware, file = self._directory / "firmware", self._directory / f"{vm}.xml"
        file.write_text(
            DOMAIN.format(name=vm, uuid=uuid4(), memory=MEMORY_MIB, firmware=firmware, qemu=QEMU)
        )
        for host in hosts:
            self.shell(host, f"virsh define {file}")

    def processes(self) -> dict[tuple[str, str], tuple[int, int, int]]:
        """Return the identity of each QEMU process by VM and host, without asking any daemon."""
        found: dict[tuple[str, str], Process] = {
            (process.name, host): process
            for host in PLACES["hosts"]
            for process in processes_on(self.machines[host])
        }
        return {key: process.identity for key, process in found.items()}

    # -- The guide's commands ----------------------------------------------------------------------

    def follow(self, block: Block) -> None:
        """Run commands, which must succeed and print what the guide shows."""
        for command in block:
            for name in PLACES[command.place]:
                print(f"[{name}]# {command.line}")
                output = self._execute(name, command)
                print(output)
                shown = command.output.strip()
                assert not shown or matches_documented(shown, output), command

    def _execute(self, name: str, command: Command) -> str:
        match command.line.split():
            case ["apt", "install", *packages]:
                return "".join(self.shell(name, _UNPACK[package]) for package in packages)
            case ["rsync", "-aR", *paths, destination] if destination.endswith(":/"):
                source, target = self.machines[name], self.machines[destination[:-2]]
                copy = 'cd "$0"; target=$1; shift; cp -a --parents "$@" "$target"'
                roots = str(source.disk("/")), str(target.disk("/"))
                return run(["sh", "-ec", copy, *roots, *(path.lstrip("/") for path in paths)])
            case ["reboot" | "poweroff"]:
                output = self.shell(name, "systemctl shutdown")
                self.cut_power(name)
                return output
            case ["apt" | "rsync" | "reboot" | "poweroff", *_]:
                raise AssertionError(f"no stand-in for: {command.line}")
            case _:
                line = command.line
        for documented, actual in REWRITES.items():
            line = line.replace(documented, actual)
        if command.typed == "yes\n":  # such questions are asked only on a terminal
            line = f"script -qec {shlex.quote(line)} /dev/null"
        return self.shell(name, f"printf %s {shlex.quote(command.typed)} | {line}")
