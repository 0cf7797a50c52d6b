"""Three hosts, their network and two agent machines, set up for one mode."""

import os
import signal
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final
from uuid import UUID, uuid4

from tests.interop.conf import corosync_conf
from tests.interop.fencing_chaos.agents import Agents, Answer
from tests.interop.fencing_chaos.evidence import Evidence, collect
from tests.interop.fencing_chaos.host import CommandFailed, Host, wait_until
from tests.interop.fencing_chaos.managers import LibvirtManager, QmpManager
from tests.interop.fencing_chaos.steps import HOSTS, GuestAction, HostAction, Mode, Request
from tests.interop.libvirt_host import CONFIGURATION, URI, USERS
from tests.interop.netns import Network

FENCED: Final = "unisono-fenced"
AGENT_MACHINES: Final = (4, 5)
TOTEM: Final = {"token": 1500, "token_coefficient": 0}
CONFIRM_SECONDS_MAX: Final = 6
"""How long to retry a confirmation, which is refused until the loss has been detected."""
PROBE_SECONDS: Final = 5
WITNESS: Final = str(UUID(int=1))
"""A guest that is defined everywhere and never runs. It is off once all unguarded hosts report."""
FENCE_VIRT_CONF: Final = """
fence_virtd {{ listener = "multicast, tcp"; backend = "{backend}"; unknown = "{unknown}"; }}
listeners {{ multicast {{ interface = "eth0"; }} tcp {{ address = "{address}"; }} }}
backends {{ {backend} {{ {location} }} }}
{cluster}
"""


class Site:
    """The methods under "Host actions" execute the `HostAction` of the same name."""

    def __init__(self, mode: Mode, programs: Path, directory: Path, stack: ExitStack) -> None:
        """Create powered-off hosts that run the daemons in `programs`; `stack` removes them."""
        self.mode = mode
        self.isolated = 0
        """The host that is partitioned from the others, or 0."""
        self.is_healthy = False
        """True from a successful `settle` until the next fault."""
        self._unisono = str(programs / "unisono")
        self._network = Network(len(HOSTS) + len(AGENT_MACHINES))
        stack.callback(self._network.close)
        key = os.urandom(4096)
        self.hosts: dict[int, Host] = {}
        for n in HOSTS:
            self.hosts[n] = Host(n, self._network.host(n), directory, _commands(mode, programs))
            stack.callback(self.hosts[n].power_off)
            _configure(self.hosts[n], mode, key)
        self.manager = (QmpManager if mode is Mode.QMP else LibvirtManager)(self.hosts, directory)
        self.agents = Agents(*map(self._network.host, AGENT_MACHINES), key)
        stack.callback(self.agents.close)

    def boot(self) -> None:
        """Start all hosts and daemons for the first time."""
        for n, host in self.hosts.items():
            host.power_on()
            if self.mode is Mode.HOOK:
                host.run(self._unisono, "fence", "hook", "install")
            for daemon in host.daemons:
                self.start(HostAction("start", n, daemon))
            if isinstance(self.manager, LibvirtManager):
                self.manager.define(GuestAction("define", WITNESS, n, "witness"))
        self.settle(HostAction("settle"))

    def evidence(self) -> Evidence:
        return collect(self.hosts.values())

    def execute(self, action: HostAction | GuestAction) -> None:
        """Execute an action, or raise CommandFailed."""
        if isinstance(action, HostAction):
            self.is_healthy = False
        getattr(self if isinstance(action, HostAction) else self.manager, action.verb)(action)

    def can_manage(self, n: int) -> bool:
        """Return True if an administrator can work with the guests of a host."""
        host = self.hosts[n]
        return host.is_powered if self.mode is Mode.QMP else host.is_responsive("libvirtd")

    def fault_of(self, n: int) -> str:
        """Describe what is wrong with a host, or return ""."""
        host = self.hosts[n]
        if not host.is_powered:
            return "lost host"
        if n == self.isolated:
            return "partitioned host"
        missing = [daemon for daemon in host.daemons if not host.is_responsive(daemon)]
        return f"host without {missing[-1]}" if missing else ""

    # -- Host actions ------------------------------------------------------------------------------

    def start(self, action: HostAction) -> None:
        host = self.hosts[action.host]
        host.start(action.argument)
        if action.argument == "libvirtd":  # it serves clients once autostart has finished
            assert wait_until(lambda: _succeeds(host, "virsh", "-c", URI, "list"))

    def stop(self, action: HostAction) -> None:
        self.hosts[action.host].stop(action.argument, signal.SIGTERM)

    def kill(self, action: HostAction) -> None:
        self.hosts[action.host].stop(action.argument, signal.SIGKILL)

    def freeze(self, action: HostAction) -> None:
        self.hosts[action.host].freeze(action.argument)

    def power_off(self, action: HostAction) -> None:
        # The network namespace outlives the processes, and would go on refusing connections.
        self._network.switch.ip(f"link set port{action.host} down")
        self.hosts[action.host].power_off()

    def power_on(self, action: HostAction) -> None:
        if not self.hosts[action.host].is_powered:
            self._network.switch.ip(f"link set port{action.host} up")
            self.hosts[action.host].power_on()

    def confirm(self, action: HostAction) -> None:
        """Tell the host named by the argument, truthfully, that a host has no power."""
        lost, survivor = self.hosts[action.host], self.hosts[int(action.argument)]
        assert not lost.is_powered
        argv = (self._unisono, "fence", "confirm", lost.name, "--yes")
        if not wait_until(lambda: _succeeds(survivor, *argv), CONFIRM_SECONDS_MAX):
            survivor.run(*argv)

    def partition(self, action: HostAction) -> None:
        """Isolate a host, either alone or, if there is an argument, with the agents."""
        self._network.heal()
        self._network.partition(action.host, *(AGENT_MACHINES if action.argument else ()))
        self.isolated = action.host

    def heal(self, action: HostAction) -> None:
        self._network.heal()
        self.isolated = 0

    def settle(self, action: HostAction) -> None:
        """Wait until every host serves requests again."""
        for n in HOSTS:
            if not wait_until(lambda n=n: self._is_serving(n)):
                raise CommandFailed(f"host{n} does not serve requests after all faults have ended")
        self.is_healthy = True

    def _is_serving(self, n: int) -> bool:
        """Return True if a host reaches its hypervisor and, in a libvirt cluster, its peers."""
        if self.agents.send(Request("monitor", "", "", "tcp", n), PROBE_SECONDS) is not Answer.DONE:
            return False
        if self.mode not in (Mode.CLUSTER, Mode.HOOK):
            return True
        probe = Request("status", WITNESS, WITNESS, "tcp", n)
        return self.agents.send(probe, PROBE_SECONDS) is Answer.IS_OFF


