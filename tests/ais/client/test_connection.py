"""Tests for the client's connection: daemon authentication and protocol errors."""

import asyncio
import socket
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

import pytest

from unisono import ais
from unisono._base.errors import ClusterError, CsError
from unisono.ais.client.aio.backend import Connection, now

IMPOSTOR = """
import socket, sys
listener = socket.socket(socket.AF_UNIX)
listener.bind(sys.argv[1] + "/ais.sock")
listener.listen()
print("listening", flush=True)
sys.stdin.read()
"""


@pytest.mark.root
def test_client_rejects_daemon_run_by_another_user(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        directory.chmod(0o777)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        argv = [sys.executable, "-c", IMPOSTOR, name]
        with subprocess.Popen(argv, user=1234, group=1234, extra_groups=[], **pipes) as impostor:  # type: ignore[call-overload]  # untyped keyword arguments
            assert impostor.stdout.readline() == b"listening\n"
            with pytest.raises(ClusterError, match="served by uid 1234") as caught:
                ais.blocking.connect(directory).open()
            assert caught.value.code is CsError.SECURITY
            # The default directory's owner identifies the daemon. Here it belongs to root.
            monkeypatch.setattr("unisono.ais.paths.AIS_RUN_DIR", directory)
            with pytest.raises(ClusterError, match="served by uid 1234"):
                ais.blocking.connect().open()
            impostor.stdin.close()


def test_protocol_violation_closes_connection(tmp_path: Path) -> None:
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


async def test_each_request_times_out_at_its_own_deadline() -> None:
    ours, daemon = socket.socketpair()
    ours.setblocking(False)
    connection = Connection(ours)

    async def wait(number: int, seconds: float) -> None:
        deadline = now() + seconds
        with pytest.raises(ClusterError) as caught:
            await connection.wait_for_response(number, deadline)
        assert caught.value.code is CsError.TIMEOUT
        assert now() > deadline - 0.001  # the loop's timers may be slightly early

    with daemon:
        distant = asyncio.create_task(wait(1, 3600))
        try:
            await asyncio.gather(wait(2, 0.01), wait(3, 0.005), wait(4, 0))
            assert not distant.done()
        finally:
            distant.cancel()
            await asyncio.wait([distant])
            connection.close()
