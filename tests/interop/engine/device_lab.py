"""A lab with corosync-qdevice(8) on each node and corosync-qnetd(8) on an extra host.

In `DeviceLab("uu")`, hosts 1 and 2 form the cluster and host 3 runs the arbiter, which stays
reachable when the nodes are partitioned from each other.
"""

import re
import signal
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from tests.rigs.namespaces.conf import CONF_PATH, SECURE
from tests.rigs.namespaces.network import SECONDS_MAX
from tests.rigs.namespaces.ring import RingLab
from tests.rigs.namespaces.secure import install_key
from tests.rigs.processes.programs import wait_until

PROGRAMS: Final = ("corosync-qdevice", "corosync-qnetd", "corosync-qdevice-net-certutil")
TIMEOUT_MS: Final = 2000
SYNC_TIMEOUT_MS: Final = 6000
HEALTHY: Final = "/run/healthy"
"""A host's heuristics pass while this file exists."""
_DEVICE: Final = """\
  device {{
    model: net
    timeout: {timeout}
    sync_timeout: {sync_timeout}
{votes}    net {{
      host: host{arbiter}
      algorithm: {algorithm}
      tls: {tls}
    }}
{heuristics}  }}
"""
_HEURISTICS: Final = f"""\
    heuristics {{
      mode: on
      interval: 1000
      exec_healthy: /usr/bin/test -e {HEALTHY}
    }}
"""


