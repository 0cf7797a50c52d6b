"""Tests for host network conditions: late addresses, IPv6 and unsafe configurations."""

from collections.abc import Callable

import pytest

from tests.rigs.namespaces.conf import CONF_PATH
from tests.rigs.namespaces.network import Network
from tests.rigs.namespaces.ring import MakeLab, RingLab
from tests.rigs.namespaces.secure import install_key

CFGTOOL = "/usr/sbin/corosync-cfgtool"
PACKETS = 100
PACKET_BYTES = 20_000


def edit_configurations(lab: RingLab, change: Callable[[str], str]) -> None:
    """Apply an edit to corosync.conf on every host."""
    for n in lab.nodes:
        path = lab.network.host(n).path(CONF_PATH)
        path.write_text(change(path.read_text()))


def has_logged(lab: RingLab, n: int, text: str) -> Callable[[], bool]:
    return lambda: text in lab.log(n).read_text()


def test_daemon_waits_for_its_address_and_then_joins(make_lab: MakeLab) -> None:
    lab = make_lab("cu")
    address = Network.addresses(2)[0]
    lab.network.host(2).ip(f"addr del {address}/24 dev eth0\n")
    lab.start(1)
    lab.start(2, client=False)
    lab.wait("the address warning", has_logged(lab, 2, f"its address {address} is not local"))
    lab.network.host(2).ip(f"addr add {address}/24 dev eth0\n")
    lab.wait("the daemon is ready", has_logged(lab, 2, "ready to provide service"))
    lab.join(2)
    lab.wait_views([1, 2])


@pytest.mark.parametrize("transport", ["udpu", "ust"])
def test_ring_forms_on_link_local_addresses_without_zone(make_lab: MakeLab, transport: str) -> None:
    lab = make_lab("uu", transport="udpu", family=6)

    def link_local(n: int) -> str:
        result = lab.run(n, "ip", "-6", "-o", "addr", "show", "dev", "eth0", "scope", "link")
        return "" if "tentative" in result.stdout else result.stdout.split()[3].partition("/")[0]

    lab.wait("link-local addresses", lambda: all(link_local(n) for n in lab.nodes))
    found = {Network.addresses(n)[1]: link_local(n) for n in lab.nodes}

    def change(text: str) -> str:
        for before, after in found.items():
            text = text.replace(f"ring0_addr: {before}", f"ring0_addr: {after}")
        lines = (line for line in text.splitlines() if "crypto" not in line)
        return "\n".join(lines).replace("transport: udpu", f"transport: {transport}") + "\n"

    edit_configurations(lab, change)
    for n in lab.nodes:
        install_key(lab, n, bytes(range(200)))
    lab.start()
    lab.wait_views()


def test_full_size_ipv6_packets_are_not_fragmented(make_lab: MakeLab) -> None:
    lab = make_lab("uu", family=6)
    lab.form()
    lab.send(PACKETS, PACKET_BYTES, [1])
    lab.finish()
    counters = lab.network.host(1).path(f"/proc/{lab.daemons[1].pid}/net/snmp6").read_text()
    [fragments] = [line.split()[1] for line in counters.splitlines() if "Ip6FragCreates" in line]
    assert int(fragments) == 0


@pytest.mark.parametrize("kinds", ["uu", "uc"])
def test_reload_refuses_to_renumber_running_nodes(make_lab: MakeLab, kinds: str) -> None:
    lab = make_lab(kinds)
    lab.form()
    before = [client.ring for client in lab.clients.values()]
    edit_configurations(lab, lambda text: text.replace("nodeid: ", "nodeid: 7"))
    lab.run(1, CFGTOOL, "-R")
    lab.wait("the reload is rejected", has_logged(lab, 1, "is running and would become node 72"))
    for label in ("first", "second"):
        lab.mark(label)
    assert [client.ring for client in lab.clients.values()] == before


def test_two_node_option_is_ignored_with_three_nodes(make_lab: MakeLab) -> None:
    lab = make_lab("uuu")
    provider = "provider: corosync_votequorum\n"
    edit_configurations(lab, lambda text: text.replace(provider, f"{provider}  two_node: 1\n"))
    lab.form()
    lab.network.partition(2)
    lab.network.host(3).ip("link set eth0 down\n")
    lost = "This node is within the non-primary component and will NOT provide any services."
    for n in lab.nodes:
        assert "quorum.two_node: disabled because" in lab.log(n).read_text()
        lab.wait("quorum is lost", has_logged(lab, n, lost))
