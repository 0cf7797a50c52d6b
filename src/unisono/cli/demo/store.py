"""`unisono dev demo store`: a `Dict`, jobs and a lock keep working while the primary is killed.

The clients are those of a small shop, and use only the public API. They keep their own record of
what the cluster has acknowledged, with which the demo compares the store at the end.
"""

import secrets
import time
from collections.abc import Callable, Generator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import pairwise
from pathlib import Path
from threading import Event
from typing import Final

from unisono import blocking
from unisono.cli.demo.local_cluster import (
    PORT,
    ChildProcess,
    end_lock_delay,
    free_network,
    make_key,
)
from unisono.cli.demo.scenario import PROGRESS_MIN, WAIT_SECONDS_MAX, Scenario
from unisono.store.client.url import format_url

WORK_SECONDS: Final = 0.02
ATTEMPTS_MAX: Final = 10


class Member(ChildProcess):
    """A `unisono member` with its own data directory."""

    def __init__(self, key_file: Path, number: int, peers: Sequence[str]) -> None:
        self.address = peers[number - 1]
        self.data_dir = key_file.with_name(f"member{number}")
        self.socket = self.data_dir.with_suffix(".sock")
        command: list[str | Path] = ["unisono", "member", "--listen", self.address]
        command += ["--peers", *peers, "--key-file", key_file]
        command += ["--data-dir", self.data_dir, "--serve", f"unix:{self.socket}"]
        super().__init__(f"member {number}", command, self.data_dir.with_suffix(".log"))


def connect(*members: Member) -> blocking.Cluster:
    """Create a client that fails over among these members, and tolerates an overloaded host."""
    url = format_url([f"unix:{member.socket}" for member in members])
    return blocking.connect(url, timeout=WAIT_SECONDS_MAX, lease=2 * WAIT_SECONDS_MAX)


class Shop:
    """The application. Each of its clients has a thread and a connection of its own."""

    def __init__(self, members: Sequence[Member]) -> None:
        self.stop = Event()
        self.orders: dict[str, str] = {}
        self.mailed: set[str] = set()
        self.invoices: list[int] = []
        self.tokens: list[int] = []
        """The fencing token of each holder of the lock, once as it begins and once as it ends."""
        self._members = members
        self._writers: list[Future[None]] = []
        self._clients: list[Future[None]] = []

    def take_orders(self, cluster: blocking.Cluster) -> None:
        """Write orders to a `Dict`, and add a job for each."""
        orders = cluster.open("orders", blocking.Dict[str, str])
        mail = cluster.open("mail", blocking.Queue[str])
        while not self.stop.wait(WORK_SECONDS):
            key, value = f"order-{len(self.orders) + 1}", secrets.token_hex()
            orders.set(key, value)
            mail.put(key)
            self.orders[key] = value

    def send_mail(self, cluster: blocking.Cluster) -> None:
        """Run the jobs, until the connection is closed."""
        mail = cluster.open("mail", blocking.Queue[str])
        mail.consume(lambda job: self.mailed.add(job.value))

    def number_invoices(self, cluster: blocking.Cluster) -> None:
        """Draw invoice numbers, which are unique only if the lock keeps other clients out."""
        while not self.stop.is_set():
            with cluster.lock("invoice", timeout=WAIT_SECONDS_MAX) as lock:
                self.tokens.append(lock.token)
                numbers = lock.open("numbers", blocking.Dict[str, int])
                number = numbers.get("invoice", 0) + 1
                time.sleep(WORK_SECONDS)
                numbers.set("invoice", number)
                self.invoices.append(number)
                self.tokens.append(lock.token)

    @contextmanager
    def running(self) -> Generator[None, None, None]:
        """Run the clients, two of which compete for the lock."""
        writers = self.take_orders, self.number_invoices, self.number_invoices
        # The connections close first, which ends the calls that the pool is waiting for.
        with ThreadPoolExecutor(len(writers) + 1) as pool, ExitStack() as connections:

            def start(client: Callable[[blocking.Cluster], None]) -> Future[None]:
                return pool.submit(client, connections.enter_context(connect(*self._members)))

            self._writers = [start(writer) for writer in writers]
            self._clients = [*self._writers, start(self.send_mail)]
            yield

    def finish(self) -> None:
        """Stop adding work, and wait for the writes in progress."""
        self.stop.set()
        for writer in self._writers:
            writer.result()

    def progress(self) -> tuple[int, int, int]:
        """Count the orders, jobs and invoices. Raises UnisonoError if a member or client failed."""
        for member in self._members:
            member.check()
        for client in filter(Future.done, self._clients):
            client.result()
        return len(self.orders), len(self.mailed), len(self.invoices)

    def describe(self) -> str:
        """Return the progress as a line of text."""
        return "Dict: {} writes   Queue: {} jobs done   Lock: held {} times".format(
            *self.progress()
        )


