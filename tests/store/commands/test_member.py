"""Tests of `unisono member` and `unisono admin ready`."""

import asyncio
import json
import os
import re
import resource
import socket
import stat
import sys
from contextlib import AsyncExitStack, ExitStack, suppress
from pathlib import Path

import pytest

import unisono
from tests.cli.conftest import instance
from tests.replication.storage.model import create
from tests.rigs.processes.members import SECONDS_MAX, command, member
from tests.store.embedded.cluster import unique_addresses
from tests.support.cases import in_one_test
from unisono import Counter, Dict, LeaseLost, blocking
from unisono._os.command import EXIT_REFUSED, EXIT_USAGE
from unisono.replication.protocol.replica import ReplicaCore
from unisono.replication.storage import records
from unisono.store.commands.member.command import parse
from unisono.store.commands.member.service import Health, choose_data_dir
from unisono.testing import Cluster

KEY = "0123456789abcdef" * 4
__all__ = ["instance"]

DOCS = Path(__file__).resolve().parents[3] / "docs" / "how-to"


@pytest.fixture(autouse=True)
def _private_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    monkeypatch.setenv("UNISONO_URL", "unix:")
    for name in ("UNISONO_INSTANCE", "UNISONO_KEY"):
        monkeypatch.delenv(name, raising=False)


# -- options ---------------------------------------------------------------------------------------


def test_command_line_overrides_the_environment() -> None:
    environment = {
        "UNISONO_KEY": KEY,
        "UNISONO_MEMBER_NAME": "shop",
        "UNISONO_MEMBER_DATA_DIR": "data",
        "UNISONO_MEMBER_PEERS": "a:1,b:1 c:1",
        "UNISONO_MEMBER_SERVE": "unix:old",
        "UNISONO_MEMBER_JSON": "true",
        "UNISONO_MEMBER_DAEMON": "no",
        "UNISONO_MEMBER_SERVICE_HOST": "192.0.2.1",  # from Kubernetes
        "UNISONO_MEMBER_PORT": "tcp://192.0.2.1:7001",
    }
    options = parse(["--serve", "unix:new"], environment)
    assert (options.name, options.peers) == ("shop", ["a:1", "b:1", "c:1"])
    assert options.serve == ["unix:new"]
    assert options.json and not options.daemon


