"""Tests for the socket on which the daemon reports its status at any time."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from unisono._base.errors import WireError
from unisono._os.linux.control_server import EVERYONE, ControlServer
from unisono.engine.client.daemon_status import read_status
from unisono.engine.client.discovery import status_endpoint


async def test_large_status_is_sent_only_to_permitted_clients(tmp_path: Path) -> None:
    status: Any = {"quorum_shortage": "x" * 900_000}
    verdicts = [False, True]
    access = EVERYONE._replace(admits=lambda _credentials: verdicts.pop())
    server = ControlServer(status_endpoint(tmp_path), access, status=lambda: status)
    server.start()
    try:
        assert await asyncio.to_thread(read_status, status_endpoint(tmp_path)) == status
        with pytest.raises(WireError):
            await asyncio.to_thread(read_status, status_endpoint(tmp_path))
    finally:
        server.close()
    assert not await asyncio.to_thread(lambda: list(tmp_path.iterdir()))
