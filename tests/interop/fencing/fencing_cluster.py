"""Hosts that run a ring, unisono-fenced in cluster mode and QEMU VMs, plus an agent host.

Whether a VM is running is determined from its process, never from a daemon.
"""

import os
import subprocess
from pathlib import Path
from typing import Any, Final, Self
from uuid import NAMESPACE_DNS, uuid5

from tests.interop.fencing.diskless_vms import execute, start_vm
from tests.rigs.namespaces.network import SECONDS_MAX
from tests.rigs.namespaces.ring import BIN, UNISONO, MakeLab
from tests.rigs.processes.programs import poll, wait_for_log, wait_until

FENCED: Final = str(BIN / "unisono-fenced")
AGENT: Final = str(BIN / "unisono-fence-virt")
CONFIGURATION: Final = """
fence_virtd {{ listener = "multicast"; backend = "qmp"; insecure = "{1}"; }}
listeners {{ multicast {{ key_file = "/run/key"; interface = "eth0"; }} }}
backends {{ qmp {{ path = "/run/machines"; }} }}
cluster {{
    key_file = "/run/hosts_key"; {0}
    pacemaker = "no"; confirm_command = "sh /run/last_fenced"; confirmation_seconds = "600";
}}
"""
VIRTD: Final = """
fence_virtd { listener = "multicast"; backend = "cpg"; }
listeners { multicast { key_file = "/run/virtd_key"; interface = "eth0"; } }
backends { cpg { uri = "test:///default"; } }
"""
"""Configuration of Debian's daemon, with the VM `test` of libvirt's test driver."""
ON, NO_ANSWER, OFF = 0, 1, 2
TRIES_MAX: Final = 10
STARTS_MAX: Final = 6
START_SECONDS_MAX: Final = 4


