"""Tests for node addresses, node IDs and identification of the local node."""

import pytest

from tests.engine.config.hosts import StaticHost, StaticResolver
from tests.engine.config.texts import HOST, conf, errors_of, node, read
from tests.support.cases import in_one_test
from unisono.engine.config import ConfigErrors, load
from unisono.engine.config.settings import NodeSettings

PAIR = node("192.0.2.1", 1) + node("192.0.2.2", 2)
LOOPBACK = "".join(node(f"127.0.0.{n}", n) for n in (1, 2, 3))


def test_nodes_keep_order_names_and_votes() -> None:
    nodes = node("two", 7, "name: second\nquorum_votes: 3") + node("192.0.2.1", 5)
    settings = read(conf("", nodes)).settings
    assert settings.nodes == (
        NodeSettings(7, "second", ("192.0.2.2",), 3, ("two",)),
        NodeSettings(5, "", ("192.0.2.1",), 1, ("192.0.2.1",)),
    )
    assert settings.node_id == 5
    assert settings.transport.bind_address == "192.0.2.1"


@in_one_test(
    ("totem", "transport", "address"),
    [
        ("", "udpu", "2001:db8::3"),
        ("ip_version: ipv6-4", "udpu", "2001:db8::3"),
        ("ip_version: ipv4-6", "udpu", "192.0.2.3"),
        ("ip_version: ipv4", "udpu", "192.0.2.3"),
        ("ip_version: ipv6", "udpu", "2001:db8::3"),
        ("cluster_name: x", "udp", "192.0.2.3"),
        ("cluster_name: x\nip_version: ipv6-4", "udp", "2001:db8::3"),
    ],
)
def test_ip_version_selects_address_family(totem: str, transport: str, address: str) -> None:
    host = StaticHost(names=("both",), addresses=("192.0.2.3/24", "2001:db8::3/64"))
    settings = read(conf(totem, node("both", 1), transport=transport), host).settings
    assert settings.nodes[0].addresses == (address,)


@in_one_test(
    ("totem", "address"),
    [
        ("ip_version: ipv6", "192.0.2.1"),
        ("ip_version: ipv4", "::1"),
        ("ip_version: ipv4", "six"),
        ("", "nowhere"),
        ("", "192.0.2.1/24"),
        ("", ""),
    ],
)
def test_unresolvable_address_is_rejected(totem: str, address: str) -> None:
    [error] = errors_of(conf(totem, f"node {{\nring0_addr: {address}\nnodeid: 1\n}}\n"))
    assert "nodelist.node.ring0_addr: cannot resolve " in error
    assert "expected an IP address" in error


@pytest.mark.parametrize(
    ("totem", "node_id"),
    [
        ("", 0xC0000201),
        ("clear_node_high_bit: yes", 0x40000201),
        ("clear_node_high_bit: no", 0xC0000201),
    ],
)
def test_node_id_defaults_to_ipv4_address(totem: str, node_id: int) -> None:
    assert read(conf(totem, node("192.0.2.1"))).settings.node_id == node_id


@in_one_test(
    ("nodes", "error"),
    [
        (
            node("::1"),
            "f:7: nodelist.node.nodeid: required because no node ID can be derived from ::1",
        ),
        (node("192.0.2.1", 0), "f:9: nodelist.node.nodeid: found 0; allowed: 1..4294967295"),
        (node("192.0.2.1", 1 << 32), "f:9: nodelist.node.nodeid: found 4294967296"),
        (
            node("192.0.2.1", 9) + node("192.0.2.2", 9),
            "f:13: nodelist.node.nodeid: duplicate node ID 9 (first used at f:9)",
        ),
        (
            node("192.0.2.1") + node("192.0.2.2", 0xC0000201),
            "f:12: nodelist.node.nodeid: duplicate node ID 3221225985 (first used at f:7)",
        ),
        (
            node("192.0.2.1", 1) + node("::1", 2),
            "f:12: nodelist.node.ring0_addr: ::1 is not in the",
        ),
        (node("192.0.2.1", 1) + node("", 2), "f:11: nodelist.node.ring0_addr: required key"),
        (
            node("192.0.2.1", 1, "ring1_addr: 192.0.2.9"),
            "f:10: nodelist.node.ring1_addr: found link 1",
        ),
        (node("192.0.2.1", 1, "ring8_addr: 192.0.2.9"), "allowed: ring0_addr..ring7_addr"),
        ("\n", "f: nodelist.node: no nodes are configured. Since Corosync 3"),
        ("".join(node("192.0.2.1", n) for n in range(1, 386)), "found 385 nodes; allowed: 1..384"),
    ],
)
def test_invalid_node_reports_location(nodes: str, error: str) -> None:
    assert any(error in line for line in errors_of(conf("", nodes)))


