"""Tests for fencing history sources, manual confirmation and cluster mode settings."""

import asyncio
import json
import os
import socket
from collections.abc import AsyncIterator
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from tests.fencing.core.simulation import Disk
from unisono._base.config.diagnostics import ConfigErrors
from unisono._base.control import make_header
from unisono._base.errors import StorageError, UsageError
from unisono._base.ids import SECOND, Nanos, Pid
from unisono._base.ipc_interface import Credentials
from unisono._base.values import View
from unisono._base.version import VERSION
from unisono._client.discovery import fenced_control_path
from unisono._fencing.cli.command import run
from unisono._fencing.core.backend import Outcome, Result
from unisono._fencing.core.cluster import Cluster
from unisono._fencing.core.configuration import load
from unisono._fencing.core.operations import (
    Heartbeat,
    HostInventory,
    Operation,
    StatusQuery,
    encode_operation,
)
from unisono._fencing.core.settings import BackendSettings, ClusterSettings
from unisono._fencing.daemon import (
    confirmation,
    host_group,
)
from unisono._fencing.daemon.cluster import ClusterBackend
from unisono._fencing.daemon.cluster_mode import ClusterMode
from unisono._fencing.daemon.commands import serve_commands
from unisono._fencing.daemon.confirmation import Confirmer
from unisono._fencing.daemon.host_group import HostGroup
from unisono._fencing.daemon.host_keys import HostKeys
from unisono._fencing.daemon.local_backend import LocalBackend
from unisono._fencing.wire.protocol import OFF
from unisono._linux import control_server, fencing_sources
from unisono._linux.fencing_sources import Command, PacemakerHistory
from unisono.replicated._log.protocol.log import ORIGIN, make_entry

KEYS = HostKeys([b"key"])
HISTORY = """\
<pacemaker-result api-version="2.25" request="stonith_admin --history node2 --output-as=xml">
  <list name="fencing history" count="5">
    <fence_event action="reboot" target="node2" client="pacemaker-controld.38" origin="node3"
      status="success" delegate="node1" completed="2026-12-23 13:27:23Z"/>
    <fence_event action="off" target="node2" status="success" completed="{newest}"/>
    <fence_event action="reboot" target="node2" status="failed" completed="2026-12-24 13:27:23Z"/>
    <fence_event action="on" target="node2" status="success" completed="2026-12-24 13:27:23Z"/>
    <fence_event action="reboot" target="node2" status="pending"/>
  </list>
  <status code="0" message="OK"/>
</pacemaker-result>
"""
"""History output of Pacemaker 2.1.5, extended with more entries."""


def program(directory: Path, text: str) -> Path:
    file = directory / "program"
    file.write_text(f"#!/bin/sh\n{text}\n")
    file.chmod(0o755)
    return file


@pytest.mark.parametrize(
    ("newest", "seconds"),
    [
        ("2026-12-23 13:27:24Z", 1798032444.0),
        ("2026-12-23 14:27:24.250000+01:00", 1798032444.25),
        ("2026-12-23 13:27:22Z", 1798032443.0),
    ],
)
@pytest.mark.usefixtures("frozen_time")
async def test_pacemaker_history_returns_latest_successful_fencing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, newest: str, seconds: float
) -> None:
    (tmp_path / "history").write_text(HISTORY.format(newest=newest))
    file = program(tmp_path, f'[ "$2 $3" = "node2 --verbose" ] && cat {tmp_path}/history')
    monkeypatch.setattr(fencing_sources, "STONITH_ADMIN", str(file))
    assert PacemakerHistory.is_installed()
    assert await PacemakerHistory().find_last("node2", 2) == seconds


