"""The clients of the other products."""

from typing import Any, NamedTuple

import redis

from bench.breadth.data import VALUE, batches, key
from tests.rigs.processes.programs import Process

ETCD_OPERATIONS_MAX = 128
"""etcd's default limit for one transaction."""


class Redis(redis.Redis):
    """A client that also knows its server."""

    def __init__(self, port: int, process: Process) -> None:
        super().__init__("127.0.0.1", port, socket_timeout=120)
        self.url, self.port, self.process = f"redis://127.0.0.1:{port}", port, process

    def answers(self) -> bool:
        try:
            return bool(self.ping())
        except redis.ConnectionError:  # which includes a server that is still loading
            return False


class Etcd(NamedTuple):
    port: int
    command: tuple[str, ...]
    """etcdctl, with the options that select this cluster."""

    def connect(self) -> Any:
        import aetcd

        options = {"grpc.max_receive_message_length": -1, "grpc.enable_http_proxy": 0}
        return aetcd.Client("127.0.0.1", self.port, options=options)


def fill_redis(client: Redis, count: int, value: str | bytes = VALUE, size: int = 1000) -> None:
    for batch in batches(count, size):
        client.mset({key(n): value for n in batch})


async def fill_etcd(client: Any, count: int) -> None:
    for batch in batches(count, ETCD_OPERATIONS_MAX):
        puts = [client.transactions.put(key(n).encode(), VALUE.encode()) for n in batch]
        await client.transaction([], puts, [])
