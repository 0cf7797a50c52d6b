"""A fake daemon that drops client connections at random, for use in a separate process.

    python -m tests.engine.client.dropping_daemon DIRECTORY {stream|qb} SEED

It prints "ready" and then reads commands from standard input. After "drop", it closes each
connection at a point determined by the seed; after "stop", it no longer does. It exits at end of
input.
"""

import asyncio
import random
import sys
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Final

from tests.engine.client.fake_daemon import Client, FakeDaemon
from tests.engine.ipc.local_cpg import LocalCpg, make_servers
from unisono._base.ids import ClientId, Credentials, Pid
from unisono.engine.ipc_interface import ClientConnected, ClientDisconnected, ClientRequest, Service
from unisono.engine.wire import stream_protocol

FRAMES_MAX: Final = 8
"""The maximum number of frames or requests that a connection survives."""


class DroppingDaemon(FakeDaemon):
    """A stream-protocol daemon that disconnects before HELLO, within a frame or between frames."""

    def __init__(self, directory: Path, rng: random.Random) -> None:
        super().__init__(directory, distinct_pids=True)
        self.rng = rng
        self.is_dropping = False
        self.remaining: dict[Client, int] = {}
        """The number of frames until each connection is dropped."""

    async def _read(self, reader: asyncio.StreamReader, client: Client) -> None:
        if self.is_dropping and self.rng.random() < 0.1:
            return
        try:
            await super()._read(reader, client)
        finally:
            self.remaining.pop(client, None)

    def _on_frame(self, client: Client, frame: stream_protocol.ToDaemon) -> None:
        super()._on_frame(client, frame)
        self.batches.clear()
        self.frames.clear()
        if self.is_dropping:
            remaining = self.remaining.get(client) or self.rng.randint(1, FRAMES_MAX)
            self.remaining[client] = remaining - 1
            if remaining == 1:
                frame_bytes = stream_protocol.encode_answer(1, bytes(100))
                client.send(frame_bytes[: self.rng.choice([0, 1, 20, 107])])
                raise ConnectionError("dropped")


class DroppingCpg(LocalCpg):
    """A libqb CPG server that disconnects clients, and gives each connection a new pid."""

    def __init__(self, rng: random.Random) -> None:
        super().__init__(frozenset(range(100_000)))
        self.rng = rng
        self.is_dropping = False
        self.remaining: dict[ClientId, int] = {}
        self.numbers = count(1001)

    def admit(self, service: Service, credentials: Credentials) -> int:
        return 0

    def submit(self, request: ClientConnected | ClientRequest | ClientDisconnected) -> None:
        super().submit(request)
        client = request.client
        if isinstance(request, ClientConnected):
            self.pids[client] = Pid(next(self.numbers))
        elif isinstance(request, ClientDisconnected):
            self.remaining.pop(client, None)
        elif self.is_dropping:
            remaining = self.remaining.get(client) or self.rng.randint(1, FRAMES_MAX)
            self.remaining[client] = remaining - 1
            if remaining == 1:
                self.clients.disconnect(client, "dropped")


async def serve(directory: Path, protocol: str, seed: int) -> None:
    """Serve clients until standard input is closed."""
    rng = random.Random(seed)
    commands: asyncio.Queue[str] = asyncio.Queue()
    asyncio.get_running_loop().add_reader(
        sys.stdin, lambda: commands.put_nowait(sys.stdin.readline())
    )
    if protocol == "stream":
        async with DroppingDaemon(directory, rng) as daemon:
            await run_commands(
                commands, lambda is_dropping: setattr(daemon, "is_dropping", is_dropping)
            )
    else:
        handler = DroppingCpg(rng)
        make_servers(handler, "shm", directory)
        await run_commands(
            commands, lambda is_dropping: setattr(handler, "is_dropping", is_dropping)
        )
        for server in handler.servers.values():
            server.close()


async def run_commands(commands: asyncio.Queue[str], set_drops: Callable[[bool], None]) -> None:
    """Turn dropping on and off as commanded, until the end of input."""
    print("ready", flush=True)
    while command := await commands.get():
        set_drops(command == "drop\n")


if __name__ == "__main__":
    asyncio.run(serve(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3])))