@pytest.mark.parametrize(
    ("devices", "status", "error"),
    [
        ('<primitive id="a" type="fence_ipmilan"/>', 0, ""),
        ("", 105, ""),
        ('<xpath-query><primitive id="a" type="fence_scsi"/></xpath-query>', 0, "by a leaves"),
        ('<primitive id="b"><nvpair name="provides" value="unfencing"/></primitive>', 0, "by b"),
        ("", 0, "cannot parse"),
        ("", 4, "exit status 4"),
    ],
)
@pytest.mark.usefixtures("frozen_time")
async def test_history_proves_a_loss_of_power_only_without_fabric_devices(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, devices: str, status: int, error: str
) -> None:
    (tmp_path / "--history").write_text(HISTORY.format(newest="2026-12-23 13:27:24Z"))
    (tmp_path / "--query").write_text(devices)
    file = program(tmp_path, f'cat {tmp_path}/$1; [ "$1" = --history ] || exit {status}')
    for name in ("STONITH_ADMIN", "CIBADMIN"):
        monkeypatch.setattr(fencing_sources, name, str(file))
    (source,) = fencing_sources.make_sources(
        pacemaker=True, is_system_ring=False, needs_power_off=True
    )
    with pytest.raises(OSError, match=error) if error else nullcontext():
        assert await source.find_last("node2", 2) == 1798032444.0


@pytest.mark.parametrize(
    ("host", "node", "is_system_ring", "is_found"),
    [("192.0.2.2", 2, True, True), ("node2", 7, True, True), ("other", 2, False, False)],
    ids=["nameless", "unknown to the CIB", "another ring"],
)
@pytest.mark.usefixtures("frozen_time")
async def test_pacemaker_is_asked_for_the_name_of_a_node_of_its_ring(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    host: str,
    node: int,
    is_system_ring: bool,
    is_found: bool,
) -> None:
    (tmp_path / "history").write_text(HISTORY.format(newest="2026-12-23 13:27:24Z"))
    (tmp_path / "node").write_text('<node id="2" uname="node2"/>')
    cases = f"*@id=?2?]) cat {tmp_path}/node;; --history*) cat {tmp_path}/history;;"
    file = program(tmp_path, f'case "$*" in {cases} *) exit 105;; esac')
    for name in ("STONITH_ADMIN", "CIBADMIN"):
        monkeypatch.setattr(fencing_sources, name, str(file))
    found = await PacemakerHistory(is_system_ring=is_system_ring).find_last(host, node)
    assert found == (1798032444.0 if is_found else None)


@pytest.mark.usefixtures("frozen_time")
async def test_empty_pacemaker_history_returns_none(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = '<pacemaker-result><list name="fencing history" count="0"/></pacemaker-result>'
    monkeypatch.setattr(fencing_sources, "STONITH_ADMIN", str(program(tmp_path, f"echo '{text}'")))
    assert await PacemakerHistory().find_last("node2", 2) is None


@pytest.mark.usefixtures("frozen_time")
@pytest.mark.parametrize(
    "history", [HISTORY[:400], HISTORY.format(newest="yesterday")], ids=["truncated", "date"]
)
async def test_invalid_pacemaker_history_confirms_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, history: str
) -> None:
    """The error also discards the valid entries that precede it."""
    file = program(tmp_path, f"echo '{history}'")
    monkeypatch.setattr(fencing_sources, "STONITH_ADMIN", str(file))
    with pytest.raises(OSError, match="cannot parse the output"):
        await PacemakerHistory().find_last("node2", 2)


@pytest.mark.parametrize(
    ("script", "found"),
    [
        ('echo "$1 $2" >&2; echo 1798032444.5', 1798032444.5),
        ("echo 2026-12-23T13:27:24Z", 1798032444.0), ("true", None),
        ("echo yesterday", "invalid output 'yesterday'"),
        ("echo inf", "invalid output 'inf'"),
        ("echo 2026-12-23T13:27:24", "invalid output '2026-12-23T13:27:24'"),
        ("echo no rights >&2; exit 3", "exit status 3: no rights"), ("exit 1", "no error output"),
        ("while :; do echo 12345678901234567890; done", "output exceeds 1000 bytes"),
        ("exec sleep 100", "timed out after 0.001 s"),
    ],
)  # fmt: skip
async def test_confirm_command_returns_time_or_raises(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: str, found: float | str | None
) -> None:
    monkeypatch.setattr(fencing_sources, "FENCING_SOURCE_BYTES_MAX", 1000)
    timeout = 0.001 if "sleep" in script else 60
    monkeypatch.setattr(fencing_sources, "FENCING_SOURCE_SECONDS_MAX", timeout)
    command = Command(f"'{program(tmp_path, script)}'")
    if isinstance(found, str):
        with pytest.raises(OSError, match=found):
            await command.find_last("host2", 2)
    else:
        assert await command.find_last("host2", 2) == found


