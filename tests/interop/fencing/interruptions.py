"""Two hypervisors on which libvirt's operations can be held up at a step, and then interrupted."""

import os
import signal
import sys
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Final
from uuid import uuid4

from tests.interop.fencing import migration_relay
from tests.interop.fencing.libvirt_host import URI, libvirt_files, processes_of
from tests.interop.fencing.two_hypervisors import FENCED, shell, succeeds
from tests.rigs.namespaces.conf import corosync_conf
from tests.rigs.namespaces.machine import Machine, eventually
from tests.rigs.namespaces.network import Network
from tests.rigs.namespaces.ring import BIN

IMAGE: Final = "/run/image"
SILENCE_SECONDS: Final = 8
"""How long to wait for a response that may rightly never come."""
RESPONSE_SECONDS: Final = 50
"""How long to wait for one that must come. Each new request for a reboot begins the work again, so
repeating it would not make up for a timeout that is too short for a busy machine."""
_DAEMONS: Final = {
    "libvirtd": ("sh", "-c", "PATH=/run/bin:$PATH exec libvirtd --listen"),
    "unisonod": ("nice", "-n", "-10", str(BIN / "unisonod"), "-f"),
    FENCED: (str(BIN / FENCED), "-F"),
}
_CONFIGURATION: Final = f"""
fence_virtd {{ listener = "multicast"; backend = "libvirt"; }}
listeners {{ multicast {{ interface = "eth0"; }} }}
backends {{ libvirt {{ uri = "{URI}"; }} }}
"""
_GUEST: Final = """<domain type='qemu'><name>{}</name><uuid>{}</uuid><memory unit='MiB'>16</memory>
<os><type arch='x86_64' machine='pc'>hvm</type></os>
<devices><controller type='usb' model='none'/><memballoon model='none'/></devices></domain>"""
_GATE: Final = """#!/bin/sh
if grep -qsx "{}" /run/hold; then
    touch /run/held
    while [ -e /run/hold ]; do sleep 0.05; done
fi
{}"""
_PROGRAMS: Final = {
    "/etc/libvirt/hooks/qemu.d/gate": _GATE.format("$2", "cat >/dev/null"),
    "/run/bin/gzip": _GATE.format("image", 'exec /bin/gzip -1 "$@"'),
}
"""They hold libvirt up at an operation of its hook, and while it writes or reads an image."""


class Hypervisors:
    """Hosts 1 and 2 run libvirtd and our daemon, and host 3 sends the requests."""

    def __init__(self, directory: Path, stack: ExitStack, *, is_clustered: bool) -> None:
        self.is_clustered = is_clustered
        self._network = network = stack.enter_context(closing(Network(3)))
        machines = [Machine(n, network.host(n), directory, _DAEMONS) for n in network.numbers]
        self.source, self.target, self._asker = machines
        self.hosts = self.source, self.target
        key = os.urandom(2048).hex()
        for machine in machines:
            stack.callback(machine.power_off)
            machine.power_on()
            machine.write("/etc/cluster/fence_xvm.key", key)
        for host in self.hosts:
            self._install(host, key)
        self.recover()

    def _install(self, host: Machine, key: str) -> None:
        files = libvirt_files()
        files["/etc/libvirt/qemu.conf"] += 'save_image_format = "gzip"\n'
        files["/etc/fence_virt.conf"] = _CONFIGURATION
        if self.is_clustered:
            files["/etc/fence_virt.conf"] += 'cluster { pacemaker = "no"; }'
            files["/etc/corosync/corosync.conf"] = corosync_conf(
                (1, 2), "udpu", 4, system={"sched_rr": "no"}, quorum="two_node: 1\n"
            )
            host.write("/etc/corosync/authkey", key[:256])
        for path, text in files.items():
            host.write(path, text, 0o644)
        shell(host, "mkdir -p /etc/libvirt/hooks/qemu.d /run/bin")
        for path, text in _PROGRAMS.items():
            host.write(path, text, 0o755)
        for buffer in ("rmem", "wmem"):  # or the kernel would take all of a guest's memory at once
            shell(host, f"echo 4096 16384 16384 >/proc/sys/net/ipv4/tcp_{buffer}")
        if self.is_clustered:
            host.start("unisonod")

    def address(self, host: Machine) -> str:
        return self._network.addresses(host.number)[0]

    def recover(self) -> None:
        """Start the daemons that have been killed, and wait until they serve."""
        for host in self.hosts:
            host.start("libvirtd")
            host.start(FENCED)
        for host in self.hosts:
            self.wait_for(host, "virsh list")
            assert eventually(lambda: self.ask("list", "", host) == 0)  # noqa: B023  # runs now

    def wait_for(self, host: Machine, script: str) -> None:
        assert eventually(lambda: succeeds(host, script)), script

    def ask(
        self, action: str, name: str, host: Machine | None = None, seconds: int = SILENCE_SECONDS
    ) -> int:
        """Send a request, accepting only the response of `host` if given; return its status."""
        argv = [str(BIN / "unisono-fence-virt"), "-t", str(seconds), "-o", action]
        argv += ["-n", name] if name else []
        argv += ["--hosts", self.address(host)] if host else []
        return self._asker.run(*argv).returncode

    def read_logs(self) -> str:
        return "".join(
            f"{program} on {host.name}:\n{host.log(program).read_text()[-1500:]}"
            for host in self.hosts
            for program in (FENCED, "libvirtd")
        )


