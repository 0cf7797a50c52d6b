"""unisono-fenced in cluster mode, with QEMU VMs and agents of both releases.

Whether a VM is running is determined from its process, never from a daemon.
"""

import itertools
import os
import re
from functools import partial
from typing import Final
from uuid import NAMESPACE_DNS, uuid5

from tests.interop.fencing.diskless_vms import execute
from tests.rigs.namespaces.network import Network
from tests.upgrade.deployment import OnRing
from tests.upgrade.hosts import CLIENT_HOST, NODES, SECONDS_MAX, Hosts
from tests.upgrade.load import KEY_FILE
from tests.upgrade.releases import Release

CONFIGURATION: Final = """
fence_virtd {{ listener = "multicast"; backend = "qmp"; }}
listeners {{ multicast {{ key_file = "{key}"; interface = "eth0"; }} }}
backends {{ qmp {{ path = "/run/machines"; }} }}
cluster {{ pacemaker = "no"; key_file = "/run/hosts_key"; }}
"""
AGENT: Final = "unisono-fence-virt"
QEMU: Final = ("qemu-system-x86_64", "-m", "16", "-S", "-nodefaults", "-display", "none")


class Fencing(OnRing):
    """Each host has a VM that always runs, and one more VM is fenced at each step."""

    daemon = "unisono-fenced"

    def __init__(self, hosts: Hosts, old: Release, new: Release) -> None:
        super().__init__(hosts, old, new)
        self._numbers = itertools.count(1)
        self._served = dict.fromkeys(NODES, b"")
        """The replay cache of each host at the last check."""
        hosts_key = os.urandom(128)
        for n in NODES:
            hosts.path(n, "/run/hosts_key").touch(0o600)
            hosts.path(n, "/run/hosts_key").write_bytes(hosts_key)
            hosts.path(n, "/run/fence_virt.conf").write_text(CONFIGURATION.format(key=KEY_FILE))
            hosts.path(n, "/run/machines").mkdir()
            self._start_machine(f"web{n}", n)

    def _start_machine(self, name: str, n: int) -> str:
        monitor = f"/run/machines/{name}.sock"
        identity = ("-name", name, "-uuid", str(uuid5(NAMESPACE_DNS, name)))
        self.hosts.start(name, n, *QEMU, *identity, "-qmp", f"unix:{monitor},server=on,wait=off")
        self.hosts.wait(f"the monitor of {name}", self.hosts.path(n, monitor).exists)
        return name

    def arguments(self, n: int) -> tuple[str, ...]:
        return "-F", "-f", "/run/fence_virt.conf", "--instance", "/run/fenced"

    def outage_of(self, *nodes: int) -> tuple[int, ...]:
        return (*nodes, CLIENT_HOST)

    def start_clients(self, release: Release) -> list[str]:
        arguments = ("agent", release.command(AGENT), *(f"web{n}" for n in NODES))
        return [self.hosts.start_client(CLIENT_HOST, release, *arguments, progress=("on",))]

    def _ask(self, action: str, name: str, *options: str, seconds: int = SECONDS_MAX) -> int:
        argv = (self.old.command(AGENT), "-k", KEY_FILE, "-t", str(seconds), *options)
        argv += ("-o", action, "-n", name)
        return self.hosts.lab.run(CLIENT_HOST, *argv, timeout=2 * SECONDS_MAX).returncode

    def check_absence(self, n: int) -> None:
        """The other hosts still answer for their VMs, but cannot vouch for the absent host's."""
        assert self._ask("status", f"web{n % len(NODES) + 1}") == 0
        assert self._ask("status", f"web{n}", seconds=2) not in (0, 2), "false off"

    def migrate_outside(self, name: str, n: int) -> None:
        """Start a VM on host `n` and migrate it away, so that only the hosts' tables tell of it."""
        self._start_machine(name, n)
        assert self._ask("status", name) == 0
        monitor = self.hosts.path(n, f"/run/machines/{name}.sock")
        execute(monitor, "migrate", {"uri": "exec:cat >/dev/null"})
        self.hosts.wait(
            "the migration", lambda: execute(monitor, "query-migrate")["status"] == "completed"
        )
        assert self._ask("status", name) == 0  # the daemon sees that the process has sent the VM
        with self.hosts.expendable(name):
            execute(monitor, "quit")
            self.hosts.wait(f"the exit of {name}", partial(self.hosts.has_exited, name))
        tables = [self.hosts.path(each, "/run/fenced/owners.json") for each in NODES]
        self.hosts.wait(
            "all hosts to store the migration",
            lambda: all(re.search(r'migration\\":[1-9]', each.read_text()) for each in tables),
        )

    def check_waiting(self, name: str, reason: str) -> None:
        """Check that a request for a VM is not answered, and that a host logs why."""

        def is_logged() -> bool:
            assert self._ask("status", name, seconds=3) not in (0, 2), "false off"
            return any(reason in self.hosts.log(self.process(n)) for n in NODES)

        self.hosts.wait(f"a host to log {reason!r}", is_logged)

    def confirm(self, name: str) -> None:
        """Confirm a migrated VM, which must then be reported as off."""
        argv = ("fence", "confirm", "--vm", name, "--yes", "--instance", "/run/fenced")
        assert self.hosts.query(1, self.installed[1], *argv)["done"]
        assert self._ask("status", name) == 2

    def _has_agreed(self) -> bool:
        argv = ("fence", "versions", "--instance", "/run/fenced")
        versions = self.hosts.query(1, self.other_release(1), *argv)
        releases = sorted(release.version for release in self.installed.values())
        if sorted(versions["releases"].values()) != releases:
            return False
        highest = min(high for _, high in versions["nodes"].values())
        return bool(versions["format_level"] == highest)

    def check_cluster(self) -> None:
        """Have the hosts take turns to fence a VM of the next one, which may be another release."""
        self.hosts.wait("the hosts' releases and their highest common level", self._has_agreed)
        number = next(self._numbers)
        asked, holder = NODES[number % len(NODES) - 1], NODES[number % len(NODES)]
        name = self._start_machine(f"victim{number}", holder)
        assert self._ask("off", name, "--hosts", Network.addresses(asked)[0]) == 0
        assert self.hosts.has_exited(name), f"false off: {name} is running"
        self.hosts.wait("the request to be stored", partial(self._has_extended_cache, asked))

    def _has_extended_cache(self, n: int) -> bool:
        """Return True once a host has appended to the replay cache that its predecessors wrote."""
        path = self.hosts.path(n, "/run/fenced/served-requests")
        before, self._served[n] = self._served[n], path.read_bytes() if path.exists() else b""
        assert self._served[n].startswith(before), f"host {n} has lost its replay cache"
        return self._served[n] != before
