"""Lets a `Machine` run Debian's services, through the stand-in for systemctl(1)."""

import sys
from pathlib import Path
from typing import Final
from uuid import uuid4

from tests.rigs.namespaces.network import Namespace

BOOT: Final = "chmod 1777 /dev/shm; mkdir /run/lock; systemctl boot"
"""The script that starts the enabled services, once the power is on."""
PREPARE_PACEMAKER: Final = """
mkdir -p /etc/corosync/uidgid.d /var/log/corosync
install -d -o hacluster -g haclient /var/log/pacemaker /var/lib/pacemaker
cd /var/lib/pacemaker; install -d -o hacluster -g haclient blackbox cib cores pengine
"""
START_PCSD: Final = """
mkdir -p -m 700 /var/lib/pcsd /var/log/pcsd
echo PCSD_WORKER_COUNT=1 >>/etc/default/pcsd
systemctl enable --now pcsd
"""
_INSTALL: Final = """
set -e
mkdir /run/usr /run/usr-work
mount -t overlay lab -o lowerdir=/usr,upperdir=/run/usr,workdir=/run/usr-work /usr
mount -t tmpfs lab /sys/fs/cgroup  # Corosync would move itself to the real root group
mount --bind {logs} /var/log
rm -rf /etc/systemd/system /etc/machine-id /lib/systemd/system/dbus.service
mkdir -p /etc/systemd/system/multi-user.target.wants
echo {identity} >/etc/machine-id
{{ echo '#!{python} -IS'; cat {systemctl}; }} >/usr/bin/systemctl
chmod 755 /usr/bin/systemctl
"""


def install_systemctl(namespace: Namespace, logs: Path) -> None:
    """Give the host of a `Machine` that is off a private /usr, and `logs` as its /var/log."""
    logs.mkdir()
    systemctl = Path(__file__).with_name("systemctl.py")
    script = _INSTALL.format(
        logs=logs, identity=uuid4().hex, python=sys.executable, systemctl=systemctl
    )
    namespace.check("sh", "-c", script)
