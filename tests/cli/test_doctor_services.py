"""Tests for `unisono doctor` and `unisono blackbox` with unisono-aisd and unisono-fenced."""

import json
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from unisono._base.conditions import Code, Condition
from unisono._base.errors import ClusterError, CsError
from unisono._os.linux.process import lock_holder
from unisono.ais.paths import ais_status_endpoint
from unisono.cli import host_services, target
from unisono.cli.demo.local_cluster import (
    ChildProcess,
    await_members,
    await_service,
    free_network,
    make_ais_daemons,
    make_daemons,
    make_key,
    stop_all,
)
from unisono.cli.doctor import command as doctor
from unisono.cli.doctor import daemons
from unisono.cli.doctor.command import diagnose
from unisono.cli.doctor.daemons import AIS, FENCING, Daemon, check_daemon
from unisono.cli.doctor.report import Commands, State
from unisono.cli.doctor.service_rules import examine_ais, examine_fencing
from unisono.cli.main import main
from unisono.engine.client.daemon_status import read_status
from unisono.fencing.paths import fenced_endpoint
from unisono.replication.protocol.pair import BOTH_WROTE
from unisono.store.client.url import Url

HOW_TO = Path(__file__).parents[2] / "docs" / "how-to" / "fence-one-host.md"
FENCED = Commands("unisono-fenced", "unisono-fenced")
HEALTHY_HOST: dict[str, Any] = {
    "hypervisors": {},
    "listeners_waiting": {},
    "listeners_on_all_interfaces": {},
}
both_daemons = pytest.mark.parametrize("daemon", [AIS, FENCING], ids=["ais", "fencing"])


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def states(instance: Path) -> list[State]:
    return [report.state for report in diagnose(None, instance).values()]


GUEST_KEY = os.urandom(4096)
"""Hosts with different keys would be reported as degraded."""


def start_fenced(
    stack: ExitStack, directory: Path, backend: str = "", extra: str = ""
) -> ChildProcess:
    key = directory / "key"
    key.write_bytes(GUEST_KEY)
    key.chmod(0o600)
    listener = f'tcp {{ address = "{free_network(1)}1";'
    backend = backend or 'null { machines = "web1";'
    kind = backend.partition(" ")[0]
    config = directory / "fence_virt.conf"
    config.write_text(
        f'fence_virtd {{ listener = "tcp"; backend = "{kind}"; }}\n'
        f'listeners {{ {listener} key_file = "{key}"; }} }}\nbackends {{ {backend} }} }}\n{extra}\n'
    )
    command: list[str | Path] = ["unisono-fenced", "-F", "-f", config, "--instance", directory]
    daemon = ChildProcess("unisono-fenced", command, directory / "fenced.log")
    stack.callback(daemon.stop)
    daemon.start()
    daemon.wait_until((directory / "fenced-status.sock").exists, "start")
    return daemon


def crash_and_read_dump(
    daemon: ChildProcess, name: str, instance: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    pid = daemon.pid
    capsys.readouterr()
    arguments = ["blackbox", "--daemon", name, "--instance", str(instance), "--json"]
    assert main([*arguments, "--request"]) == 0
    requested = json.loads(capsys.readouterr().out)
    assert (requested["pid"], requested["why"], requested["running"]) == (pid, "requested", True)
    # The file appears before the daemon learns that it has been written.
    daemon.wait_until(lambda: "Wrote blackbox dump" in daemon.log.read_text(), "log the dump")
    daemon.send_signal(signal.SIGSEGV)
    daemon.wait(60)
    daemon.kill()

    def has_crash_dump() -> bool:
        return main(arguments) == 0 and json.loads(capsys.readouterr().out)["why"] == "died"

    daemon.wait_until(has_crash_dump, "leave a dump")
    assert main(arguments) == 0
    dump = json.loads(capsys.readouterr().out)
    assert (dump["pid"], dump["signal"]) == (pid, "SIGSEGV")
    assert re.fullmatch(f"{name} .* starting up", dump["entries"][0]["text"])
    assert "blackbox_dumped" in [entry["function"] for entry in dump["entries"]]  # a log event


def test_further_fencing_daemons_are_checked_and_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "unisono-fenced.blackbox").mkdir()
    monkeypatch.setattr(doctor, "find_fenced_instances", lambda: [tmp_path])
    monkeypatch.setattr(doctor, "check_ring", lambda *_: None)
    (finding,) = diagnose(None, None)[f"unisono-fenced in {tmp_path}"].findings
    assert finding.text == f"{tmp_path}: unisono-fenced is configured but not running"


