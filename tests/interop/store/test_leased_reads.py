"""Leased reads from real members, whose primary is paused, partitioned, killed and stopped."""

import asyncio
import json
import re
import signal
import subprocess
import sys
from contextlib import closing
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import pytest

import unisono
from tests.rigs.namespaces.network import Network
from tests.rigs.processes.programs import Process
from tests.store.support.linearizability import History, is_linearizable
from tests.store.support.models import step_register
from unisono.cli.demo.local_cluster import make_key

HOSTS = (1, 2, 3)
PEERS = [f"{Network.addresses(host)[0]}:7000" for host in HOSTS]
FAULTS = ("pause", "partition", "pause and partition", "kill", "stop") * 2
SECONDS_MAX = 60


class Run:
    """Three members on their own hosts, and the history of one key."""

    def __init__(self, network: Network, directory: Path) -> None:
        self.network, self.directory = network, directory
        self.history = History()
        self.members: dict[int, Process] = {}
        self._key_file = make_key(directory, "key")
        self._values = count()

    def start(self, host: int) -> None:
        self.members[host] = self.network.host(host).start(
            *(sys.executable, "-m", "unisono", "member", "--json", "--peers", *PEERS),
            *("--data-dir", self.directory / str(host), "--key-file", self._key_file),
            *("--failover-timeout", "0.2", "--serve", f"unix:{self.directory}/{host}.sock"),
            log=self.directory / "log",
            stdout=subprocess.PIPE,
        )

    async def wait_until_serving(self, host: int) -> None:
        assert (output := self.members[host].stdout)
        assert json.loads(await asyncio.to_thread(output.readline))["addresses"]

    def connect(self, host: int) -> Any:
        return unisono.connect(f"unix:{self.directory}/{host}.sock", reads="leased")

    async def read(self, table: unisono.Dict) -> None:
        call = self.history.begin("a", "get")
        try:
            self.history.end(call, await table.get("a"))
        except unisono.Unavailable:
            self.history.discard_call(call)

    async def write(self, table: unisono.Dict) -> None:
        call = self.history.begin("a", "set", value := next(self._values))
        await table.set("a", value)
        self.history.end(call, None)

    async def work(self, host: int, is_over: asyncio.Event) -> None:
        """Keep reading from one member, and write now and then."""
        random = Random(host)
        async with self.connect(host) as client:
            table = await client.open("table", unisono.Dict)
            while not is_over.is_set():
                await (self.write if random.random() < 0.15 else self.read)(table)
                await asyncio.sleep(random.random() / 200)

    async def count_leased_reads(self, host: int) -> float:
        async with self.connect(host) as client:
            found = re.search(r'event="leased_reads"} (\S+)', await client.admin.metrics())
            return float(found[1]) if found else 0

    async def find_primary(self) -> int:
        """Return the member that uses a lease, once one does."""
        while True:
            before = {host: await self.count_leased_reads(host) for host in HOSTS}
            await asyncio.sleep(0.5)
            for host in HOSTS:
                if await self.count_leased_reads(host) > before[host]:
                    return host

    async def depose(self, host: int, fault: str) -> None:
        """Write without the primary, and leave it a read to answer before it can know of that."""
        process = self.members[host]
        async with self.connect(host) as near, self.connect(host % 3 + 1) as far:
            ours, theirs = [await each.open("table", unisono.Dict) for each in (near, far)]
            await self.read(ours)
            if "pause" in fault:
                process.send_signal(signal.SIGSTOP)
            if "partition" in fault:
                self.network.partition(host)
            if fault in ("kill", "stop"):
                process.send_signal(signal.SIGKILL if fault == "kill" else signal.SIGTERM)
            await self.write(theirs)
            reading = asyncio.create_task(self.read(ours))
            await asyncio.sleep(0.02)
            process.send_signal(signal.SIGCONT)
            await asyncio.sleep(0.1)
            self.network.heal()
            if fault in ("kill", "stop"):
                await asyncio.to_thread(process.wait)
                self.start(host)
                await self.wait_until_serving(host)
            await reading

    async def perform(self) -> None:
        for host in HOSTS:
            self.start(host)
        await asyncio.gather(*map(self.wait_until_serving, HOSTS))
        is_over = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            for host in HOSTS:
                tasks.create_task(self.work(host, is_over))
            for fault in FAULTS:
                async with asyncio.timeout(SECONDS_MAX):
                    host = await self.find_primary()
                    print(fault, host, await self.count_leased_reads(host), "leased reads so far")
                    await self.depose(host, fault)
            is_over.set()


@pytest.mark.slow
def test_leased_reads_are_linearizable_when_the_primary_fails(tmp_path: Path) -> None:
    with closing(Network(len(HOSTS))) as network:
        run = Run(network, tmp_path)
        asyncio.run(run.perform())
    print(len(run.history.calls), "calls")
    assert is_linearizable(run.history.calls, step_register, None)
