"""Tests that load complete files: diagnostics, quorum, access control and system options."""

import re
import time
from pathlib import Path

import pytest

from tests.engine.config.texts import HOST, RESOLVER, conf, errors_of, node, read
from tests.support.cases import in_one_test
from unisono._base.ids import MS, NodeId
from unisono.engine.config import ConfigErrors, load
from unisono.engine.config.settings import (
    UST,
    AccessSettings,
    LinkSettings,
    NodeSettings,
    QuorumSettings,
    SecureSettings,
    TransportSettings,
)

DEBIAN = (Path(__file__).parent / "data" / "debian-corosync.conf").read_text()

CPU_SECONDS_MAX = 10


def warnings_of(text: str) -> list[str]:
    return [w for w in read(text).warnings if "has no authentication" not in w]


def test_debian_default_selects_ust_despite_crypto_none() -> None:
    loaded = read(DEBIAN)
    settings = loaded.settings
    assert loaded.warnings == [
        "f:15: totem.crypto_cipher: ignored by transport ust: encryption is always enabled",
        "f:16: totem.crypto_hash: ignored by transport ust: encryption is always enabled",
    ]
    assert settings.transport == TransportSettings(
        UST, "127.0.0.1", 5405, secure=SecureSettings(links=(LinkSettings(0, 5405),))
    )
    assert settings.nodes == (NodeSettings(1, "node1", ("127.0.0.1",), names=("127.0.0.1",)),)


def test_debian_default_loads_with_udpu() -> None:
    loaded = read(DEBIAN.replace("totem {", "totem {\n\ttransport: udpu", 1))
    settings = loaded.settings
    assert settings.node_id == 1
    assert settings.nodes[0].name == "node1"
    assert settings.cluster_name == "debian"
    assert settings.transport.bind_address == "127.0.0.1"
    assert settings.quorum == QuorumSettings(votequorum=True, expected_votes=1)
    assert settings.logging.logfile == "/var/log/corosync/corosync.log"
    assert len(loaded.warnings) == 1


@in_one_test(
    ("text", "warning"),
    [
        (conf("tokens: 1"), "f:4: totem.tokens: unknown key is ignored; did you mean token?"),
        (
            conf("two_node: 1"),
            "f:4: totem.two_node: unknown key is ignored; it belongs in section quorum",
        ),
        (conf("zzzzzz: 1"), "f:4: totem.zzzzzz: unknown key is ignored"),
        (
            conf("", node("192.0.2.1", 1, "id: 1")),
            "f:10: nodelist.node.id: unknown key is ignored; did you mean nodeid?",
        ),
        (
            conf(more="quorum {\ntwo_nodes: 1\n}"),
            "f:13: quorum.two_nodes: unknown key is ignored; did you mean two_node?",
        ),
        (
            conf(more="loggings {\nx {\na: 1\n}\n}"),
            "f:12: loggings: unknown section is ignored; did you mean logging?",
        ),
        (conf(more="TOTEM {\ntoken: abc\n}"), "f:12: TOTEM: unknown section is ignored"),
        (conf(more="token: 5"), "f:12: token: key outside of any section is ignored"),
        (
            conf(more="logging {\nto_logfile: on\n}"),
            "f:13: logging.to_logfile: has no effect because logging.logfile is not set",
        ),
    ],
)
def test_ignored_key_or_section_produces_one_warning(text: str, warning: str) -> None:
    assert warnings_of(text) == [warning]


def test_unimplemented_keys_share_one_warning() -> None:
    more = (
        "quorum {\nprovider: corosync_votequorum\nlast_man_standing: 1\n"
        "wait_for_all: 1\n}\n"
        "logging {\nfunction_name: off\nsyslog_priority: INFO\n}\n"
        "pload {\ncount: 5\n}\n"
    )
    [warning] = warnings_of(conf("downcheck: 50", more=more))
    head, _, names = warning.partition(": ignoring keys that are not implemented in this version: ")
    assert head == "f"
    assert names.split(", ") == [
        "totem.downcheck (f:4)",
        "pload.count (f:22)",
    ]


def test_obsolete_keys_share_one_warning() -> None:
    [warning] = warnings_of(conf("nodeid: 5\nrrp_mode: none\nthreads: 0"))
    assert warning == (
        "f: ignoring obsolete keys: totem.nodeid (f:4), totem.rrp_mode (f:5), totem.threads (f:6)"
    )