def test_host_without_any_daemon_is_not_healthy(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert states(tmp_path) == [State.NOT_CONFIGURED] * 3
    assert main(["doctor", "--instance", str(tmp_path)]) == 1
    assert "No daemon is running or configured" in capsys.readouterr().out


def test_findings_fit_the_terminal_and_commands_stay_whole(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "17")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    main(["doctor", "--instance", str(tmp_path)])
    lines = capsys.readouterr().out.splitlines()
    assert "1. No daemon is" in lines
    assert "   `unisono dev run`." in lines


@both_daemons
def test_silent_daemon_is_frozen(
    daemon: Daemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(daemons, "read_status", lambda endpoint: read_status(endpoint, 0.01))
    endpoint = (ais_status_endpoint if daemon is AIS else fenced_endpoint)(tmp_path)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(endpoint.address)
        listener.listen(0)
        for _ in range(3):  # later attempts find the backlog full
            assert check_daemon(daemon, tmp_path).state is State.FROZEN


@both_daemons
@pytest.mark.parametrize(
    ("error", "remedy"),
    [
        (ClusterError(CsError.ACCESS), "as root"),
        (ClusterError(CsError.SECURITY), "stop its process"),
        (PermissionError(), "as root"),
    ],
)
def test_lack_of_permission_is_a_finding(
    daemon: Daemon, error: Exception, remedy: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_endpoint: object) -> None:
        raise error

    monkeypatch.setattr(daemons, "read_status", refuse)
    state, (finding,), _ = check_daemon(daemon, tmp_path)
    assert state is State.UNKNOWN
    assert remedy in finding.remedy


def test_split_of_the_ais_daemons_is_reported_before_the_absent_voter() -> None:
    ais = {
        "serves": True,
        "warnings": [BOTH_WROTE],
        "conditions": {"reasons": [], "warnings": [Condition(Code.BOTH_WROTE).export()]},
        "storage": {"error": ""},
        "versions": {"mismatches": []},
        "voters": {"missing": ["host2"]},
    }
    first, second = examine_ais({"ais": ais}, FENCED).findings
    assert BOTH_WROTE in first.text
    assert "host2" in second.text


@pytest.mark.parametrize(
    ("reason", "remedy"),
    [
        (Condition(Code.AWAITING_FENCING, member="b"), "or fence it"),
        (Condition(Code.DATA_MISSING, members=("b",)), "missing state directory"),
        (Condition(Code.RING_LOST), "Fix the ring first"),
        (Condition(Code.NO_QUORUM), "Fix the ring first"),
        (Condition(Code.WRONG_STATE), "accept the current state"),
        (Condition(Code.JOINING), "start the daemons that are missing"),
    ],
    ids=lambda value: str(getattr(value, "code", "")),
)
def test_remedy_for_ais_follows_the_code(reason: Condition, remedy: str) -> None:
    misleading = "to be fenced, ring daemon"
    ais = {
        "serves": False,
        "reason": misleading,
        "warnings": [],
        "conditions": {"reasons": [reason.export() | {"text": misleading}], "warnings": []},
        "storage": {"error": ""},
        "versions": {"mismatches": []},
    }
    (finding,) = examine_ais({"ais": ais}, FENCED).findings
    assert remedy in finding.remedy
    assert finding.code == reason.code


@both_daemons
def test_unknown_status_format_is_a_finding(
    daemon: Daemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(daemons, "read_status", lambda _endpoint: {"ais": {}, "fencing": {}})
    assert check_daemon(daemon, tmp_path).state is State.UNKNOWN


@pytest.mark.parametrize("virtd", ["fence_virtd", "fence-virtd.list"], ids=["installed", "removed"])
@pytest.mark.parametrize(
    ("file", "text", "state"),
    [
        ("fence_virt.conf", 'key_file = "/etc/cluster/key";\n# cluster { }', State.NOT_CONFIGURED),
        ("fence_virt.conf", "cluster {\n}", State.NOT_RUNNING),
        ("fence_virt.conf", 'fence_virtd { single_host = "no"; }', State.NOT_RUNNING),
        ("state/format.json", "", State.NOT_RUNNING),
        ("state/unisono-fenced.service", "", State.NOT_RUNNING),
    ],
    ids=["stock", "cluster", "generated", "has run", "enabled"],
)
def test_file_of_fence_virtd_counts_only_if_it_is_meant_for_our_daemon(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, virtd: str, file: str, text: str, state: State
) -> None:
    (config := tmp_path / "fence_virt.conf").touch()
    (tmp_path / virtd).touch()
    (tmp_path / "state").mkdir()
    (tmp_path / file).write_text(text)
    monkeypatch.setattr(daemons, "find_tool", lambda name: (tmp_path / name).exists())
    monkeypatch.setattr(daemons, "VIRTD_PACKAGE", tmp_path / "fence-virtd.list")
    monkeypatch.setattr(daemons, "FENCED_STATE_DIR", tmp_path / "state")
    monkeypatch.setattr(daemons, "UNITS_DIRECTORY", tmp_path)
    monkeypatch.setattr(daemons, "check_file", lambda *_: [])
    daemon = FENCING._replace(config_file=lambda: config, pid_files=())
    assert daemons._check_absent(daemon, FENCED, None).state is state


@pytest.mark.parametrize("sign", ["owners.json", "unisono-aisd.conf", "ringid_1", ""])
def test_host_with_another_product_is_not_told_to_start_a_member(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], sign: str
) -> None:
    monkeypatch.setattr(host_services, "FENCED_STATE_DIR", tmp_path / "owners.json.d")
    monkeypatch.setattr(host_services, "AIS_CONFIG_FILE", tmp_path / "unisono-aisd.conf")
    monkeypatch.setattr(target, "state_directory", lambda: tmp_path)
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    (tmp_path / "owners.json.d").mkdir()
    (tmp_path / ("owners.json.d" if sign == "owners.json" else "") / sign).touch()
    target.report_absence("status", Mock(spec=Url, explain_absence=lambda: "start a member"))
    assert bool(capsys.readouterr().err) == (not sign)


@pytest.mark.long
def test_host_with_only_the_fencing_daemon(
    tmp_path: Path, stack: ExitStack, capsys: pytest.CaptureFixture[str]
) -> None:
    daemon = start_fenced(stack, tmp_path)
    assert states(tmp_path) == [State.NOT_CONFIGURED, State.NOT_CONFIGURED, State.HEALTHY]
    assert main(["doctor", "--instance", str(tmp_path)]) == 0
    assert main(["status", "--instance", str(tmp_path)]) == 0
    output = "".join(capsys.readouterr())
    assert "unisono-fenced: healthy" in output
    assert not re.search("member|store|unisonod|aisd", output)
    assert main(["metrics", "--instance", str(tmp_path)]) == 0
    assert "unisono_fenc" in capsys.readouterr().out
    daemon.stop()
    assert not any((tmp_path / "unisono-fenced.blackbox").iterdir())

    crash_and_read_dump(start_fenced(stack, tmp_path), "unisono-fenced", tmp_path, capsys)
    (tmp_path / "key").unlink()
    state, (cause, consequence), _ = check_daemon(FENCING, tmp_path)
    assert state is State.NOT_RUNNING
    assert str(tmp_path / "key") in cause.text
    assert "configured but not running" in consequence.text


@pytest.mark.long
def test_fencing_daemon_that_cannot_serve_reports_each_reason(
    tmp_path: Path, stack: ExitStack
) -> None:
    monitor = stack.enter_context(socket.socket(socket.AF_UNIX))
    monitor.bind(str(tmp_path / "silent.qmp"))
    monitor.listen()
    daemon = start_fenced(
        stack,
        tmp_path,
        f'qmp {{ path = "{tmp_path / "silent.qmp"}";',
        f'cluster {{ instance = "{tmp_path}"; pacemaker = "no"; '
        f'key_file = "{make_key(tmp_path, "hosts.key")}"; }}',
    )

    def names_all_reasons() -> bool:
        report = check_daemon(FENCING, tmp_path)
        assert report.state is State.NOT_SERVING
        text = " ".join(finding.text for finding in report.findings)
        return all(reason in text for reason in ("silent.qmp", "unisonod"))

    daemon.wait_until(names_all_reasons, "report all reasons")


@pytest.mark.parametrize(
    ("key", "expected"),
    [("listeners_waiting", State.NOT_SERVING), ("listeners_on_all_interfaces", State.DEGRADED)],
)
def test_listener_without_its_interface_is_reported(key: str, expected: State) -> None:
    fencing = {**HEALTHY_HOST, key: {"multicast": "br0"}}
    state, (finding,), _ = examine_fencing({"fencing": fencing}, FENCED)
    assert state is expected
    assert "br0" in finding.text


def test_name_conflict_is_reported_with_its_remedy() -> None:
    fencing = {**HEALTHY_HOST, "name_conflicts": ["a: b refers to different VMs: rename one"]}
    state, findings, _ = examine_fencing({"fencing": fencing}, FENCED)
    assert state is State.DEGRADED
    assert [tuple(each)[:2] for each in findings] == [
        ("a: b refers to different VMs", "Rename one")
    ]


def test_unfenceable_vms_are_reported() -> None:
    state, (finding,), _ = examine_fencing({"fencing": {**HEALTHY_HOST, "unfenceable": 2}}, FENCED)
    assert (state, finding.text) == (State.DEGRADED, "2 VM(s) cannot be fenced")


def test_unfenceable_vms_are_named_with_their_reasons() -> None:
    reasons = {"a": "lost", "b": "saved", "c": "lost"}
    status = {"fencing": {**HEALTHY_HOST, "unfenceable": 3, "unfenceable_vms": reasons}}
    assert [tuple(each)[:2] for each in examine_fencing(status, FENCED)[1]] == [
        ("a, c cannot be fenced", "The reason: lost"),
        ("b cannot be fenced", "The reason: saved"),
    ]


@pytest.mark.slow
def test_host_whose_fencing_daemon_has_stopped_is_reported_by_the_others(
    tmp_path: Path, stack: ExitStack
) -> None:
    nodes = make_daemons(tmp_path, 2)
    stack.callback(stop_all, nodes)
    for node in nodes:
        node.start()
    await_members(nodes)
    section = (
        'cluster {{ instance = "{0.directory}"; pacemaker = "no"; key_file = "{1}"; '
        'confirmation_seconds = "60"; }}'
    )
    key = make_key(tmp_path, "hosts.key")
    first, second = (
        start_fenced(stack, node.directory, extra=section.format(node, key)) for node in nodes
    )
    check = partial(check_daemon, FENCING, nodes[0].directory)
    first.wait_until(lambda: check().state is State.HEALTHY, "become healthy")
    second.stop()
    first.wait_until(lambda: "not running on 1 host" in str(check()), "notice the absence")
    assert check().state is State.NOT_SERVING  # the absent host has no hook
    assert any(each.text.endswith(" cannot be fenced") for each in check().findings)


@pytest.mark.parametrize(
    ("changes", "state", "text"),
    [
        ({}, State.HEALTHY, ""),
        ({"migrated": ["web"]}, State.DEGRADED, "web cannot be fenced: it has migrated"),
        ({"hosts_unguarded": 2, "confirmation_seconds": 0}, State.DEGRADED, "2 host(s) have no"),
        ({"hosts_unguarded": 2, "confirmation_seconds": 30}, State.HEALTHY, ""),
        ({"hosts_lost": 1}, State.DEGRADED, "VMs on 1 absent host"),
        ({"hosts_lost": 1, "hosts_unaccounted": 1}, State.NOT_SERVING, "No VM can be confirmed"),
        ({"hook": {"is_installed": True, "problem": "reload it"}}, State.DEGRADED, "reload it"),
        ({"unauthenticated": "process 7 on node 2"}, State.DEGRADED, "process 7 on node 2"),
        ({"trusts_fence_virtd": True}, State.DEGRADED, "fence_virtd cannot authenticate"),
        ({"source_warnings": ["in maintenance mode"]}, State.DEGRADED, "in maintenance mode"),
        ({"sources": {"Pacemaker": False}}, State.HEALTHY, ""),
        ({"storage_error": "disk full"}, State.DEGRADED, "disk full"),
        ({"answers": False}, State.NOT_SERVING, "receives no messages"),
    ],
)
def test_cluster_mode_status_is_classified(
    changes: dict[str, Any], state: State, text: str
) -> None:
    cluster = {
        "answers": True, "reason": "", "hosts_lost": 0, "hosts_without_daemon": 0,
        "hosts_unaccounted": 0, "hook": {"is_installed": True, "problem": ""}, **changes,
    }  # fmt: skip
    fencing = {**HEALTHY_HOST, "cluster": cluster}
    report = examine_fencing({"fencing": fencing}, FENCED)
    assert report.state is state
    assert [text in finding.text for finding in report.findings] == [True] * bool(text)
    assert all(finding.code for finding in report.findings)


@pytest.mark.slow
def test_ais_daemon_in_each_state(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    stack: ExitStack,
    capsys: pytest.CaptureFixture[str],
) -> None:
    nodes = make_daemons(tmp_path, 2)
    first, second = make_ais_daemons(tmp_path, nodes)
    instance = first.directory
    stack.callback(stop_all, [first, second, *nodes])
    for node in nodes:
        node.start()
    await_members(nodes)
    assert states(instance) == [State.HEALTHY, State.NOT_RUNNING, State.NOT_CONFIGURED]

    first.start()
    first.wait_until((instance / "ais.sock").exists, "start")
    assert check_daemon(AIS, instance).state is State.NOT_SERVING
    assert main(["doctor", "--instance", str(instance)]) == 1

    second.start()
    await_service([first, second])
    first.wait_until(lambda: main(["doctor", "--instance", str(instance)]) == 0, "become healthy")

    capsys.readouterr()
    assert main(["status", "--instance", str(instance), "--seconds", "0", "--json"]) == 0
    status = json.loads(capsys.readouterr().out)
    assert status["services"]["unisono-aisd"]["state"] == "healthy"
    assert "store" not in status

    monkeypatch.setattr(daemons, "PROBE_SECONDS", 0.2)
    second.send_signal(signal.SIGSTOP)
    assert check_daemon(AIS, instance).state is State.NOT_SERVING  # before the daemon notices
    second.send_signal(signal.SIGCONT)

    crash_and_read_dump(second, "unisono-aisd", second.directory, capsys)
    first.wait_until(lambda: not first.is_serving(), "lose its majority")
    report = check_daemon(AIS, instance)
    assert report.state is State.NOT_SERVING
    assert check_daemon(AIS, second.directory).state is State.NOT_RUNNING


@pytest.mark.long
def test_how_to_tries_fencing_without_root(tmp_path: Path) -> None:
    block = re.search(
        r"## Try it without root.*?```console\n(.*?)```", HOW_TO.read_text(), re.DOTALL
    )
    assert block is not None
    address = f"{free_network(1)}1"  # so that concurrent test runs do not collide
    text = block[1].replace("--listener tcp", "--listener tcp --address 127.0.0.1")
    lines = text.replace("127.0.0.1", address).splitlines()
    script = "\n".join(line.removeprefix("$ ") for line in lines if line.startswith("$ "))
    environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    try:
        result = subprocess.run(
            ["sh", "-ec", script], cwd=tmp_path, env=environment, capture_output=True, text=True
        )
    finally:
        if pid := lock_holder(str(tmp_path / "trial" / "unisono-fenced.pid")):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
    assert result.returncode == 0, result.stdout + result.stderr
    assert all(line in result.stdout for line in lines if not line.startswith("$ "))


QUIET_CLUSTER = {
    "answers": True,
    "hosts_unaccounted": 0,
    "hosts_without_daemon": 0,
    "hosts_lost": 0,
    "hook": {"is_installed": True, "problem": ""},
}


@pytest.mark.parametrize(
    ("cluster", "words"),
    [
        ({"key_problem": "the key file has changed"}, "after a restart: the key file has changed"),
        ({"pending_starts": {"web": "no quorum"}}, "autostart of web is pending"),
        ({"refused_starts": {"web": "no quorum"}}, "refused to start web"),
        ({"hook": QUIET_CLUSTER["hook"] | {"cannot_execute": True}}, "will kill the running VMs"),
        ({"hook": QUIET_CLUSTER["hook"] | {"was_removed": True}}, "hook was removed"),
    ],
)
def test_trouble_with_starts_or_the_hosts_key_is_reported(
    cluster: dict[str, Any], words: str
) -> None:
    fencing = {**HEALTHY_HOST, "cluster": QUIET_CLUSTER | cluster}
    state, (finding,), _ = examine_fencing({"fencing": fencing}, FENCED)
    assert state is State.DEGRADED
    assert words in finding.text


def test_hook_that_refuses_all_vms_is_reported_without_cluster_mode() -> None:
    fencing = {**HEALTHY_HOST, "hook_refusal": "the hook is left over"}
    _, (finding,), _ = examine_fencing({"fencing": fencing}, FENCED)
    assert finding.text == "No VM can start on this host: the hook is left over"
