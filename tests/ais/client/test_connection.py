"""Whom the library believes, and whom it leaves the connection to."""

import asyncio
import socket
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

import pytest

from tests.ais.client.cluster import in_thread
from unisono import ais
from unisono._base.errors import ClusterError, CsError
from unisono._client import discovery
from unisono.ais._client.aio.backend import Connection, now

IMPOSTOR = """
import socket, sys
listener = socket.socket(socket.AF_UNIX)
listener.bind(sys.argv[1] + "/ais.sock")
listener.listen()
print("listening", flush=True)
sys.stdin.read()
"""
FORKING = """
import os, sys
from unisono import ConnectionLost, ais
with ais.blocking.connect(sys.argv[1]) as session, session.lock("x") as lock:
    child = os.fork()
    if not child:
        try:
            session.view()
        except ConnectionLost as reason:
            print(reason, flush=True)
        os._exit(0)
    os.waitpid(child, 0)
    print(session.view().members, lock.is_held)
"""


@pytest.mark.root
def test_daemon_when_another_user_poses_as_it_then_the_program_refuses_to_talk(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        directory.chmod(0o777)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        argv = [sys.executable, "-c", IMPOSTOR, name]
        with subprocess.Popen(argv, user=1234, group=1234, extra_groups=[], **pipes) as impostor:  # type: ignore[call-overload]  # Popen with these pipes
            assert impostor.stdout.readline() == b"listening\n"
            with pytest.raises(ClusterError, match="served by uid 1234") as caught:
                ais.blocking.connect(directory).open()
            assert caught.value.code is CsError.SECURITY
            # The machine's own directory says who the daemon is: it belongs to root here.
            monkeypatch.setattr(discovery, "AIS_RUN_DIR", directory)
            with pytest.raises(ClusterError, match="served by uid 1234"):
                ais.blocking.connect().open()
            impostor.stdin.close()


def test_connection_when_the_program_forks_then_it_is_the_parents(tmp_path: Path) -> None:
    with in_thread({tmp_path / "alice": (1, 1001)}):
        argv = [sys.executable, "-c", FORKING, tmp_path / "alice"]
        answer = subprocess.run(argv, capture_output=True, text=True, check=False, timeout=20)
    lines = ["The AIS session belongs to the parent process: connect again after fork()", "1 True"]
    assert (answer.stdout.splitlines(), answer.stderr) == (lines, "")


def test_connection_when_the_daemon_breaks_the_protocol_then_it_ends(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "ais.sock"))
        listener.listen()

        def answer() -> None:
            stream, _ = listener.accept()
            with stream:
                stream.sendall(bytes(16))
                stream.recv(100)

        thread = threading.Thread(target=answer)
        thread.start()
        with pytest.raises(ClusterError, match="violated the protocol"):
            ais.blocking.connect(tmp_path).open()
        thread.join()


async def test_answers_when_none_comes_then_each_waits_until_its_own_deadline() -> None:
    ours, daemon = socket.socketpair()
    ours.setblocking(False)
    connection = Connection(ours)
    ended = []

    async def wait(number: int, seconds: float) -> None:
        with pytest.raises(ClusterError) as caught:
            await connection.answer(number, now() + seconds)
        assert caught.value.code is CsError.TIMEOUT
        ended.append(number)

    with daemon:
        await asyncio.gather(wait(1, 0.03), wait(2, 0.01), wait(3, 0.02), wait(4, 0))
        connection.close()
    assert ended == [4, 2, 3, 1]