class DeviceLab(RingLab):
    """A cluster with a quorum device. The last host runs the arbiter."""

    def __init__(
        self,
        kinds: str,
        algorithm: str = "ffsplit",
        *,
        heuristics: bool = False,
        tls: bool = False,
        secure: bool = False,
        sync_timeout_ms: int = SYNC_TIMEOUT_MS,
    ) -> None:
        """Create the hosts. `tls` protects the arbiter connection, and `secure` the ring."""
        self.arbiter_host = len(kinds) + 1
        self.programs: dict[int, subprocess.Popen[bytes]] = {}
        """The corosync-qdevice or corosync-qnetd process on each host."""
        device = _DEVICE.format(
            timeout=TIMEOUT_MS,
            sync_timeout=sync_timeout_ms,
            # lms uses the default, which is the nodes' total votes minus one.
            votes="    votes: 1\n" if algorithm == "ffsplit" else "",
            arbiter=self.arbiter_host,
            algorithm=algorithm,
            tls="required" if tls else "off",
            heuristics=_HEURISTICS if heuristics else "",
        )
        self._has_tls = tls
        super().__init__(kinds, quorum=device, extra_hosts=1, totem=SECURE if secure else None)
        for n in self.nodes:
            self.network.host(n).path(HEALTHY).touch()
            install_key(self, n)
        if tls:
            self._set_up_tls()

    def start_daemons(self) -> None:
        """Start the daemons one at a time, waiting for each one's vote to be counted."""
        for count, n in enumerate(self.nodes, 1):
            self.start(n, client=False)
            self.wait_votes(count, self.nodes[:count])

    # -- Quorum device processes -------------------------------------------------------------------

    def start_program(self, *hosts: int) -> None:
        """Start corosync-qdevice or corosync-qnetd on these hosts (default: all)."""
        tls = "req" if self._has_tls else "off"
        for n in hosts or (self.arbiter_host, *self.nodes):
            argv = ["corosync-qdevice", "-f", "-d"]
            if n == self.arbiter_host:
                argv = ["corosync-qnetd", "-f", "-s", tls]
            host = self.network.host(n)
            host.path(f"/run/{argv[0]}").mkdir(exist_ok=True)
            self.programs[n] = host.start(*argv, log=host.path("/run/device.log"))

    def stop_program(self, n: int, signum: signal.Signals = signal.SIGKILL) -> int:
        """Signal the quorum device process on host `n` and return its exit status."""
        program = self.programs.pop(n)
        program.send_signal(signum)
        program.send_signal(signal.SIGCONT)
        return program.wait(SECONDS_MAX)

    def restart_device(self, n: int) -> None:
        """Restart corosync-qdevice on host `n`, whether or not it has already exited."""
        self.stop_program(n)
        self.start_program(n)

    def _set_up_tls(self) -> None:
        """Set up TLS certificates as described in corosync-qdevice-net-certutil(8)."""
        net, name = "corosync-qdevice-net-certutil", "unison"
        arbiter = self.network.host(self.arbiter_host)
        arbiter.path("/etc/corosync/qnetd").mkdir()
        arbiter.check("corosync-qnetd-certutil", "-i")
        authority = arbiter.path("/etc/corosync/qnetd/nssdb/qnetd-cacert.crt").read_bytes()
        hosts = [self.network.host(n) for n in self.nodes]
        for host in hosts:
            host.path("/run/ca.crt").write_bytes(authority)
            host.check(net, "-i", "-c", "/run/ca.crt")
        first, *others = hosts
        nssdb = "/etc/corosync/qdevice/net/nssdb"
        first.check(net, "-r", "-n", name)
        request = first.path(f"{nssdb}/qdevice-net-node.crq").read_bytes()
        arbiter.path("/run/node.crq").write_bytes(request)
        arbiter.check("corosync-qnetd-certutil", "-s", "-c", "/run/node.crq", "-n", name)
        signed = arbiter.path(f"/etc/corosync/qnetd/nssdb/cluster-{name}.crt").read_bytes()
        first.path("/run/cluster.crt").write_bytes(signed)
        first.check(net, "-M", "-c", "/run/cluster.crt")
        pair = first.path(f"{nssdb}/qdevice-net-node.p12").read_bytes()
        for host in others:
            host.path("/run/node.p12").write_bytes(pair)
            host.check(net, "-m", "-c", "/run/node.p12")

    # -- Fault injection ---------------------------------------------------------------------------

    def cut(self, n: int, others: Iterable[int] = ()) -> None:
        """Drop all packets from `others` at host `n`, replacing any earlier filter."""
        sources = ", ".join(self.network.addresses(other)[0] for other in others)
        self.network.drop(n, f"ip saddr {{ {sources} }}" if sources else "")

    def split(self, *parts: Iterable[int]) -> None:
        """Partition the nodes from each other, leaving the arbiter reachable."""
        for part in parts:
            for n in part:
                self.cut(n, set(self.nodes) - set(part))

    def set_healthy(self, n: int, is_healthy: bool) -> None:
        """Make the heuristics on host `n` pass or fail."""
        file = self.network.host(n).path(HEALTHY)
        if is_healthy:
            file.touch()
        else:
            file.unlink()

    def configure(self, text: str) -> None:
        """Install a new corosync.conf on all nodes and reload it."""
        for n in self.nodes:
            self.network.host(n).path(CONF_PATH).write_text(text)
        done = self.run(1, "corosync-cfgtool", "-R")
        assert done.returncode == 0, done

    # -- Observation -------------------------------------------------------------------------------

    def quorumtool(self, n: int) -> tuple[int, str]:
        """Run `corosync-quorumtool -s`; return its status and output without date and ring ID."""
        done = self.run(n, "corosync-quorumtool", "-s")
        text = re.sub(r"^(Date|Ring ID): .*\n", "", done.stdout + done.stderr, flags=re.MULTILINE)
        return done.returncode, text

    def wait_votes(self, count: int, nodes: Iterable[int]) -> None:
        """Wait until quorumtool reports `count` total votes on each of the nodes."""
        wait_until(
            lambda: all(self.summary(n).split()[-1] == str(count) for n in nodes),
            describe=self.describe,
            pause=0.1,
        )

    def wait_summary(
        self, what: str, expected: dict[int, str], timeout: float = SECONDS_MAX
    ) -> None:
        """Wait until each host's `summary` has the expected value."""

        def summaries() -> dict[int, str]:
            return {n: self.summary(n) for n in expected}

        def describe() -> str:
            texts = (self.quorumtool(n)[1] + self.device_log(n) for n in expected)
            return "\n".join(
                [f"{what}: got {summaries()}, expected {expected}", *texts, self.describe()]
            )

        wait_until(lambda: summaries() == expected, timeout, describe=describe, pause=0.1)

    def summary(self, n: int) -> str:
        """Return the quorum state of host `n`. For example, `yes 3` is quorate with 3 votes."""
        return self.summarize(*self.quorumtool(n))

    @staticmethod
    def summarize(status: int, text: str) -> str:
        """Reduce quorumtool's exit status and output to a `summary` string."""
        quorate, votes = (
            re.search(rf"^{key}:\s+(\w+)", text, re.MULTILINE) for key in ("Quorate", "Total votes")
        )
        if not quorate or not votes:
            return f"status {status}"
        return f"{quorate[1].lower()} {votes[1]}"

    def device_log(self, n: int, last: int = 12) -> str:
        """Return the last lines logged by the quorum device process on host `n`."""
        file: Path = self.network.host(n).path("/run/device.log")
        lines = file.read_text(errors="replace").splitlines() if file.exists() else []
        return "\n".join(lines[-last:])
