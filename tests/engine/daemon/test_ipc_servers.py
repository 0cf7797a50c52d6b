"""Tests of the daemon's set of IPC servers."""

import asyncio
import os
from pathlib import Path
from unittest.mock import Mock

from unisono._base.ids import Credentials, Pid
from unisono._daemon.instance import Instance
from unisono.engine.daemon.node import IpcServers
from unisono.engine.ipc.directory import ConnectionDirectory


def test_start_removes_shared_memory_of_dead_daemons(
    tmp_path: Path,
) -> None:
    own = ConnectionDirectory(Credentials(Pid(1), os.geteuid(), os.getegid()), 3)
    left = Path(own.path.replace(f"qb-{os.getpid()}-", "qb-999999999-"))
    left.mkdir()
    (left / "qb-request-cpg-data").touch()

    async def start() -> None:
        servers = IpcServers(Instance(tmp_path), Mock(), ipc_type="shm", log_events=Mock())
        servers.start()
        servers.close()

    asyncio.run(start())
    assert not left.exists()
    assert Path(own.path).exists()
    own.remove()
