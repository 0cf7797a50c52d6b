"""Standalone members behind real address translation, as in containers with published ports."""

import json
import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path

from tests.rigs.namespaces.network import Namespace, Network
from tests.rigs.processes.programs import Process
from unisono import blocking

PUBLISHED = [(1, 7001), (1, 7002), (2, 7001)]
"""The host and the port of each member. Inside their containers, all of them bind port 7000."""
PEERS = [f"{Network.addresses(host)[0]}:{port}" for host, port in PUBLISHED]
BRIDGE = "link add inner type bridge\naddr add 172.17.0.1/24 dev inner\nlink set inner up\n"
RULES = """
table ip nat {
  chain prerouting {
    type nat hook prerouting priority dstnat;
    ip daddr %(host)s meta l4proto { tcp, udp } th dport %(port)d dnat to %(container)s:7000
  }
  chain postrouting {
    type nat hook postrouting priority srcnat;
    ip saddr %(container)s masquerade random
  }
}
"""


def start_container(network: Network, index: int, stack: ExitStack) -> Namespace:
    number, port = PUBLISHED[index]
    host, address = network.host(number), f"172.17.0.{index + 2}"
    container = stack.enter_context(closing(Namespace(f"container{index}")))
    host.ip(
        f"link add veth{index} type veth peer name eth0 netns {container.pid}\n"
        f"link set veth{index} master inner up\n"
    )
    container.ip(
        f"link set lo up\nlink set eth0 up\naddr add {address}/24 dev eth0\n"
        "route add default via 172.17.0.1\n"
    )
    fields = {"host": Network.addresses(number)[0], "port": port, "container": address}
    host.configure("nft -f -", RULES % fields)
    return container


def start_member(container: Namespace, index: int, directory: Path) -> Process:
    return container.start(
        *(sys.executable, "-m", "unisono", "member", "--json", "--peers", *PEERS),
        *("--data-dir", f"{directory}/{index}"),
        *("--listen", "0.0.0.0:7000", "--advertise", PEERS[index]),
        *("--key-file", f"{directory}/key", "--serve", f"unix:{directory}/{index}.sock"),
        log=directory / "log",
        stdout=subprocess.PIPE,
    )


def wait_until_serving(process: Process) -> str:
    assert process.stdout is not None
    return str(json.loads(process.stdout.readline())["addresses"][0])


def test_members_behind_nat_replicate_and_survive_a_restart(tmp_path: Path) -> None:
    """Source ports are random, and two members share a host, so their packets are hairpinned."""
    with ExitStack() as stack:
        network = stack.enter_context(closing(Network(2)))
        for host in map(network.host, network.numbers):
            host.ip(BRIDGE)
            host.check("sh", "-c", "echo 1 >/proc/sys/net/ipv4/ip_forward")
        containers = [start_container(network, index, stack) for index in range(3)]
        members = [start_member(containers[index], index, tmp_path) for index in range(3)]
        addresses = [*map(wait_until_serving, members)]

        def append(index: int) -> int:
            with blocking.connect(addresses[index]) as client, blocking.timeout(120):
                table = client.open("table", blocking.Dict)
                table.set(str(table.count()), "x" * 100_000)
                return table.count()

        assert [append(0), append(1), append(2)] == [1, 2, 3]
        members[2].kill()
        members[2].wait()
        assert append(0) == 4
        wait_until_serving(start_member(containers[2], 2, tmp_path))
        assert append(2) == 5
    assert "Send failed" not in (tmp_path / "log").read_text()