class FencingCluster:
    """A cluster with one ring daemon per letter of `kinds`, as in `RingLab`, and an agent host."""

    def __init__(self, make_lab: MakeLab, kinds: str, virtd: int | None = None) -> None:
        """Prepare the hosts. Host `virtd`, if given, runs fence_virtd instead of our daemon."""
        self.lab = make_lab(kinds, extra_hosts=1)
        self.network = self.lab.network
        self.agent = len(kinds) + 1
        self.machines: dict[tuple[str, int], subprocess.Popen[bytes]] = {}
        """QEMU processes by (VM name, host)."""
        self.daemons: dict[int, subprocess.Popen[bytes]] = {}
        self.virtd = virtd
        self.hosts = tuple(n for n in self.lab.nodes if n != virtd)
        more = f'fence_virtd_group = "fence-agents"; hosts = "{len(self.hosts)}";' if virtd else ""
        for name in ("key", "virtd_key", "hosts_key"):
            key = os.urandom(4096)
            for n in (*self.lab.nodes, self.agent):
                self.network.host(n).write(f"/run/{name}", key)
        for n in self.lab.nodes:
            host = self.network.host(n)
            text = CONFIGURATION.format(more, "yes" if virtd else "no")
            host.path("/run/fence_virt.conf").write_text(text)
            host.path("/run/machines").mkdir()
            host.path("/run/last_fenced").write_text("")

    def __enter__(self) -> Self:
        self.lab.start(client=False)
        for n in self.hosts:
            self.start_daemon(n)
        for n in self.hosts:
            self.wait_for(n, "ready to answer requests")
        return self

    def __exit__(self, *_: object) -> None:
        for process in (*self.machines.values(), *self.daemons.values()):
            process.kill()
            process.wait()

    # -- Hosts -------------------------------------------------------------------------------------

    def start_daemon(self, n: int) -> None:
        """Start unisono-fenced on host `n`."""
        argv = [FENCED, "-F", "-f", "/run/fence_virt.conf", "--instance", "/run/fenced"]
        self.daemons[n] = self.network.host(n).start(*argv, log=self.log(n))

    def start_virtd(self) -> None:
        """Start fence_virtd, restarting it if it hangs at start-up, as it sometimes does."""
        assert self.virtd is not None
        host = self.network.host(self.virtd)
        host.path("/run/virtd.conf").write_text(VIRTD)
        argv = ("fence_virtd", "-F", "-f", "/run/virtd.conf", "-p", "/run/virtd.pid")
        for _ in range(STARTS_MAX):
            process = self.daemons[self.virtd] = host.start(*argv, log=self.log(self.virtd))
            if poll(lambda: self.ask("status", "test", 4) == 0, START_SECONDS_MAX, 0.1):
                return
            process.kill()
            process.wait()
        raise AssertionError(f"no answer from fence_virtd:\n{self.log(1).read_text()}")

    def log(self, n: int) -> Path:
        """Return the path of the host daemon's log."""
        return self.network.host(n).path("/run/fenced.log")

    def wait_for(self, n: int, line: str) -> None:
        """Wait until the host daemon's log matches `line`."""
        wait_for_log(self.daemons[n], self.log(n), line)

    def wait_for_any(self, text: str) -> None:
        """Wait until the log of any host daemon contains `text`."""

        def read() -> str:
            return "".join(self.log(n).read_text() for n in self.hosts)

        wait_until(lambda: text in read(), describe=read)

    def kill(self, n: int) -> None:
        """Simulate a power failure by killing the host's daemons and VMs."""
        there = [machine for (_, host), machine in self.machines.items() if host == n]
        for process in (self.lab.daemons.pop(n), self.daemons.pop(n), *there):
            process.kill()
            process.wait()
        self.network.partition(n)  # its kernel would otherwise still respond

    def fenced_at(self, n: int, when: float) -> None:
        """Make every host's `confirm_command` report that host `n` was fenced at `when`."""
        script = f'[ "$1" = host{n} ] && echo {when}\nexit 0\n'
        for host in self.lab.nodes:
            self.network.host(host).path("/run/last_fenced").write_text(script)

    def confirm(self, n: int, host: str, *arguments: str) -> "subprocess.CompletedProcess[str]":
        """Run `unisono fence confirm` for `host` on host `n`."""
        argv = (UNISONO, "fence", "confirm", host, "--instance", "/run/fenced", *arguments)
        return self.lab.run(n, *argv)

    # -- VMs ---------------------------------------------------------------------------------------

    def start_machine(self, name: str, n: int, *arguments: str, uuid: str = "") -> None:
        """Start a paused, diskless VM on host `n`."""
        uuid, monitor = uuid or str(uuid5(NAMESPACE_DNS, name)), f"/run/machines/{name}.sock"
        self.machines[name, n] = start_vm(self.network.host(n), name, uuid, monitor, *arguments)

    def move_machine(self, name: str, source: int, target: int) -> None:
        """Start a live migration."""
        address = f"tcp:{self.network.addresses(target)[0]}:4444"
        self.start_machine(name, target, "-incoming", address)
        self.execute(name, target, "query-status")  # it answers once it is listening
        self.execute(name, source, "migrate", uri=address)

    def execute(self, name: str, n: int, command: str, **arguments: Any) -> Any:
        """Execute a QMP command on a VM's monitor and return the result."""
        return execute(self.network.host(n).path(f"/run/machines/{name}.sock"), command, arguments)

    def runs(self, name: str) -> bool:
        """Return True if the VM has a live process on any host."""
        return any(
            process.poll() is None
            for (each_name, _), process in self.machines.items()
            if each_name == name
        )

    # -- Agent -------------------------------------------------------------------------------------

    def ask(self, action: str, name: str, seconds: int = 40, key: str = "/run/key") -> int:
        """Send a request with Debian's fence_xvm and return its exit status."""
        arguments = ("fence_xvm", "-k", key, "-t", str(seconds), "-o", action, "-n", name)
        return self.lab.run(self.agent, *arguments, timeout=2 * SECONDS_MAX).returncode

    def ask_beside(self, action: str, name: str) -> int:
        """Send a request with our agent, which leaves fence_xvm's only callback port free."""
        arguments = (AGENT, "-k", "/run/key", "-t", "40", "-o", action, "-n", name)
        ports = "--callback_port", "50000-50099"
        return self.lab.run(self.agent, *arguments, *ports, timeout=2 * SECONDS_MAX).returncode

    def expect_no_response(self, action: str, name: str, reason: str) -> None:
        """Repeat a request, which must not be answered, until a host logs the expected reason."""
        for _ in range(TRIES_MAX):
            assert self.ask(action, name, 3) == NO_ANSWER
            logs = "".join(self.log(n).read_text() for n in self.hosts if n in self.daemons)
            if reason in logs:
                return
        raise AssertionError(f"no host says {reason!r}:\n{logs}")

    def ask_one(self, action: str, name: str, host: int) -> int:
        """Send a request with our agent, accepting only the response of `host`."""
        arguments = (AGENT, "-k", "/run/key", "-t", "40", "-o", action, "-n", name, "--hosts")
        address = self.network.addresses(host)[0]
        return self.lab.run(self.agent, *arguments, address, timeout=2 * SECONDS_MAX).returncode

    def fence(self, action: str, name: str) -> "subprocess.CompletedProcess[str]":
        """Run `unisono fence` on the agent host."""
        return self.lab.run(self.agent, UNISONO, "fence", action, name, "-k", "/run/key")