def test_duplicate_address_or_name_warns() -> None:
    nodes = node("192.0.2.1", 1, "name: a") + node("192.0.2.1", 2, "name: a")
    warnings = read(conf("", nodes)).warnings
    assert (
        "f:13: nodelist.node.ring0_addr: duplicate value 192.0.2.1 (first used at f:8)" in warnings
    )
    assert "f:15: nodelist.node.name: duplicate value a (first used at f:10)" in warnings


def test_second_nodelist_overrides_by_position() -> None:
    loaded = read(conf("", PAIR, "nodelist {\n" + node("", 8) + "}"))
    assert [n.node_id for n in loaded.settings.nodes] == [8, 2]
    assert any("nodelist: duplicate section" in warning for warning in loaded.warnings)


# -- local node ------------------------------------------------------------------------------------


def named(*names: str) -> str:
    return "".join(node(f"127.0.0.{n}", n, f"name: {name}") for n, name in enumerate(names, 1))


@in_one_test(
    ("uname", "nodes", "node_id"),
    [
        ("b", named("a", "b", "c"), 2),
        ("b.x.y", named("a", "b.x", "b.x.y"), 3),
        ("b.x.y", named("a", "b", "b.x"), 3),
        ("b.x.y", named("a", "b"), 2),
        ("b", named("a", "b.x.y"), 2),
        ("b.q", named("a", "b.x.y"), 2),
        ("B", named("a", "b"), 1),  # names are case-sensitive, so the address decides
        ("127.0.0.2", LOOPBACK, 2),
    ],
)
def test_host_name_matching_follows_corosync_order(uname: str, nodes: str, node_id: int) -> None:
    host = StaticHost(names=(uname,), addresses=("127.0.0.1/8",))
    assert read(conf("", nodes), host).settings.node_id == node_id


def test_local_node_is_found_by_reverse_lookup_name() -> None:
    host = StaticHost(names=("x", "b.example.org"), addresses=("127.0.0.1/8",))
    assert read(conf("", named("a", "b")), host).settings.node_id == 2


@in_one_test(
    ("addresses", "nodes", "node_id"),
    [
        (("192.0.2.2/24", "192.0.2.1/24"), PAIR, 2),  # the order of the host's addresses decides
        (("192.0.2.1",), PAIR, 1),
        (("127.0.0.1/8", "2001:db8:0::6/64"), node("192.0.2.1", 1) + node("two", 2), 0),
        (("192.0.2.2/24",), node("192.0.2.1", 1) + node("two", 2), 2),
        (("127.0.0.1/8",), node("127.0.0.3", 3) + node("127.1.0.2", 2), 3),
        (("fe80::1%eth0/64",), node("fe80::1", 4), 4),
    ],
)
def test_local_node_falls_back_to_first_local_address(
    addresses: tuple[str, ...], nodes: str, node_id: int
) -> None:
    host = StaticHost(names=("x",), addresses=addresses)
    text = conf("", nodes)
    if node_id:
        assert read(text, host).settings.node_id == node_id
    else:
        assert errors_of(text, host)


def test_no_local_node_error_lists_addresses() -> None:
    host = StaticHost(names=("x",), addresses=("198.51.100.1/24", "127.0.0.1/8"))
    [error] = errors_of(conf("", PAIR), host)
    assert error == (
        "f:7: nodelist.node: no node matches this host (nodelist: 192.0.2.1, 192.0.2.2; "
        "local addresses: 198.51.100.1, 127.0.0.1; host names: x)"
    )


def test_ambiguous_local_node_warns() -> None:
    loaded = read(conf("", LOOPBACK))
    assert loaded.settings.node_id == 1
    assert any("assuming that this host is node 127.0.0.1" in w for w in loaded.warnings)