def run(scenario: Scenario) -> None:
    """Run the demo."""
    network, key_file = free_network(3), make_key(scenario.directory, "store.key")
    peers = [f"{network}{number}:{PORT}" for number in (1, 2, 3)]
    members = [Member(key_file, number, peers) for number in (1, 2, 3)]
    shop = Shop(members)

    scenario.step("Start three members (servers). Clients use a Dict, a job queue and a lock")
    scenario.start(*members)
    for member in members:
        member.wait_until(member.socket.exists, "accept clients")
    end_lock_delay(members[0].socket)
    with shop.running():
        members[0].wait_until(_has_advanced(shop), "serve the clients")
        scenario.watch(shop.describe)

        primary = _find_primary(members)
        identity = _identify(primary)
        scenario.step(f"Kill the primary, {primary.name}, which orders all writes (SIGKILL)")
        primary.kill()
        scenario.eventually(
            "another member takes over, and the clients carry on", _has_advanced(shop)
        )
        scenario.watch(shop.describe)

        scenario.step(f"Restart {primary.name}, and read everything back through it")
        primary.start()
        scenario.check(
            f"{primary.name} restarts from its disk, and rejoins", _identify(primary) == identity
        )
        scenario.watch(shop.describe)
        shop.finish()
        with connect(primary) as cluster:
            _check_data(scenario, shop, cluster)
            _check_lock(scenario, shop, cluster)


def _has_advanced(shop: Shop) -> Callable[[], bool]:
    """Return a function that tells whether orders, jobs and invoices have all grown since now."""
    goals = [count + PROGRESS_MIN for count in shop.progress()]
    return lambda: all(count >= goal for count, goal in zip(shop.progress(), goals, strict=True))


def _find_primary(members: Sequence[Member]) -> Member:
    with connect(*members) as cluster:
        for _ in range(ATTEMPTS_MAX):  # on an overloaded host, a failover may be under way
            cluster.ready(timeout=WAIT_SECONDS_MAX)
            if address := cluster.admin.store_status().primary:
                return next(member for member in members if member.address == address)
    raise blocking.UnisonoError("the members have not settled on a primary")


def _identify(member: Member) -> str:
    """Wait until a member is in sync and return its ID, which changes if it loses its data."""
    with connect(member) as cluster:
        cluster.ready(timeout=WAIT_SECONDS_MAX)
        return cluster.admin.store_status().member


def _check_data(scenario: Scenario, shop: Shop, cluster: blocking.Cluster) -> None:
    orders = cluster.open("orders", blocking.Dict[str, str])
    scenario.check(
        f"all {len(shop.orders)} acknowledged writes are in the Dict",
        dict(orders.items()) == shop.orders,
    )
    mail = cluster.open("mail", blocking.Queue[str])
    scenario.eventually(
        f"all {len(shop.orders)} jobs were done, and the queue is empty",
        lambda: mail.count() == 0 and shop.mailed == set(shop.orders),
    )


def _check_lock(scenario: Scenario, shop: Shop, cluster: blocking.Cluster) -> None:
    began, ended = shop.tokens[::2], shop.tokens[1::2]
    scenario.check("two clients competed for the lock, and never held it together", began == ended)
    with cluster.lock("invoice", timeout=WAIT_SECONDS_MAX) as lock:
        numbers = lock.open("numbers", blocking.Dict[str, int])
        scenario.check(
            "its fencing token only grew, and no update made under it was lost",
            all(before < after for before, after in pairwise(began))
            and numbers.get("invoice") == len(shop.invoices),
        )
    try:
        numbers.set("invoice", 0)
        is_rejected = False
    except blocking.LeaseLost:
        is_rejected = True
    scenario.check("a late write by a former holder is rejected", is_rejected)
