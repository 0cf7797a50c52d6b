"""Containers in which corosync.service runs Corosync or Unisono, for the tests of the units."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path

from tests.rigs.debian import CLUSTER, ROOT, build_packages, debian_tree
from tests.rigs.namespaces.container import Container, containers

PACKAGES = (*CLUSTER, "corosync-qnetd", "crmsh", "psmisc", "resource-agents")
STOCK, PACKAGE, DROP_IN = "stock", "package", "drop-in"
INSTALL = {
    STOCK: "",
    PACKAGE: "dpkg -i /root/unisono_*.deb; dpkg -i /root/unisono-corosync_*.deb",
    DROP_IN: "dpkg -i /root/unisono_*.deb; install -D -m 644 /root/corosync-drop-in.conf "
    "/etc/systemd/system/corosync.service.d/unisono.conf",
}
"""How each route is set up. The drop-in is meant for pip, but works with any `unisonod`."""
FILE = "/etc/corosync/corosync.conf"
# As pcs writes it, except that the transport is left to Corosync's default.
CONFIG = """\
totem {
    version: 2
    cluster_name: shop
    crypto_cipher: aes256
    crypto_hash: sha256
    token: 10000
    config_version: 1
}
nodelist {
    node {
        ring0_addr: 192.0.2.1
        name: one
        nodeid: 1
    }
    node {
        ring0_addr: 192.0.2.2
        name: two
        nodeid: 2
    }
}
system {
    sched_rr: no
}
quorum {
    provider: corosync_votequorum
}
logging {
    to_logfile: yes
    logfile: /var/log/corosync/corosync.log
    to_syslog: yes
}
"""
RESET = """
systemctl kill --signal=KILL pacemaker corosync-qdevice corosync 'unisono*' || true
if rm -r /run/systemd/system/*.service.d; then systemctl daemon-reload; fi
rm -f /etc/default/corosync
systemctl stop pacemaker corosync-qdevice corosync 'unisono*'
systemctl reset-failed
printf '127.0.0.1 localhost\n192.0.2.1 one\n192.0.2.2 two\n' >/etc/hosts
(umask 077; printf '%0256d' 7 >/etc/corosync/authkey)
"""


@cache
def debs() -> dict[str, bytes]:
    """Return the packages in $UNISONO_DEBS, or else those built from the working tree."""
    with tempfile.TemporaryDirectory() as scratch:
        directory = os.environ.get("UNISONO_DEBS") or build_packages(Path(scratch), "--no-lintian")
        return {path.name: path.read_bytes() for path in Path(directory).glob("*.deb")}


@contextmanager
def hosts(route: str, count: int) -> Iterator[list[Container]]:
    """Boot containers and set them up by one of the routes in `INSTALL`."""
    drop_in = ROOT / "packaging" / "systemd" / "corosync-drop-in.conf"
    files = {} if route == STOCK else debs() | {drop_in.name: drop_in.read_bytes()}
    with containers(debian_tree(PACKAGES), count) as booted:
        for host in booted:
            for name, content in files.items():
                host.path(f"/root/{name}").write_bytes(content)
            host.check(INSTALL[route])
        yield booted


def reset(host: Container) -> None:
    """Stop everything, remove the runtime overrides, and restore the configuration."""
    host.check(RESET)
    host.path(FILE).write_text(CONFIG)


def append(host: Container, text: str, path: str = FILE) -> None:
    with host.path(path).open("a") as file:
        file.write(text + "\n")


def override(host: Container, unit: str, text: str) -> None:
    """Add settings to a unit until the next `reset`."""
    directory = f"/run/systemd/system/{unit}.service.d"
    host.check(f"mkdir -p {directory}")
    append(host, text, f"{directory}/z-test.conf")  # drop-ins apply in alphabetical order
    host.check("systemctl daemon-reload")


def show(host: Container, name: str, unit: str = "corosync") -> str:
    """Return a property of a unit."""
    return host.check(f"systemctl show -P {name} {unit}")


def wait_for(host: Container, name: str, pattern: str, unit: str = "corosync") -> None:
    """Wait until a property of a unit matches a regular expression."""
    host.wait_until(f"systemctl show -P {name} {unit} | tee /dev/stderr | grep -Eqx '{pattern}'")


def outcome(host: Container, unit: str = "corosync") -> tuple[str, int]:
    """Wait for a unit to end, and return its result and the daemon's exit status or signal."""
    wait_for(host, "ActiveState", "inactive|failed", unit)
    return show(host, "Result", unit), int(show(host, "ExecMainStatus", unit))


def journal(host: Container, invocation: str) -> list[str]:
    """Return the lines that one run of a unit has logged."""
    command = f"journalctl --sync; journalctl -o cat _SYSTEMD_INVOCATION_ID={invocation}"
    return host.check(command).splitlines()