def test_knet_keys_do_not_warn_with_udpu() -> None:
    totem = "link_mode: rr\nknet_mtu: 1300\nkeyfile: /x\ninterface {\nknet_pong_count: 3\n}"
    assert warnings_of(conf(totem)) == []


def test_trailing_comment_becomes_part_of_value_with_warning() -> None:
    text = conf("cluster_name: demo   # production\nkey: secret # mine")
    loaded = read(text)
    assert loaded.settings.cluster_name == "demo   # production"
    reason = (
        "` #` and the text after it are part of the value; a comment must be on a line of its own"
    )
    assert warnings_of(text) == [f"f:4: totem.cluster_name: {reason}", f"f:5: totem.key: {reason}"]
    [error] = errors_of(conf("token: 1000 # ms"))
    assert error.endswith("a comment must be on a line of its own")


def test_pcs_cluster_uuid_is_accepted() -> None:
    assert warnings_of(conf("cluster_uuid: 0123456789abcdef0123456789abcdef")) == []


def test_all_errors_are_reported_together() -> None:
    text = conf(
        "token: x\nnetmtu = 5\nlink_mode: fast", node("192.0.2.1", 0), "system {\nsched_rr: on\n}"
    )
    assert [
        re.split(r": (?:found|syntax error)", error)[0]
        for error in errors_of(text.replace("2", "3", 1))
    ] == [
        "f:5",
        "f:2: totem.version",
        "f:4: totem.token",
        "f:6: totem.link_mode",
        "f:11: nodelist.node.nodeid",
        "f:15: system.sched_rr",
    ]


def test_unbalanced_braces_suppress_missing_key_errors() -> None:
    assert errors_of(conf(more="}")) == ["f:12: unexpected `}`: no section is open"]
    assert len(errors_of("totem {\nversion: 2\n")) == 1


def test_excess_errors_are_counted() -> None:
    errors = errors_of(conf("token: x\n" * 150))
    assert len(errors) == 101
    assert errors[-1] == "f: 50 more errors are not shown"


def test_excess_warnings_are_counted() -> None:
    warnings = read(conf(more="".join(f"abc{n} {{\n}}\n" for n in range(150)))).warnings
    assert len(warnings) == 101
    assert warnings[-1] == "f: 51 more warnings are not shown"  # includes the transport warning


def test_long_key_list_in_warning_is_truncated() -> None:
    members = "member {\nmemberaddr: 192.0.2.9\n}\n" * 60
    [warning] = warnings_of(conf(f"interface {{\n{members}}}"))
    assert warning.endswith(", 10 more")


@pytest.mark.long
def test_pathological_files_load_in_bounded_time() -> None:
    start = time.process_time()
    subsystems = "logging {\nlogger_subsys {\n}\n}\n#%d\n"
    members = "totem {\ninterface {\nmember {\nmemberaddr: %d\n}\n}\n}\n"
    nodes = "nodelist {\nnode {\nring0_addr: %d\n}\nnode {\n}\n}\n"
    for text in ("a%d {\n}\n", "tokens%d: 1\n", "totem {\n#%d\n", subsystems, members, nodes):
        errors_of("totem {\n}\n" + "".join(text % n for n in range(5_000)))
    assert time.process_time() - start < CPU_SECONDS_MAX


def test_config_errors_str_contains_every_error() -> None:
    with pytest.raises(ConfigErrors) as caught:
        read(conf("token: x\nhold: y"))
    assert str(caught.value).splitlines() == caught.value.errors
    assert len(caught.value.errors) == 2


def test_repeated_section_is_merged_and_last_value_wins() -> None:
    text = conf("token: 1000\nconfig_version: 3", more="totem {\ntoken: 2000\n}")
    settings = read(text).settings
    assert settings.ring.token_timeout_ns == 2_000_000_000
    assert settings.config_version == 3


# -- quorum ----------------------------------------------------------------------------------------

WEIGHTED_NODES = "".join(node(f"192.0.2.{n}", n, f"quorum_votes: {n}") for n in (1, 2, 3))
EQUAL_NODES = "".join(node(f"192.0.2.{n}", n) for n in (1, 2, 3))
PAIR = node("192.0.2.1", 1) + node("192.0.2.2", 2)


