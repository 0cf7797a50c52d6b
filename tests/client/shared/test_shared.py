"""Starting, sharing, replacing and losing the member of `shared`, with real member processes."""

import asyncio
import os
import shutil
import signal
import socket
import stat
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from types import SimpleNamespace

import pytest

import unisono
from tests.client.shared.host import Host, open_host, wait_for
from tests.support.loopback import LOOP
from unisono import Counter, blocking
from unisono._base.errors import ConfigError
from unisono.replicated._client.shared import directory
from unisono.replicated._client.shared import launcher as launching
from unisono.replicated._client.shared.directory import member_directory
from unisono.replicated._client.shared.launcher import Launcher
from unisono.replicated._client.shared.settings import Settings

PATIENT = {"timeout": 100}


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Host]:
    with open_host(tmp_path) as opened:
        monkeypatch.setenv(directory.VARIABLE, opened.environment[directory.VARIABLE])
        yield opened


@pytest.mark.long
def test_concurrent_clients_start_one_detached_member_that_leaves_after_them(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("UNISONO_MEMBER_DAEMON", "true")  # meant for another member
    key = b"secret\0\xff" * 16
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        listener.set_inheritable(True)
        clients = [blocking.shared("shop", key=key, idle_timeout=1, **PATIENT) for _ in range(4)]
        for client in clients:
            stack.callback(client.close)
        with ThreadPoolExecutor(8) as pool:
            counts = pool.map(lambda each: each.open("visits", Counter).add(), clients * 2)
        assert sorted(counts) == [*range(1, 9)]

        [member] = host.members()
        process = Path(f"/proc/{member}")
        assert f"PPid:\t{os.getpid()}\n" not in (process / "status").read_text()
        assert os.getsid(member) != os.getsid(0)
        own = os.readlink(f"/proc/self/fd/{listener.fileno()}")
        assert own not in [
            os.path.realpath(each).rpartition("/")[2] for each in process.glob("fd/*")
        ]
        for file in (process / "cmdline", *member_directory("shop").glob("*.lo*")):
            assert b"secret" not in file.read_bytes() and b"c2VjcmV0" not in file.read_bytes()
        with pytest.raises(ConfigError, match=r"key is with digest \w+ there and unset here"):
            blocking.shared("shop").__enter__()
    wait_for(lambda: not host.members())
    log = (member_directory("shop") / "member.log").read_text()
    assert log.count("Started by process") == 1 and "no client has been connected" in log


@pytest.mark.long
async def test_start_up_error_reaches_every_caller(host: Host) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as taken:
        taken.bind((f"{LOOP}.79.9", 0))
        address = "{}:{}".format(*taken.getsockname())
        clients = [unisono.shared("shop", listen=address, **PATIENT) for _ in range(3)]
        errors = await asyncio.gather(
            *(each.__aenter__() for each in clients), return_exceptions=True
        )
    for error in errors:
        assert isinstance(error, ConfigError)
        assert "already in use" in str(error) and "member.log" in str(error)


@pytest.mark.long
def test_clients_replace_an_older_member_and_restart_a_killed_one(host: Host) -> None:
    common = {"data_dir": host.directory / "data", **PATIENT}
    with blocking.shared("shop", **common) as old:
        visits = old.open("visits", Counter)
        assert visits.add() == 1
        [first] = host.members()
        with pytest.raises(ConfigError, match=r"is unset there and 1\.0 here.*generation=1"):
            blocking.shared("shop", failover_timeout=1, **common).__enter__()
        with blocking.shared("shop", failover_timeout=1, generation=1, **common) as new:
            assert (new.open("visits", Counter).add(), visits.add()) == (2, 3)
            [second] = host.members()
            assert second != first
            os.kill(second, signal.SIGKILL)
            with ThreadPoolExecutor(1) as pool:  # a blocking client reconnects only during a call
                added = pool.submit(visits.add)
                wait_for(lambda: "is starting" in old._session.explain_unavailability())
                new.open("visits", Counter).get()
            assert added.result() == 4
            [third] = host.members()
            assert "--failover-timeout=1.0" in Path(f"/proc/{third}/cmdline").read_text()


@pytest.mark.long
def test_host_without_calls_keeps_its_vote_available(host: Host) -> None:
    peers = [f"{LOOP}.79.{number}:17901" for number in (1, 2)]
    with closing(
        blocking.shared("shop", peers=peers, listen=peers[0], key="0" * 64, in_memory=True)
    ):
        [first] = wait_for(host.members)
        os.kill(first, signal.SIGKILL)
        wait_for(lambda: {*host.members()} - {first})
    wait_for(lambda: all(each.name != "unisono-launcher" for each in threading.enumerate()))


def test_member_is_stopped_by_the_process_id_that_the_kernel_reports(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The ID in the lock file means another process if the member runs in another container."""
    path, signalled = member_directory("shop"), []
    (path / "member.lock").write_text("[0, {}]\n7\n")
    launcher = Launcher(Settings("shop", {}, b"", 1, 1))
    with monkeypatch.context() as patch, socket.socket(socket.AF_UNIX) as listener:
        patch.setattr(os, "kill", lambda pid, _number: signalled.append(pid))
        listener.bind(str(path / "member.sock"))
        listener.listen()
        with pytest.raises(ConnectionRefusedError, match="is stopping"):
            launcher.find()
        patch.setattr(launching, "peer_credentials", lambda _: SimpleNamespace(pid=0))
        with pytest.raises(ConfigError, match="another PID namespace"):
            launcher.find()
    assert signalled == [os.getpid()]


@pytest.mark.slow
def test_older_client_restarts_its_member_if_the_replacement_fails(host: Host) -> None:
    common = {"data_dir": host.directory / "data", **PATIENT}
    with blocking.shared("shop", **common) as old:
        visits = old.open("visits", Counter)
        assert visits.add() == 1
        with pytest.raises(ConfigError, match=r"cannot start.*hexadecimal"):
            blocking.shared("shop", key="short", generation=1, **common).__enter__()
        assert visits.add() == 2


@pytest.mark.long
def test_data_survives_the_member_by_default(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    home = member_directory("shop").parent
    monkeypatch.delenv(directory.VARIABLE)
    monkeypatch.setattr(directory, "_claim_home", lambda: home)
    with blocking.shared("shop", **PATIENT) as client:
        client.open("visits", Counter).add(10)
    os.kill(*host.members(), signal.SIGKILL)
    with blocking.shared("shop", **PATIENT) as client:
        assert client.open("visits", Counter).get() == 10
        with pytest.raises(ConfigError, match="storage is the default there"):
            blocking.shared("shop", in_memory=True, **PATIENT).__enter__()


@pytest.mark.long
def test_open_objects_start_empty_after_the_only_copy_is_lost(
    host: Host, caplog: pytest.LogCaptureFixture
) -> None:
    with blocking.shared("shop", **PATIENT) as client, blocking.timeout(100):
        assert "will lose its data when it exits" in caplog.text
        visits = client.open("visits", Counter)
        with client.lock("report"):
            visits.add(10)
        os.kill(*host.members(), signal.SIGKILL)
        wait_for(lambda: visits.get() == 0)
        with client.lock("report"):
            assert visits.add() == 1


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"peers": "a:1"}, "list of addresses"),
        ({"key": "a", "key_file": "b"}, "not both"),
        ({"size": 3}, "needs `data_dir`"),
        ({"data_dir": "d", "in_memory": True}, "not both"),
        ({"idle_timeout": 0}, "idle_timeout must be between"),
        ({"generation": "v2"}, "must be an integer"),
    ],
)
def test_invalid_arguments_are_refused(arguments: dict, message: str) -> None:
    with pytest.raises(unisono.UsageError, match=message):
        blocking.shared("shop", **arguments)


def test_names_get_separate_private_directories(host: Host) -> None:
    found = {member_directory(name) for name in ("a/b", "a_b", "..", "x" * 200)}
    assert len(found) == 4
    assert {(each.parent.name, stat.S_IMODE(each.stat().st_mode)) for each in found} == {
        ("run", 0o700)
    }


def test_directory_that_others_can_tamper_with_is_refused(host: Host) -> None:
    path = member_directory("shop")
    for exposed in (path, path.parent):
        exposed.chmod(0o777)
        with pytest.raises(ConfigError, match="other users can"):
            member_directory("shop")
        exposed.chmod(0o700)


def test_squatted_names_in_tmp_are_skipped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(directory.VARIABLE, raising=False)
    monkeypatch.setattr(directory, "TEMPORARY", tmp_path)
    monkeypatch.setattr(directory, "_claim_home", lambda: None)
    link, public, own = (tmp_path / f"unisono-shared-{os.geteuid()}-{n}" for n in range(3))
    link.symlink_to(tmp_path)
    public.mkdir()
    public.chmod(0o777)
    assert member_directory("shop").parent == own
    link.unlink()  # the squatter cannot split the processes of a host either
    assert member_directory("shop").parent == own


def test_symbolic_link_cannot_redirect_a_checked_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "link").symlink_to(tmp_path)
    monkeypatch.setenv(directory.VARIABLE, str(tmp_path / "link"))
    assert member_directory("shop").parent == tmp_path


@pytest.mark.long
def test_member_outlives_its_directory_only_while_it_has_clients(host: Host) -> None:
    options = {"in_memory": True, "idle_timeout": 3_600, "lease": 100, **PATIENT}
    with blocking.shared("shop", **options) as old, old.lock("invoice") as lock:
        assert old.open("visits", Counter).add() == 1
        members, path = host.members(), member_directory("shop")
        path.parent.rename(host.directory / "first")
        with blocking.shared("shop", **options) as new:
            assert new.open("visits", Counter).add() == 2
        lock.check()
        assert host.members() == members
        wait_for(lambda: "is restored" in (path / "member.log").read_text())
        wait_for((path / "member.sock.store" / "admin.sock").exists)

    def has_exited() -> bool:
        shutil.rmtree(path, ignore_errors=True)
        return not host.members()

    wait_for(has_exited)
