"""Tests of unisono-fenced in network set-ups that fence_virtd supports."""

import json
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.interop.fencing.agents import AGENT_TOOLS
from tests.interop.fencing.fencing_host import OURS, FencingHost
from tests.interop.requirements import skip_without
from tests.rigs.namespaces.network import Network, run
from tests.rigs.namespaces.ring import BIN, UNISONO
from tests.rigs.processes.programs import wait_until

CONFIGURATION = """fence_virtd {{ listener = "multicast"; backend = "null"; {main} }}
listeners {{ multicast {{ key_file = "{{key}}"; {listener} }} }}
backends {{ null {{ machines = "web1"; }} }}
"""
ARGUMENTS = ("-k", "{key}", "-n", "web1", "-o")
OUR_AGENT = str(BIN / "unisono-fence-virt")
PROBE = """import asyncio, sys
from unisono.fencing.daemon.reachability import is_reachable
print(asyncio.run(is_reachable(sys.argv[1:])))"""


@pytest.fixture
def network() -> Iterator[Network]:
    skip_without(*AGENT_TOOLS)
    with closing(Network(3)) as created:
        yield created


def make_host(network: Network, directory: Path, listener: str, number: int = 1) -> FencingHost:
    directory.mkdir(exist_ok=True)
    configuration = CONFIGURATION.format(main="", listener=listener)
    return FencingHost(directory, configuration, OURS, network, number)


def test_listener_joins_on_interface_without_address(network: Network, tmp_path: Path) -> None:
    network.host(1).ip("link add guests link eth0 type macvlan mode bridge\nlink set guests up")
    with make_host(network, tmp_path, 'interface = "guests";') as host:
        assert host.agent("fence_xvm", *ARGUMENTS, "status").returncode == 0


def test_link_scoped_ipv6_group_is_served(network: Network, tmp_path: Path) -> None:
    for number in (1, 2):
        addresses = f"fd00::{number}/64", f"fe80::{number}/64"
        network.host(number).ip("\n".join(f"addr add {a} dev eth0 nodad" for a in addresses))
    listener = 'interface = "eth0"; family = "ipv6"; address = "ff02::3:1";'
    with make_host(network, tmp_path, listener) as host:
        assert host.agent("fence_xvm", "-a", "ff02::3:1", *ARGUMENTS, "status").returncode == 0


def test_agent_works_if_firewall_admits_only_port_1229(network: Network, tmp_path: Path) -> None:
    with make_host(network, tmp_path, 'interface = "eth0";') as host:
        host.network.host(2).filter_input("tcp dport != 1229 drop")
        assert host.agent(OUR_AGENT, "-r", "5", *ARGUMENTS, "off").returncode == 0
        assert host.agent(OUR_AGENT, "-r", "5", *ARGUMENTS, "status").returncode == 2


@pytest.mark.parametrize("address", Network.addresses(2))
def test_host_that_drops_tcp_is_reachable_despite_stale_neighbour_entry(
    network: Network, address: str
) -> None:
    probe = network.host(1).command(sys.executable, "-c", PROBE, address)
    network.drop(2, "meta l4proto tcp")
    network.host(1).ip(f"neigh replace {address} lladdr 02:00:00:00:00:01 nud reachable dev eth0")
    assert run(probe) == "True\n"
    network.partition(2)
    assert run(probe) == "False\n"


def test_host_does_not_vouch_while_the_other_is_up_without_its_daemon(
    network: Network, tmp_path: Path
) -> None:
    listener = 'interface = "eth0";'
    status = "fence_xvm", "-t", "2", *ARGUMENTS, "status"
    with make_host(network, tmp_path / "idle", listener) as idle:
        with make_host(network, tmp_path / "busy", listener, 3) as busy:
            for host in (idle, busy):
                host.wait_for("Another host uses the same multicast group")
            records = idle.directory / "instance" / "last-runs.json"
            wait_until(lambda: records.exists() and '"holders":{}' not in records.read_text())
        idle.stop()
        idle.start()  # the other host is silent now, but its VM may still be running
        assert idle.agent("fence_xvm", *ARGUMENTS, "off").returncode == 0
        assert idle.agent(*status).returncode == 1
        idle.wait_for("Not responding to status of web1")
        listing = idle.agent("fence_xvm", "-k", "{key}", "-o", "list").stdout.split()
        assert (listing[0], listing[-1]) == ("web1", "on")
        check = idle.agent(UNISONO, "fence", "check", "web1", "-k", "{key}", "-t", "2", "--json")
        assert "cannot vouch" in json.loads(check.stdout)[-1]["text"]
        idle.stop()
        idle.configure(CONFIGURATION.format(main='single_host = "yes";', listener=listener))
        idle.start()
        results = [idle.agent("fence_xvm", *ARGUMENTS, "off").returncode for _ in range(2)]
        assert results == [0, 0]