# -- Confirmations ---------------------------------------------------------------------------------


class Confirmations:
    """A fake `Confirmer` that records confirmations."""

    def __init__(self) -> None:
        self.created: list[str] = []

    def explain(self, name: str, *, is_retiring: bool) -> str:
        if name != "host2":
            raise UsageError(f"{name} is an active member")
        return "the consequences"

    async def confirm(self, name: str) -> str:
        self.created.append(name)
        return f"{name} is confirmed as off"

    async def retire(self, name: str) -> str:
        return f"{name} is retired"


@pytest.fixture
async def server(tmp_path: Path, frozen_time: None) -> AsyncIterator[tuple[Path, Confirmations]]:
    confirmations: Any = Confirmations()
    path = fenced_control_path(tmp_path)
    created = serve_commands(path, confirmations, confirmations)
    yield path, confirmations
    created.close()


async def ask(path: Path, data: bytes, header: object = make_header()) -> dict[str, str]:
    if header and data.startswith(b"{"):
        data = json.dumps(header).encode()[:-1] + b"," + data[1:]
    loop = asyncio.get_running_loop()
    with socket.socket(socket.AF_UNIX) as stream:
        stream.setblocking(False)
        await loop.sock_connect(stream, str(path))
        await loop.sock_sendall(stream, data)
        response = dict(json.loads(await loop.sock_recv(stream, 10_000)))
    assert response.pop("control") == make_header()
    return response


async def test_control_server_explains_and_confirms(
    server: tuple[Path, Confirmations],
) -> None:
    path, confirmations = server
    assert path.stat().st_mode & 0o777 == 0o600
    assert await ask(path, b'{"command": "confirm", "host": "host2"}') == {
        "text": "the consequences"
    }
    assert not confirmations.created
    answer = await ask(path, b'{"command": "confirm", "host": "host2", "is_sure": true}')
    assert (answer, confirmations.created) == ({"text": "host2 is confirmed as off"}, ["host2"])
    assert (
        "is an active member"
        in (await ask(path, b'{"command": "confirm", "host": "host1"}'))["error"]
    )
    for nonsense in (b"nonsense", b"7", b'{"command": "confirm", "host": 2}', b"\xff"):
        assert "malformed request" in (await ask(path, nonsense))["error"]


async def test_control_client_needs_a_common_level(server: tuple[Path, Confirmations]) -> None:
    path, confirmations = server
    request = b'{"command": "confirm", "host": "host2", "is_sure": true}'
    assert await ask(path, request, None) == {"error": "malformed request"}
    error = (await ask(path, request, {"release": "9.0", "levels": [8, 9]}))["error"]
    assert "release 9.0" in error and f"(release {VERSION})" in error
    assert not confirmations.created
    assert "text" in await ask(path, request, {"release": "9.0", "levels": [1, 9]})


async def test_confirmation_from_other_user_is_rejected(
    server: tuple[Path, Confirmations], monkeypatch: pytest.MonkeyPatch
) -> None:
    path, confirmations = server
    other = Credentials(Pid(1), os.geteuid() + 1, 0)
    monkeypatch.setattr(control_server, "peer_credentials", lambda stream: other)
    answer = await ask(path, b'{"command": "confirm", "host": "host2", "is_sure": true}')
    assert "permission denied" in answer["error"]
    assert not confirmations.created


