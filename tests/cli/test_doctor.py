"""What `unisono doctor` makes of a daemon's status, and of a machine without one."""

import json
import socket
from copy import deepcopy
from pathlib import Path
from typing import Any

import pytest

from tests.engine.net.knet.wires import CLEAR, Wires
from unisono._base.errors import ClusterError, CsError
from unisono._base.ids import Nanos
from unisono._cli import doctor
from unisono._cli.diagnosis import examine
from unisono._cli.main import main
from unisono._client.discovery import cpg_endpoint

LINK: dict[str, Any] = {
    "link": 0, "up": True, "one_way": False, "max_payload": 1472, "mtu": 1500,
}  # fmt: skip
GOOD: dict[str, Any] = {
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


def changed(**parts: Any) -> dict[str, Any]:
    """The good status with node 3 missing, and with other parts of its transport."""
    status = deepcopy(GOOD)
    status["members"] = [1, 2]
    status["daemon"]["transport"] |= parts
    return status


def peer(**parts: Any) -> list[dict[str, Any]]:
    return [{"node": 3, "gone": False, "links": [], **parts}]


COMPLAINT = {
    "source": "10.0.0.3:5405", "node": None, "reason": "key-differs",
    "help": "the authkey files are not the same; copy one of them to the other nodes",
}  # fmt: skip


@pytest.mark.parametrize(
    ("status", "text", "remedy"),
    [
        (changed(peers=peer(gone=True)), "its daemon has ended", "systemctl start unisono"),
        (changed(peers=peer()), "Nothing comes from node 3 (10.0.0.3)", "UDP (port 5405)"),
        (
            changed(peers=peer(links=[{**LINK, "up": False, "one_way": True}])),
            "does not hear this node",
            "nft list ruleset",
        ),
        (changed(peers=peer(), left_out=[3]), "is left out", "unisono doctor"),
        (changed(peers=peer(), complaints=[COMPLAINT]), "key differs", "copy one of them"),
    ],
)
def test_node_when_missing_then_why_and_what_mends_it(
    status: dict[str, Any], text: str, remedy: str
) -> None:
    (finding,) = examine(status)
    assert text in finding.text
    assert remedy in finding.remedy


def test_cluster_when_all_is_well_then_nothing_is_found() -> None:
    assert list(examine(GOOD)) == []


@pytest.mark.parametrize(("standing", "count"), [("absent", 1), ("silent", 1), ("votes", 0)])
def test_device_when_its_program_does_not_speak_then_it_is_to_be_started(
    standing: str, count: int
) -> None:
    found = list(examine({**GOOD, "quorum_device": standing}))
    assert len(found) == count
    assert all("systemctl restart corosync-qdevice" in finding.remedy for finding in found)


def test_device_when_it_abstains_though_all_nodes_are_there_then_its_arbiter_is_in_doubt() -> None:
    (finding,) = examine({**GOOD, "quorum_device": "abstains"})
    assert "corosync-qdevice-tool -s" in finding.remedy
    assert len(list(examine({**changed(peers=peer()), "quorum_device": "abstains"}))) == 1


def test_device_when_the_cluster_has_a_stock_name_then_it_needs_another() -> None:
    status = deepcopy(GOOD)
    status["daemon"] |= {"cluster_name": "debian", "quorum_device": ""}
    assert list(examine(status)) == []
    status["daemon"]["quorum_device"] = "net"
    (finding,) = examine(status)
    assert "still called debian" in finding.text
    assert "totem.cluster_name" in finding.remedy


@pytest.mark.parametrize(
    ("ahead", "text"),
    [(42_000, "42 s ahead"), (-7_200_000, "7,200 s behind"), (900, ""), (None, "")],
)
def test_clocks_when_they_differ_by_a_second_then_which_and_by_how_much(
    ahead: int | None, text: str
) -> None:
    status = deepcopy(GOOD)
    status["daemon"]["transport"]["peers"][1]["clock_ahead_ms"] = ahead
    found = list(examine(status))
    assert len(found) == bool(text)
    assert all(f"node 3 is {text}" in finding.text for finding in found)
    assert all("timedatectl" in finding.remedy for finding in found)


def test_transport_when_it_is_knet_then_less_is_known_of_peers_and_nothing_is_wrong() -> None:
    status = deepcopy(GOOD)
    told = Wires(3, crypto=CLEAR).machines[1].status(Nanos(0))
    assert isinstance(told["peers"], list)
    status["daemon"]["transport"]["peers"] = [{**each, "links": [LINK]} for each in told["peers"]]
    assert list(examine(status)) == []


def test_trouble_when_there_is_more_of_it_then_causes_come_first() -> None:
    status = changed(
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
    expected = ["settings", "ended", "1400 bytes", "No quorum", "No space left", "orders pid 7"]
    assert all(part in text for part, text in zip(expected, texts, strict=True))


def test_doctor_when_the_file_is_wrong_and_no_daemon_runs_then_says_which_line(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "corosync.conf"
    file.write_text("totem {\n    version: 3\n}\n")
    arguments = ["doctor", "-c", str(file), "--instance", str(tmp_path)]
    assert main(arguments) == 1
    assert "corosync.conf:2: totem.version" in capsys.readouterr().out
    assert main([*arguments, "--json"]) == 1
    findings = json.loads(capsys.readouterr().out)
    assert all(finding["text"] and finding["remedy"] for finding in findings)


@pytest.mark.parametrize(
    ("check", "expected"),
    [
        ("echo 'f: a (warning)' >&2; echo 'f:2: b' >&2; exit 1", "f:2: b"),
        ("echo 'f:2: b\nunisonod: a start would wait for this' >&2; exit 1", "f:2: b"),
        ("exec sleep 9", "`unisonod -t` takes more than 0.1 s: is the name server there?"),
    ],
)
def test_check_when_it_warns_as_well_or_takes_too_long_then_the_faults_alone(
    check: str, expected: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    program = tmp_path / "unisonod"
    program.write_text(f"#!/bin/sh\n{check}\n")
    program.chmod(0o755)
    monkeypatch.setattr(doctor, "find_program", lambda _name: str(program))
    if "sleep" in check:
        monkeypatch.setattr(doctor, "SECONDS_MAX", 0.1)
    (finding,) = doctor.look(None, tmp_path)
    assert finding.text == expected


@pytest.mark.parametrize(
    ("code", "remedy"), [(CsError.ACCESS, "as root"), (CsError.TIMEOUT, "systemctl restart")]
)
def test_doctor_when_the_daemon_runs_but_tells_nothing_then_no_file_is_blamed(
    code: CsError, remedy: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def refuse(_instance: object, _seconds: float) -> None:
        raise ClusterError(code)

    monkeypatch.setattr(doctor, "sample", refuse)
    (finding,) = doctor.look(str(tmp_path / "missing.conf"), tmp_path)
    assert remedy in finding.remedy


def test_doctor_when_corosync_runs_then_does_not_tell_to_start_another_daemon(
    tmp_path: Path,
) -> None:
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(cpg_endpoint(tmp_path).address)
        listener.listen()
        (finding,) = doctor.look(None, tmp_path)
    assert "Corosync runs here" in finding.text
    assert "systemctl" not in finding.remedy
