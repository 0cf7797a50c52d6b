"""Tests for `unisono ais`."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.ais.client.threaded import ThreadedCluster, in_thread
from tests.support.cases import in_one_test
from unisono import ais
from unisono.ais.commands import command
from unisono.ais.commands.command import parse_line, run


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ThreadedCluster]:
    users = {tmp_path / "daemon": (1, 1), tmp_path / "root": (1, 0)}
    with in_thread(users) as threaded, ais.blocking.connect(tmp_path / "daemon") as session:
        policy = (*ais.SAME_CREDENTIALS, ais.Entry(ais.Right.OPEN | ais.Right.READ, uid=2))
        with session.checkpoint("user/1/sessions", policy=policy), session.channel("news"):
            yield threaded


def test_list_shows_owners_and_permissions(
    tmp_path: Path, cluster: ThreadedCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["list", "--instance", str(tmp_path / "daemon")]) == 0
    head, checkpoint, channel = capsys.readouterr().out.splitlines()
    assert head.split() == ["KIND", "NAME", "OWNER", "OPEN", "RIGHTS"]
    words = ["checkpoint", "user/1/sessions", "daemon", "1", "all", "same;", "open,read", "uid=2"]
    assert checkpoint.split() == words
    assert channel.split() == ["channel", "news", "daemon", "1", "all", "same"]


def test_list_shows_objects_of_other_users_only_with_admin(
    tmp_path: Path, cluster: ThreadedCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    instance_options = ["--json", "--instance", str(tmp_path / "root")]
    assert run(["list", *instance_options]) == 0
    assert json.loads(capsys.readouterr().out) == []
    assert run(["list", "user/", "--admin", *instance_options]) == 0
    (found,) = json.loads(capsys.readouterr().out)
    assert (found["name"], found["uid"], found["node"]) == ("user/1/sessions", 1, 1)
    assert cluster.audit(r"op=list\x20as\x20admin")


@in_one_test(
    ("user", "operation", "status", "reason"),
    [
        ("daemon", "write", 0, "yes: checkpoint user/1/sessions: entry 1 grants OPEN"),
        ("2", "read", 0, "yes: checkpoint user/1/sessions: entry 2 grants OPEN"),
        ("2", "write", 3, "no: checkpoint user/1/sessions: no entry of the policy grants WRITE"),
        ("root", "manage", 3, "no: checkpoint user/1/sessions: no entry of the policy grants MAN"),
    ],
)
def test_may_prints_decision_and_reason(
    tmp_path: Path,
    cluster: ThreadedCluster,
    capsys: pytest.CaptureFixture[str],
    user: str,
    operation: str,
    status: int,
    reason: str,
) -> None:
    instance_options = ["--instance", str(tmp_path / "daemon")]
    assert run(["may", user, operation, "user/1/sessions", *instance_options]) == status
    assert capsys.readouterr().out.startswith(reason)


def test_may_reports_unknown_object_or_user(
    tmp_path: Path, cluster: ThreadedCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    instance_options = ["--instance", str(tmp_path / "daemon")]
    assert run(["may", "root", "lock", "news", *instance_options]) == 1
    assert "no resource named 'news'" in capsys.readouterr().err
    assert run(["may", "no-such-user", "read", "news", *instance_options]) == 1
    assert "unknown user 'no-such-user'" in capsys.readouterr().err


def test_audit_filters_records_from_log_file(
    tmp_path: Path, cluster: ThreadedCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    with ais.blocking.connect(tmp_path / "root") as root, pytest.raises(ais.Refusal):
        root.channel("news").open()
    cluster.audit("res=deny")
    lines = [line.removeprefix("AUDIT: ") for line in cluster.audit()]
    file = tmp_path / "log"
    file.write_text("".join(f"Dec 24 [AUDIT ] {line}\nanother line\n" for line in lines))
    assert run(["audit", str(file), "--denied"]) == 0
    (reported,) = capsys.readouterr().out.splitlines()
    assert "denied   uid 0 on node 1: access channel news: no entry of the policy" in reported
    assert run(["audit", str(file), "--json", "--lines", "1"]) == 0
    assert json.loads(capsys.readouterr().out)["obj"] == "news"
    assert run(["audit", str(tmp_path / "missing")]) == 1


def test_audit_ignores_journal_entries_of_other_units(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    journal = tmp_path / "journalctl"
    journal.write_text(
        """#!/bin/sh
        echo 'ais-audit ver=1 t=0 obj=its'
        case " $* " in *" _SYSTEMD_UNIT=unisono-aisd.service "*) ;; *)
            echo 'ais-audit ver=1 t=0 obj=anybodys'
        esac
        """
    )
    journal.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    monkeypatch.setattr(command, "LOG_FILE", tmp_path / "none")
    assert run(["audit", "--json"]) == 0
    (line,) = capsys.readouterr().out.splitlines()
    assert json.loads(line)["obj"] == "its"


def test_audit_does_not_show_the_system_log_for_an_instance(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["audit", "--instance", str(tmp_path)]) == 1
    assert f"log file of the daemon in {tmp_path}" in capsys.readouterr().err


def test_audit_parser_unescapes_names() -> None:
    line = parse_line("x ais-audit ver=1 t=0 obj=a\\x20b\\xc3\\xa4\\xff uid=5")
    assert line is not None
    assert (line["obj"], line["uid"]) == ("a bä\\xff", 5)
