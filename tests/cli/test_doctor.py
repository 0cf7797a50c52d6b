"""Tests for `unisono doctor` and its diagnosis rules."""

import json
import socket
from copy import deepcopy
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from tests.engine.net.knet.network import CLEAR, Network
from tests.support.cases import in_one_test
from unisono._base.errors import ClusterError, CsError
from unisono._base.ids import Nanos
from unisono._cli.doctor import daemons
from unisono._cli.doctor.daemons import RING, check_daemon
from unisono._cli.doctor.ring_rules import examine
from unisono._cli.main import main
from unisono._client.discovery import cpg_endpoint

LINK: dict[str, Any] = {
    "link": 0, "up": True, "one_way": False, "max_payload": 1472, "mtu": 1500,
}  # fmt: skip
HEALTHY: dict[str, Any] = {
    "members": [1, 2, 3],
    "quorate": True,
    "daemon": {
        "nodelist": {"1": ["10.0.0.1"], "2": ["10.0.0.2"], "3": ["10.0.0.3"]},
        "ports": [5405],
        "log_events": {},
        "transport": {
            "kind": "ust",
            "complaints": [],
            "left_out": [],
            "device_bytes": {"0": 1472},
            "peers": [{"node": node, "gone": False, "links": [LINK]} for node in (2, 3)],
        },
    },
}


def without_node_3(**parts: Any) -> dict[str, Any]:
    """Return a status in which node 3 is missing, with the given transport fields replaced."""
    status = deepcopy(HEALTHY)
    status["members"] = [1, 2]
    status["daemon"]["transport"] |= parts
    return status


def peer(**parts: Any) -> list[dict[str, Any]]:
    return [{"node": 3, "gone": False, "links": [], **parts}]


REJECTION = {
    "source": "10.0.0.3:5405", "node": None, "reason": "key-differs",
    "help": "the authkey files are not the same; copy one of them to the other nodes",
}  # fmt: skip


@in_one_test(
    ("status", "text", "remedy"),
    [
        (without_node_3(peers=peer(gone=True)), "its daemon has exited", "systemctl start unisono"),
        (
            without_node_3(peers=peer()),
            "No packets are arriving from node 3 (10.0.0.3)",
            "UDP (port 5405)",
        ),
        (
            without_node_3(peers=peer(links=[{**LINK, "up": False, "one_way": True}])),
            "does not receive its packets",
            "nft list ruleset",
        ),
        (without_node_3(peers=peer(), left_out=[3]), "excluded from the ring", "unisono doctor"),
        (without_node_3(peers=peer(), complaints=[REJECTION]), "key differs", "copy one of them"),
    ],
)
def test_missing_node_is_diagnosed_with_remedy(
    status: dict[str, Any], text: str, remedy: str
) -> None:
    (finding,) = examine(status)
    assert text in finding.text
    assert remedy in finding.remedy


def test_healthy_cluster_has_no_findings() -> None:
    assert list(examine(HEALTHY)) == []


@in_one_test(("device_state", "count"), [("absent", 1), ("silent", 1), ("votes", 0)])
def test_unresponsive_quorum_device_suggests_restart(device_state: str, count: int) -> None:
    findings = list(examine({**HEALTHY, "quorum_device": device_state}))
    assert len(findings) == count
    assert all("systemctl restart corosync-qdevice" in finding.remedy for finding in findings)


def test_abstaining_device_is_reported_only_if_all_nodes_are_present() -> None:
    (finding,) = examine({**HEALTHY, "quorum_device": "abstains"})
    assert "corosync-qdevice-tool -s" in finding.remedy
    assert len(list(examine({**without_node_3(peers=peer()), "quorum_device": "abstains"}))) == 1


def test_default_cluster_name_with_quorum_device_is_reported() -> None:
    status = deepcopy(HEALTHY)
    status["daemon"] |= {"cluster_name": "debian", "quorum_device": ""}
    assert list(examine(status)) == []
    status["daemon"]["quorum_device"] = "net"
    (finding,) = examine(status)
    assert "default name debian" in finding.text
    assert "totem.cluster_name" in finding.remedy


