"""Tests of what `unisono doctor` concludes from its own host, and of when it blames a peer."""

import errno
import os
import shutil
from collections import Counter
from types import SimpleNamespace

import pytest

from tests.cli.observed_cluster import SYSTEMD
from tests.cli.view_status import START, healthy, incident, ring
from tests.support.cases import in_one_test
from unisono._os.linux.key_file import write_key_file
from unisono.cli.demo.local_cluster import await_members, make_daemons, stop_all
from unisono.cli.doctor import process_rules, report, unit_rules
from unisono.cli.doctor.daemons import RING, check_daemon
from unisono.cli.doctor.evidence import Evidence
from unisono.cli.doctor.host_network import (
    Extent,
    Firewall,
    Flow,
    HostNetwork,
    LocalLink,
    Packet,
    inspect_network,
)
from unisono.cli.doctor.ring_rules import examine
from unisono.engine import node_setup
from unisono.engine.diagnosis.history import History
from unisono.engine.diagnosis.observer import MissedMessages

DROP, ACCEPT = {"drop": None}, {"accept": None}
ETH0 = {
    "ifname": "eth0",
    "mtu": 1500,
    "flags": ["UP", "LOWER_UP"],
    "addr_info": [{"local": "10.0.0.1", "prefixlen": 24}],
}
SHAPER = {"kind": "tbf", "drops": 9, "qlen": 0}


def cluster(size=3, lost=(), incidents=()):
    """Return the status of node 1, whose side of the cluster lost some nodes 20 s ago."""
    status = healthy(size)
    nodes, diagnosis = status["nodes"], status["diagnosis"]
    status["members"] = members = [node for node in nodes if node not in lost]
    status["daemon"]["transport"]["peers"] = [
        {"node": node, "links": [{"link": 0, "up": node in members}]} for node in nodes[1:]
    ]
    status["setup"] = {
        "endpoints": [
            {"node": n, "link": 0, "address": f"10.0.0.{n}", "port": 5405} for n in nodes
        ],
        "votes": size,
        "adapts_votes": False,
        "has_tie_breaker": False,
        "tie_breaker_nodes": [],
    }
    diagnosis["matrix"] = [row for row in diagnosis["matrix"] if row["node"] in members]
    for row in diagnosis["matrix"]:
        row["uptime_seconds"] = 900
        for cell in row["links"]:
            cell["state"] = "down" if cell["node"] in lost else "up"
    diagnosis["incidents"] = [
        *(incident("link_down", n, "", -20, link=0, reporter=m) for n in lost for m in members),
        ring(-19, members, left=list(lost)),
        *incidents,
    ]
    return status


def network(rules=(), **parts):
    link = LocalLink(
        0, "10.0.0.1", 5405, {2: "10.0.0.2", 3: "10.0.0.3"}, **{"interface": ETH0} | parts
    )
    return HostNetwork([link], firewall=firewall(rules))


def firewall(rules, policy="accept", other=()):
    table = {"family": "inet", "table": "t"}
    items = [{"chain": table | {"name": "in", "type": "filter", "hook": "input", "policy": policy}}]
    for chain, listed in (("in", rules), ("other", other)):
        items += [{"rule": table | {"chain": chain, "handle": 1, "expr": rule}} for rule in listed]
    return Firewall(items)


def match(protocol, field, right, op="=="):
    left = {"payload": {"protocol": protocol, "field": field}}
    return {"match": {"op": op, "left": left, "right": right}}


def verdicts(status, host=None):
    return [(item.cause, item.nodes) for item in examine(status, SYSTEMD, network=host).findings]


@in_one_test(
    ("parts", "cause"),
    [
        ({"interface": {}}, "interface_missing"),
        ({"interface": ETH0 | {"flags": ["UP"]}}, "interface_down"),
        ({"routes": {2: {}, 3: {}}}, "route"),
        ({"routes": {2: {"dev": "tun0"}, 3: {"dev": "tun0"}}}, "route"),
        ({"owners": {"10.0.0.1": {"02:00:00:00:00:09"}}}, "address_conflict"),
        ({"rules": [[DROP]]}, "firewall"),
        ({"queues": [SHAPER]}, "congestion"),
        ({"flows": Counter(Flow(f"10.0.0.{n}", 5409, 5409) for n in (2, 3))}, "config_mismatch"),
    ],
)
def test_local_cause_replaces_its_symptoms(parts, cause):
    assert verdicts(cluster(lost=(2, 3)), network(**parts)) == [(cause, (1,))]


