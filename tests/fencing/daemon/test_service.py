"""One daemon in this process: what it opens, keeps, changes and remembers."""

import asyncio
import os
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from pathlib import Path

import pytest

from tests.fencing.daemon.serving import KEY
from tests.fencing.daemon.test_protection import ask_tcp
from unisono._base.config.settings import LoggingSettings
from unisono._base.errors import AddressUnavailable, ConnectionLost
from unisono._cli.metrics.status_cache import measure_fenced
from unisono._client.discovery import fenced_endpoint
from unisono._client.metrics.metrics import Sample
from unisono._fencing.core.replays import MARK_BYTES
from unisono._fencing.daemon import replay_file
from unisono._fencing.daemon.config_file import read_configuration
from unisono._fencing.daemon.replay_file import FILE_NAME, ReplayFile, read_marks
from unisono._fencing.daemon.service import FencingService
from unisono._fencing.daemon.sessions import Sessions
from unisono._fencing.limits import FENCING_SWITCHINGS_REMEMBERED_MAX
from unisono._fencing.wire.protocol import (
    BLOCK_BYTES,
    OFF,
    STATUS,
    STATUS_OFF,
    SUCCESS,
    answer_challenge,
)
from unisono._runtime.logs.daemon_log import DaemonLog
from unisono._runtime.status_server import StatusServer

CONFIGURATION = """
fence_virtd {{ listener = "tcp"; backend = "null"; }}
listeners {{ tcp {{ key_file = "{key}"; port = "{port}"; {listener} }} }}
backends {{ null {{ machines = "web, db"; }} }}
logging {{ to_stderr = "no"; to_syslog = "no"; }}
"""
Start = Callable[[], Awaitable[FencingService]]


