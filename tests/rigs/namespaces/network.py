"""Virtual hosts: Linux namespaces connected by a bridge.

The namespaces are anonymous. Each is held by a process that reads a pipe from the test process, so
parallel workers cannot collide and nothing is left behind, even after SIGKILL. See unshare(1),
nsenter(1), setpriv(1) and nft(8).
"""

import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final

PRIVATE_DIRECTORIES: Final = (
    "/run",
    "/dev/shm",
    "/var/lib/corosync",
    "/etc/corosync",
    "/var/log",
)
_HOST_SETUP: Final = """
set -e
for directory in %s; do mkdir -p $directory; mount -t tmpfs -o mode=755 lab $directory; done
chmod 1777 /dev/shm
mkdir -p /var/log/corosync
hostname %s
[ -z "%s" ] || { printf '%%b' '%s' > /run/hosts; mount --bind /run/hosts /etc/hosts; }
echo ready
exec cat
"""
SPACES: Final = ("--net", "--mount", "--uts", "--root", "--wd")
"""Options for nsenter. Without `--root`, entering the mount namespace would escape a chroot."""
_DROP_RULES: Final = """
table inet lab {
  chain input {
    type filter hook input priority 0;
    iifname "eth0" %s drop
  }
}
"""


class NetworkError(Exception):
    """A namespace or network command failed. The message includes its output."""


def run(argv: Sequence[str], text: str = "") -> str:
    """Run a command and return its stdout, raising NetworkError if it fails."""
    done = subprocess.run(argv, check=False, input=text, capture_output=True, text=True, timeout=60)
    if done.returncode:
        raise NetworkError(f"{' '.join(argv)}\n{text}\n{done.stdout}{done.stderr}")
    return done.stdout


class Namespace:
    """A set of namespaces, kept alive by a process until its stdin is closed."""

    def __init__(self, name: str, directories: Sequence[str] = (), hosts_file: str = "") -> None:
        script = _HOST_SETUP % (" ".join(directories) or "/run", name, hosts_file, hosts_file)
        kinds = ["--net", "--mount", "--uts", "--propagation", "private"]
        self._holder = subprocess.Popen(
            ["unshare", *kinds, "--", "sh", "-c", script],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            cwd="/",
            text=True,
        )
        assert self._holder.stdout is not None
        if self._holder.stdout.readline() != "ready\n":
            self.close()
            raise NetworkError(f"failed to create namespaces for {name}")
        self.pid = self._holder.pid

    def path(self, inside: str) -> Path:
        """Translate a path inside the host to a path that the test process can open."""
        return Path(f"/proc/{self.pid}/root{inside}")

    def command(self, *argv: str) -> list[str]:
        """Wrap `argv` to run inside the host and be killed when the spawning thread exits."""
        enter = ["nsenter", "-t", str(self.pid), *SPACES, "--"]
        return [*enter, "setpriv", "--pdeathsig", "KILL", *argv]

    def ip(self, commands: str) -> None:
        """Run ip(8) commands, one per line."""
        run(["nsenter", "-t", str(self.pid), "--net", "--", "ip", "-batch", "-"], commands)

    def close(self) -> None:
        """Stop the holder process. The namespaces disappear with their last process."""
        assert self._holder.stdin is not None
        assert self._holder.stdout is not None
        self._holder.stdin.close()
        self._holder.stdout.close()
        self._holder.wait(60)


class Network:
    """Hosts numbered 1 to `count` on a bridge, with a second bridge for partitions."""

    def __init__(self, count: int, mtu: int = 1500) -> None:
        self.numbers = range(1, count + 1)
        self._namespaces: dict[int, Namespace] = {}
        try:
            self._switch = Namespace("switch")
            names = "".join(
                rf"{address}\thost{n}\n" for n in self.numbers for address in self.addresses(n)
            )
            for n in self.numbers:
                self._namespaces[n] = Namespace(f"host{n}", PRIVATE_DIRECTORIES, names)
            self._connect(mtu)
        except BaseException:
            self.close()
            raise

    @staticmethod
    def addresses(n: int) -> tuple[str, str]:
        """Return the IPv4 and IPv6 addresses of host `n`."""
        return f"10.77.0.{n}", f"fd77::{n:x}"

    def host(self, n: int) -> Namespace:
        return self._namespaces[n]

    @property
    def switch(self) -> Namespace:
        """The namespace that contains the bridges, where all traffic is visible."""
        return self._switch

    def _connect(self, mtu: int) -> None:
        lines = []
        for bridge in ("side0", "side1"):
            lines.append(f"link add {bridge} type bridge mcast_snooping 0")
            lines.append(f"link set {bridge} mtu {mtu} up")
        for n, host in self._namespaces.items():
            lines.append(f"link add port{n} mtu {mtu} type veth peer name eth0 netns {host.pid}")
            lines.append(f"link set port{n} master side0 up")
        self._switch.ip("\n".join(lines))
        for n, host in self._namespaces.items():
            ipv4, ipv6 = self.addresses(n)
            host.ip(
                f"link set lo up\nlink set eth0 mtu {mtu} up\n"
                f"addr add {ipv4}/24 dev eth0\naddr add {ipv6}/64 dev eth0 nodad\n"
                "route add 224.0.0.0/4 dev eth0\n"
            )

    def partition(self, *others: int) -> None:
        """Move these hosts to the second bridge, partitioning them from the rest."""
        self._plug(1, others)

    def heal(self) -> None:
        """Move all hosts back to the first bridge."""
        self._plug(0, self.numbers)

    def _plug(self, side: int, hosts: Sequence[int]) -> None:
        self._switch.ip("\n".join(f"link set port{n} master side{side}" for n in hosts))

    def lose(self, n: int, fraction: float) -> None:
        """Randomly drop a fraction of the UDP datagrams that host `n` receives."""
        rule = f"meta l4proto udp numgen random mod 1000 < {round(fraction * 1000)}"
        self.drop(n, rule if fraction else "")

    def drop(self, n: int, rule: str = "") -> None:
        """Drop incoming packets on host `n` that match an nft rule, replacing any earlier rule."""
        nft = ["nsenter", "-t", str(self.host(n).pid), "--net", "--", "nft"]
        run([*nft, "flush", "ruleset"])
        if rule:
            run([*nft, "-f", "-"], _DROP_RULES % rule)

    def capture(self, file: Path) -> "subprocess.Popen[bytes]":
        """Start tcpdump on the bridge. The caller must terminate it."""
        argv = [
            "tcpdump",
            "-Z",
            "root",
            "-U",
            "--immediate-mode",
            "-i",
            "side0",
            "-w",
            str(file),
            "udp",
        ]
        quiet = subprocess.DEVNULL
        return subprocess.Popen(self._switch.command(*argv), stdout=quiet, stderr=quiet)

    def close(self) -> None:
        """Remove all hosts, whose processes must have exited. Idempotent."""
        for namespace in [*self._namespaces.values(), *filter(None, [vars(self).get("_switch")])]:
            namespace.close()
        self._namespaces.clear()
