"""Tests for which changes a reload applies, leaves for a restart or refuses."""

from dataclasses import fields, replace

import pytest

from tests.engine.config.texts import conf, read
from tests.support.cases import in_one_test
from unisono._base.config.directive import Hazard
from unisono._base.config.log_settings import LoggingSettings, SubsystemLogging
from unisono._base.ids import MS, NodeId
from unisono.engine.config.changes import Change, compare
from unisono.engine.config.schema import SECTIONS
from unisono.engine.config.settings import (
    KNET,
    UDPU,
    UST,
    AccessSettings,
    KnetSettings,
    LinkSettings,
    NodeSettings,
    QuorumSettings,
    RingSettings,
    SecureSettings,
    Settings,
    TransportSettings,
)

LINKS = (LinkSettings(0, 5405), LinkSettings(1, 5406))
RUNNING = Settings(
    NodeId(1),
    tuple(NodeSettings(NodeId(n), f"n{n}", (f"192.0.2.{n}", f"198.51.100.{n}")) for n in (1, 2)),
    TransportSettings(UST, "192.0.2.1", secure=SecureSettings(key="secret", links=LINKS)),
)
SECURE = RUNNING.transport.secure
assert SECURE is not None


def with_secure(**overrides: object) -> Settings:
    assert SECURE is not None
    secure = replace(SECURE, **overrides)
    return replace(RUNNING, transport=replace(RUNNING.transport, secure=secure))


def with_node(number: int, **overrides: object) -> Settings:
    nodes = (replace(n, **overrides) if n.node_id == number else n for n in RUNNING.nodes)
    return replace(RUNNING, nodes=tuple(nodes))


FIELDS_WITHOUT_DIRECTIVE = {
    "start_delay_ns", "forming_retransmit_ns", "has_leases",
    "links", "nodes", "transport", "secure", "knet",
    "reason", "keys", "texts", "subsystem", "port", "accepts_unlisted", "bind", "secret",
    "new_key", "allows_readers",
}  # fmt: skip
"""Fields without a directive: nested settings, derived values and options of embedded members."""


@in_one_test(
    "settings_class",
    [
        AccessSettings, KnetSettings, LinkSettings, LoggingSettings, NodeSettings, QuorumSettings,
        RingSettings, SecureSettings, Settings, SubsystemLogging, TransportSettings,
    ],
)  # fmt: skip
def test_every_settings_field_names_its_directive(settings_class: type) -> None:
    plain = {field.name for field in fields(settings_class) if "directive" not in field.metadata}
    parts = {"ring", "failover", "quorum", "access", "logging", "watchdog"}
    assert plain <= FIELDS_WITHOUT_DIRECTIVE | parts


def test_identical_configuration_has_no_changes() -> None:
    result = compare(RUNNING, replace(RUNNING))
    assert (result.settings, result.applied, result.pending) == (RUNNING, (), ())
    assert not result.refused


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
    "new link": (
        with_secure(links=(*LINKS, LinkSettings(2, 5407))),
        Change("totem.interface 2 linknumber", "", "2"),
    ),
    "no link": (with_secure(links=LINKS[:1]), Change("totem.interface 1 linknumber", "1", "")),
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
def test_reloadable_change_is_applied(name: str) -> None:
    reloaded, change = APPLIED[name]
    result = compare(RUNNING, reloaded)
    assert result.applied == (change,)
    assert not result.refused and not result.pending
    assert result.settings == reloaded


REFUSED = {
    "transport": (
        replace(RUNNING, transport=TransportSettings(UDPU, "192.0.2.1")),
        "totem.transport",
    ),
    "name": (replace(RUNNING, cluster_name="other"), "totem.cluster_name"),
    "provider": (replace(RUNNING, quorum=QuorumSettings(votequorum=True)), "quorum.provider"),
    "cipher": (with_secure(cipher="chacha20"), "totem.crypto_cipher"),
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
def test_dangerous_change_is_refused(
    name: str,
) -> None:
    reloaded, directive = REFUSED[name]
    result = compare(RUNNING, reloaded)
    assert [change.directive for change in result.refused] == [directive]


KNET_RUNNING = replace(
    RUNNING, transport=TransportSettings(KNET, "192.0.2.1", knet=KnetSettings(links=LINKS))
)


def with_knet(**overrides: object) -> Settings:
    assert KNET_RUNNING.transport.knet is not None
    knet = replace(KNET_RUNNING.transport.knet, **overrides)
    return replace(KNET_RUNNING, transport=replace(KNET_RUNNING.transport, knet=knet))


@pytest.mark.parametrize(
    ("reloaded", "changes"),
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
def test_knet_reloads_links_and_crypto(reloaded: Settings, changes: set[Change]) -> None:
    result = compare(KNET_RUNNING, reloaded)
    assert set(result.applied) == changes
    assert not result.refused and not result.pending
    assert result.settings == reloaded


def test_mixed_changes_are_told_apart() -> None:
    reloaded = replace(
        RUNNING, cluster_name="other", ring=replace(RUNNING.ring, token_timeout_ns=9 * MS)
    )
    result = compare(RUNNING, reloaded)
    assert [change.directive for change in result.applied] == ["totem.token"]
    assert [change.directive for change in result.refused] == ["totem.cluster_name"]


def test_changed_key_is_not_revealed() -> None:
    result = compare(RUNNING, with_secure(key="another secret"))
    assert result.refused == {Change("totem.key", "", ""): Hazard.ISOLATION}


def test_schema_marks_reloadable_directives() -> None:
    result = {
        f"{path}.{name}"
        for path, row in SECTIONS.items()
        for name in row.keys
        if row.keys[name].reload
    }
    assert {"totem.token", "nodelist.node.ringN_addr", "logging.debug"} <= result
    assert "logging.blackbox" not in result


def test_pending_keys_keep_their_values_until_the_file_is_changed_back() -> None:
    first = read(conf("netmtu: 1300")).settings
    second = read(conf("token: 5000", more="system {\nqb_ipc_type: socket\n}")).settings
    result = compare(first, second)
    assert set(result.pending) == {
        Change("totem.netmtu", "1300", "1500"),
        Change("system.qb_ipc_type", "shm", "socket"),
    }
    assert result.configured == second
    assert result.settings == read(conf("token: 5000\nnetmtu: 1300")).settings
    assert result.settings.keys == read(conf("token: 5000\nnetmtu: 1300")).settings.keys
    assert compare(result.settings, second).pending == result.pending
    assert compare(result.settings, first).pending == ()


DEVICE = QuorumSettings(device_model="net")
DOWNSCALE = QuorumSettings(allow_downscale=True)


@in_one_test(
    ("running", "edit", "hazard"),
    [
        (RUNNING, {"cluster_name": "other"}, Hazard.ISOLATION),
        (KNET_RUNNING, {"cluster_name": "other"}, None),
        (KNET_RUNNING, {"cluster_name": "other", "quorum": DEVICE}, Hazard.TWO_CLUSTERS),
        (replace(RUNNING, quorum=DOWNSCALE), {"quorum": QuorumSettings()}, None),
        (replace(RUNNING, quorum=DOWNSCALE), {"quorum": DEVICE}, Hazard.NO_DEVICE),
    ],
)
def test_hazard_depends_on_other_settings(
    running: Settings, edit: dict[str, object], hazard: Hazard | None
) -> None:
    result = compare(running, replace(running, **edit))
    assert list(result.refused.values()) == ([hazard] if hazard else [])
    assert len(result.pending) == (hazard is None)