@in_one_test(
    ("arguments", "environment"),
    [
        ("--daemon --peers a:1", {}),
        ("--daemon --insecure --allow-user root", {}),
        ("--daemon --insecure --key-file key", {}),
        ("--insecure", {}),
        ("", {"UNISONO_MEMBER_PEER": "a:1,b:1"}),
        ("", {"UNISONO_PEERS": "a:1,b:1"}),
        ("", {"UNISONO_MEMBER_DATADIR": "/data"}),
        ("", {"\ufeffUNISONO_MEMBER_DAEMON": "true"}),
        ("", {"UNISONO_MEMBER_DATA_DIR": '"/data"'}),
        ("", {"UNISONO_MEMBER_DATA_DIR": "/data # a comment"}),
        ("", {"UNISONO_MEMBER_NAMESPACE": "shop\r"}),
        ("--instance here", {}),
        ("--peers a:1 b:1 --data-dir d", {}),
        ("--peers a:1 b:1", {"UNISONO_KEY": KEY}),
        ("", {"UNISONO_MEMBER_SIZE": "many"}),
        ("", {"UNISONO_MEMBER_DAEMON": "perhaps"}),
    ],
)
def test_invalid_options_are_refused(arguments: str, environment: dict[str, str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        parse(arguments.split(), environment)


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("--serve 127.0.0.1:7001", "--serve HOST:PORT needs --key-file or UNISONO_KEY"),
        ("--serve nowhere", "--serve nowhere: invalid address"),
        ("--serve unix:absent/socket", "--serve unix:absent/socket: No such file"),
        (f"--serve unix:{'x' * 110}", "path too long"),
        ("--key-file key --serve {busy}", "--serve {busy}: Address already in use"),
        ("--key-file key --serve 192.0.2.1:7001", "--serve 192.0.2.1:7001: Cannot assign"),
        ("--key-file key --probe {busy}", "--probe: {busy}: Address already in use"),
        ("--key-file key --serve 127.0.0.1:7001 --probe 127.0.0.1:7001", "different addresses"),
        ("--allow-group no-such-group", "--allow-group: unknown group"),
        ("--key-file key --data-dir /proc/data", "--data-dir: cannot create"),
        ("--key-file absent/key", "cannot create the key file"),
        ("--listen nowhere", "--listen: invalid address"),
        ("--listen 0.0.0.0:7000", "set --advertise to"),
        ("--failover-timeout 0.001", "--failover-timeout must be"),
        ("--namespace a/b", "--namespace must be"),
        ("--size 3 --key-file key --data-dir data", "needs --peers"),
        ("--peers 127.0.0.1:1 127.0.0.1:2 --key-file key --data-dir data", "pass --listen="),
        ("--peers 192.0.2.1:1", "set --listen to"),
    ],
)
def test_member_names_a_bad_option_before_it_does_anything(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, arguments: str, expected: str
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with socket.create_server(("127.0.0.1", 0)) as server:
        busy = f"127.0.0.1:{server.getsockname()[1]}"
        result = command("member", *arguments.format(busy=busy).split(), cwd=tmp_path)
    assert result.returncode
    assert expected.format(busy=busy) in result.stderr
    assert "info:" not in result.stderr and "`" not in result.stderr
    assert {each.name for each in tmp_path.rglob("*")} <= {"unisono-member"}


@pytest.mark.parametrize(
    "arguments",
    [
        "--listen 127.0.0.1:{0}",
        "--listen 127.0.0.1:{0} --key-file key",
        "--listen 0.0.0.0:{0} --advertise 127.0.0.1:{0} --key-file key",
    ],
)
def test_busy_ring_port_is_reported_first_and_without_advice_for_python(
    tmp_path: Path, arguments: str
) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as busy:
        busy.bind(("127.0.0.1", 0))
        result = command("member", *arguments.format(busy.getsockname()[1]).split(), cwd=tmp_path)
    assert not (tmp_path / "key").exists()
    assert "another program is using it" in result.stderr
    assert "embedded" not in result.stderr


@pytest.mark.long
def test_second_member_fails_before_it_forms_a_ring(tmp_path: Path) -> None:
    first, other = tmp_path / "first", tmp_path / "other"
    with member("--data-dir", first, "--serve", f"unix:{first}/member.sock"):
        for directory, expected in (first, "in use by a running member"), (other, "another server"):
            result = command(
                "member", "--data-dir", directory, "--serve", f"unix:{first}/member.sock"
            )
            (line,) = result.stderr.splitlines()
            assert expected in line
    assert not other.exists()


def test_documented_variables_are_valid() -> None:
    """`tests/containers` checks those of the Compose file and the chart."""
    blocks = (DOCS / "deploy-the-store.md").read_text().split("```")[1::2]
    assert any("UNISONO_MEMBER_PEERS=" in block for block in blocks)
    for block in blocks:
        environment = dict(re.findall(r"(UNISONO_MEMBER_\w+)=(.+)", block))
        unit = {"UNISONO_MEMBER_DATA_DIR": "data"}
        options = parse([], unit | environment | {"UNISONO_KEY": KEY})
        for name in environment:
            assert getattr(options, name.removeprefix("UNISONO_MEMBER_").lower()), name


# -- a single member -------------------------------------------------------------------------------


@pytest.mark.long
def test_development_member_is_found_without_an_address(tmp_path: Path) -> None:
    directory = tmp_path / "unisono-member"
    with member() as running:
        assert stat.S_IMODE(directory.stat().st_mode) == 0o700
        with blocking.connect("unix:") as client, client.lock("job"):
            client.open("config", Dict).set("a", 1)
        assert "config" in command("admin", "objects", running.info["store"]).stdout
        assert "another server is listening" in command("member", "--name", "other").stderr
        soft, hard = resource.prlimit(running.process.pid, resource.RLIMIT_NOFILE)
        assert soft == hard
        status, log = running.stop()
    assert status == 0
    assert {json.loads(line)["level"] for line in log.splitlines()} == {"info"}
    assert [each.name for each in directory.iterdir()] == ["member.sock.store"]


@pytest.mark.long
def test_development_member_keeps_its_data_when_it_is_killed(tmp_path: Path) -> None:
    environment = os.environ | {"HOME": str(tmp_path), "XDG_STATE_HOME": "relative"}
    for expected in (1, 2):
        with member(env=environment) as running, blocking.connect("unix:") as client:
            assert running.info["store"] == f"{tmp_path}/.local/state/unisono/member-default"
            assert client.open("visits", Counter).add() == expected
            second = command("member", "--serve", f"unix:{tmp_path}/other", env=environment)
            assert second.returncode == EXIT_REFUSED
            assert "is in use by a running member" in second.stderr


def test_each_cluster_and_namespace_has_its_own_default_directory() -> None:
    cases = ["", "--name ..", "--name a/b", "--name a+b", "--name a --namespace b", "--daemon"]
    cases += ["--name daemon", "--daemon --instance /a", "--daemon --namespace .."]
    directories = {choose_data_dir(parse(each.split(), {})).resolve() for each in cases}
    assert len(directories) == len(cases)
    assert {each.parent for each in directories} == {Path(os.environ["XDG_STATE_HOME"], "unisono")}


def test_member_without_a_writable_home_does_not_start() -> None:
    result = command("member", env=os.environ | {"XDG_STATE_HOME": "", "HOME": "/proc"})
    assert result.returncode == EXIT_USAGE
    assert "cannot create the data directory /proc/.local/state" in result.stderr
    assert "pass --data-dir" in result.stderr


def test_socket_directory_that_others_can_write_is_refused(tmp_path: Path) -> None:
    (tmp_path / "unisono-member").mkdir()
    (tmp_path / "unisono-member").chmod(0o777)
    result = command("member")
    assert result.returncode == 1
    assert "writable by other users" in result.stderr


@pytest.mark.long
def test_development_member_of_another_user_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    with member():
        monkeypatch.setattr(os, "geteuid", lambda: 54_321)
        with pytest.raises(unisono.PermissionDenied, match="the socket belongs to user"):
            blocking.connect("unix:").__enter__()


@pytest.mark.long
def test_service_manager_is_notified(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(SECONDS_MAX)
        variables = {"NOTIFY_SOCKET": manager.getsockname(), "WATCHDOG_USEC": "200000"}
        with member(env=os.environ | variables) as running:
            while not manager.recv(1000).startswith(b"READY=1"):
                pass
            for expected in (b"STATUS=ready", b"WATCHDOG=1"):
                while manager.recv(1000) != expected:
                    pass
            running.process.terminate()
            while manager.recv(1000) != b"STOPPING=1\nSTATUS=Stopped":
                pass
            assert running.wait()[0] == 0


@pytest.mark.long
def test_member_exits_with_an_error_if_its_replica_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    take_direct = ReplicaCore.take_direct

    def take_until_broken(core: ReplicaCore) -> object:
        if (tmp_path / "broken").exists():
            raise RuntimeError("injected")
        return take_direct(core)

    monkeypatch.setattr(ReplicaCore, "take_direct", take_until_broken)
    with member("--probe", "127.0.0.1:0") as running:
        (tmp_path / "broken").touch()
        with suppress(OSError):  # the member may exit first
            running.probe("/readyz")
        status, log = running.wait()
    assert status == 1
    assert "the replica has failed: injected" in log
    assert "the replica has failed" in command("blackbox", running.info["store"]).stdout


@pytest.mark.long
def test_data_of_another_release_is_a_permanent_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(records, "FORMAT_VERSION", records.FORMAT_VERSION + 1)
        create(tmp_path / "data")
    result = command("member", "--data-dir", tmp_path / "data")
    assert result.returncode == EXIT_REFUSED
    assert "version mismatch" in result.stderr


def test_io_error_is_not_a_permanent_failure(tmp_path: Path) -> None:
    (tmp_path / "data" / "main.witness").mkdir(parents=True)
    result = command("member", "--data-dir", tmp_path / "data")
    assert result.returncode == 1
    assert "Is a directory" in result.stderr


@pytest.mark.long
def test_loss_of_the_data_directory_is_a_permanent_failure(tmp_path: Path) -> None:
    """Unlike the failures above, this one happens after the member has started."""
    with member("--data-dir", tmp_path / "data") as running:
        (tmp_path / "data").rename(tmp_path / "moved")
        status, log = running.wait()
    assert status == EXIT_REFUSED
    assert "has been deleted, moved or replaced" in log


# -- readiness -------------------------------------------------------------------------------------


def test_member_is_not_ready_as_soon_as_it_cannot_commit() -> None:
    """Right after the partition, the member still believes that it is in a view."""
    cluster = Cluster(3)

    async def main() -> None:
        async with AsyncExitStack() as stack:
            nodes = [cluster.member(each) for each in cluster.nodes]
            for node in nodes:
                await stack.enter_async_context(node)
            await nodes[0].ready()
            health = Health(nodes[0]._route.member)
            stack.callback(asyncio.create_task(health.run()).cancel)
            assert await asyncio.gather(health.find_problem(), health.find_problem()) == ["", ""]
            cluster.partition([1], [2, 3])
            assert not health.explain()
            assert await health.find_problem()
            cluster.heal()
            await asyncio.sleep(30)
            assert not await health.find_problem()

    cluster.run(main())


@pytest.mark.long
def test_member_without_a_majority_is_live_but_not_ready(tmp_path: Path) -> None:
    peers = unique_addresses(2)
    with ExitStack() as stack:
        members = []
        for index, peer in enumerate(peers):
            arguments = (
                f"--data-dir={tmp_path}/{index}",
                "--listen",
                peer,
                "--peers",
                *peers,
                "--probe",
                "127.0.0.1:0",
            )
            serve = ("--serve", f"unix:{tmp_path}/{index}.sock")
            environment = os.environ | {"UNISONO_KEY": KEY}
            members.append(stack.enter_context(member(*arguments, *serve, env=environment)))
        first, second = members
        target = ("--url", first.address)
        assert command("admin", "ready", *target, "--timeout", "60").stdout == "ready\n"
        second.process.kill()
        second.process.wait()
        assert (first.probe("/readyz")[0], first.probe("/livez")[0]) == (503, 200)
        assert command("admin", "ready", *target, "--timeout", "0.3").returncode == 1
        assert command("admin", "ready", *target, "--timeout", "60", "--live").returncode == 0
        for arguments in (
            ("data", "get", "config"),
            ("data", "set", "config", "a", "1"),
            ("data", "watch", "config"),
        ):
            assert command(*arguments, *target, "--timeout", "0.2").returncode == 69


# -- on top of a daemon ----------------------------------------------------------------------------


@pytest.mark.long
def test_programs_become_clients_of_the_member_on_their_daemon(instance: Path) -> None:
    selection = ("--instance", instance, "--namespace", "shop")
    with member("--daemon", *selection) as running:
        with blocking.connect(instance, namespace="shop") as node, node.lock("job"):
            node.open("config", Dict).set("a", "1")
            assert [each.pid for each in node.admin.group_members("unisono/shop")] == [
                running.process.pid
            ]
            assert command("lock", "job", "-n", *selection, "--", "true").returncode == 1
        assert command("lock", "job", "-w", "60", *selection, "--", "true").returncode == 0
        assert command("data", "get", "config", "a", *selection).stdout == "1\n"


@pytest.mark.long
def test_single_voter_stops_serving_when_its_cluster_grows(instance: Path, tmp_path: Path) -> None:
    arguments = "--daemon", "--instance", instance, "--data-dir", tmp_path / "data"
    lock = "lock", "job", "--instance", instance, "--timeout"
    with member(*arguments) as running:
        assert command(*lock, "60", "--", "true").returncode == 0
        text = (tmp_path / "one.conf").read_text()
        first = re.search(r"node \{.*?\}", text, re.DOTALL)
        assert first is not None
        second = re.sub(r"(?m)1$", "2", first[0]).replace("here", "there")
        (tmp_path / "one.conf").write_text(text.replace(first[0], f"{first[0]}\n{second}"))
        assert command("admin", "reload", "--instance", instance).returncode == 0
        status, log = running.wait()
    assert status == 1 and "grown from one node to 2" in log
    with member(*arguments):
        refused = command(*lock, "2", "--", "true")
    assert refused.returncode == 69 and "the store has one voter" in refused.stderr


@pytest.mark.long
def test_client_waits_for_a_stopped_member(instance: Path, tmp_path: Path) -> None:
    arguments = "--daemon", "--instance", instance, "--data-dir", tmp_path / "data"
    with member(*arguments) as running:
        assert command("data", "set", "config", "a", "1", "--instance", instance).returncode == 0
        running.process.terminate()
        assert running.process.wait(60) == 0
    with blocking.connect(instance, timeout=60) as client:
        with pytest.raises(unisono.Unavailable):
            client.ready(0.2)
        with member(*arguments):
            assert client.open("config", Dict).get("a") == "1"


@pytest.mark.long
@pytest.mark.parametrize("is_file", [True, False])
def test_key_keeps_the_daemons_users_out_of_the_log(
    instance: Path, tmp_path: Path, is_file: bool
) -> None:
    key = tmp_path / "key"
    key.write_text(KEY)
    key.chmod(0o600)
    variable = {"UNISONO_MEMBER_KEY_FILE": str(key)} if is_file else {"UNISONO_KEY": KEY}
    with member("--daemon", "--instance", instance, "--allow-user=root", env=os.environ | variable):
        with blocking.connect(instance) as node:
            node.open("config", Dict).set("a", "secret")
        with blocking.connect(instance) as node, node.group("unisono/default") as group:
            node.open("config", Dict).set("b", "secret")
            group.send(b"end")
            messages = (bytes(each.data) for each in group if isinstance(each, unisono.Message))
            overheard = b"".join(iter(messages.__next__, b"end"))
        assert overheard and b"secret" not in overheard
        assert command("data", "get", "config", "a", "--instance", instance).stdout == "secret\n"


@pytest.mark.parametrize("key", [None, b"other"])
def test_replica_without_the_key_cannot_write(key: bytes | None) -> None:
    cluster = Cluster(3)

    def connect(number: int, key: bytes | None) -> unisono.Cluster:
        return cluster.member(number, key=key and key * 64)

    async def main() -> None:
        async with connect(1, b"key") as one, connect(2, b"key") as two:
            async with connect(3, b"key") as three:
                opening = (node.open("config", Dict) for node in (one, two, three))
                config, *_ = await asyncio.gather(*opening)
                await asyncio.gather(one.ready(), two.ready(), three.ready())
            async with connect(3, key) as intruder:
                with pytest.raises(TimeoutError if key else unisono.PermissionDenied):
                    async with asyncio.timeout(8):
                        await (await intruder.open("config", Dict)).set("forged", 1)
                await config.set("genuine", 1)
                assert [key async for key, _ in config.items()] == ["genuine"]

    cluster.run(main())


@pytest.mark.parametrize("role", ["member", "connect"])
def test_lock_without_the_key_is_lost_before_members_with_one_grant_it(role: str) -> None:
    cluster = Cluster(1)

    async def main() -> None:
        if role == "connect":
            cluster.start_members()
        async with getattr(cluster, role)(1) as early:
            held = await early.lock("job").acquire()
            assert held
            keyed = cluster.member(1, key=KEY)
            async with keyed, keyed.lock("job"):
                assert not held.is_held
                with pytest.raises(LeaseLost):
                    await held.check()
                with pytest.raises(unisono.PermissionDenied, match="--key-file"):
                    await early.ready()

    cluster.run(main())


@pytest.mark.long
def test_run_starts_members_for_short_scripts() -> None:
    tool = f"{sys.executable} -m unisono"
    script = f"{tool} data set config a 1 --timeout 60 && {tool} data get config a --timeout 60"
    assert command("dev", "run", "--tolerant", "2", "sh", "-c", script).stdout == "1\n"