@in_one_test(
    ("quorum", "expected"),
    [
        ("", QuorumSettings(False, 6, 1)),
        ("provider: corosync_votequorum", QuorumSettings(True, 6, 1)),
        ("expected_votes: 9", QuorumSettings(False, 9, 1)),
        ("two_node: 2", QuorumSettings(False, 6, 1, wait_for_all=True)),
        ("two_node: 1\nwait_for_all: 0", QuorumSettings(False, 6, 1)),
        ("wait_for_all: 1", QuorumSettings(False, 6, 1, wait_for_all=True)),
        ("two_node: 1\nauto_tie_breaker: 1", QuorumSettings(False, 6, 1, auto_tie_breaker=True)),
        (
            "auto_tie_breaker: 1\nauto_tie_breaker_node: 3 1",
            QuorumSettings(
                False,
                6,
                1,
                auto_tie_breaker=True,
                auto_tie_breaker_node=(NodeId(3), NodeId(1)),
            ),
        ),
        (
            "allow_downscale: 1",
            QuorumSettings(False, 6, 1, allow_downscale=True, expected_votes_tracking=True),
        ),
        ("last_man_standing: 1", QuorumSettings(False, 6, 1)),
        (
            "device {\nmodel: net\nvotes: 1\ntimeout: 5\n}",
            QuorumSettings(
                False, 7, 1, device_model="net", device_votes=1, device_timeout_ns=5 * MS
            ),
        ),
        ("device {\nvotes: 1\n}", QuorumSettings(False, 6, 1)),
    ],
)
def test_quorum_settings_are_derived_from_nodes_and_options(
    quorum: str, expected: QuorumSettings
) -> None:
    assert read(conf("", WEIGHTED_NODES, f"quorum {{\n{quorum}\n}}")).settings.quorum == expected


def test_device_votes_default_to_node_count_minus_one() -> None:
    settings = read(conf("", EQUAL_NODES, "quorum {\ndevice {\nmodel: net\n}\n}")).settings.quorum
    assert (settings.device_votes, settings.expected_votes) == (2, 5)


@pytest.mark.parametrize(
    ("name", "is_default"), [("debian", True), ("hacluster", True), ("a", False)]
)
def test_default_cluster_name_with_device_warns(name: str, is_default: bool) -> None:
    """An arbiter cannot distinguish two clusters that have the same name."""
    device = "quorum {\ndevice {\nmodel: net\n}\n}"
    warnings = warnings_of(conf(f"cluster_name: {name}", EQUAL_NODES, device))
    assert [item.partition(", but")[0] for item in warnings] == (
        [f"f:4: totem.cluster_name: {name} is a default name"] if is_default else []
    )
    assert warnings_of(conf(f"cluster_name: {name}", EQUAL_NODES)) == []


@pytest.mark.parametrize(
    ("quorum", "warning"),
    [
        (
            "auto_tie_breaker: 1",
            (
                "auto_tie_breaker: disabled because the total number of votes is odd (3); "
                "set quorum.wait_for_all: 1"
            ),
        ),
        (
            "auto_tie_breaker_node: highest",
            "auto_tie_breaker_node: has no effect because quorum.auto_tie_breaker is disabled",
        ),
        (
            "auto_tie_breaker_node: 9 1\nauto_tie_breaker: 1\nwait_for_all: 1",
            "auto_tie_breaker_node: refers to nodes that are not in the nodelist: 9",
        ),
        (
            "last_man_standing: 1",
            (
                "last_man_standing: without wait_for_all, two partitions can be "
                "quorate at the same time; set quorum.wait_for_all: 1"
            ),
        ),
    ],
)
def test_ineffective_or_unsafe_quorum_option_warns(quorum: str, warning: str) -> None:
    assert warnings_of(conf("", EQUAL_NODES, f"quorum {{\n{quorum}\n}}")) == [
        f"f:21: quorum.{warning}"
    ]


def test_weighted_votes_disable_last_man_standing() -> None:
    [warning] = warnings_of(conf("", WEIGHTED_NODES, "quorum {\nlast_man_standing: 1\n}"))
    assert warning.endswith("disabled because node 2 has 2 votes (maximum 1 per node)")


def test_vote_total_overflow_is_rejected() -> None:
    nodes = "".join(node(f"192.0.2.{n}", n, "quorum_votes: 2147483648") for n in (1, 2))
    (error,) = errors_of(conf("", nodes))
    assert "too many votes in total: 4294967296 (maximum 4294967295)" in error


