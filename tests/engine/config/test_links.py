"""Tests for ust links: addresses, ports, heartbeats and connectivity between nodes."""

import pytest

from tests.engine.config.hosts import StaticHost
from tests.engine.config.texts import HOST, conf, errors_of, node, read
from tests.support.cases import in_one_test
from unisono._base.ids import MS, SECOND
from unisono._base.limits import SECURE_FRAME_BYTES_MAX
from unisono.engine.config.settings import (
    LinkSettings,
    RingSettings,
    SecureSettings,
    TransportSettings,
)

MULTIHOMED_HOST = StaticHost(
    ("x",), ("127.0.0.1/8", "192.0.2.1/24", "198.51.100.1/24", "2001:db8::1/64")
)


def pair(first: str = "ring1_addr: 198.51.100.1", second: str = "ring1_addr: 198.51.100.2") -> str:
    return node("192.0.2.1", 1, first) + node("192.0.2.2", 2, second)


def link(*lines: str) -> str:
    return "interface {\n" + "\n".join(lines) + "\n}"


def load_ust(
    totem: str = "", nodes: str = "", host: StaticHost = MULTIHOMED_HOST
) -> tuple[TransportSettings, SecureSettings]:
    transport = read(conf(totem, nodes or pair(), transport="ust"), host).settings.transport
    assert transport.secure is not None
    return transport, transport.secure


def ust_errors(totem: str = "", nodes: str = "") -> list[str]:
    return errors_of(conf(totem, nodes or pair(), transport="ust"), MULTIHOMED_HOST)


def test_addresses_and_names_are_indexed_by_link() -> None:
    nodes = node("two", 2, "ring3_addr: 2001:db8::2") + node(
        "192.0.2.1", 1, "ring1_addr: 198.51.100.1\nring3_addr: 2001:DB8:0::1"
    )
    settings = read(conf("", nodes, transport="ust"), MULTIHOMED_HOST).settings
    two, one = settings.nodes
    assert two.addresses == ("192.0.2.2", "", "", "2001:db8::2")
    assert two.names == ("two", "", "", "2001:db8::2")
    assert one.addresses == ("192.0.2.1", "198.51.100.1", "", "2001:db8::1")
    assert one.names == ("192.0.2.1", "198.51.100.1", "", "2001:DB8:0::1")
    assert settings.transport.secure is not None
    assert [item.number for item in settings.transport.secure.links] == [0, 1, 3]


def test_links_have_default_ports_and_heartbeats() -> None:
    transport, secure = load_ust()
    assert secure == SecureSettings(links=(LinkSettings(0, 5405), LinkSettings(1, 5406)))
    assert (transport.bind_address, transport.port) == ("192.0.2.1", 5405)


def test_local_node_binds_to_its_lowest_link() -> None:
    nodes = "".join(node("", n, f"ring2_addr: 192.0.2.{n}") for n in (1, 2))
    transport, secure = load_ust(nodes=nodes)
    assert (transport.bind_address, transport.port) == ("192.0.2.1", 5407)
    assert [item.number for item in secure.links] == [2]


def test_interface_section_applies_to_its_link() -> None:
    totem = "\n".join(
        (
            link("linknumber: 1", "mcastport: 7000", "knet_link_priority: 9"),
            link("knet_ping_interval: 50", "knet_ping_timeout: 150", "knet_pong_count: 5"),
            link("linknumber: 1", "knet_link_priority: 8"),
            "link_mode: rr\nknet_mtu: 1400\nknet_pmtud_interval: 7",
        )
    )
    _, secure = load_ust(totem)
    assert secure.links == (
        LinkSettings(0, 5405, 1, 50 * MS, 150 * MS, 5, 150 * MS),
        LinkSettings(1, 7000, 8),
    )
    assert (secure.link_mode, secure.mtu_bytes) == ("rr", 1400)
    assert secure.mtu_interval_ns == 7 * SECOND


