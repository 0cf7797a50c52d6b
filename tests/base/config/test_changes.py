"""What a running daemon does with each directive of a configuration that was read again."""

from dataclasses import fields, replace

import pytest

from tests.support.cases import in_one_test
from unisono._base.config.changes import Change, compare, must_agree
from unisono._base.config.schema import SECTIONS
from unisono._base.config.settings import (
    KNET,
    UDPU,
    UST,
    AccessSettings,
    KnetSettings,
    LinkSettings,
    LoggingSettings,
    NodeSettings,
    QuorumSettings,
    RingSettings,
    SecureSettings,
    Settings,
    SubsystemLogging,
    TransportSettings,
)
from unisono._base.ids import MS, NodeId

LINKS = (LinkSettings(0, 5405), LinkSettings(1, 5406))
RUNNING = Settings(
    NodeId(1),
    tuple(NodeSettings(NodeId(n), f"n{n}", (f"192.0.2.{n}", f"198.51.100.{n}")) for n in (1, 2)),
    TransportSettings(UST, "192.0.2.1", secure=SecureSettings(key="secret", links=LINKS)),
)
SECURE = RUNNING.transport.secure
assert SECURE is not None


def with_secure(**what: object) -> Settings:
    assert SECURE is not None
    secure = replace(SECURE, **what)
    return replace(RUNNING, transport=replace(RUNNING.transport, secure=secure))


def with_node(number: int, **what: object) -> Settings:
    nodes = (replace(n, **what) if n.node_id == number else n for n in RUNNING.nodes)
    return replace(RUNNING, nodes=tuple(nodes))


FOLLOW = {
    "start_delay_ns", "forming_retransmit_ns", "links", "nodes", "transport", "secure", "knet",
    "reason", "keys", "texts", "subsystem", "port", "accepts_unlisted",
}  # fmt: skip
"""Fields that no directive sets: parts, what follows from others, and those of embedded members."""


@in_one_test(
    "kind",
    [
        AccessSettings, KnetSettings, LinkSettings, LoggingSettings, NodeSettings, QuorumSettings,
        RingSettings, SecureSettings, Settings, SubsystemLogging, TransportSettings,
    ],
)  # fmt: skip
def test_field_of_the_settings_when_any_then_it_has_a_directive(kind: type) -> None:
    plain = {field.name for field in fields(kind) if "directive" not in field.metadata}
    parts = {"ring", "quorum", "access", "logging", "watchdog"}
    assert plain <= FOLLOW | parts


def test_configuration_when_the_same_then_nothing_changes() -> None:
    found = compare(RUNNING, replace(RUNNING))
    assert (found.settings, found.applied, found.refused) == (RUNNING, (), ())


APPLIED = {
    "timer": (
        replace(RUNNING, ring=replace(RUNNING.ring, token_timeout_ns=5000 * MS)),
        Change("totem.token", "3000 ms", "5000 ms"),
    ),
    "version": (replace(RUNNING, config_version=7), Change("totem.config_version", "0", "7")),
    "log": (
        replace(RUNNING, logging=replace(RUNNING.logging, debug="on")),
        Change("logging.debug", "off", "on"),
    ),
    "subsystem": (
        replace(
            RUNNING,
            logging=replace(RUNNING.logging, subsystems=(SubsystemLogging(subsystem="TOTEM"),)),
        ),
        Change("logging.logger_subsys", "", "TOTEM"),
    ),
    "users": (
        replace(RUNNING, access=AccessSettings(uids=frozenset((9, 3)))),
        Change("uidgid.uid", "", "3 9"),
    ),
    "votes": (
        replace(RUNNING, quorum=replace(RUNNING.quorum, expected_votes=5)),
        Change("quorum.expected_votes", "0", "5"),
    ),
    "link": (
        with_secure(links=(LINKS[0], replace(LINKS[1], priority=9))),
        Change("totem.interface 1 knet_link_priority", "1", "9"),
    ),
    "mode": (with_secure(link_mode="rr"), Change("totem.link_mode", "passive", "rr")),
    "moved": (
        with_node(2, addresses=("192.0.2.9", "198.51.100.2")),
        Change("nodelist.node 2 ringN_addr", "192.0.2.2 198.51.100.2", "192.0.2.9 198.51.100.2"),
    ),
    "came": (
        replace(RUNNING, nodes=(*RUNNING.nodes, NodeSettings(NodeId(3), "n3", ("192.0.2.3", "")))),
        Change("nodelist.node 3 ringN_addr", "", "192.0.2.3"),
    ),
    "left": (
        replace(RUNNING, nodes=RUNNING.nodes[:1]),
        Change("nodelist.node 2 ringN_addr", "192.0.2.2 198.51.100.2", ""),
    ),
}


@in_one_test("name", APPLIED)
def test_directive_when_it_can_change_then_the_new_value_holds(name: str) -> None:
    read, change = APPLIED[name]
    found = compare(RUNNING, read)
    assert found.applied == (change,)
    assert found.refused == ()
    assert found.settings == read


