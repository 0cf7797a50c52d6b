"""A daemon that drops its clients' connections at random moments, in a process of its own.

    python -m tests.client.dropping_daemon DIRECTORY {stream|qb} SEED

Prints "ready". While a line on its standard input says "drop", each new connection ends at a
moment that the seed decides; after "calm" none does. Ends with its standard input.
"""

import asyncio
import random
import sys
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Final

from tests.client.fake_daemon import Client, FakeDaemon
from tests.engine.ipc.local_cpg import LocalCpg, make_servers
from unisono._base.ids import ClientId, Pid
from unisono._base.ipc_interface import (
    ClientConnected,
    ClientGone,
    ClientRequest,
    Credentials,
    Service,
)
from unisono._base.wire import stream_protocol

FRAMES_MAX: Final = 8
"""A connection ends after at most so many frames or requests: greeting, joining, or sending."""


class DroppingDaemon(FakeDaemon):
    """The stream protocol: ends before HELLO is read, in a frame, or between two."""

    def __init__(self, directory: Path, dice: random.Random) -> None:
        super().__init__(directory, distinct_pids=True)
        self.dice = dice
        self.drops = False
        self.left: dict[Client, int] = {}
        """Frames after which a connection ends."""

    async def _read(self, reader: asyncio.StreamReader, client: Client) -> None:
        if self.drops and self.dice.random() < 0.1:
            return
        try:
            await super()._read(reader, client)
        finally:
            self.left.pop(client, None)

    def _on_frame(self, client: Client, frame: stream_protocol.ToDaemon) -> None:
        super()._on_frame(client, frame)
        self.batches.clear()
        self.frames.clear()
        if self.drops:
            left = self.left.get(client) or self.dice.randint(1, FRAMES_MAX)
            self.left[client] = left - 1
            if left == 1:
                half = stream_protocol.encode_answer(1, bytes(100))
                client.send(half[: self.dice.choice([0, 1, 20, 107])])
                raise ConnectionError("dropped")


class DroppingCpg(LocalCpg):
    """libqb: ends after some requests. What the client's process was to the group is forgotten."""

    def __init__(self, dice: random.Random) -> None:
        super().__init__(frozenset(range(100_000)))
        self.dice = dice
        self.drops = False
        self.left: dict[ClientId, int] = {}
        self.numbers = count(1001)

    def admit(self, service: Service, credentials: Credentials) -> int:
        return 0

    def submit(self, request: ClientConnected | ClientRequest | ClientGone) -> None:
        super().submit(request)
        client = request.client
        if isinstance(request, ClientConnected):
            self.pids[client] = Pid(next(self.numbers))
        elif isinstance(request, ClientGone):
            self.left.pop(client, None)
        elif self.drops:
            left = self.left.get(client) or self.dice.randint(1, FRAMES_MAX)
            self.left[client] = left - 1
            if left == 1:
                self.clients.disconnect(client, "dropped")


async def serve(directory: Path, protocol: str, seed: int) -> None:
    """Serve until standard input ends."""
    dice = random.Random(seed)
    orders: asyncio.Queue[str] = asyncio.Queue()
    asyncio.get_running_loop().add_reader(
        sys.stdin, lambda: orders.put_nowait(sys.stdin.readline())
    )
    if protocol == "stream":
        async with DroppingDaemon(directory, dice) as daemon:
            await obey(orders, lambda drops: setattr(daemon, "drops", drops))
    else:
        handler = DroppingCpg(dice)
        make_servers(handler, "shm", directory)
        await obey(orders, lambda drops: setattr(handler, "drops", drops))
        for server in handler.servers.values():
            server.close()


async def obey(orders: asyncio.Queue[str], set_drops: Callable[[bool], None]) -> None:
    """Begin and end dropping connections as told, until there are no more orders."""
    print("ready", flush=True)
    while order := await orders.get():
        set_drops(order == "drop\n")


if __name__ == "__main__":
    asyncio.run(serve(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3])))