class Files:
    """A configuration and its keys; `lines` is the log."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.lines: list[str] = []
        self.log = DaemonLog(LoggingSettings(to_stderr=False, to_syslog=False))
        self.log.listener = lambda _level, _subsystem, text: self.lines.append(text)
        for name, key in (("key", KEY), ("other", b"other")):
            (directory / name).write_bytes(key)
            (directory / name).chmod(0o600)
        with socket.socket() as free:
            free.bind(("127.0.0.1", 0))
            self.port = free.getsockname()[1]
        self.write()

    def write(self, *, key: str = "key", port: int = 0, listener: str = "") -> None:
        text = CONFIGURATION.format(key=key, port=port or self.port, listener=listener)
        (self.directory / "conf").write_text(text)

    async def ask(self, action: int, machine: str, key: bytes = KEY, port: int = 0) -> bytes:
        """The result, empty when the daemon closes the connection without one."""
        reader, writer = await asyncio.open_connection("127.0.0.1", port or self.port)
        try:
            writer.write(ask_tcp(action, machine, key) + bytes(BLOCK_BYTES))
            if answers := await reader.read(BLOCK_BYTES):
                assert answers == answer_challenge(2, key, bytes(BLOCK_BYTES))
                theirs = await reader.readexactly(BLOCK_BYTES)
                writer.write(answer_challenge(2, key, theirs))
            return await reader.read(1)
        except ConnectionResetError:
            return b""
        finally:
            writer.close()


@pytest.fixture
def files(tmp_path: Path) -> object:
    made = Files(tmp_path)
    yield made
    made.log.close()


@pytest.fixture
async def start(files: Files) -> AsyncIterator[Start]:
    started: list[FencingService] = []

    async def make() -> FencingService:
        read = partial(read_configuration, files.directory / "conf", files.directory)
        service = FencingService(read(), files.directory, files.log, read)
        started.append(service)
        service.start()
        await service.ready
        return service

    yield make
    for each in started:
        await each.close()


async def settled(files: Files, text: str) -> None:
    """Wait until the log says so."""
    for _ in range(5_000):
        if any(text in line for line in files.lines):
            return
        await asyncio.sleep(0.001)
    pytest.fail(f"not in the log: {text}\n{files.lines}")


async def test_service_when_started_then_serves_and_says_so(files: Files, start: Start) -> None:
    service = await start()
    assert service.ready.result() == "Serving 2 machines over tcp"
    assert await files.ask(OFF, "web") == bytes((SUCCESS,))
    assert await files.ask(STATUS, "web") == bytes((STATUS_OFF,))
    assert any("127.0.0.1 asked over tcp for off of web: done" in line for line in files.lines)
    service.stop("an error that nobody foresaw", status=15, clean=False)
    assert not service.stopped.done()
    service.stop("signal")
    assert service.stopped.result() == 0


async def test_configuration_when_changed_then_holds_and_machines_stay(
    files: Files, start: Start
) -> None:
    service = await start()
    await files.ask(OFF, "web")
    files.write(key="other")
    service.hang_up()
    await settled(files, "was read again and holds now")
    assert await files.ask(STATUS, "web") == b""
    assert await files.ask(STATUS, "web", b"other") == bytes((STATUS_OFF,))


@pytest.mark.parametrize("fault", ["syntax", "key", "port"])
async def test_configuration_when_wrong_then_the_one_before_holds_as_a_whole(
    files: Files, start: Start, fault: str
) -> None:
    service = await start()
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        if fault == "port":
            files.write(key="other", port=taken.getsockname()[1])
        elif fault == "key":
            files.write(key="absent")
        else:
            (files.directory / "conf").write_text("fence_virtd {")
        service.hang_up()
        await settled(files, "The configuration of before stays in force")
    assert await files.ask(STATUS, "web") == bytes((SUCCESS,))
    assert files.lines[-3].startswith({
        "syntax": f"{files.directory}/conf:1: found the end", "port": "listener tcp: cannot listen",
        "key": f"the key file {files.directory}/absent is missing",
    }[fault])  # fmt: skip


async def test_port_when_changed_then_open_before_the_old_one_closes(
    files: Files, start: Start
) -> None:
    service = await start()
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    files.write(port=port)
    service.hang_up()
    await settled(files, "was read again and holds now")
    assert await files.ask(STATUS, "web", port=port) == bytes((SUCCESS,))
    with pytest.raises(ConnectionRefusedError):
        await files.ask(STATUS, "web")


async def test_address_when_changed_then_the_port_can_stay(files: Files, start: Start) -> None:
    service = await start()
    files.write(listener='address = "0.0.0.0";')
    with socket.socket() as taken:
        taken.bind(("127.0.0.2", files.port))
        taken.listen()
        service.hang_up()
        await settled(files, "The configuration of before stays in force")
    assert await files.ask(STATUS, "web") == bytes((SUCCESS,))
    service.hang_up()
    await settled(files, "was read again and holds now")
    assert await files.ask(STATUS, "web") == bytes((SUCCESS,))


async def test_agent_when_it_has_ipv4_and_the_listener_ipv6_then_known_by_its_own_address(
    files: Files, start: Start
) -> None:
    files.write(listener='family = "ipv6"; address = "::";')
    await start()
    assert await files.ask(STATUS, "web") == bytes((SUCCESS,))
    assert files.lines[-1].startswith("127.0.0.1 asked over tcp")


MULTICAST = """
fence_virtd {{ listener = "a,b"; backend = "null"; }}
listeners {{
    multicast = "a" {{ key_file = "key"; port = "{port}"; interface = "{interface}"; }}
    multicast = "b" {{ key_file = "other"; port = "{port}"; address = "225.0.0.13"; }}
}}
backends {{ null {{ machines = "web"; }} }}
logging {{ to_stderr = "no"; to_syslog = "no"; }}
"""


async def test_multicast_when_for_several_interfaces_then_one_port_for_all(
    files: Files, start: Start
) -> None:
    file = files.directory / "conf"
    file.write_text(MULTICAST.format(port=files.port, interface="lo"))
    service = await start()
    assert service.ready.result() == "Serving 1 machines over a, b"
    file.write_text(MULTICAST.format(port=files.port, interface="other"))
    service.hang_up()
    await settled(files, "was read again and holds now")


async def test_port_when_taken_then_no_start(files: Files, start: Start) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", files.port))
        taken.listen()
        with pytest.raises(AddressUnavailable, match="in use; is fence_virtd running"):
            await start()


async def test_order_when_served_in_a_former_life_then_not_served_again(
    files: Files, start: Start
) -> None:
    order = ask_tcp(OFF, "web")
    for wanted in (BLOCK_BYTES, 0):
        service = await start()
        reader, writer = await asyncio.open_connection("127.0.0.1", files.port)
        writer.write(order + bytes(BLOCK_BYTES))
        try:
            assert len(await reader.read(BLOCK_BYTES)) == wanted
        except ConnectionResetError:
            assert not wanted
        writer.close()
        await service.close()
    assert len((files.directory / FILE_NAME).read_bytes()) == MARK_BYTES
    assert service.status()["fencing"]["dropped"]["replayed"] == 1


def test_replay_file_when_cut_or_long_then_read_and_shortened(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replay_file, "FENCING_SWITCHINGS_REMEMBERED_MAX", 2)
    assert FENCING_SWITCHINGS_REMEMBERED_MAX > 2
    path = tmp_path / FILE_NAME
    assert read_marks(path) == []
    marks = [bytes((n,)) * MARK_BYTES for n in range(3)]
    path.write_bytes(b"".join(marks) + b"half")
    assert read_marks(path) == marks[1:]
    assert path.read_bytes() == b"".join(marks[1:])


async def test_replay_file_when_the_disk_is_full_in_between_then_what_comes_after_is_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replay_file, "FENCING_SWITCHINGS_REMEMBERED_MAX", 2)
    path, told = tmp_path / FILE_NAME, list[str]()
    marks = [bytes((n,)) * MARK_BYTES for n in range(8)]
    write = os.write

    async def add(mark: bytes) -> None:
        file = ReplayFile(path, told.append)
        file.add(mark)
        await file.close()

    await add(marks[0])
    with monkeypatch.context() as full:
        full.setattr(replay_file.os, "write", lambda file, data: write(file, data[:7]))
        await add(marks[1])
    assert [text for text in told if "No space left" in text] == told != []
    await add(marks[2])
    assert read_marks(path) == [marks[0], marks[2]]
    for mark in marks[3:]:
        await add(mark)
        assert path.stat().st_size <= 5 * MARK_BYTES
    assert read_marks(path) == marks[-2:]


async def test_status_when_asked_for_then_metrics_for_everybody_on_the_host(
    files: Files, start: Start
) -> None:
    service = await start()
    await files.ask(STATUS, "nobody")
    path = fenced_endpoint(files.directory).path
    assert path is not None
    with pytest.raises(ConnectionLost, match="Cannot connect to unisono-fenced"):
        await measure_fenced(files.directory)
    server = StatusServer(path, service.status)
    try:
        assert os.stat(path).st_mode & 0o777 == 0o666
        measured = await measure_fenced(files.directory)
    finally:
        server.close()
    found = {each.family.name: each.samples for each in measured}
    assert found["unisono_fencing_requests_total"] == [Sample(("status", "unknown"), 1.0)]
    assert found["unisono_fencing_hypervisor_up"] == [Sample(("web, db",), 1.0)]


async def test_sessions_when_all_are_taken_then_only_the_slow_make_space(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    from unisono._fencing.daemon import sessions as module

    failures: list[BaseException] = []
    ended: list[tuple[str, bool]] = []
    sessions = Sessions(2, 1, failures.append)

    def begin(source: str, *, proves: bool = False) -> bool:
        async def work() -> bool:
            if proves:
                sessions.proved()
            await asyncio.Event().wait()
            return True

        return sessions.start(source, work, lambda done: ended.append((source, done)))

    assert begin("a") and begin("b", proves=True)
    await asyncio.sleep(0)
    assert not begin("c") and not begin("a")
    monkeypatch.setattr(module, "FENCING_SLOW_SECONDS", 0)
    assert not begin("b"), "who has proved the key stays"
    assert begin("c")
    await asyncio.sleep(0.001)
    assert ended == [("a", False)] and len(sessions) == 2

    async def fail() -> bool:
        raise ValueError

    assert sessions.start("d", fail, lambda done: ended.append(("d", done)))
    await asyncio.sleep(0.001)
    assert [type(each) for each in failures] == [ValueError] and ended[-1] == ("d", False)
    await sessions.close()
    assert not sessions