REFUSED = {
    "transport": (
        replace(RUNNING, transport=TransportSettings(UDPU, "192.0.2.1")),
        "totem.transport",
    ),
    "name": (replace(RUNNING, cluster_name="other"), "totem.cluster_name"),
    "mtu": (replace(RUNNING, ring=replace(RUNNING.ring, net_mtu_bytes=9000)), "totem.netmtu"),
    "recorder": (
        replace(RUNNING, logging=replace(RUNNING.logging, blackbox=False)),
        "logging.blackbox",
    ),
    "cipher": (with_secure(cipher="chacha20"), "totem.crypto_cipher"),
    "new link": (
        with_secure(links=(*LINKS, LinkSettings(2, 5407))),
        "totem.interface 2 linknumber",
    ),
    "no link": (with_secure(links=LINKS[:1]), "totem.interface 1 linknumber"),
    "port": (
        with_secure(links=(LINKS[0], replace(LINKS[1], port=7))),
        "totem.interface 1 mcastport",
    ),
    "own address": (
        with_node(1, addresses=("192.0.2.8", "198.51.100.1")),
        "nodelist.node 1 ringN_addr",
    ),
    "public key": (with_node(2, public_key=bytes(32)), "nodelist.node 2 ust_pubkey"),
    "not in the list": (
        replace(RUNNING, node_id=NodeId(2), nodes=RUNNING.nodes[1:]),
        "nodelist.node.nodeid",
    ),
}


@in_one_test("name", REFUSED)
def test_directive_when_it_cannot_change_then_it_is_named_and_the_former_value_holds(
    name: str,
) -> None:
    read, directive = REFUSED[name]
    found = compare(RUNNING, read)
    assert [change.directive for change in found.refused] == [directive]
    assert found.applied == ()
    assert set(found.settings.nodes) == set(RUNNING.nodes)
    assert replace(found.settings, nodes=()) == replace(RUNNING, nodes=())


KNET_RUNNING = replace(
    RUNNING, transport=TransportSettings(KNET, "192.0.2.1", knet=KnetSettings(links=LINKS))
)


def with_knet(**what: object) -> Settings:
    assert KNET_RUNNING.transport.knet is not None
    knet = replace(KNET_RUNNING.transport.knet, **what)
    return replace(KNET_RUNNING, transport=replace(KNET_RUNNING.transport, knet=knet))


@pytest.mark.parametrize(
    ("read", "changes"),
    [
        (
            with_knet(cipher="aes256", hash="sha256", secret=b"key"),
            {
                Change("totem.crypto_cipher", "none", "aes256"),
                Change("totem.crypto_hash", "none", "sha256"),
                Change("totem.key", "", ""),
            },
        ),
        (with_knet(mtu_bytes=1400), {Change("totem.knet_mtu", "0", "1400")}),
        (
            with_knet(links=(*LINKS, LinkSettings(2, 5407))),
            {Change("totem.interface 2 linknumber", "", "2")},
        ),
        (with_knet(links=LINKS[1:]), {Change("totem.interface 0 linknumber", "0", "")}),
        (
            replace(
                KNET_RUNNING,
                nodes=tuple(replace(n, addresses=n.addresses[:1]) for n in RUNNING.nodes),
            ),
            {
                Change(
                    f"nodelist.node {n} ringN_addr", f"192.0.2.{n} 198.51.100.{n}", f"192.0.2.{n}"
                )
                for n in (1, 2)
            },
        ),
    ],
    ids=["crypto", "mtu", "new link", "no link", "own addresses"],
)
def test_directive_when_the_transport_is_knet_then_a_reload_changes_links_and_crypto(
    read: Settings, changes: set[Change]
) -> None:
    found = compare(KNET_RUNNING, read)
    assert set(found.applied) == changes
    assert found.refused == ()
    assert found.settings == read


def test_changes_when_some_can_and_some_cannot_then_each_as_it_is() -> None:
    read = replace(
        RUNNING, cluster_name="other", ring=replace(RUNNING.ring, token_timeout_ns=9 * MS)
    )
    found = compare(RUNNING, read)
    assert [change.directive for change in found.applied] == ["totem.token"]
    assert [change.directive for change in found.refused] == ["totem.cluster_name"]
    assert found.settings == replace(RUNNING, ring=read.ring)


def test_key_when_it_is_another_then_no_byte_of_it_is_shown() -> None:
    found = compare(RUNNING, with_secure(key="another secret"))
    assert found.refused == (Change("totem.key", "", ""),)


def test_directives_when_listed_then_the_schema_says_which_can_change() -> None:
    found = {
        f"{path}.{name}"
        for path, row in SECTIONS.items()
        for name in row.keys
        if row.keys[name].reload
    }
    assert {"totem.token", "nodelist.node.ringN_addr", "logging.debug"} <= found
    assert "logging.blackbox" not in found


@in_one_test(
    ("directive", "expected"),
    [
        ("totem.crypto_cipher", True),
        ("totem.interface 1 mcastport", True),
        ("totem.token", False),
        ("nodelist.node 2 ringN_addr", False),
        ("of another version", False),
        ("", False),
    ],
)
def test_must_agree_when_nodes_with_different_values_cannot_talk_then_true(
    directive: str, expected: bool
) -> None:
    assert must_agree(directive) is expected