class Group:
    """A fake `HostGroup` that applies operations immediately. `wall` is its clock in seconds."""

    unavailable_reason = ""
    is_available = True

    def __init__(self) -> None:
        self.cluster = Cluster(1, Nanos(0))
        self.cluster.node = 1
        self.cluster.start_view(0, {1}, is_participant=True)
        self.local = SimpleNamespace(is_stale=asyncio.Event())
        self.wall = 0
        self.last_logged: list[str] = []

    def deliver(self, node: int, operation: Operation) -> None:
        self.cluster.apply(encode_operation(operation), node, Nanos(0), self.now)

    @property
    def now(self) -> Nanos:
        return Nanos(self.wall * SECOND)

    def wall_time(self) -> Nanos:
        return self.now

    def lose(self, node: int) -> None:
        self.cluster.on_view((1,), (node,))
        self.cluster.start_view(1, {1}, is_participant=True)

    async def commit(self, *operations: Operation) -> None:
        for operation in operations:
            self.deliver(1, operation)

    async def announce(self) -> None:
        pass

    def log(self, text: str) -> None:
        self.last_logged.append(text)


async def is_unreachable(node: int) -> bool:
    return False


class Manager:
    """A history source whose first call fails."""

    name = "manager"

    def __init__(self) -> None:
        self.fenced = 0.0
        self.calls = 0

    async def find_last(self, host: str, node: int) -> float | None:
        self.calls += 1
        if self.calls == 1:
            raise OSError("busy")
        return self.fenced