class Guest:
    """A new VM that is defined on both hosts, and runs on the source."""

    def __init__(self, lab: Hypervisors) -> None:
        self._lab, self.name = lab, f"vm-{uuid4().hex[:8]}"
        description = _GUEST.format(self.name, uuid4())
        for host in lab.hosts:
            host.write("/run/guest.xml", description)
            shell(host, "virsh define /run/guest.xml")
        lab.wait_for(lab.source, f"virsh start {self.name}")
        assert eventually(lambda: lab.ask("status", self.name) == 0)
        self._helpers: list[int] = []

    def close(self) -> None:
        for pid in self._helpers:
            self._lab.source.send_signal(pid, signal.SIGKILL)
        shell(self._lab.source, f"rm -f /run/hold /run/held /run/relaying {IMAGE}")
        self._lab.recover()
        for host in self._lab.hosts:
            succeeds(host, f"virsh 'destroy {self.name}; undefine --managed-save {self.name}'")

    def virsh(self, command: str) -> str:
        """Run a command on the source. It names the VM as {}."""
        return shell(self._lab.source, f"virsh {command.format(self.name)}")

    def interrupt(self, command: str, step: str, victim: str) -> None:
        """Run a virsh command up to a step, kill a program, and let the others carry on."""
        lab, source, words = self._lab, self._lab.source, command.format(self.name).split()
        source.write("/run/hold", f"{step}\n" if words[0] != "migrate" else "")
        if words[0] == "migrate":
            words += self._start_relay(step, is_slow="--postcopy" in words)
        self._helpers.append(virsh := source.spawn("virsh", ["virsh", "-c", URI, *words]))
        eventually(lambda: source.path("/run/held").exists() or not source.is_alive(virsh))
        assert source.path("/run/held").exists(), source.log("virsh").read_text()
        if step == "image":  # libvirt starts the decompressor first
            assert eventually(lambda: self.find_processes(source))
        program, _, end = victim.partition("@")
        host = lab.target if end == "target" else source
        if program == "virsh":
            host.terminate(virsh)
            if step == "finish" and "--p2p" not in words:  # or the relay would deliver that call
                host.terminate(self._helpers[0])
        elif program == "qemu":
            (pid,) = self.find_processes(host)
            os.kill(pid, signal.SIGKILL)
        else:
            host.stop(program, signal.SIGKILL)
        source.path("/run/hold").unlink()
        assert eventually(lambda: not source.is_alive(virsh))
        lab.recover()
        # libvirtd carries on without its client. Only a failed post-copy keeps its job.
        for each in lab.hosts:
            eventually(lambda: self._is_at_rest(each))  # noqa: B023  # runs now

    def _is_at_rest(self, host: Machine) -> bool:
        state = self.state(host)
        is_idle = succeeds(host, f"virsh domjobinfo {self.name} | grep -q 'type: *None'")
        is_stuck = state.startswith("shut off") or "post-copy failed" in state
        return (is_idle or is_stuck) and "starting" not in state

    def _start_relay(self, step: str, *, is_slow: bool) -> list[str]:
        source, address = self._lab.source, self._lab.address(self._lab.target)
        argv = sys.executable, "-I", migration_relay.__file__, address, step, str(0.03 * is_slow)
        self._helpers.append(source.spawn("relay", argv))
        assert eventually(source.path("/run/relaying").exists)
        return [
            f"qemu+tcp://127.0.0.1:{migration_relay.CONTROL_PORT}/system",
            f"--migrateuri=tcp://127.0.0.1:{migration_relay.DATA_PORT}",
        ]

    # -- The truth ---------------------------------------------------------------------------------

    def state(self, host: Machine) -> str:
        return shell(host, f"virsh domstate --reason {self.name}")

    def find_processes(self, *hosts: Machine) -> set[int]:
        """Return the pids of the VM's QEMU processes on these hosts."""
        found = set()
        for pid in processes_of(self.name):
            with suppress(OSError):
                namespace = Path(f"/proc/{pid}/ns/pid")
                if any(namespace.samefile(f"/proc/{host.pid}/ns/pid") for host in hosts):
                    found.add(pid)
        return found

    def has_image(self, path: str = "") -> bool:
        """Return True if the managed image, or that at `path`, has been written completely."""
        image = self._lab.source.path(path or f"/var/lib/libvirt/qemu/save/{self.name}.save")
        return image.exists() and image.read_bytes().startswith(b"LibvirtQemudSave")
