"""The numbers that everybody on a host may read."""

import asyncio
import errno
import json
from pathlib import Path

import pytest

from unisono._runtime import status_server
from unisono._runtime.status_server import StatusServer


async def ask(path: Path) -> object:
    reader, writer = await asyncio.open_unix_connection(str(path))
    try:
        return json.loads(await reader.read())
    finally:
        writer.close()


async def test_server_when_no_descriptor_is_free_then_pauses_and_goes_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(status_server, "PAUSE_SECONDS", 0.01)
    server = StatusServer(tmp_path / "status.sock", lambda: {"answers": True})
    real, refusals = server._listener.socket, 0

    class Full:
        """The socket of a process that has as many files open as it may."""

        fileno = real.fileno

        def accept(self) -> object:
            nonlocal refusals
            refusals += 1
            if refusals > 2:
                return real.accept()
            raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(server._listener, "socket", Full())
    try:
        async with asyncio.timeout(10):
            assert await ask(tmp_path / "status.sock") == {"answers": True}
    finally:
        monkeypatch.undo()
        server.close()
    assert refusals == 4  # twice none was free; then one waited, and nobody else