@pytest.mark.parametrize(
    ("quorum", "expected"),
    [
        ("two_node: 1", QuorumSettings(False, 2, 1, two_node=True, wait_for_all=True)),
        ("two_node: 1\nwait_for_all: 0", QuorumSettings(False, 2, 1, two_node=True)),
    ],
)
def test_two_node_is_enabled_with_two_nodes(quorum: str, expected: QuorumSettings) -> None:
    text = conf("", PAIR, f"quorum {{\n{quorum}\n}}")
    assert read(text).settings.quorum == expected
    assert warnings_of(text) == []


def test_two_node_is_disabled_with_three_nodes() -> None:
    [warning] = warnings_of(conf("", WEIGHTED_NODES, "quorum {\ntwo_node: 1\n}"))
    assert warning == (
        "f:24: quorum.two_node: disabled because the nodelist has 3 nodes; remove the "
        "line, and set wait_for_all: 1 to keep waiting for all nodes"
    )


def test_weighted_votes_require_explicit_device_votes() -> None:
    [error] = errors_of(conf("", WEIGHTED_NODES, "quorum {\ndevice {\nmodel: net\n}\n}"))
    reason = "required unless every node has exactly 1 vote"
    assert error == f"f:24: quorum.device.votes: {reason}"


@in_one_test(
    ("quorum", "error"),
    [
        ("provider: corosync_ykd", "found corosync_ykd; allowed: corosync_votequorum"),
        ("two_node: 256", "found 256; allowed: 0..255"),
        (
            "two_node: 1\ndevice {\nmodel: net\n}",
            "f:13: quorum.two_node: found 1, but this option cannot be used with a quorum",
        ),
        ("device {\nvotes: x\n}", "f:14: quorum.device.votes: found x"),
        (
            "last_man_standing: 1\ndevice {\nmodel: net\n}",
            "f:13: quorum.last_man_standing: found 1, but this option cannot be used with a quorum",
        ),
        (
            "auto_tie_breaker: 1\ndevice {\nmodel: net\n}",
            "f:13: quorum.auto_tie_breaker: found 1, but this option cannot be used with a quorum",
        ),
        (
            "allow_downscale: 1\ndevice {\nmodel: net\n}",
            "f:13: quorum.allow_downscale: found 1, but this option cannot be used with a quorum",
        ),
        (
            "expected_votes: 3\ndevice {\nmodel: net\n}",
            "f:14: quorum.device.votes: required if quorum.expected_votes is set",
        ),
        (
            "expected_votes: 3\ndevice {\nmodel: net\nvotes: 2\n}",
            "f:16: quorum.device.votes: found 2; allowed: 0..1 (quorum.expected_votes - 2)",
        ),
        (
            "device {\nmodel: net\nvotes: 4294967295\n}",
            "f:15: quorum.device.votes: found 4294967295; allowed: 0..4294967294",
        ),
        (
            "auto_tie_breaker: 1\nlast_man_standing: 1",
            (
                "f:13: quorum.auto_tie_breaker: cannot be combined with last_man_standing when "
                "the total"
            ),
        ),
    ],
)
def test_invalid_quorum_options_are_rejected(quorum: str, error: str) -> None:
    assert any(error in line for line in errors_of(conf(more=f"quorum {{\n{quorum}\n}}")))


# -- access control --------------------------------------------------------------------------------


def test_uidgid_entries_accumulate_across_files() -> None:
    more = "uidgid {\nuid: alice\nuid: 7\ngid: +9\n}\nuidgid {\ngid: haclient\n}"
    extra = [("d/a", "uidgid {\nuid: 8\n}\n"), ("d/b", ""), ("d/c", "# none\n")]
    assert read(conf(more=more), extra=extra).settings.access == AccessSettings(
        uids=frozenset({1000, 7, 8}), gids=frozenset({9, 189})
    )


@pytest.mark.parametrize(
    ("name", "line", "key", "value"),
    [
        ("nobody-here", 13, "uid", "nobody-here"),
        ("-1", 13, "uid", "-1"),
        ("4294967295", 13, "uid", "4294967295"),
        ("", 13, "uid", '""'),
    ],
)
def test_unknown_user_is_rejected(name: str, line: int, key: str, value: str) -> None:
    [error] = errors_of(conf(more=f"uidgid {{\nuid: {name}\n}}"))
    assert (
        error == f"f:{line}: uidgid.{key}: unknown user {value}; "
        "expected a local user name or a numeric ID"
    )