@in_one_test(
    ("totem", "lines", "expected"),
    [
        ("", (), (100, 400)),
        ("token: 1000", (), (100, 400)),  # Corosync would use 250 and 500
        ("token: 300", (), (75, 150)),
        ("token: 300", ("knet_pong_count: 3",), (50, 100)),
        ("", ("knet_ping_interval: 0", "knet_ping_timeout: 0"), (100, 400)),
        ("", ("knet_ping_interval: 750", "knet_ping_timeout: 1500"), (750, 1500)),
        ("", ("knet_ping_interval: 300",), (300, 600)),
        ("", ("knet_ping_timeout: 60",), (30, 60)),
        ("", ("knet_ping_timeout: 2000",), (100, 2000)),
        ("token: 126", ("knet_pong_count: 255",), (1, 2)),
    ],
)
def test_unset_heartbeat_values_are_derived(
    totem: str, lines: tuple[str, ...], expected: tuple[int, int]
) -> None:
    _, secure = load_ust(totem + "\n" + link(*lines))
    found = secure.links[0]
    assert (found.ping_interval_ns // MS, found.ping_timeout_ns // MS) == expected


def test_heartbeat_uses_scaled_token_timeout() -> None:
    nodes = "".join(node(f"192.0.2.{n}", n) for n in range(1, 5))
    _, secure = load_ust("token: 130\ntoken_coefficient: 100", nodes)  # 330 ms
    assert secure.links[0].ping_interval_ns == 82 * MS
    assert secure.links[0].ping_timeout_ns == 165 * MS


@in_one_test(
    ("totem", "error"),
    [
        (
            link("linknumber: 8"),
            "f:5: totem.interface.linknumber: found 8; allowed: 0..7",
        ),
        (
            link("linknumber: 1", "knet_transport: sctp"),
            "f:6: totem.interface.knet_transport: found sctp; allowed with transport ust: udp",
        ),
        (link("ttl: 2"), "f:5: totem.interface.ttl: found 2; allowed: 1, unless the transport is"),
    ],
)
def test_invalid_link_option_reports_location(totem: str, error: str) -> None:
    [line] = ust_errors(totem)
    assert line.startswith(error)


@pytest.mark.parametrize(
    ("totem", "warning"),
    [
        (link("mcastaddr: 239.1.1.1"), "f:5: totem.interface.mcastaddr: ignored by"),
        (link("broadcast: yes"), "f:5: totem.interface.broadcast: ignored by"),
        (link("bindnetaddr: 10.0.0.0"), "f:5: totem.interface.bindnetaddr: ignored by"),
        (
            link("linknumber: 5", "mcastport: 9"),
            "f:5: totem.interface: link 5 is unused because no node has a ring5_addr",
        ),
        ("netmtu: 1400", "f:4: totem.netmtu: ignored by transport ust"),
        ("knet_mtu: 559", "f:4: totem.knet_mtu: 559 is outside 560..65535 bytes; using 560"),
        ("knet_mtu: 65536", "f:4: totem.knet_mtu: 65536 is outside 560..65535 bytes; using 65535"),
    ],
)
def test_ignored_link_option_warns(totem: str, warning: str) -> None:
    [line] = read(conf(totem, pair(), transport="ust"), MULTIHOMED_HOST).warnings
    assert line.startswith(warning)


@pytest.mark.parametrize(
    "text", [link("linknumber: 5"), link("knet_ping_precision: 9"), "knet_mtu: 1200", ""]
)
def test_harmless_interface_section_does_not_warn(text: str) -> None:
    assert read(conf(text, pair(), transport="ust"), MULTIHOMED_HOST).warnings == []


# -- node list -------------------------------------------------------------------------------------


@in_one_test(
    ("nodes", "error"),
    [
        (
            pair(second="ring1_addr: 2001:db8::2"),
            (
                "f:15: nodelist.node.ring1_addr: 2001:db8::2 is not in the same address family "
                "as 198.51.100.1 (f:10)"
            ),
        ),
        (
            pair() + node("", 3, "ring2_addr: 192.0.2.3"),
            (
                "f:17: nodelist.node: node 192.0.2.3 has no link in common with node 192.0.2.1 "
                "(f:7); give both a ringN_addr with the same N"
            ),
        ),
        (
            pair(second="ring1_addr: 192.0.2.9\nring8_addr: 10.0.0.1"),
            "f:16: nodelist.node.ring8_addr: found link 8; allowed: ring0_addr..ring7_addr",
        ),
        (pair(second="ring1_addr:"), 'f:15: nodelist.node.ring1_addr: cannot resolve ""'),
        (pair() + node("", 3), "f:17: nodelist.node.ring0_addr: required key is missing"),
    ],
)
def test_invalid_node_address_reports_location(nodes: str, error: str) -> None:
    [line] = ust_errors(nodes=nodes)
    assert line.startswith(error)


def test_remote_nodes_without_common_link_are_rejected() -> None:
    nodes = (
        node("192.0.2.1", 1, "ring1_addr: 198.51.100.1")
        + node("192.0.2.2", 2)
        + node("", 3, "ring1_addr: 198.51.100.3")
    )
    [error] = ust_errors(nodes=nodes)
    assert "node 198.51.100.3 has no link in common with node 192.0.2.2" in error


@pytest.mark.parametrize(
    ("nodes", "location"),
    [
        (
            node("192.0.2.1", 1) + node("192.0.2.1", 2),
            "ring0_addr: address 192.0.2.1 and port 5405",
        ),
        (pair("ring1_addr: 192.0.2.1"), "ring1_addr: address 192.0.2.1 and port 5405"),
        (pair(second="ring1_addr: 192.0.2.1"), "ring1_addr: address 192.0.2.1 and port 5405"),
    ],
)
def test_duplicate_address_and_port_is_rejected(nodes: str, location: str) -> None:
    [error] = ust_errors(link("linknumber: 1", "mcastport: 5405"), nodes)
    assert location in error
    assert "already used at f:" in error


def test_links_may_share_address_on_different_ports() -> None:
    transport, _ = load_ust(nodes=pair("ring1_addr: 192.0.2.1", "ring1_addr: 192.0.2.2"))
    assert transport.bind_address == "192.0.2.1"


@pytest.mark.parametrize(
    ("host", "nodes"),
    [
        (StaticHost(("x",), ("192.0.2.1", "198.51.100.1")), pair()),
        (StaticHost(("x",), ("198.51.100.1",)), pair().replace("ring0_addr: 192.0.2.1\n", "")),
        (StaticHost(("own-alias",), ("192.0.2.1",)), node("", 1, "ring4_addr: own-alias")),
        (StaticHost(("x",), ("192.0.2.1",)), node("", 1, "ring4_addr: own-alias")),
    ],
)
def test_local_node_is_found_on_any_link(host: StaticHost, nodes: str) -> None:
    text = conf("", nodes, transport="ust").replace("ring0_addr: 192.0.2.2\n", "")
    assert read(text, host).settings.node_id == 1


def test_host_name_on_any_link_takes_precedence_over_address() -> None:
    host = StaticHost(("own-alias",), ("127.0.0.1/8", "192.0.2.1"))
    nodes = node("127.0.0.1", 1) + node("127.0.0.2", 2, "ring1_addr: own-alias")
    assert read(conf("", nodes, transport="ust"), host).settings.node_id == 2


def test_no_local_node_error_lists_all_links() -> None:
    [error] = errors_of(conf("", pair(), transport="ust"), StaticHost(("x",), ("127.0.0.1",)))
    assert "nodelist: 192.0.2.1, 198.51.100.1, 192.0.2.2, 198.51.100.2; local addresses" in error


# -- ring settings ---------------------------------------------------------------------------------


def test_ust_uses_large_frames_and_small_window() -> None:
    ring = read(conf("netmtu: 1400", transport="ust"), HOST).settings.ring
    assert ring == RingSettings(
        all_unisono_window_size=50,
        all_unisono_max_messages=17,
        net_mtu_bytes=SECURE_FRAME_BYTES_MAX,
        start_delay_ns=100 * MS,
        forming_retransmit_ns=50 * MS,
        has_leases=True,
    )


def test_explicit_window_applies_to_ust() -> None:
    ring = read(conf("window_size: 80\nmax_messages: 9", transport="ust"), HOST).settings.ring
    assert (ring.all_unisono_window_size, ring.all_unisono_max_messages) == (80, 9)