@pytest.mark.parametrize("node_id", [1, 2, 3])
def test_explicit_node_id_skips_search(node_id: int) -> None:
    host = StaticHost(names=("x",), addresses=("127.0.0.1/8",), node_id=node_id)
    loaded = read(conf("", LOOPBACK), host)
    assert loaded.settings.node_id == node_id
    assert loaded.settings.transport.bind_address == f"127.0.0.{node_id}"
    assert len(loaded.warnings) == 1


def test_unlisted_explicit_node_id_is_rejected() -> None:
    host = StaticHost(addresses=("127.0.0.1/8",), node_id=9)
    [error] = errors_of(conf("", LOOPBACK), host)
    assert error == "f: nodelist.node.nodeid: requested node ID 9 is not in the nodelist (1, 2, 3)"


@pytest.mark.parametrize("host", [StaticHost(("b",), HOST.addresses), StaticHost((), ("::1",), 2)])
def test_local_node_with_foreign_address_is_rejected(host: StaticHost) -> None:
    nodes = node("192.0.2.1", 1, "name: a") + node("192.0.2.77", 2, "name: b")
    [error] = errors_of(conf("", nodes), host)
    assert error.startswith("f:13: nodelist.node.ring0_addr: node b is this host, but its address")
    assert "192.0.2.77 is not local (local addresses: " in error


# -- loopback, link-local and unavailable addresses ------------------------------------------------


def test_loopback_host_name_error_mentions_etc_hosts() -> None:
    """Debian's installer writes `127.0.1.1 HOSTNAME` into /etc/hosts."""
    names = StaticResolver({"alpha": ("127.0.1.1",), "beta": ("192.0.2.2",)})
    host = StaticHost(names=("alpha",), addresses=("127.0.0.1/8", "192.0.2.1/24"))
    nodes = node("alpha", 1) + node("beta", 2)
    with pytest.raises(ConfigErrors) as caught:
        load(conf("", nodes), "f", [], names, host)
    [error] = caught.value.errors
    assert error == (
        "f:8: nodelist.node.ring0_addr: alpha resolves to 127.0.1.1, a loopback address that the "
        "other nodes cannot reach; fix /etc/hosts or use a reachable address"
    )
    assert not caught.value.is_temporary


def test_all_loopback_cluster_is_accepted() -> None:
    nodes = node("127.0.0.1", 1) + node("127.0.0.2", 2)
    assert read(conf("", nodes)).settings.node_id == 1


LINK_LOCAL = node("fe80::1", 1) + node("fe80::2", 2)


@pytest.mark.parametrize("kind", ["udpu", "ust"])
def test_link_local_address_gets_zone_of_its_interface(kind: str) -> None:
    host = StaticHost(names=("x",), addresses=("fe80::9%eth1/64", "fe80::1%eth0/64"))
    settings = read(conf("", LINK_LOCAL, transport=kind), host).settings
    assert [entry.addresses for entry in settings.nodes] == [("fe80::1%eth0",), ("fe80::2%eth0",)]
    assert settings.transport.bind_address == "fe80::1%eth0"


def test_ambiguous_link_local_address_is_rejected() -> None:
    host = StaticHost(names=("x",), addresses=("fe80::1%eth1/64", "fe80::1%eth0/64"))
    [error] = errors_of(conf("", LINK_LOCAL), host)
    assert error == (
        "f:8: nodelist.node.ring0_addr: fe80::1 is assigned to several interfaces; "
        "use fe80::1%eth0 or fe80::1%eth1"
    )


@in_one_test(
    ("nodes", "addresses", "is_temporary"),
    [
        (node("192.0.2.1", 1, "name: x"), ("127.0.0.1/8",), True),
        (node("192.0.2.1", 1) + node("192.0.2.2", 2), ("127.0.0.1/8",), True),
        (node("192.0.2.1", 1) + node("not-there-yet", 2), ("192.0.2.1/24",), True),
        (node("192.0.2.1", 1) + node("not there", 2), ("192.0.2.1/24",), False),
        (node("192.0.2.1", 1) + node("192.0.2.300", 2), ("192.0.2.1/24",), False),
        (node("192.0.2.1", 0) + node("not-there-yet", 2), ("192.0.2.1/24",), False),
    ],
)
def test_unavailable_address_or_name_is_temporary_error(
    nodes: str, addresses: tuple[str, ...], is_temporary: bool
) -> None:
    with pytest.raises(ConfigErrors) as caught:
        read(conf("", nodes), StaticHost(names=("x",), addresses=addresses))
    assert caught.value.is_temporary is is_temporary
