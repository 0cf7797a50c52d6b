"""The bank on three hosts, whose workers and members are killed, frozen and partitioned."""

import asyncio
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from itertools import product
from pathlib import Path
from select import select
from tempfile import TemporaryDirectory

import pytest

import unisono
from tests.rigs.namespaces.network import Network
from tests.rigs.processes.members import UNISONO, command
from tests.rigs.processes.programs import Process
from tests.store.bank import bank, blocking_worker
from unisono.cli.demo.local_cluster import make_key

LEASE_SECONDS = 12
"""More than the default lease of a connection."""
WORKERS = {"asyncio": bank, "blocking": blocking_worker}


class Hosts:
    """Each runs a member and a worker of each API, with their default settings."""

    def __init__(self, network: Network, directory: Path) -> None:
        self._network, self._directory = network, directory
        self._addresses = [network.addresses(host)[0] for host in network.numbers]
        self._key, self._credentials = make_key(directory, "key"), directory / "worker.pem"
        options = "--key-file", self._key, "--output", self._credentials
        assert command("auth", "credentials", "worker", *options).returncode == 0
        self.url = ",".join(f"unix:{directory}/{host}.sock" for host in network.numbers)
        self.log = directory / "log"
        self._members = {host: self._start_member(host) for host in network.numbers}
        self._workers: dict[tuple[int, str], Process] = {}

    def _start_member(self, host: int) -> Process:
        address = self._addresses[host - 1]
        return self._network.host(host).start(
            *(*UNISONO, "member", "--listen", f"{address}:7000", "--key-file", self._key),
            *("--peers", *(f"{each}:7000" for each in self._addresses)),
            *("--serve", f"{address}:7001", f"unix:{self._directory}/{host}.sock"),
            *("--data-dir", self._directory / str(host)),
            log=self.log,
        )

    def _start_worker(self, host: int, api: str) -> None:
        variables = {
            "UNISONO_URL": "tls://" + ",".join(f"{each}:7001" for each in self._addresses),
            "UNISONO_CREDENTIALS": str(self._credentials),
            "PYTHONPATH": str(Path(__file__).parents[3]),
        }
        self._workers[host, api] = self._network.host(host).start(
            *(sys.executable, "-m", WORKERS[api].__name__),
            variables=variables,
            log=self.log,
            stdout=subprocess.PIPE,
            bufsize=0,
        )

    def _find_committer(self, api: str, kind: str) -> int:
        """Return the host of a worker that is just about to commit."""
        hosts = {process.stdout: host for (host, _), process in self._workers.items()}
        while ready := select([*hosts], [], [], 0)[0]:
            assert all(pipe.read(65_536) for pipe in ready), "a worker has exited"
        end = time.monotonic() + 60
        while True:
            assert time.monotonic() < end, f"no {api} worker makes progress"
            ready = select([*hosts], [], [], 60)[0]
            assert ready, "no worker makes progress"
            lines = ready[0].read(65_536)
            assert lines, "a worker has exited"
            if f"{api} {kind}".encode() in lines:
                return hosts[ready[0]]

    async def _freeze(self, process: Process) -> None:
        process.send_signal(signal.SIGSTOP)
        await asyncio.sleep(LEASE_SECONDS)
        process.send_signal(signal.SIGCONT)

    async def disturb(self) -> None:
        async def find(api: str = "asyncio", kind: str = "consumed") -> int:
            await asyncio.sleep(1)
            return await asyncio.to_thread(self._find_committer, api, kind)

        for host, api in product(self._network.numbers, WORKERS):
            self._start_worker(host, api)
        for api, kind in product(WORKERS, bank.COMMITS):
            await self._freeze(self._workers[await find(api, kind), api])
        for api in [*WORKERS] * 3:
            host = await find(api)
            self._workers[host, api].kill()
            self._start_worker(host, api)
        await self._freeze(self._members[await find()])
        self._network.partition(await find())
        await asyncio.sleep(LEASE_SECONDS)
        self._network.heal()
        for hosts in [1], [2], [3], [1, 2, 3]:
            await find()
            for host in hosts:
                self._members[host].kill()
            for host in hosts:
                self._members[host].wait()
                self._members[host] = self._start_member(host)
        await find()


@pytest.fixture
def hosts() -> Iterator[Hosts]:
    with TemporaryDirectory() as directory, closing(Network(3)) as network:
        yield Hosts(network, Path(directory))


@pytest.mark.slow
@pytest.mark.timeout(600)
async def test_each_transfer_happens_once_on_real_processes(hosts: Hosts) -> None:
    async with unisono.connect(hosts.url, timeout=60) as cluster:
        await cluster.ready(60)
    async with unisono.connect(hosts.url) as cluster:
        customer = bank.Customer(await bank.Bank().open(cluster), 0)
        await customer.run(hosts.disturb(), pause=0.2, patience=120)
    print(customer.events)
    assert all(customer.events[each] for each in ("transfers", "statements", "audits", "revisions"))