async def test_old_fencing_is_ignored_after_clock_is_set_back(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(confirmation, "CHECK_SECONDS", 0)
    group: Any = Group()
    manager = Manager()
    manager.fenced, group.wall = 500, 100  # the clock was set back and the host has restarted
    group.deliver(2, HostInventory(7, 0, 0, "host2", []))
    group.cluster.on_view((1, 2), ())
    checking = asyncio.create_task(Confirmer(group, [manager], 60, is_unreachable).run())
    while manager.calls < 1:
        await asyncio.sleep(0)
    group.lose(2)
    while manager.calls < 5 and not group.cluster.records.hosts[2].confirmation:
        await asyncio.sleep(0)
    assert not group.cluster.records.hosts[2].confirmation
    unreadable, ignored = group.last_logged
    assert unreadable == "cannot read the fencing history of host2 from manager: busy"
    assert ignored.startswith("ignoring the last fencing of host2 in manager")
    manager.fenced = group.wall = 501
    while not group.cluster.records.hosts[2].confirmation:
        assert not checking.done(), checking.exception()
        await asyncio.sleep(0)
    checking.cancel()
    await asyncio.wait([checking])


@pytest.mark.usefixtures("frozen_time")
async def test_released_request_is_left_to_other_hosts() -> None:
    group: Any = Group()
    group.deliver(1, HostInventory(7, 0, 0, "host1", []))
    group.deliver(1, StatusQuery(8, "request", "web"))
    backend = ClusterBackend(group, Confirmer(group, [], 60, is_unreachable))
    group.cluster.on_view((1, 2, 3), ())
    await backend.release("request")
    assert not group.cluster.records.is_coordinator("request", 1)
    for _ in range(2):
        assert await backend.preview(OFF, "web", "request") == Result(Outcome.SILENT)
    assert not backend._released["request"]


async def test_unreadable_snapshot_or_operation_stops_the_replica() -> None:
    group = HostGroup(LocalBackend(()), ClusterSettings(host_name="host1"), KEYS, Disk(), print)
    for record, words in (b'["machine", "web"]', "malformed"), (b'["records", 99]', "level 99"):
        receiver = group.begin_restore()
        receiver.add(record)
        with pytest.raises(StorageError, match=words):
            receiver.finish()
    with pytest.raises(StorageError, match=r"an operation from node 2 .* level 99"):
        group.apply(make_entry(ORIGIN, b"client", 1, (2, 1), b'[99, "New"]'))


@pytest.mark.usefixtures("frozen_time")
async def test_host_is_unavailable_if_cluster_daemon_goes_silent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    group = HostGroup(LocalBackend(()), ClusterSettings(host_name="host1"), KEYS, Disk(), print)
    group._watch(View((), {}, {}, quorate=True))
    replica: Any = SimpleNamespace(is_synced=True)
    group._replica = replica
    group.cluster.records.apply(HostInventory(group.cluster.incarnation, 0, 0, "host1", []), 0)
    assert not (group.unavailable_reason or group.is_available)
    group.apply(make_entry(ORIGIN, b"client", 1, (1, 1), encode_operation(Heartbeat(0, []))))
    assert group.is_available
    monkeypatch.setattr(host_group, "SILENT_SECONDS", 0)
    assert not group.is_available


async def test_failed_component_is_reported_to_the_event_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The daemon's exception handler then stops it with a failure status."""
    monkeypatch.setattr(HostGroup, "run", AsyncMock())
    monkeypatch.setattr(Confirmer, "run", AsyncMock(side_effect=KeyError("injected")))
    reports: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
    monkeypatch.setattr(asyncio.get_running_loop(), "call_exception_handler", reports.put_nowait)
    settings = ClusterSettings(host_name="host1")
    mode = ClusterMode(LocalBackend(()), settings, KEYS, tmp_path / "control", tmp_path, print)
    mode.start()
    try:
        async with asyncio.timeout(60):
            assert (await reports.get())["exception"].args == ("injected",)
    finally:
        await mode.close()


# -- Configuration ---------------------------------------------------------------------------------

FILE = 'fence_virtd {{ listener = "serial"; backend = "{}"; }} {}'


def test_cluster_section_or_cpg_backend_enables_cluster_mode() -> None:
    alone = load(FILE.format("null", ""), "x").settings
    assert alone.cluster is None
    section = 'cluster { host_name = "a"; hosts = "3"; pacemaker = "no"; confirm_command = "b c"; }'
    with_section = load(FILE.format("null", section), "x").settings
    assert with_section.cluster == ClusterSettings(
        host_name="a", hosts=3, uses_pacemaker=False, confirm_command="b c"
    )
    text = 'backends { cpg { uri = "qemu:///system"; name_mode = "uuid"; } }'
    settings = load(FILE.format("cpg", text), "x").settings
    assert settings.cluster == ClusterSettings(host_name="", uses_pacemaker=True)
    assert settings.backends == (BackendSettings("cpg", "libvirt", ("qemu:///system",)),)


def test_confirmation_seconds_needs_strict() -> None:
    for strict in ("on", "off"):
        section = f'cluster {{ strict = "{strict}"; confirmation_seconds = "9"; }}'
        found = load(FILE.format("null", section), "x")
        assert found.settings.cluster and found.settings.cluster.is_strict == (strict == "on")
        assert any("without strict" in str(each) for each in found.warnings) == (strict == "off")


def test_ignored_nodes_must_be_node_ids() -> None:
    cluster = load(FILE.format("null", 'cluster { ignore_nodes = "3, 4"; }'), "x").settings.cluster
    assert cluster is not None and cluster.ignore_nodes == {3, 4}
    with pytest.raises(ConfigErrors, match="a list of node IDs"):
        load(FILE.format("null", 'cluster { ignore_nodes = "kvm3"; }'), "x")


def test_invalid_confirm_command_is_rejected_with_line_number() -> None:
    section = 'cluster {\n confirm_command = "a \'b"; }'
    with pytest.raises(ConfigErrors, match=r"x:2: cluster\.confirm_command: found .*command line"):
        load(FILE.format("null", section), "x")


async def test_confirm_cli_explains_and_requires_yes(
    server: tuple[Path, Confirmations], capsys: pytest.CaptureFixture[str]
) -> None:
    path, confirmations = server

    async def command(*words: str) -> tuple[int, str, str]:
        arguments = ["confirm", *words, "--instance", str(path.parent)]
        status = await asyncio.to_thread(run, arguments)
        return status, *capsys.readouterr()

    status, _, output = await command("host2")
    assert (status, confirmations.created) == (1, [])
    assert "the consequences" in output
    assert "use --yes to confirm" in output
    assert await command("host2", "--yes") == (0, "host2 is confirmed as off\n", "")
    assert confirmations.created == ["host2"]
    assert "is an active member" in (await command("host1"))[2]
    arguments = ["retire", "host2", "--yes", "--instance", str(path.parent)]
    assert await asyncio.to_thread(run, arguments) == 0
    assert capsys.readouterr().out == "host2 is retired\n"
    path.rename(path.with_name("other"))
    assert "cannot reach unisono-fenced" in (await command("host2"))[2]