@in_one_test(
    ("offset_ms", "text"),
    [(42_000, "42 s ahead"), (-7_200_000, "7,200 s behind"), (900, ""), (None, "")],
)
def test_clock_offset_over_one_second_is_reported(offset_ms: int | None, text: str) -> None:
    status = deepcopy(HEALTHY)
    status["daemon"]["transport"]["peers"][1]["clock_ahead_ms"] = offset_ms
    findings = list(examine(status))
    assert len(findings) == bool(text)
    assert all(f"node 3 is {text}" in finding.text for finding in findings)
    assert all("timedatectl" in finding.remedy for finding in findings)


def test_knet_peers_produce_no_false_findings() -> None:
    status = deepcopy(HEALTHY)
    reported = Network(3, crypto=CLEAR).machines[1].status(Nanos(0))
    assert isinstance(reported["peers"], list)
    status["daemon"]["transport"]["peers"] = [
        {**peer_status, "links": [LINK]} for peer_status in reported["peers"]
    ]
    assert list(examine(status)) == []


def test_causes_are_listed_before_consequences() -> None:
    status = without_node_3(
        peers=[
            {"node": 2, "gone": False, "links": [{**LINK, "max_payload": 1372, "mtu": 1400}]},
            *peer(gone=True),
        ]
    )
    status |= {"quorate": False, "quorum_shortage": "waits until all were seen (wait_for_all)"}
    status["settings_differ"] = [2]
    status["daemon"]["ring_seq_trouble"] = "No space left on device"
    status["daemon"]["unread"] = [{"who": "orders pid 7", "bytes": 9, "reads": False}]
    texts = [finding.text for finding in examine(status)]
    expected = ["settings", "exited", "1400 bytes", "No quorum", "No space left", "orders pid 7"]
    assert all(part in text for part, text in zip(expected, texts, strict=True))


def test_config_error_is_reported_with_line_number(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(daemons, "check_file", cache(daemons.check_file))  # start unisonod once
    file = tmp_path / "corosync.conf"
    file.write_text("totem {\n    version: 3\n}\n")
    arguments = ["doctor", "-c", str(file), "--instance", str(tmp_path)]
    assert main(arguments) == 1
    assert "corosync.conf:2: totem.version" in capsys.readouterr().out
    assert main([*arguments, "--json"]) == 1
    result = json.loads(capsys.readouterr().out)
    findings = result["daemons"]["unisonod"]["findings"]
    assert (result["ok"], result["daemons"]["unisonod"]["state"]) == (False, "not running")
    assert findings
    assert all(finding["text"] and finding["remedy"] for finding in findings)


@pytest.mark.parametrize(
    ("check", "expected"),
    [
        ("echo 'f: a (warning)' >&2; echo 'f:2: b' >&2; exit 1", "f:2: b"),
        (
            "echo 'f:2: b\nunisonod: the daemon would wait for this to be resolved' >&2; exit 1",
            "f:2: b",
        ),
        ("exec sleep 9", "`unisonod -t` timed out after 0.01 s; check the name server"),
    ],
)
def test_config_check_reports_errors_and_timeouts_but_not_warnings(
    check: str, expected: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    program = tmp_path / "unisonod"
    program.write_text(f"#!/bin/sh\n{check}\n")
    program.chmod(0o755)
    monkeypatch.setattr(daemons, "find_program", lambda _name: str(program))
    if "sleep" in check:
        monkeypatch.setattr(daemons, "CHECK_TIMEOUT_SECONDS", 0.01)
    finding, _ = check_daemon(RING, tmp_path, tmp_path / "corosync.conf").findings
    assert finding.text == expected


@in_one_test(
    ("code", "remedy"), [(CsError.ACCESS, "as root"), (CsError.TIMEOUT, "systemctl restart")]
)
def test_unresponsive_daemon_skips_config_check(
    code: CsError, remedy: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def refuse(_instance: object, _seconds: float) -> None:
        raise ClusterError(code)

    monkeypatch.setattr(daemons, "sample", refuse)
    (finding,) = check_daemon(RING, tmp_path, tmp_path / "missing.conf").findings
    assert remedy in finding.remedy


def test_running_corosync_is_detected(
    tmp_path: Path,
) -> None:
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(cpg_endpoint(tmp_path).address)
        listener.listen()
        (finding,) = check_daemon(RING, tmp_path).findings
    assert "running Corosync" in finding.text
    assert "systemctl" not in finding.remedy
