"""Hosts with corosync-qdevice beside their daemons, and one more host with corosync-qnetd.

Interface:   `DeviceLab("uu")`: hosts 1 and 2 are the cluster, host 3 has the arbiter; `cut`, `say`
             and the programs in `devices` and `arbiter`.
See also:    corosync-qdevice(8), corosync-qnetd(8).
Invariants:  the nodes reach the arbiter whatever is cut between them; nothing is left behind.
"""

import re
import signal
import subprocess
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from tests.interop.conf import AUTHKEY, SECURE
from tests.interop.lab import CONF_PATH, SECONDS_MAX, Lab
from tests.interop.netns import run

PROGRAMS: Final = ("corosync-qdevice", "corosync-qnetd", "corosync-qdevice-net-certutil")
TIMEOUT_MS: Final = 2000
SYNC_TIMEOUT_MS: Final = 6000
HEALTHY: Final = "/run/healthy"
"""The heuristics of a host pass while it has this file."""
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


class DeviceLab(Lab):
    """A cluster with a quorum device; the last host is the arbiter's."""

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
        """`tls` is between device and arbiter; `secure` is our transport between the nodes."""
        self.arbiter_host = len(kinds) + 1
        self.programs: dict[int, subprocess.Popen[bytes]] = {}
        """corosync-qdevice of each host, and the arbiter."""
        device = _DEVICE.format(
            timeout=TIMEOUT_MS,
            sync_timeout=sync_timeout_ms,
            # lms goes by the default: one vote less than the nodes have together.
            votes="    votes: 1\n" if algorithm == "ffsplit" else "",
            arbiter=self.arbiter_host,
            algorithm=algorithm,
            tls="required" if tls else "off",
            heuristics=_HEURISTICS if heuristics else "",
        )
        self._has_tls = tls
        super().__init__(kinds, quorum=device, strangers=1, totem=SECURE if secure else None)
        for n in self.nodes:
            host = self.network.host(n)
            host.path(HEALTHY).touch()
            key = host.path("/etc/corosync/authkey")
            key.touch(0o400)
            key.write_bytes(AUTHKEY)
        if tls:
            self._certify()

    def close(self) -> None:
        """End these programs, too."""
        for n in list(self.programs):
            self.end_program(n)
        super().close()

    def gather(self) -> None:
        """Start the daemons, one after the other, until each counts the votes of all."""
        for count, n in enumerate(self.nodes, 1):
            self.start(n, client=False)
            self.wait_votes(count, self.nodes[:count])

    # -- the device's programs ---------------------------------------------------------------------

    def start_program(self, *hosts: int) -> None:
        """Start corosync-qdevice, or at the arbiter's host corosync-qnetd."""
        tls = "req" if self._has_tls else "off"
        for n in hosts or (self.arbiter_host, *self.nodes):
            argv = ["corosync-qdevice", "-f", "-d"]
            if n == self.arbiter_host:
                argv = ["corosync-qnetd", "-f", "-s", tls]
            host = self.network.host(n)
            host.path(f"/run/{argv[0]}").mkdir(exist_ok=True)
            with host.path("/run/device.log").open("ab") as log:
                self.programs[n] = subprocess.Popen(
                    host.command(*argv), stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd="/"
                )

    def end_program(self, n: int, how: signal.Signals = signal.SIGKILL) -> int:
        """End the one of this host; returns its exit status."""
        program = self.programs.pop(n)
        program.send_signal(how)
        program.send_signal(signal.SIGCONT)
        return program.wait(SECONDS_MAX)

    def restart_device(self, n: int) -> None:
        """End corosync-qdevice of this host, which its daemon may have done, and start it anew."""
        self.end_program(n)
        self.start_program(n)

    def _certify(self) -> None:
        """What corosync-qdevice-net-certutil(8) tells an administrator to type."""
        net, name = "corosync-qdevice-net-certutil", "unison"
        arbiter = self.network.host(self.arbiter_host)
        arbiter.path("/etc/corosync/qnetd").mkdir()
        run(arbiter.command("corosync-qnetd-certutil", "-i"))
        authority = arbiter.path("/etc/corosync/qnetd/nssdb/qnetd-cacert.crt").read_bytes()
        hosts = [self.network.host(n) for n in self.nodes]
        for host in hosts:
            host.path("/run/ca.crt").write_bytes(authority)
            run(host.command(net, "-i", "-c", "/run/ca.crt"))
        first, *others = hosts
        folder = "/etc/corosync/qdevice/net/nssdb"
        run(first.command(net, "-r", "-n", name))
        request = first.path(f"{folder}/qdevice-net-node.crq").read_bytes()
        arbiter.path("/run/node.crq").write_bytes(request)
        run(arbiter.command("corosync-qnetd-certutil", "-s", "-c", "/run/node.crq", "-n", name))
        signed = arbiter.path(f"/etc/corosync/qnetd/nssdb/cluster-{name}.crt").read_bytes()
        first.path("/run/cluster.crt").write_bytes(signed)
        run(first.command(net, "-M", "-c", "/run/cluster.crt"))
        pair = first.path(f"{folder}/qdevice-net-node.p12").read_bytes()
        for host in others:
            host.path("/run/node.p12").write_bytes(pair)
            run(host.command(net, "-m", "-c", "/run/node.p12"))

    # -- what happens to them ----------------------------------------------------------------------

    def cut(self, n: int, others: Iterable[int] = ()) -> None:
        """Host `n` hears nothing from these any more; without others it hears everybody again."""
        sources = ", ".join(self.network.addresses(other)[0] for other in others)
        self.network.drop(n, f"ip saddr {{ {sources} }}" if sources else "")

    def split(self, *parts: Iterable[int]) -> None:
        """The nodes of each part hear only each other, and all of them the arbiter."""
        for part in parts:
            for n in part:
                self.cut(n, set(self.nodes) - set(part))

    def make_healthy(self, n: int, is_healthy: bool) -> None:
        """The heuristics of this host pass from now on, or fail."""
        file = self.network.host(n).path(HEALTHY)
        if is_healthy:
            file.touch()
        else:
            file.unlink()

    def configure(self, text: str) -> None:
        """Another corosync.conf on all nodes, in force."""
        for n in self.nodes:
            self.network.host(n).path(CONF_PATH).write_text(text)
        done = self.run(1, "corosync-cfgtool", "-R")
        assert done.returncode == 0, done

    # -- what is to be seen ------------------------------------------------------------------------

    def tool(self, n: int) -> tuple[int, str]:
        """Exit status and text of `corosync-quorumtool -s`, without the time and the ring's id."""
        done = self.run(n, "corosync-quorumtool", "-s")
        text = re.sub(r"^(Date|Ring ID): .*\n", "", done.stdout + done.stderr, flags=re.MULTILINE)
        return done.returncode, text

    def wait_votes(self, count: int, nodes: Iterable[int]) -> None:
        """Until quorumtool counts so many on each of these hosts."""
        end = time.monotonic() + SECONDS_MAX
        while any(self.summary(n).split()[-1] != str(count) for n in nodes):
            assert time.monotonic() < end, f"no {count} votes\n{self.describe()}"
            time.sleep(0.1)

    def wait_tool(self, what: str, expected: dict[int, str], timeout: float = SECONDS_MAX) -> None:
        """Until quorumtool says so on each host: `yes 3` is quorate with 3 votes."""
        end = time.monotonic() + timeout
        while (seen := {n: self.summary(n) for n in expected}) != expected:
            if time.monotonic() > end:
                texts = "\n".join(self.tool(n)[1] + self.device_log(n) for n in expected)
                raise AssertionError(f"{what}: {seen}, not {expected}\n{texts}\n{self.describe()}")
            time.sleep(0.1)

    def summary(self, n: int) -> str:
        """Quorate or not, and the votes."""
        return self.summarize(*self.tool(n))

    @staticmethod
    def summarize(status: int, text: str) -> str:
        """The same of what `tool` has returned."""
        quorate, votes = (
            re.search(rf"^{key}:\s+(\w+)", text, re.MULTILINE) for key in ("Quorate", "Total votes")
        )
        if not quorate or not votes:
            return f"status {status}"
        return f"{quorate[1].lower()} {votes[1]}"

    def device_log(self, n: int, last: int = 12) -> str:
        """What the device's program printed last."""
        file: Path = self.network.host(n).path("/run/device.log")
        lines = file.read_text(errors="replace").splitlines() if file.exists() else []
        return "\n".join(lines[-last:])
