"""The clients of the other products."""

from collections.abc import Sequence
from typing import Any, NamedTuple

import redis

from bench.applications.postgres import find_programs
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
        options["grpc.use_local_subchannel_pool"] = 1  # or all clients would share one connection
        return aetcd.Client("127.0.0.1", self.port, options=options)


class Postgres(NamedTuple):
    address: str
    """The connection string of the primary."""
    connection: Any
    """A blocking connection, on which each statement is a transaction."""

    def run(self, statement: str, *parameters: object) -> Any:
        return self.connection.execute(statement, parameters or None)

    def command(self, program: str, *arguments: object) -> Sequence[object]:
        return find_programs() / program, f"--dbname={self.address}", *arguments

    def create_items(self) -> None:
        """Create the table that stands for a Dict."""
        self.run("CREATE TABLE items (key text PRIMARY KEY, value bytea)")

    def put(self, keys: Sequence[str], value: bytes) -> None:
        self.run(
            "INSERT INTO items SELECT unnest(%s::text[]), %b "
            "ON CONFLICT (key) DO UPDATE SET value = excluded.value",
            keys,
            value,
        )

    def fill(self, count: int, value: bytes = VALUE.encode(), size: int = 1000) -> None:
        for batch in batches(count, size):
            self.put([*map(key, batch)], value)

    def create_jobs(self) -> None:
        """Create the table that stands for a Queue, with an index for each way to find a job."""
        self.run(
            "CREATE TABLE jobs (id bigserial PRIMARY KEY, priority int, key text, value text, "
            "state text DEFAULT 'ready');"
            "CREATE INDEX ON jobs (state, priority DESC, id);"
            "CREATE UNIQUE INDEX ON jobs (key) WHERE key IS NOT NULL"
        )

    def seed_jobs(self, count: int) -> None:
        self.run(
            "INSERT INTO jobs (priority, value) SELECT n %% 2, %s FROM generate_series(1, %s) n",
            VALUE,
            count,
        )

    def put_jobs(self, keys: Sequence[str | None]) -> None:
        """Put each job with a statement of its own, and commit them together."""
        with self.connection.transaction(), self.connection.cursor() as cursor:
            cursor.executemany(
                "INSERT INTO jobs (priority, key, value) VALUES (%s, %s, %s)",
                [(number % 2, each, VALUE) for number, each in enumerate(keys)],
            )


def fill_redis(client: Redis, count: int, value: str | bytes = VALUE, size: int = 1000) -> None:
    for batch in batches(count, size):
        client.mset({key(n): value for n in batch})


async def fill_etcd(client: Any, count: int) -> None:
    for batch in batches(count, ETCD_OPERATIONS_MAX):
        puts = [client.transactions.put(key(n).encode(), VALUE.encode()) for n in batch]
        await client.transaction([], puts, [])


async def put_with_ttl(client: Any, name: str, seconds: int) -> None:
    """Write a key that expires, for which etcd needs a lease."""
    await client.put(name.encode(), VALUE.encode(), lease=await client.lease(seconds))