def test_small_mtu_is_reported_before_it_has_symptoms():
    assert verdicts(cluster(), network(interface=ETH0 | {"mtu": 1200})) == [("mtu", (1,))]


def test_unusual_host_is_no_fault_and_hides_no_dead_peer():
    host = network([[{"limit": {}}, DROP]], queues=[SHAPER], routes={3: {"dev": "tun0"}})
    assert verdicts(cluster(), host) == []
    assert verdicts(cluster(lost=(3,)), host) == [("silent", (3,))]


@in_one_test(("size", "lost"), [(2, (2,)), (3, (2, 3)), (4, (3, 4)), (5, (3, 4, 5))])
def test_side_without_a_majority_blames_no_peer(size, lost):
    assert verdicts(cluster(size, lost)) == [("unknown", ())]


@in_one_test(("present", "dropped"), [(2, {0}), (2, {0, 1}), (17, {0}), (17, {0, 1})])
def test_absent_node_is_absent_although_incidents_about_it_were_dropped(present, dropped):
    """Node 2 has had no room for some of its incidents about node 32."""
    status, lost = healthy(32, links=2), range(present + 1, 33)
    status["members"] = members = list(range(1, present + 1))
    rows = status["diagnosis"]["matrix"] = status["diagnosis"]["matrix"][:present]
    for cell in (cell for row in rows for cell in row["links"] if cell["node"] in lost):
        cell["state"] = "down"
    status["diagnosis"]["incidents"] = [
        incident("no_contact", node, "", -20, link=link, reporter=reporter)
        for node in (lost[0], 32)
        for reporter in members
        for link in (0, 1)
        if not (reporter == 2 and node == 32 and link in dropped)
    ]
    findings = examine(status, SYSTEMD).findings
    assert {item.cause for item in findings} <= {"silent", "unknown"}
    assert [item.text[:10] for item in findings if "(node 32)" in item.text] == ["No packets"]


def test_crash_needs_a_second_refusal_and_is_withdrawn_if_the_process_answers():
    first, second = (incident("exited", 3, "", -20, end=START - 20, reporter=n) for n in (1, 2))
    once, twice = cluster(3, (3,), [first]), cluster(3, (3,), [first, second])
    assert verdicts(once) == [("silent", (3,))]
    assert verdicts(once, HostNetwork(closed_ports={3})) == verdicts(twice) == [("crashed", (3,))]
    twice["diagnosis"]["matrix"].append(cluster()["diagnosis"]["matrix"][2] | {"age_ms": 12_000})
    assert verdicts(twice) == [("silent", (3,))]


def test_crash_before_a_rejoin_does_not_explain_a_later_stop():
    earlier = [
        *(incident("exited", 3, "", -90, end=START - 90, reporter=n) for n in (1, 2)),
        ring(-60, [1, 2, 3], joined=[3]),
        incident("stopped", 3, "", -20, end=START - 20),
    ]
    status = cluster(3, (3,), earlier)
    for outage in status["diagnosis"]["incidents"][:2]:  # repetitions share one incident
        outage.update(start=START - 90, count=2)
    findings = examine(status, SYSTEMD).findings
    assert [item.cause for item in findings if item.end is None] == ["stopped"]


