"""Tests for the consistency of the schema and its coverage of Corosync's man pages."""

import pytest

from tests.support.cases import in_one_test
from tools.generate_configuration import section_lines
from unisono._base.config.directive import Directive, Status
from unisono.engine.config.schema import SECTIONS, find

ROWS = [(path, key) for path, row in SECTIONS.items() for key in row.keys.values()]


@in_one_test("path, key", ROWS)
def test_defaults_are_valid_values(path: str, key: Directive) -> None:
    match key.default:
        case int() as number:
            assert key.low <= number <= key.high
        case str() as word if key.choices:
            assert word in key.choices
    assert key.description
    assert key.default or not key.zero_is_default or key.derived_default
    assert key.unimplemented_choice not in key.choices
    assert key.matches is not None or find(path, key.name) is key


@in_one_test("path", SECTIONS)
def test_sections_have_consistent_keys_and_known_parent(path: str) -> None:
    assert all(name == key.name for name, key in SECTIONS[path].keys.items())
    parent = path.rpartition(".")[0]
    assert not parent or parent in SECTIONS


MAN_PAGE = """
totem: version clear_node_high_bit crypto_model crypto_hash crypto_cipher secauth keyfile key
totem: link_mode netmtu transport cluster_name config_version ip_version token token_warning
totem: token_coefficient token_retransmit knet_compression_model knet_compression_threshold
totem: knet_compression_level hold token_retransmits_before_loss_const join send_join consensus
totem: merge downcheck fail_recv_const seqno_unchanged_const heartbeat_failures_allowed
totem: max_network_delay window_size max_messages miss_count_const knet_pmtud_interval knet_mtu
totem: block_unlisted_ips cancel_token_hold_on_retransmit
totem.interface: linknumber knet_link_priority knet_ping_interval knet_ping_timeout ttl
totem.interface: knet_ping_precision knet_pong_count knet_transport bindnetaddr broadcast
totem.interface: mcastaddr mcastport
logging: timestamp fileline function_name blackbox to_stderr to_logfile to_syslog logfile
logging: logfile_priority syslog_facility syslog_priority debug
logging.logger_subsys: subsys to_stderr to_logfile to_syslog logfile debug syslog_facility
quorum: provider expected_votes two_node wait_for_all last_man_standing votes auto_tie_breaker
quorum: last_man_standing_window auto_tie_breaker_node allow_downscale expected_votes_tracking
quorum.device: model timeout sync_timeout votes master_wins
quorum.device.net: host port tls algorithm tie_breaker connect_timeout force_ip_version
quorum.device.heuristics: mode timeout sync_timeout interval exec_check_master
nodelist.node: ring0_addr ring7_addr nodeid name quorum_votes
system: qb_ipc_type sched_rr priority move_to_root_cgroup allow_knet_handle_fallback state_dir
resources: watchdog_device watchdog_timeout
nozzle: name ipaddr ipprefix macaddr
pload: count size
uidgid: uid gid
"""


@in_one_test("line", MAN_PAGE.split("\n")[1:-1])
def test_schema_covers_man_page_keys(line: str) -> None:
    section, _, names = line.partition(": ")
    assert [name for name in names.split() if find(section, name) is None] == []


@pytest.mark.parametrize(
    ("section", "name"),
    [
        ("totem", "tokens"),
        ("nodelist.node", "ring_addr"),
        ("nodelist.node", "ring01_addr"),
        ("x", "y"),
    ],
)
def test_find_returns_none_for_unknown_key(section: str, name: str) -> None:
    assert find(section, name) is None


def test_reference_lists_every_section_and_key() -> None:
    text = "\n".join(line for row in SECTIONS.values() for line in section_lines(row))
    for path, key in ROWS:
        assert f"## {path}\n" in text
        rows = [line for line in text.splitlines() if line.startswith(f"| `{key.name}` |")]
        assert any(key.description in row and key.status.value in row for row in rows), key.name
    widths = {line.count(" | ") for line in text.splitlines() if line.startswith("| `")}
    assert widths == {5}
    (token,) = [line for line in text.splitlines() if line.startswith("| `token` |")]
    assert "| supported | live |" in token


@pytest.mark.parametrize(
    ("section", "names"),
    [
        ("totem", "crypto_cipher crypto_hash keyfile key link_mode knet_mtu knet_pmtud_interval"),
        ("totem", "knet_compression_model knet_compression_threshold knet_compression_level"),
        ("totem.interface", "knet_link_priority knet_ping_interval knet_ping_timeout"),
        ("totem.interface", "knet_pong_count knet_ping_precision"),
        ("nodelist.node", "ringN_addr"),
    ],
)
def test_knet_directives_are_documented_as_supported(section: str, names: str) -> None:
    rows = SECTIONS[section].keys
    for name in names.split():
        assert rows[name].status is Status.SUPPORTED
        assert "knet)" in rows[name].description or "(knet" in rows[name].description
