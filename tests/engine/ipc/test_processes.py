"""Tests that connections close with their process, even if a forked child holds them."""

import asyncio
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import anyio
import pytest

from unisono._os.linux.endpoint import instance_endpoint
from unisono.engine.client.qb_client import connect
from unisono.engine.ipc.qb import QbServer
from unisono.engine.ipc.server import Clients
from unisono.engine.ipc.stream import StreamServer
from unisono.engine.ipc_interface import ClientConnected, ClientDisconnected, ClientRequest, Service
from unisono.engine.wire.ipc import cpg

SECONDS_MAX = 60
KINDS = ["stream", "shm", "socket"]
STREAM_FRAME = bytes([8, 0, 0, 0, 4, 0, 0, 0])
FORKING = """
import os, signal, socket, sys, time
from pathlib import Path
from unisono._os.linux.endpoint import instance_endpoint
from unisono.engine.client.qb_client import connect
from unisono.engine.wire.ipc import cpg
def stream():
    client = socket.socket(socket.AF_UNIX)
    client.connect(sys.argv[1] + "/stream")
    return client
def speak(client):
    if sys.argv[2] == "stream":
        client.sendall(bytes([8, 0, 0, 0, 4, 0, 0, 0]))
    else:
        client.try_send([cpg.encode_local_get()])
def die(*_):
    speak(clients[0])
    os.kill(os.getpid(), signal.SIGKILL)
path = Path(sys.argv[1])
clients = [
    stream() if sys.argv[2] == "stream" else connect(instance_endpoint(path, sys.argv[2]))
    for _ in range(2)
]
for client in clients:
    speak(client)
signal.signal(signal.SIGTERM, die)
if os.fork():
    while True:
        time.sleep(0.01)
print("forked", flush=True)
sys.stdin.read()
print("ends", flush=True)
"""


class CountingHandler:
    """A handler that only counts events."""

    def __init__(self) -> None:
        self.connected = 0
        self.gone = 0
        self.requests = 0

    def submit_run(self, client: object, messages: object) -> int:
        return 0

    def end_batch(self) -> None:
        pass

    def admit(self, *_: object) -> int:
        return 0

    def submit(self, request: ClientConnected | ClientRequest | ClientDisconnected) -> None:
        match request:
            case ClientConnected():
                self.connected += 1
            case ClientDisconnected():
                self.gone += 1
            case ClientRequest():
                self.requests += 1


class Daemon:
    """One server per transport, sharing a client table."""

    def __init__(self, directory: Path) -> None:
        self.handler, clients = CountingHandler(), Clients()
        self.processes = clients.processes
        endpoints = [instance_endpoint(directory, kind) for kind in KINDS]
        self.servers = (
            StreamServer(Service.STREAM, endpoints[0], self.handler, clients=clients),
            QbServer(Service.CPG, endpoints[1], "shm", self.handler, clients=clients),
            QbServer(Service.CFG, endpoints[2], "socket", self.handler, clients=clients),
        )
        for server in self.servers:
            server.start()

    async def until(self, counter: str, count: int) -> None:
        """Wait until the handler's counter `counter` reaches `count`."""
        with anyio.fail_after(SECONDS_MAX):
            while getattr(self.handler, counter) != count:
                await anyio.sleep(0.001)


@pytest.fixture
async def daemon(tmp_path: Path) -> AsyncIterator[Daemon]:
    daemon = Daemon(tmp_path)
    yield daemon
    for server in daemon.servers:
        server.close()
    assert len(daemon.processes._descriptors) == 0


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
async def test_killed_client_is_served_and_dropped_despite_forked_child(
    daemon: Daemon, tmp_path: Path, kind: str
) -> None:
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", FORKING, str(tmp_path), kind, stdin=pipe, stdout=pipe
    )
    assert process.stdin is not None
    assert process.stdout is not None
    await daemon.until("connected", 2)
    assert await process.stdout.readline() == b"forked\n"
    assert (daemon.handler.gone, len(daemon.processes._descriptors)) == (0, 1)
    if kind != "socket":  # datagram requests do not travel on the stream that signals EOF
        for server in daemon.servers:
            server.pause()
    process.terminate()
    with anyio.fail_after(SECONDS_MAX):
        while daemon.processes._descriptors:
            await anyio.sleep(0.001)
    for server in daemon.servers:
        server.resume()
    await daemon.until("gone", 2)
    assert daemon.handler.requests >= (2 if kind == "socket" else 3)
    process.stdin.close()
    assert await process.stdout.read() == b"ends\n", "the child must outlive its parent"
    await process.wait()


@pytest.mark.parametrize("kind", KINDS)
async def test_disconnect_of_a_held_client_is_detected(
    daemon: Daemon, tmp_path: Path, kind: str
) -> None:
    """A held client is not being read, but its final requests must still be served."""
    endpoint = instance_endpoint(tmp_path, kind)
    if kind == "stream":
        stream = await asyncio.to_thread(endpoint.connect, SECONDS_MAX)
        stream.sendall(STREAM_FRAME)
    else:
        client = await asyncio.to_thread(connect, endpoint)
    await daemon.until("connected", 1)
    [connection] = [item for server in daemon.servers for item in server.connections]
    await daemon.until("requests", int(kind == "stream"))
    connection.hold(True)
    if kind == "stream":
        stream.sendall(STREAM_FRAME)
        stream.close()
    else:
        client.try_send([cpg.encode_local_get()])
        client.close()
    await daemon.until("gone", 1)
    assert daemon.handler.requests == {"stream": 2, "shm": 1, "socket": 0}[kind]