@in_one_test(
    ("rules", "policy", "extent"),
    [
        ([[match("tcp", "dport", 5405), DROP]], "accept", None),
        ([[match("udp", "dport", {"range": [5404, 5412]}), ACCEPT]], "drop", None),
        ([[match("udp", "dport", {"set": [53, 123]}), ACCEPT]], "drop", Extent.ALL),
        (
            [[match("ip", "saddr", {"prefix": {"addr": "10.0.0.0", "len": 8}}, "!="), DROP]],
            "accept",
            None,
        ),
        ([[match("udp", "length", 900, ">"), DROP]], "accept", Extent.SOME),
        ([[{"xt": None}, ACCEPT]], "drop", Extent.UNKNOWN),
        ([[{"jump": {"target": "other"}}], [DROP]], "accept", Extent.ALL),
        ([[{"goto": {"target": "other"}}], [DROP]], "accept", None),
    ],
)
def test_firewall_follows_the_rules_that_it_understands(rules, policy, extent):
    packet = Packet("10.0.0.2", "10.0.0.1", 5405, "eth0", is_inbound=True)
    drop = firewall(rules, policy, [[{"return": None}], [DROP]]).find_drop(packet)
    assert (drop and drop.extent) == extent


def test_missing_tools_are_noted(monkeypatch):
    monkeypatch.setattr(report, "find_tool", lambda _name: None)
    state, _, notes = examine(cluster(), SYSTEMD, network=inspect_network(cluster()))
    assert state == "healthy"
    assert "this host's network could not be checked (ip is not installed)" in notes


def test_missed_messages_locate_a_bottleneck_only_if_others_receive_them():
    history = History()
    watch = MissedMessages(3, history)
    watch.update(50, 100_000, 1)
    assert not list(history)
    watch.update(100, 100_200, 2)
    (found,) = history
    missed = [incident(found.subject.kind, n, found.detail, -5, reporter=n) for n in (3, 2)]
    assert verdicts(cluster(incidents=missed[:1])) == [("congestion", (3,))]
    assert verdicts(cluster(incidents=missed)) == [("congestion", ())]


def test_only_repeated_denials_of_a_client_are_a_fault():
    denial = incident("client_refused", 1, "uid 77", -5, end=START - 5, value=errno.EACCES)
    assert verdicts(cluster(incidents=[denial])) == []
    assert verdicts(cluster(incidents=[denial | {"count": 9}])) == [("client_refused", (1,))]


def test_own_clock_is_blamed_if_the_others_agree():
    status = cluster()
    for row in status["diagnosis"]["matrix"][1:]:
        row["clock_ahead_ms"] = 60_000
    assert verdicts(status) == [("clock_offset", (1,))]


def test_tie_breaker_list_is_unsafe_only_with_corosync_members():
    status = cluster(4)
    status["setup"]["tie_breaker_nodes"] = [1, 2]
    assert verdicts(status) == []
    status["releases"] = [{"node": 3, "software": "corosync", "release": "", "levels": [0, 0]}]
    assert verdicts(status) == [("quorum_config", (3,))]


@in_one_test(
    ("blocks", "inodes", "expected"),
    [(0, 99, "is full"), (9, 99, "is nearly full"), (900, 0, "is out of inodes"), (900, 99, "")],
)
def test_shortage_of_space_or_inodes(blocks, inodes, expected, monkeypatch, tmp_path):
    usage = SimpleNamespace(
        f_frsize=4096, f_blocks=999, f_bavail=blocks, f_files=99, f_favail=inodes
    )
    monkeypatch.setattr(os, "statvfs", lambda _path: usage)
    assert node_setup._shortage(tmp_path).partition(" (")[0] == expected


def test_limits_of_a_control_group_are_reported_once_they_are_reached(monkeypatch, tmp_path):
    def causes(**files):
        for name, text in files.items():
            (tmp_path / name.replace("_", ".")).write_text(text)
        found = process_rules.check_process(
            Evidence({}, SYSTEMD, 0), os.getpid(), is_stalling=False
        )
        return [finding.cause for finding in found]

    monkeypatch.setattr(process_rules, "_cgroups", lambda _pid: [tmp_path])
    assert causes(cpu_max="5000 100000", memory_max="1000", memory_stat="anon 9\nfile 990") == []
    assert causes(memory_stat="anon 990") == ["resource_limit"]
    assert causes(memory_max="max", cpu_stat="nr_periods 9\nnr_throttled 8") == ["paused"]