def _succeeds(host: Host, *argv: str) -> bool:
    with suppress(CommandFailed):
        host.run(*argv)
        return True
    return False


def _commands(mode: Mode, programs: Path) -> dict[str, tuple[str, ...]]:
    commands = {
        "libvirtd": ("libvirtd", "--listen"),
        "unisonod": (str(programs / "unisonod"), "-f"),
        FENCED: (str(programs / FENCED), "-F"),
    }
    unused = {Mode.QMP: "libvirtd", Mode.INDEPENDENT: "unisonod"}.get(mode)
    return {daemon: argv for daemon, argv in commands.items() if daemon != unused}


def _configure(host: Host, mode: Mode, key: bytes) -> None:
    is_cluster = mode is not Mode.INDEPENDENT
    files = {f"/etc/libvirt/{name}": text for name, text in CONFIGURATION.items()}
    files["/etc/libvirt/libvirtd.conf"] += f'host_uuid = "{uuid4()}"\n'
    files |= {f"/etc/{name}": Path("/etc", name).read_text() + USERS[name] for name in USERS}
    files["/etc/corosync/corosync.conf"] = corosync_conf(
        HOSTS, "udpu", 4, TOTEM, {"sched_rr": "no"}
    )
    files["/etc/fence_virt.conf"] = FENCE_VIRT_CONF.format(
        backend="qmp" if mode is Mode.QMP else "libvirt",
        location='path = "/run/machines";' if mode is Mode.QMP else f'uri = "{URI}";',
        unknown="fail" if is_cluster else "silent",
        address=Network.addresses(host.number)[0],
        cluster='cluster { pacemaker = "no"; }' if is_cluster else "",
    )
    for path, text in files.items():
        host.disk(path).write_text(text)
    keys = {"/etc/cluster/fence_xvm.key": key, "/etc/corosync/authkey": key[::-1]}
    for path, secret in keys.items():
        host.disk(path).touch(0o600)
        host.disk(path).write_bytes(secret)
