"""Tests our agent under Debian's standalone Pacemaker fencer, on a host with two VMs."""

import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.interop.fencing.fencing_host import OURS, FencingHost
from tests.rigs.namespaces.network import Namespace, Network
from tests.rigs.namespaces.ring import UNISONO

FENCER = Path("/usr/lib/pacemaker/pacemaker-fenced")
TOOLS = ("stonith_admin", "pcs")
CONFIGURATION = """fence_virtd { listener = "multicast"; backend = "null"; }
listeners { multicast { key_file = "{key}"; interface = "eth0"; } }
backends { null { machines = "web1, web2"; } }
"""
SET_UP = f"""set -e
mkdir -p /run/sbin /run/crm /run/pacemaker /var/log/pacemaker
mount --bind /run/pacemaker /var/lib/pacemaker
mkdir /var/lib/pacemaker/cib /var/lib/pacemaker/cores /var/lib/pacemaker/blackbox
chown -R hacluster:haclient /run/crm /var/log/pacemaker /var/lib/pacemaker
{UNISONO} corosync link-tools /run/sbin fence_xvm
mount -t overlay overlay -o lowerdir=/run/sbin:/usr/sbin /usr/sbin
"""
"""Installs our agent in place of Debian's and gives the host private Pacemaker directories."""


def run(node: Namespace, *arguments: str) -> "subprocess.CompletedProcess[str]":
    """Run a command on the cluster node."""
    argv = node.command(*arguments)
    return subprocess.run(argv, capture_output=True, text=True, timeout=60)


@pytest.fixture
def host(tmp_path: Path) -> Iterator[FencingHost]:
    if not FENCER.exists() or not all(map(shutil.which, TOOLS)):
        pytest.skip("not installed: pacemaker pacemaker-cli-utils pcs")
    with (
        closing(Network(2)) as network,
        FencingHost(tmp_path, CONFIGURATION, OURS, network) as host,
    ):
        done = run(network.host(2), "sh", "-c", SET_UP)
        assert done.returncode == 0, done.stderr
        yield host


def test_pacemaker_fencer_controls_vms_through_our_agent(
    host: FencingHost,
) -> None:
    node = host.network.host(2)
    with (host.directory / "fencer").open("wb") as log:
        fencer = subprocess.Popen(node.command(str(FENCER), "-s"), stdout=log, stderr=log, cwd="/")
    try:
        end = time.monotonic() + 20
        while run(node, "stonith_admin", "--list-registered").returncode:
            assert time.monotonic() < end, (host.directory / "fencer").read_text()
            time.sleep(0.1)
        options = (f"key_file={host.key}", "pcmk_host_map=node1:web1;node2:web2", "timeout=2")
        arguments = [word for option in options for word in ("--option", option)]
        done = run(node, "stonith_admin", "--register", "kvm", "--agent", "fence_xvm", *arguments)
        assert done.returncode == 0, done.stderr
        assert run(node, "stonith_admin", "--fence", "node2").returncode == 0
        assert states(host) == {"web1": "on", "web2": "off"}
        assert run(node, "stonith_admin", "--unfence", "node2").returncode == 0
        assert run(node, "stonith_admin", "--reboot", "node1").returncode == 0
        assert states(host) == {"web1": "on", "web2": "on"}
        host.stop()  # fencing must now fail
        assert run(node, "stonith_admin", "--fence", "node2", "-t", "5").returncode != 0
    finally:
        fencer.kill()
        fencer.wait(10)


def states(host: FencingHost) -> dict[str, str]:
    """Return the power state of each VM, as listed by the host."""
    done = host.agent("fence_xvm", "-k", "{key}", "-o", "list")
    assert done.returncode == 0, done.stdout
    return {line.split()[0]: line.split()[2] for line in done.stdout.splitlines()}


@pytest.mark.slow
def test_pcs_validates_our_agent_options(host: FencingHost) -> None:
    node = host.network.host(2)
    create = ("pcs", "-f", "/run/cib.xml", "stonith", "create", "kvm", "fence_xvm")
    assert "invalid stonith option 'call_back'" in run(node, *create, "call_back=1").stderr
    done = run(node, *create, "pcmk_host_map=node1:web1;node2:web2", "callback_port=1229")
    assert done.returncode == 0, done.stderr
