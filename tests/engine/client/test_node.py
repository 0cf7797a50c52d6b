"""Tests of `Node`: discovery, authentication of the daemon, and queries."""

import asyncio
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.engine.client.fake_daemon import FakeDaemon
from unisono import blocking
from unisono._base.errors import ClusterError, ConnectionLost, CsError, UsageError
from unisono._base.levels import Levels
from unisono._base.version import VERSION
from unisono.engine.client.aio.node import connect
from unisono.engine.client.discovery import libqb_endpoint, stream_endpoint
from unisono.engine.client.instance import find_instance
from unisono.engine.commands.reload import request_reload
from unisono.engine.wire import stream_protocol
from unisono.engine.wire.announcement import Announcement


async def test_open_node_reports_id_protocol_and_status(tmp_path: Path) -> None:
    async with FakeDaemon(tmp_path, node_id=7), connect(str(tmp_path)) as node:
        assert node.node_id == 7
        assert node.protocol == "stream"
        assert await node.status() == {"node_id": 7, "clients": 1, "nodes": [7]}


async def test_members_works_for_any_group(tmp_path: Path) -> None:
    async with FakeDaemon(tmp_path), connect(tmp_path) as node:
        assert await node.members("g") == ()
        async with node.group(b"g") as group:
            assert await node.members(b"g") == (group.me,)


async def test_concurrent_queries_get_their_own_responses(tmp_path: Path) -> None:
    async with FakeDaemon(tmp_path) as daemon, connect(tmp_path) as node:
        async with node.group("g") as group:
            answers = await asyncio.gather(*[node.members(name) for name in ["g", "h"] * 20])
        assert answers == [(group.me,), ()] * 20
        requests = [f.request for f in daemon.frames if isinstance(f, stream_protocol.Query)]
        assert len(set(requests)) == 40


async def test_concurrent_queries_share_one_reconnect(
    tmp_path: Path,
) -> None:
    async with FakeDaemon(tmp_path) as daemon, connect(tmp_path, reconnect=True) as node:
        await daemon.die()
        await daemon.start()
        await asyncio.gather(*[node.status() for _ in range(5)])
        assert len(daemon.clients) == 1


async def test_unsupported_query_raises_daemon_error(tmp_path: Path) -> None:
    async with FakeDaemon(tmp_path) as daemon, connect(tmp_path) as node:
        on_frame = daemon._on_frame

        def refuse(client: object, frame: stream_protocol.ToDaemon) -> None:
            if isinstance(frame, stream_protocol.Query):
                frame.what = 99
            on_frame(client, frame)  # type: ignore[arg-type]  # the client is only passed through

        daemon._on_frame = refuse  # type: ignore[method-assign]  # corrupt the queries
        with pytest.raises(ClusterError) as caught:
            await node.status()
        assert caught.value.code is CsError.NOT_SUPPORTED


@pytest.mark.parametrize("protocol", ["auto", "stream", "qb"])
async def test_connect_without_daemon_suggests_cause(tmp_path: Path, protocol: str) -> None:
    text = f"Cannot connect to unisonod: is it running? (instance: {tmp_path})"
    with pytest.raises(ConnectionLost) as caught:
        async with connect(tmp_path, protocol=protocol):
            pass
    assert str(caught.value) == text
    assert caught.value.code is CsError.LIBRARY


async def test_stale_socket_raises_connection_lost(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "unisono.sock"))
    with pytest.raises(ConnectionLost):
        async with connect(tmp_path):
            pass


async def test_instance_defaults_to_environment_variable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("UNISONO_INSTANCE", str(tmp_path))
    async with FakeDaemon(tmp_path, node_id=9), connect() as node:
        assert node.node_id == 9
    assert find_instance("/elsewhere") == Path("/elsewhere")