@in_one_test(("delay", "count"), [("no", 0), ("12", 1), ('"18s"', 0), ("1m", 0), ("yes", 0)])
def test_sbd_start_delay_must_cover_the_effective_timers(delay, count, monkeypatch, tmp_path):
    """With default timers, crmsh assumes 2 s instead of 8 s, and so arrives at 12."""
    (file := tmp_path / "sbd").write_text(f"# sbd's settings\nSBD_DELAY_START={delay}\n")
    monkeypatch.setattr(unit_rules, "SBD_FILES", [file])
    monkeypatch.setattr(unit_rules, "read_cluster_options", dict)
    notes = []
    found = list(unit_rules.check_managers({"failure_detection_ms": 8_030}, notes, has_sbd=True))
    assert (len(found), notes) == (count, [])


@pytest.mark.skipif(not shutil.which("crm_mon"), reason="needs Pacemaker's tools")
@in_one_test(("effective", "overridden", "count"), [(9, 90, 1), (90, 9, 0)])
def test_pacemaker_decides_which_value_applies(effective, overridden, count, monkeypatch, tmp_path):
    sets = "".join(
        f'<cluster_property_set id="{name}" score="{score}">'
        f'<nvpair id="{name}-1" name="stonith-timeout" value="{value}"/></cluster_property_set>'
        for name, score, value in (
            ("a", "INFINITY", overridden),
            ("cib-bootstrap-options", 0, effective),
        )
    )
    (cib := tmp_path / "cib.xml").write_text(
        '<cib validate-with="pacemaker-3.5" epoch="1" num_updates="0" admin_epoch="0">'
        f"<configuration><crm_config>{sets}</crm_config><nodes/><resources/><constraints/>"
        "</configuration><status/></cib>"
    )
    monkeypatch.setenv("CIB_file", str(cib))
    monkeypatch.setattr(unit_rules, "SBD_FILES", [])
    notes = []
    found = list(unit_rules.check_managers({"failure_detection_ms": 8_030}, notes, has_sbd=True))
    assert (len(found), notes) == (count, [])


def test_clean_stop_does_not_hide_why_the_restarted_node_stays_out():
    stop = incident("stopped", 3, "", -21, end=START - 21)
    rejected = incident("key_mismatch", 3, "rejected: copy the key", -4)
    assert verdicts(cluster(3, (3,), [stop])) == [("stopped", (3,))]
    assert verdicts(cluster(3, (3,), [stop, rejected])) == [("key_mismatch", (3,))]


@pytest.mark.long
@pytest.mark.parametrize("transport", ["ust", pytest.param("knet", marks=pytest.mark.slow)])
def test_daemons_report_whether_they_could_start_again(transport, tmp_path):
    first, second = nodes = make_daemons(tmp_path, 2)
    files, key = [node.directory / "corosync.conf" for node in nodes], tmp_path / "authkey"
    options = f"totem {{\ntransport: {transport}\ncrypto_cipher: aes256\ncrypto_hash: sha256\n"
    text, secret = files[0].read_text().replace("totem {\n", options), key.read_bytes()

    def expect(*expected):
        def found():  # a busy machine adds pauses, which have a start
            findings = check_daemon(RING, first.directory, minutes=0).findings
            return {(item.cause, *item.nodes) for item in findings if item.start is None}

        first.wait_until(lambda: found() == set(expected), f"report {expected}")

    try:
        for node, file in zip(nodes, files, strict=True):
            file.write_text(text)
            node.start()
        await_members(nodes)
        write_key_file(key, os.urandom(256), replace=True)
        files[0].write_text(text.replace("token: 1000", "token: 1000\ntoken: 2000"))
        files[1].write_text(text + "totem {\n")
        expect(
            ("key_mismatch", 1), ("config_mismatch", 1), ("config_warning", 1), ("cannot_start", 2)
        )
        write_key_file(key, secret, replace=True)
        for file in files:
            file.write_text(text)
        expect()
        (second.directory / "ringid_2").write_bytes(bytes(99))
        expect(("cannot_start", 2))
    finally:
        stop_all(nodes)
