"""Tests for `unisono admin reload` against unresponsive daemons."""

import os
import socket
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from unisono._base.ids import NodeId, RingId, RingSeq
from unisono.engine.client import request
from unisono.engine.commands import reload
from unisono.engine.wire import stream_protocol


@pytest.fixture
def listener(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    """Listen on the daemon's socket without responding, and shorten the client's timeouts."""
    # With a frozen clock, the progress message always comes before the timeout.
    monkeypatch.setattr(request, "time", SimpleNamespace(monotonic=lambda: 0.0))
    monkeypatch.setattr(request, "_TIMEOUT_SECONDS_MIN", 0.001)
    monkeypatch.setattr(request, "_REPORT_AFTER_SECONDS", 0.001)
    monkeypatch.setattr(request, "_GRACE_SECONDS", 0.002)
    monkeypatch.setattr(reload, "TIMEOUT_SECONDS", 0.002)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "unisono.sock"))
        listener.listen()
        yield listener


@pytest.mark.usefixtures("listener")
def test_hung_daemon_is_reported_with_remedy(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert reload.run(["--instance", str(tmp_path)]) == reload.EXIT_REJECTED
    waiting, error = capsys.readouterr().err.splitlines()
    assert waiting == f"unisono admin reload: waiting for the daemon (process {os.getpid()}) ..."
    assert "running but not responding" in error
    assert "restart it" in error


@pytest.mark.usefixtures("listener")
def test_hung_peers_are_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    client, daemon = socket.socketpair()
    with client, daemon:
        daemon.sendall(stream_protocol.encode_welcome(1, 1, RingId(NodeId(1), RingSeq(4))))
        monkeypatch.setattr(request, "connect_stream", lambda _endpoint: client)
        assert reload.run(["--instance", str(tmp_path)]) == reload.EXIT_REJECTED
    waiting, error = capsys.readouterr().err.splitlines()
    assert waiting == "unisono admin reload: waiting for the other nodes ..."
    assert "`unisono status`" in error