def test_unknown_uidgid_key_is_rejected() -> None:
    [error] = errors_of(conf(more="uidgid {\nuser: alice\n}"))
    assert error == "f:13: uidgid.user: unknown key; allowed: uid, gid"


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("totem {\ntoken: 5\n}", "d/x:1: totem: not allowed in uidgid.d"),
        ("uid: 5", "d/x:1: uid: not allowed in uidgid.d"),
        ("uidgid {\nuid: nobody-here\n}", "d/x:2: uidgid.uid: unknown user nobody-here"),
        ("uidgid {", "d/x:1: uidgid: section is never closed"),
    ],
)
def test_invalid_uidgid_file_fails_load(text: str, error: str) -> None:
    with pytest.raises(ConfigErrors) as caught:
        read(conf(), extra=[("d/x", text)])
    assert caught.value.errors[0].startswith(error)


def test_resolver_exceptions_become_config_errors() -> None:
    class RaisingResolver:
        def resolve(self, name: str, ip_version: str) -> list[str]:
            raise OSError(name)

        def user(self, name: str) -> int | None:
            raise KeyError(name)

        def group(self, name: str) -> int | None:
            raise KeyError(name)

    nodes = node("192.0.2.1", 1) + node("some.host", 2)
    with pytest.raises(ConfigErrors) as caught:
        load(conf("", nodes, "uidgid {\nuid: a\ngid: b\n}"), "f", [], RaisingResolver(), HOST)
    assert len(caught.value.errors) == 3


# -- system ----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("system", "ipc_type", "sched_rr"),
    [
        ("", "shm", True),
        ("qb_ipc_type: native", "shm", True),
        ("qb_ipc_type: shm\nsched_rr: no", "shm", False),
        ("qb_ipc_type: socket\nsched_rr: yes", "socket", True),
    ],
)
def test_system_options_default_to_shm_and_real_time(
    system: str, ipc_type: str, sched_rr: bool
) -> None:
    settings = read(conf(more=f"system {{\n{system}\n}}")).settings
    assert (settings.ipc_type, settings.sched_rr) == (ipc_type, sched_rr)


@in_one_test(
    ("system", "as_corosync", "expected"),
    [
        ("", False, (True, "0")),
        ("", True, (True, "0")),
        ("sched_rr: no", False, (False, "0")),
        ("sched_rr: no", True, (False, "0")),
        ("sched_rr: no\npriority: max", True, (False, "max")),
        ("priority: -3", False, (True, "-3")),
    ],
)
def test_scheduling_defaults_are_those_of_corosync_under_both_names(
    system: str, as_corosync: bool, expected: tuple[bool, str]
) -> None:
    text = conf(more=f"system {{\n{system}\n}}")
    settings = load(text, "f", [], RESOLVER, HOST, as_corosync=as_corosync).settings
    assert (settings.sched_rr, settings.priority) == expected


@in_one_test(
    ("text", "dscp"),
    [("63", 63), ("0x2E", 46), ("056", 46), ("cs0", 0), ("cs6", 48), ("af43", 38), ("ef", 46)],
)
def test_dscp_is_a_name_or_a_number(text: str, dscp: int) -> None:
    settings = read(conf(f"ip_dscp: {text}")).settings
    assert settings.transport.dscp == settings.keys["totem.ip_dscp"].value == dscp
    assert settings.keys["totem.ip_dscp"].kind.name == "UINT8"


@in_one_test("text", ["64", "-1", "08", "0x40", "EF", "af44", "cs8", "4 6"])
def test_invalid_dscp_is_rejected(text: str) -> None:
    (error,) = errors_of(conf(f"ip_dscp: {text}"))
    assert "allowed: 0..63, cs0..cs7" in error


def test_invalid_priority_is_rejected() -> None:
    (error,) = errors_of(conf(more="system {\npriority: high\n}"))
    assert "system.priority: found high; allowed: a whole number, max, min" in error


def test_numeric_addresses_skip_resolver() -> None:
    class UnusedResolver:
        def resolve(self, name: str, ip_version: str) -> list[str]:
            raise AssertionError(name)

        user = group = RESOLVER.user

    load(conf(), "f", [], UnusedResolver(), HOST)