def test_default_endpoint_is_abstract(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.delenv("UNISONO_INSTANCE", raising=False)
    assert find_instance(None) is None
    assert stream_endpoint(None).address == b"\0unisono".ljust(108, b"\0")
    assert str(libqb_endpoint(Path("/run/one"), "cpg")) == "/run/one/cpg"


async def test_connect_retries_busy_daemon(tmp_path: Path) -> None:
    async with FakeDaemon(tmp_path) as daemon:
        daemon.busy_hellos = 3
        async with connect(tmp_path):
            pass
        assert daemon.frames.count(stream_protocol.Hello(stream_protocol.THIS_PROCESS)) == 4


async def test_rejected_handshake_reports_reason(tmp_path: Path) -> None:
    async with FakeDaemon(tmp_path) as daemon:
        daemon.refuse_hello = CsError.ACCESS
        with pytest.raises(ClusterError) as caught:
            async with connect(tmp_path):
                pass
    assert caught.value.code is CsError.ACCESS
    text = "Permission denied: connect as root, or add this user to a uidgid section"
    assert str(caught.value) == text


async def test_every_client_names_both_releases_of_a_mismatch(tmp_path: Path) -> None:
    async with FakeDaemon(tmp_path) as daemon:
        daemon.announcement = Announcement(Levels(7, 8), "9.0.0")
        for attempt in (
            lambda: connect(tmp_path, reconnect=True).open(),
            lambda: asyncio.to_thread(blocking.connect(tmp_path).__enter__),
            lambda: asyncio.to_thread(request_reload, tmp_path),
        ):
            with pytest.raises(ClusterError, match=f"9.0.0.*7 to 8.*release {VERSION}") as caught:
                await attempt()
            assert caught.value.code is CsError.VERSION


async def test_connect_times_out_on_silent_daemon(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "unisono.sock"))
        listener.listen()
        with pytest.raises(ClusterError) as caught:
            async with connect(tmp_path, timeout=0.01):
                pass
    assert caught.value.code is CsError.TIMEOUT


@pytest.fixture
def impostor(tmp_path: Path) -> Iterator[Path]:
    """An instance directory with a socket on which uid 65534 has called listen()."""
    serve = (
        "import os, socket, sys\n"
        "s = socket.socket(socket.AF_UNIX); s.bind(sys.argv[1]); os.setuid(65534)\n"
        "s.listen(); print(flush=True); sys.stdin.read()\n"
    )
    command = [sys.executable, "-c", serve, str(tmp_path / "unisono.sock")]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()
        yield tmp_path
        process.communicate()


@pytest.mark.root
async def test_daemon_of_untrusted_user_is_rejected(impostor: Path) -> None:
    with pytest.raises(ClusterError, match="uid 65534") as caught:
        async with connect(impostor):
            pass
    assert caught.value.code is CsError.SECURITY


def test_unknown_protocol_raises_usage_error() -> None:
    with pytest.raises(UsageError, match="'auto', 'stream' or 'qb'"):
        connect(protocol="tcp")


async def test_unopened_node_raises_usage_error(tmp_path: Path) -> None:
    node = connect(tmp_path)
    with pytest.raises(UsageError):
        _ = node.node_id
    with pytest.raises(UsageError):
        await node.status()


@pytest.mark.long
def test_import_is_lazy_and_never_loads_engine() -> None:
    code = (
        "import sys, unisono\n"
        "heavy = {'asyncio', 'socket', 'json'} & set(sys.modules)\n"
        "assert not heavy, heavy\n"
        "names = set(unisono.__all__) - {'embedded'}  # the only name that needs the engine\n"
        "assert all(hasattr(unisono, name) for name in names)\n"
        "assert set(unisono.__all__) <= set(dir(unisono))\n"
        "assert not hasattr(unisono, 'nonsense')\n"
        "engine = {f'unisono.engine.{name}' for name in ('core', 'net', 'services', 'totem')}\n"
        "assert not engine & set(sys.modules)\n"
    )
    subprocess.run([sys.executable, "-c", code], check=True, env=dict(os.environ))
