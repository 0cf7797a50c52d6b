"""Around cluster mode: who says that a host was fenced, and who may confirm it."""

import asyncio
import json
import os
import socket
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from unisono._base.config.diagnostics import ConfigErrors
from unisono._base.errors import UsageError, WireError
from unisono._base.ids import SECOND, Nanos, NodeId, Pid
from unisono._base.ipc_interface import Credentials
from unisono._base.values import Member, View
from unisono._client.discovery import confirmation_endpoint
from unisono._fencing.cli.command import run
from unisono._fencing.core.backend import Outcome, Result
from unisono._fencing.core.cluster import Cluster
from unisono._fencing.core.configuration import load
from unisono._fencing.core.operations import Alive, Ask, Here, Operation, encode_operation
from unisono._fencing.core.settings import BackendSettings, ClusterSettings
from unisono._fencing.daemon import (
    confirmation,
    confirmation_server,
    fencing_sources,
    host_group,
)
from unisono._fencing.daemon.cluster import ClusterBackend
from unisono._fencing.daemon.confirmation import Confirmer
from unisono._fencing.daemon.confirmation_server import ConfirmationServer
from unisono._fencing.daemon.fencing_sources import Command, PacemakerHistory
from unisono._fencing.daemon.host_group import HostGroup
from unisono._fencing.daemon.local_backend import LocalBackend
from unisono._fencing.wire.protocol import OFF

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
"""What Pacemaker 2.1.5 says of one fencing, with others beside it."""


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
async def test_pacemaker_when_it_has_fenced_then_the_newest_success_counts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, newest: str, seconds: float
) -> None:
    (tmp_path / "history").write_text(HISTORY.format(newest=newest))
    file = program(tmp_path, f'[ "$2 $3" = "node2 --verbose" ] && cat {tmp_path}/history')
    monkeypatch.setattr(fencing_sources, "STONITH_ADMIN", str(file))
    assert PacemakerHistory.is_there()
    assert await PacemakerHistory().find_last("node2", 2) == seconds


