"""Tests for `unisono reload` against unresponsive daemons."""

import os
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from unisono._base.ids import NodeId, RingId, RingSeq
from unisono._base.wire import stream_protocol
from unisono._cli import reload
from unisono._client import request


@pytest.fixture
def listener(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    """A fake daemon socket, with the client's timeouts shortened."""
    monkeypatch.setattr(request, "_PATIENCE_SECONDS", 0.01)
    monkeypatch.setattr(request, "_GRACE_SECONDS", 0.1)
    monkeypatch.setattr(reload, "SECONDS_MAX", 0.1)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "unisono.sock"))
        listener.listen()
        yield listener


@pytest.mark.usefixtures("listener")
def test_hung_daemon_is_reported_with_remedy(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert reload.run(["--instance", str(tmp_path)]) == reload.EXIT_REFUSED
    waiting, end = capsys.readouterr().err.splitlines()
    assert waiting == f"unisono reload: waiting for the daemon (process {os.getpid()}) ..."
    assert "runs and does not answer" in end
    assert "restart it" in end


def test_hung_peers_are_reported(
    tmp_path: Path, listener: socket.socket, capsys: pytest.CaptureFixture[str]
) -> None:
    def greet() -> None:
        with listener.accept()[0] as stream:
            stream.sendall(stream_protocol.encode_welcome(1, 1, RingId(NodeId(1), RingSeq(4))))
            while stream.recv(1024):
                pass

    with ThreadPoolExecutor(1) as threads:
        greeting = threads.submit(greet)
        assert reload.run(["--instance", str(tmp_path)]) == reload.EXIT_REFUSED
        greeting.result()
    waiting, end = capsys.readouterr().err.splitlines()
    assert waiting == "unisono reload: waiting for the other nodes ..."
    assert "`unisono status`" in end
