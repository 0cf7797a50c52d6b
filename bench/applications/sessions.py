"""One blocking web worker on a session store: `sessions PRODUCT ADDRESS...`.

It prints an empty JSON list once it has loaded its client library. It then answers each line
`[method, *arguments]` on its standard input with the result of that method of `Worker`.
"""

import asyncio
import json
import random
import signal
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from functools import partial
from importlib import import_module
from typing import Any, Final, NamedTuple

from bench.applications import report
from bench.applications.etcd_store import Etcd
from bench.applications.worker import LIFETIME_SECONDS
from bench.applications.workloads import RECORDS_PER_UPDATE
from tests.rigs.processes.programs import wait_until

SESSION_CHARS: Final = 500


class Sessions(NamedTuple):
    """The blocking operations of a product. `read` returns the latest value."""

    read: Callable[[str], str]
    set: Callable[[str, str], object]
    update: Callable[[dict[str, str]], object]
    """Creates sessions."""
    lock: Callable[[str], AbstractContextManager[object]] = nullcontext
    """Holds a lock, and raises if it is lost. Only Unisono is put to this test."""


def open_unisono(
    blocking: Any, addresses: Sequence[str], stack: ExitStack, **options: str
) -> Sessions:
    cluster = stack.enter_context(blocking.connect(",".join(addresses), **options))
    items = cluster.open("sessions", blocking.Dict)
    return Sessions(items.get, items.set, items.update, cluster.lock)


def open_postgres(psycopg: Any, addresses: Sequence[str], stack: ExitStack) -> Sessions:
    execute = stack.enter_context(psycopg.connect(addresses[0], autocommit=True)).execute
    standbys = "SELECT FROM pg_stat_replication WHERE sync_state = 'quorum'"
    wait_until(lambda: execute(standbys).rowcount == 2)

    def insert(items: dict[str, str]) -> None:
        execute("CREATE TABLE IF NOT EXISTS sessions (key text PRIMARY KEY, value text)")
        columns = [*items], [*items.values()]
        execute("INSERT INTO sessions SELECT * FROM unnest(%s::text[], %s::text[])", columns)

    return Sessions(
        lambda key: execute("SELECT value FROM sessions WHERE key = %s", [key]).fetchone()[0],
        lambda key, value: execute("UPDATE sessions SET value = %s WHERE key = %s", [value, key]),
        insert,
    )


def open_etcd(aetcd: Any, ports: Sequence[str], stack: ExitStack) -> Sessions:
    run = stack.enter_context(asyncio.Runner()).get_loop().run_until_complete
    client = aetcd.Client("127.0.0.1", int(ports[0]))
    stack.callback(lambda: run(client.close()))
    store = Etcd(client)
    return Sessions(
        lambda key: run(client.get(key.encode())).value.decode(),
        lambda key, value: run(store.set(key, value)),
        lambda items: run(store.update(items)),
    )


def open_redis(redis: Any, ports: Sequence[str], stack: ExitStack, *, wait: bool) -> Sessions:
    client = stack.enter_context(redis.Redis("127.0.0.1", int(ports[0]), decode_responses=True))

    def write(items: dict[str, str], replicas: int) -> None:
        _, reached = client.pipeline(transaction=False).mset(items).wait(replicas, 0).execute()
        assert reached >= replicas

    def set_and_wait(key: str, value: str) -> None:
        write({key: value}, 1)

    return Sessions(client.get, set_and_wait if wait else client.set, partial(write, replicas=2))


PRODUCTS: Final[dict[str, tuple[str, Callable[[Any, Sequence[str], ExitStack], Sessions]]]] = {
    report.CURRENT: ("unisono.blocking", open_unisono),
    report.LEASED: ("unisono.blocking", partial(open_unisono, reads="leased")),
    report.POSTGRES: ("psycopg", open_postgres),
    report.ETCD: ("aetcd", open_etcd),
    report.REDIS: ("redis", partial(open_redis, wait=True)),
    report.DEFAULT_REDIS: ("redis", partial(open_redis, wait=False)),
}


def session(key: str, version: int) -> str:
    """Return the value of a session after `version` requests."""
    return f"{key}:{version}:".ljust(SESSION_CHARS, "x")


class Worker:
    """Makes one call at a time, and checks every value that it reads."""

    _store: Sessions

    def __init__(self, connect: Callable[[], Sessions]) -> None:
        self._connect = connect
        self._versions: dict[str, int] = {}

    def fill(self, sessions: int) -> None:
        """Create the sessions."""
        store, keys = self._connect(), [*map(str, range(sessions))]
        for start in range(0, sessions, RECORDS_PER_UPDATE):
            store.update({key: session(key, 0) for key in keys[start : start + RECORDS_PER_UPDATE]})

    def open(self) -> None:
        """Connect and read a session."""
        self._store = self._connect()
        self._check("0", 0)

    def serve(
        self, number: int, workers: int, sessions: int, seconds: float, reads: int = 1
    ) -> list[float]:
        """Serve requests for this worker's share of the sessions, and return their durations.

        A request reads `reads` sessions, and changes the last of them.
        """
        times: list[float] = []
        end = time.perf_counter() + seconds
        while (start := time.perf_counter()) < end or not times:
            for _ in range(reads):
                key = str(random.randrange(number, sessions, workers))
                version = self._versions.get(key, 0)
                self._check(key, version)
            self._store.set(key, session(key, version + 1))
            self._versions[key] = version + 1
            times.append(time.perf_counter() - start)
        return times

    def serve_with_lock(self, number: int, *arguments: Any) -> list[float]:
        """Serve requests as `serve` does, while holding a lock."""
        with self._store.lock(f"worker {number}"):
            return self.serve(number, *arguments)

    def written(self) -> dict[str, int]:
        """Return the version of each session that this worker has changed."""
        return self._versions

    def verify(self, versions: dict[str, int]) -> None:
        """Check that the writes of another worker are visible."""
        for key, version in versions.items():
            self._check(key, version)

    def _check(self, key: str, version: int) -> None:
        value = self._store.read(key)
        if value != session(key, version):
            raise SystemExit(f"bench: session {key} is {value!r:.20}, expected version {version}")


def main(product: str, *addresses: str) -> None:
    """Execute requests until the standard input is closed."""
    signal.alarm(LIFETIME_SECONDS)
    library, connect = PRODUCTS[product]
    with ExitStack() as stack:
        worker = Worker(partial(connect, import_module(library), addresses, stack))
        print("[]", flush=True)
        for line in sys.stdin:
            method, *arguments = json.loads(line)
            print(json.dumps(getattr(worker, method)(*arguments)), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
