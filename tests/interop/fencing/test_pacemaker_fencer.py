"""Tests our agent under Debian's standalone Pacemaker fencer, on a host with two VMs."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.interop.fencing.fencing_host import OURS, FencingHost
from tests.interop.pacemaker import PRIVATE_STATE
from tests.interop.requirements import skip_without
from tests.rigs.namespaces.network import Network
from tests.rigs.namespaces.ring import UNISONO
from tests.rigs.processes.programs import wait_until

FENCER = Path("/usr/lib/pacemaker/pacemaker-fenced")
TOOLS = ("stonith_admin", "pcs")
CONFIGURATION = """fence_virtd { listener = "multicast"; backend = "null"; }
listeners { multicast { key_file = "{key}"; interface = "eth0"; } }
backends { null { machines = "web1, web2"; } }
"""
SET_UP = f"""set -e
{PRIVATE_STATE}
mkdir /run/sbin
{UNISONO} corosync link-tools /run/sbin fence_xvm
mount -t overlay overlay -o lowerdir=/run/sbin:/usr/sbin /usr/sbin
"""
"""Installs our agent in place of Debian's and gives the host private Pacemaker directories."""


@pytest.fixture
def host(tmp_path: Path) -> Iterator[FencingHost]:
    skip_without(str(FENCER), *TOOLS)
    with (
        closing(Network(2)) as network,
        FencingHost(tmp_path, CONFIGURATION, OURS, network) as host,
    ):
        network.host(2).check("sh", "-c", SET_UP)
        yield host


def test_pacemaker_fencer_controls_vms_through_our_agent(
    host: FencingHost,
) -> None:
    node = host.network.host(2)
    log = host.directory / "fencer"
    fencer = node.start(str(FENCER), "-s", log=log)
    try:
        wait_until(lambda: not node.run("stonith_admin", "--list-registered").returncode, log=log)
        options = (f"key_file={host.key}", "pcmk_host_map=node1:web1;node2:web2", "timeout=2")
        arguments = [word for option in options for word in ("--option", option)]
        done = node.run("stonith_admin", "--register", "kvm", "--agent", "fence_xvm", *arguments)
        assert done.returncode == 0, done.stderr
        assert node.run("stonith_admin", "--fence", "node2").returncode == 0
        assert states(host) == {"web1": "on", "web2": "off"}
        assert node.run("stonith_admin", "--unfence", "node2").returncode == 0
        assert node.run("stonith_admin", "--reboot", "node1").returncode == 0
        assert states(host) == {"web1": "on", "web2": "on"}
        host.stop()  # fencing must now fail
        assert node.run("stonith_admin", "--fence", "node2", "-t", "5").returncode != 0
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
    assert "invalid stonith option 'call_back'" in node.run(*create, "call_back=1").stderr
    done = node.run(*create, "pcmk_host_map=node1:web1;node2:web2", "callback_port=1229")
    assert done.returncode == 0, done.stderr