async def test_pacemaker_when_it_has_fenced_nobody_then_none(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = '<pacemaker-result><list name="fencing history" count="0"/></pacemaker-result>'
    monkeypatch.setattr(fencing_sources, "STONITH_ADMIN", str(program(tmp_path, f"echo '{text}'")))
    assert await PacemakerHistory().find_last("node2", 2) is None


@pytest.mark.parametrize(
    ("script", "found"),
    [
        ('echo "$1 $2" >&2; echo 1798032444.5', 1798032444.5),
        ("echo 2026-12-23T13:27:24Z", 1798032444.0), ("true", None),
        ("echo yesterday", "it prints 'yesterday', and not a time"),
        ("echo inf", "it prints 'inf', and not a time"),
        ("echo 2026-12-23T13:27:24", "it prints '2026-12-23T13:27:24', and not a time"),
        ("echo no rights >&2; exit 3", "exit status 3: no rights"), ("exit 1", "no reason given"),
        ("while :; do echo 12345678901234567890; done", "it prints more than 1000 bytes"),
        ("exec sleep 100", "it has not ended within 0.2 s"),
    ],
)  # fmt: skip
async def test_command_when_asked_then_its_time_counts_or_its_problem_is_told(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: str, found: float | str | None
) -> None:
    monkeypatch.setattr(fencing_sources, "FENCING_SOURCE_BYTES_MAX", 1000)
    monkeypatch.setattr(fencing_sources, "FENCING_SOURCE_SECONDS_MAX", 0.2)
    command = Command(f"'{program(tmp_path, script)}'")
    if isinstance(found, str):
        with pytest.raises(OSError, match=found):
            await command.find_last("host2", 2)
    else:
        assert await command.find_last("host2", 2) == found


# -- confirmations ---------------------------------------------------------------------------------


class Confirmations:
    """What the server asks."""

    def __init__(self) -> None:
        self.made: list[str] = []

    def explain(self, name: str) -> str:
        if name != "host2":
            raise UsageError(f"{name} is a member of the cluster: it is not off")
        return "it means a lot"

    async def confirm(self, name: str) -> None:
        self.made.append(name)


@pytest.fixture
async def server(tmp_path: Path) -> AsyncIterator[tuple[Path, Confirmations]]:
    confirmations: Any = Confirmations()
    path = confirmation_endpoint(tmp_path).path
    assert path is not None
    made = ConfirmationServer(path, confirmations)
    task = asyncio.create_task(made.run())
    yield path, confirmations
    task.cancel()
    await asyncio.wait([task])
    made.close()


async def ask(path: Path, data: bytes) -> dict[str, str]:
    loop = asyncio.get_running_loop()
    with socket.socket(socket.AF_UNIX) as stream:
        stream.setblocking(False)
        await loop.sock_connect(stream, str(path))
        await loop.sock_sendall(stream, data)
        return dict(json.loads(await loop.sock_recv(stream, 10_000)))


async def test_host_when_confirmed_by_root_or_the_daemons_user_then_said_what_it_means_first(
    server: tuple[Path, Confirmations],
) -> None:
    path, confirmations = server
    assert path.stat().st_mode & 0o777 == 0o600
    assert await ask(path, b'{"host": "host2"}') == {"text": "it means a lot"}
    assert not confirmations.made
    answer = await ask(path, b'{"host": "host2", "is_sure": true}')
    assert (answer, confirmations.made) == ({"text": "host2 counts as off now"}, ["host2"])
    assert "it is not off" in (await ask(path, b'{"host": "host1"}'))["error"]
    for nonsense in (b"nonsense", b"7", b'{"host": 2}', b"\xff"):
        assert "different versions" in (await ask(path, nonsense))["error"]


async def test_host_when_another_user_confirms_then_refused(
    server: tuple[Path, Confirmations], monkeypatch: pytest.MonkeyPatch
) -> None:
    path, confirmations = server
    other = Credentials(Pid(1), os.geteuid() + 1, 0)
    monkeypatch.setattr(confirmation_server, "peer_credentials", lambda stream: other)
    answer = await ask(path, b'{"host": "host2", "is_sure": true}')
    assert "may not confirm" in answer["error"]
    assert not confirmations.made


class Group:
    """A host that hears of another one; `wall` is what its clock says, in seconds."""

    lack = ""

    def __init__(self) -> None:
        self.cluster = Cluster(1, Nanos(0))
        self.cluster.node = 1
        self.wall = 0
        self.told: list[str] = []

    def say(self, node: int, operation: Operation) -> None:
        self.cluster.apply(encode_operation(operation), node, Nanos(0), self.now)

    @property
    def now(self) -> Nanos:
        return Nanos(self.wall * SECOND)

    def lose(self, node: int) -> None:
        self.cluster.on_view((1,), (node,), self.now)
        self.say(1, next(self.cluster.find_losses()))

    async def commit(self, *operations: Operation) -> None:
        for operation in operations:
            self.say(1, operation)

    def tell(self, text: str) -> None:
        self.told.append(text)


class Manager:
    """A source that is busy at first."""

    name = "manager"

    def __init__(self) -> None:
        self.fenced = 0.0
        self.asked = 0

    async def find_last(self, host: str, node: int) -> float | None:
        self.asked += 1
        if self.asked == 1:
            raise OSError("busy")
        return self.fenced


async def test_host_when_the_clock_was_set_back_since_its_fencing_then_only_a_newer_one_counts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(confirmation, "CHECK_SECONDS", 0)
    group: Any = Group()
    manager = Manager()
    manager.fenced, group.wall = 500, 100  # the clock was set back, and the host is on again
    group.say(2, Here(7, 0, "host2", []))
    group.cluster.on_view((1, 2), (), group.now)
    checking = asyncio.create_task(Confirmer(group, [manager]).run())
    while manager.asked < 1:
        await asyncio.sleep(0)
    group.lose(2)
    while manager.asked < 5 and not group.cluster.records.hosts[2].is_clear:
        await asyncio.sleep(0)
    assert not group.cluster.records.hosts[2].is_clear
    assert group.told == ["manager does not say whether host2 is off: busy"]
    manager.fenced = 501
    while not group.cluster.records.hosts[2].is_clear:
        await asyncio.sleep(0)
    checking.cancel()
    await asyncio.wait([checking])


async def test_request_when_its_agent_cannot_be_reached_from_here_then_left_to_the_others() -> None:
    group: Any = Group()
    group.say(1, Here(7, 0, "host1", []))
    group.say(1, Ask(8, "request", "web"))
    backend = ClusterBackend(LocalBackend(()), group)
    group.cluster.on_view((1, 2, 3), (), group.now)
    await backend.pass_on("request")
    assert not group.cluster.records.answers("request", 1)
    for _ in range(2):
        assert await backend.preview(OFF, "web", "request") == Result(Outcome.SILENT)
    assert not backend._passed["request"]


async def test_host_when_the_others_have_another_version_then_told() -> None:
    told: list[str] = []
    group = HostGroup(LocalBackend(()), ClusterSettings(host_name="host1"), told.append)
    with pytest.raises(WireError):
        group.restore(iter([b'["machine", "web"]']))
    (line,) = told
    assert line.endswith("the records of another version: start all daemons anew")


async def test_host_when_its_cluster_daemon_says_nothing_then_known_not_to_answer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    group = HostGroup(LocalBackend(()), ClusterSettings(host_name="host1"), print)
    group._watch(View((), {}, {}, quorate=True))
    replica: Any = SimpleNamespace(is_synced=True, writer=Member(NodeId(1), Pid(1)))
    group._replica = replica
    assert not (group.lack or group.answers)
    group.apply(encode_operation(Alive()))
    assert group.answers
    monkeypatch.setattr(host_group, "SILENT_SECONDS", 0)
    assert not group.answers


# -- configuration ---------------------------------------------------------------------------------

FILE = 'fence_virtd {{ listener = "serial"; backend = "{}"; }} {}'


def test_cluster_when_it_has_a_section_or_fence_virtds_backend_then_on() -> None:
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


def test_cluster_when_its_command_is_none_then_refused_with_its_place() -> None:
    section = 'cluster {\n confirm_command = "a \'b"; }'
    with pytest.raises(ConfigErrors, match=r"x:2: cluster\.confirm_command: found .*command line"):
        load(FILE.format("null", section), "x")


async def test_command_when_it_confirms_then_says_what_it_means_and_wants_to_be_sure(
    server: tuple[Path, Confirmations], capsys: pytest.CaptureFixture[str]
) -> None:
    path, confirmations = server

    async def command(*words: str) -> tuple[int, str, str]:
        arguments = ["confirm", *words, "--instance", str(path.parent)]
        status = await asyncio.to_thread(run, arguments)
        return status, *capsys.readouterr()

    status, _, said = await command("host2")
    assert (status, confirmations.made) == (1, [])
    assert "it means a lot" in said
    assert "add --yes when you are sure" in said
    assert await command("host2", "--yes") == (0, "host2 counts as off now\n", "")
    assert confirmations.made == ["host2"]
    assert "it is not off" in (await command("host1", "--yes"))[2]
    path.rename(path.with_name("other"))
    assert "confirm on a host that runs it" in (await command("host2"))[2]
