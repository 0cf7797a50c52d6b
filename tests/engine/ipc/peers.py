"""Helpers that run a libqb server in a subprocess and perform raw handshakes with it."""

import json
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.engine.ipc import local_cpg
from tests.support import forked
from unisono._os.linux.endpoint import instance_endpoint
from unisono.engine.client.qb_client import QbClient, connect
from unisono.engine.wire.ipc import qb

SERVER = local_cpg.__name__
SECONDS_MAX = 40.0


class ServerProcess:
    """A running server process. `report` is filled in once it has exited."""

    def __init__(self, process: "subprocess.Popen[str]", instance: Path) -> None:
        self.process = process
        self.instance = instance
        self.report: dict[str, Any] = {}

    def connect(self, service: str = "cpg") -> QbClient:
        return connect(instance_endpoint(self.instance, service))

    def stream(self, service: str = "cpg") -> socket.socket:
        return instance_endpoint(self.instance, service).connect(5.0)

    def directories(self) -> list[str]:
        """Return the names of the server's directories in /dev/shm."""
        pattern = f"qb-{self.process.pid}-*"
        return sorted(path.name for path in Path("/dev/shm").glob(pattern))

    def descriptors(self) -> int:
        return sum(1 for _ in Path(f"/proc/{self.process.pid}/fd").iterdir())

    def await_directories(self, count: int) -> None:
        """Wait until the server has exactly `count` connection directories."""
        end = time.monotonic() + SECONDS_MAX
        while len(self.directories()) != count:
            assert time.monotonic() < end, self.directories()
            time.sleep(0.002)

    def await_descriptors(self, count: int) -> None:
        """Wait until the server has exactly `count` open descriptors."""
        end = time.monotonic() + SECONDS_MAX
        while self.descriptors() != count:
            assert time.monotonic() < end, (self.descriptors(), count)
            time.sleep(0.002)


@contextmanager
def run_server(
    instance: Path | None, kind: str, *options: str, survives: bool = True
) -> Iterator[ServerProcess]:
    """Run local_cpg.py and, unless `survives` is false, check that it survives the test.

    Without an instance directory it binds libqb's abstract names, which requires a private network
    namespace.
    """
    command = ["-m", SERVER, kind, *options]
    if instance is not None:
        command += ["--instance", str(instance)]
    process = forked.start(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        assert process.stdout.readline() == "ready\n"
        server_process = ServerProcess(process, instance or Path())
        yield server_process
        if not survives:
            return
        assert process.poll() is None, "the server died"
        out, _ = process.communicate("", timeout=SECONDS_MAX)
        assert process.returncode == 0
        server_process.report = json.loads(out)
        assert server_process.directories() == []
    finally:
        process.stdin.close()
        process.stdout.close()
        if process.poll() is None:
            process.kill()
        process.wait()


def do_handshake(stream: socket.socket, requested_size: int = 1 << 20) -> qb.ConnectReply:
    """Send a connect request and return the reply, without opening the transport."""
    stream.sendall(qb.encode_connect_request(requested_size))
    return receive_reply(stream)


def receive_reply(stream: socket.socket) -> qb.ConnectReply:
    data = stream.recv(qb.CONNECT_REPLY.size, socket.MSG_WAITALL)
    return qb.decode_connect_reply(memoryview(data))
