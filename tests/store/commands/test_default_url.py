"""The shell and Python reach the same store, and say the same when its member is missing."""

import ast
import asyncio
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from itertools import combinations
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

import unisono
from tests.rigs.processes.members import SECONDS_MAX, command, member
from unisono import Counter, Dict, Queue, blocking, testing
from unisono.cli.status import parser as status_parser
from unisono.cli.target import Target
from unisono.engine.client.aio import node as aio_node
from unisono.engine.client.sync import node as sync_node
from unisono.store.client import url as urls
from unisono.store.commands import client_command
from unisono.store.commands.lock.command import parser as lock_parser
from unisono.store.commands.member import command as member_command
from unisono.store.commands.member import service

SOCKETS = {
    "system": "member.sock",
    "private": "unisono-member/member.sock",
    "instance": "instance/member.sock",
    "named": "named.sock",
    "owner": "owner.sock",
}
RESTART = "restart that member with its usual options"
ENVIRONMENTS = [
    ({}, "system", "`systemctl restart unisono-member`"),
    ({"URL": "daemon:"}, "system", "`systemctl restart unisono-member`"),
    ({"URL": "unix:"}, "private", RESTART),
    ({"INSTANCE": "{}/instance"}, "instance", RESTART),
    ({"URL": "daemon:", "INSTANCE": "{}/instance"}, "instance", RESTART),
    ({"URL": "unix:{}/named.sock", "INSTANCE": "{}/instance"}, "named", RESTART),
]


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Provide a stand-in for /run, on a host without a daemon."""

    def refuse(*_arguments: object) -> None:
        raise unisono.ConnectionLost("no daemon")

    with TemporaryDirectory() as name:
        for each in ("unisono-member", "instance"):
            Path(name, each).mkdir(0o700)
        monkeypatch.setattr(urls, "MEMBER_RUN_DIR", Path(name))
        monkeypatch.setattr(urls, "SYSTEM_MEMBER_SOCKET", Path(name, SOCKETS["system"]))
        for module in (aio_node, sync_node):
            monkeypatch.setattr(module, "open_session", refuse)
        monkeypatch.setenv("XDG_RUNTIME_DIR", name)
        monkeypatch.setattr("unisono._os.systemd.RUN_DIR", name)
        set_environment(monkeypatch, Path(name), {})
        yield Path(name)


def set_environment(monkeypatch: pytest.MonkeyPatch, run: Path, values: dict[str, str]) -> None:
    for name in ("URL", "INSTANCE", "MEMBER_DATA_DIR"):
        monkeypatch.setenv(f"UNISONO_{name}", values.get(name, "").format(run))


@pytest.mark.parametrize(
    ("environment", "expected", "_start"),
    [
        *ENVIRONMENTS,
        ({"MEMBER_DATA_DIR": "{}"}, "owner", ""),
        ({"MEMBER_DATA_DIR": "{}", "URL": "daemon:"}, "system", ""),
        ({"MEMBER_DATA_DIR": "{}", "INSTANCE": "{}/instance"}, "instance", ""),
    ],
)
def test_only_the_environment_selects_the_store(
    run: Path, monkeypatch: pytest.MonkeyPatch, environment: dict, expected: str, _start: str
) -> None:
    set_environment(monkeypatch, run, environment)
    for present in (each for n in range(len(SOCKETS) + 1) for each in combinations(SOCKETS, n)):
        with ExitStack() as stack:
            for path in (run / SOCKETS[each] for each in present):
                stack.enter_context(socket.create_server(str(path), family=socket.AF_UNIX))
                stack.callback(path.unlink)
            shell = client_command.connect(lock_parser().parse_args(["job"]))
            clients = shell, unisono.connect(), stack.enter_context(closing(blocking.connect()))
            found = {address for each in clients for address in each._session.addresses}
            found.update(Target(status_parser().parse_args([])).url.addresses)
        assert found == {f"unix:{run / SOCKETS[expected]}"}, present


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("--daemon --instance={}/instance", None),
        ("--daemon --instance={}/instance --namespace=a&b", None),
        ("--serve=unix:{}/member.sock --namespace=shop", {"namespace": "shop"}),
    ],
)
def test_member_listens_where_its_clients_look(
    run: Path, monkeypatch: pytest.MonkeyPatch, words: str, expected: dict | None
) -> None:
    """The clients use the call that the member prints, or else only name its namespace."""
    monkeypatch.setattr(service, "SYSTEM_MEMBER_SOCKET", urls.SYSTEM_MEMBER_SOCKET)
    options = member_command.parse(words.format(run).split(), {})
    addresses, call = service._choose_addresses(options)
    url = None if expected else ast.literal_eval(call.removeprefix("unisono.connect"))
    assert urls.resolve_url(url, expected or {}).addresses[0] in addresses


def test_advice_needs_no_systemd_where_there_is_none(
    run: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("unisono._os.systemd.RUN_DIR", run / "absent")
    assert RESTART in urls.resolve_url(None, {}).advise()


def test_argument_overrides_the_environment(run: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("UNISONO_URL", "unix:")
    shell = client_command.connect(lock_parser().parse_args(["job", f"--instance={run}/instance"]))
    for client in (shell, unisono.connect(run / "instance")):
        assert client._session.addresses == [f"unix:{run / SOCKETS['instance']}"]


@pytest.mark.long
def test_shell_and_python_share_a_lock_on_a_host_with_two_members_and_no_daemon(run: Path) -> None:
    system = "--data-dir", run / "a", "--serve", f"unix:{run / SOCKETS['system']}"
    with member(*system), member("--data-dir", run / "b"):
        assert command("data", "set", "config", "colour", "green", "--timeout=60").returncode == 0
        with blocking.connect(timeout=SECONDS_MAX) as cluster, cluster.lock("job"):
            assert cluster.open("config", Dict).get("colour") == "green"
            assert command("lock", "job", "--no-wait", "--", "true").returncode == 1
            assert cluster.admin.status()["quorate"]
            with pytest.raises(unisono.ConnectionLost):
                cluster.group("orders").join()


@pytest.mark.parametrize(("environment", "expected", "start"), ENVIRONMENTS)
def test_python_names_the_url_and_advises_a_restart(
    run: Path, monkeypatch: pytest.MonkeyPatch, environment: dict, expected: str, start: str
) -> None:
    async def read() -> None:
        cluster = unisono.connect(timeout=0.05)
        try:
            await (await cluster.open("visits", Counter)).get()
        finally:
            await cluster.close()

    set_environment(monkeypatch, run, environment)
    with closing(blocking.connect(timeout=0.05)) as cluster:
        calls = [lambda: asyncio.run(read()), cluster.open("visits", Counter).add]
        if expected != "instance":  # entering reports the missing daemon of that instance
            calls.append(cluster.__enter__)
        for call in calls:
            with pytest.raises((unisono.Unavailable, unisono.ConnectionLost)) as raised:
                call()
            for part in (str(run / SOCKETS[expected]), "UNISONO_URL", start.format(run)):
                assert part in str(raised.value)


@pytest.mark.long
@pytest.mark.parametrize("environment", [{}, {"URL": "unix:"}], ids=["default", "private"])
@pytest.mark.parametrize(
    "words",
    [
        "data get config --timeout=0.1",
        "admin ready --timeout=0.1",
        "admin locks --timeout=0.1",
        "admin quota --timeout=0.1",
        "lock job --timeout=0.1 -- true",
        "status",
        "metrics",
    ],
)
def test_commands_name_the_url_and_advise_a_restart(
    run: Path, monkeypatch: pytest.MonkeyPatch, environment: dict, words: str
) -> None:
    set_environment(monkeypatch, run, environment)
    result = command(*words.split())
    _, expected, start = next(each for each in ENVIRONMENTS if each[0] == environment)
    assert result.returncode
    for part in (str(run / SOCKETS[expected]), "UNISONO_URL", start):
        assert part in result.stderr


@pytest.mark.parametrize("call", ["lock", "barrier", "reserve", "watch", "mirror", "ready"])
def test_wait_ends_only_if_no_member_has_ever_answered(call: str) -> None:
    async def wait(cluster: unisono.Cluster) -> None:
        match call:
            case "lock":
                await cluster.lock("job").acquire()
            case "barrier":
                await cluster.barrier("start", 2).wait()
            case "reserve":
                async with (await cluster.open("jobs", Queue)).reserve():
                    pass
            case "watch":
                async for _ in (await cluster.open("config", Dict)).watch():
                    pass
            case "mirror":
                await (await cluster.open("config", Dict)).mirror()
            case "ready":
                await cluster.ready()

    async def main() -> None:
        async with sim.connect(1) as cluster:
            with pytest.raises(unisono.Unavailable, match=RESTART):
                async with asyncio.timeout(15):
                    await wait(cluster)
            if call != "mirror":  # it has the connection's deadline
                sim.start_members()
                await cluster.ready(60)
                await sim.stop_member(1)
                with pytest.raises(TimeoutError) as raised:
                    async with asyncio.timeout(60):
                        await wait(cluster)
                assert not isinstance(raised.value, unisono.UnisonoError)

    (sim := testing.Cluster(1)).run(main())
