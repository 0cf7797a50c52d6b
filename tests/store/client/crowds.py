"""Write latency beside a crowd of remote clients, and beside hostile ones.

    python -m tests.store.client.crowds [--clients 1000] [--seconds 5] [--json]

Three members run in processes of their own on loopback. The crowd connects over TLS and mirrors
the `Dict` that is written. Each row reports one member's and one client's write latency, and
whether the ring has changed.
"""

import argparse
import asyncio
import json
import os
import resource
import socket
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any

import unisono
from unisono import Dict
from unisono._os.linux.process import raise_descriptor_limit
from unisono.replication.levels import LEVELS
from unisono.store.server.certificates import NEVER, Authority
from unisono.store.wire import messages, tls
from unisono.store.wire.plain_values import encode

KEY = bytes(range(256))
MEMBERS = 3
WRITE_INTERVAL_SECONDS = 0.05
ATTACK_SECONDS_MAX = 120
ATTACKS = ("never reads", "ping flood", "read storm", "huge batches", "handshake flood")


def address(network: str, number: int) -> str:
    return f"{network}.{number % MEMBERS + 1}:17801"


async def measure(prices: Any, seconds: float) -> dict[str, float]:
    latencies, deadline = [], time.monotonic() + seconds
    while (started_at := time.monotonic()) < deadline:
        await prices.set("apples", started_at)
        latencies.append(1_000 * (time.monotonic() - started_at))
        await asyncio.sleep(WRITE_INTERVAL_SECONDS)
    latencies.sort()
    return {"median_ms": latencies[len(latencies) // 2], "max_ms": latencies[-1]}


# -- the child processes, which answer each line of their input with a line of JSON ---------------


async def requests() -> AsyncIterator[str]:
    print("{}", flush=True)
    while line := await asyncio.to_thread(sys.stdin.readline):
        yield line


async def run_member(network: str, number: str, data: str) -> None:
    peers = [f"{network}.{each + 1}:17800" for each in range(MEMBERS)]
    options = {"peers": peers, "key": KEY, "serve": [address(network, int(number))], "timeout": 60}
    async with unisono.embedded(
        "bench", listen=peers[int(number)], data_dir=f"{data}/{number}", **options
    ) as cluster:
        prices = await cluster.open("prices", Dict)
        await cluster.ready()
        async for line in requests():
            cpu = time.process_time()
            result: dict[str, Any] = await measure(prices, float(line)) if float(line) else {}
            result["cpu_seconds"] = time.process_time() - cpu
            result["ring"] = (await cluster.admin.status())["ring"]
            result["clients"] = (await cluster.admin.store_status()).clients
            result["peak_mib"] = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1_024
            print(json.dumps(result), flush=True)


async def run_crowd(network: str, credentials: str, size: str) -> None:
    os.nice(19)  # real clients would have other machines
    context = tls.load_credentials(credentials)

    async def join(number: int) -> Any:
        addresses = [address(network, number + each) for each in range(MEMBERS)]
        async with opening:
            client = unisono.connect(
                "tls://" + ",".join(addresses), credentials=context, timeout=120
            )
            return await (await client.open("prices", Dict)).mirror()

    opening = asyncio.Semaphore(100)
    copies = await asyncio.gather(*map(join, range(int(size))))
    async for _ in requests():
        newest = (await copies[0].latest())["apples"]
        current = [(await each.latest())["apples"] for each in copies]
        print(json.dumps({"up_to_date": current.count(newest)}), flush=True)
    os._exit(0)  # the members have to cope with a thousand connections that end at once


async def run_attacker(network: str, credentials: str, attack: str) -> None:
    def repeat() -> None:
        deadline = time.monotonic() + ATTACK_SECONDS_MAX
        while time.monotonic() < deadline:
            with suppress(OSError), socket.create_connection((f"{network}.1", 17801)) as raw:
                attack_once(context.wrap_socket(raw), attack, deadline)

    context = tls.load_credentials(credentials)
    task = asyncio.create_task(asyncio.to_thread(repeat))
    async for _ in requests():
        assert not task.done(), task.exception()
        print("{}", flush=True)
    os._exit(0)


def attack_once(stream: socket.socket, attack: str, deadline: float) -> None:
    with stream:
        if attack == "handshake flood":
            return
        hello = messages.Hello(messages.VERSION, os.urandom(32), 1, 1, "", LEVELS, "")
        stream.sendall(messages.encode_frame(hello))
        time.sleep(0.2)
        stream.sendall(messages.encode_frame(messages.OpenSession(0, os.urandom(32), 8)))
        time.sleep(0.2)
        runs = encode([["put", 2, ["key", [None] * 65_000]]])
        for number in count(1):
            scan = messages.encode_frame(
                messages.Read(number, "Dict", b"prices", "scan", encode(["", ""]))
            )
            if time.monotonic() > deadline:
                return
            if attack == "never reads":
                stream.sendall(scan)
            elif attack == "huge batches":
                write = messages.Write(number, number, number - 1, (), "Dict", b"prices", runs)
                stream.sendall(messages.encode_frame(write))
            elif attack == "ping flood":
                stream.sendall(messages.encode_frame(messages.Ping(0)) * 1_000)
            else:
                stream.sendall(scan)
                stream.recv(65_536)


ROLES: dict[str, Any] = {"member": run_member, "crowd": run_crowd, "attacker": run_attacker}


# -- the parent ------------------------------------------------------------------------------------


class Child:
    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process

    async def ask(self, request: object = None) -> Any:
        assert self._process.stdin
        assert self._process.stdout
        if request is not None:
            self._process.stdin.write(f"{request}\n".encode())
        return json.loads(await self._process.stdout.readline())


@asynccontextmanager
async def start(*arguments: object) -> AsyncIterator[Child]:
    command = sys.executable, "-m", "tests.store.client.crowds", "--role", *map(str, arguments)
    pipe, root = asyncio.subprocess.PIPE, Path(__file__).parents[3]
    process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, cwd=root)
    try:
        yield Child(process)
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.communicate(b"")


async def run(directory: Path, size: int, seconds: float) -> dict[str, dict[str, Any]]:
    network, rows = f"127.{8 + os.getpid() % 240}.74", {}
    for name in ("probe", "crowd", "attacker"):
        (directory / name).write_bytes(Authority(KEY).issue_client(name, NEVER))
        (directory / name).chmod(0o400)

    async def add_row(label: str) -> None:
        nonlocal ring
        own, other = await asyncio.gather(members[0].ask(seconds), measure(prices, seconds))
        rows[label] = {"member": own, "client": other, "has_new_ring": own["ring"] != ring}
        ring = own["ring"]

    async with AsyncExitStack() as stack:
        data = stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm"))
        starts = (start("member", network, n, data) for n in range(3))
        members = [await stack.enter_async_context(each) for each in starts]
        await asyncio.gather(*(each.ask() for each in members))
        client = unisono.connect(f"tls://{address(network, 0)}", credentials=directory / "probe")
        prices = await (await stack.enter_async_context(client)).open("prices", Dict)
        ring = (await members[0].ask(0))["ring"]
        await add_row("alone")
        for attack in ATTACKS:
            async with start("attacker", network, directory / "attacker", attack) as attacker:
                await attacker.ask()
                await add_row(attack)
                await attacker.ask("")
        async with start("crowd", network, directory / "crowd", size) as crowd:
            await crowd.ask()
            await add_row("crowd")
            rows["crowd"] |= await crowd.ask("")
        await add_row("crowd killed")
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clients", type=int, default=1_000)
    parser.add_argument("--seconds", type=float, default=5, help="duration of each row")
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--role", nargs="+", help=argparse.SUPPRESS)
    options = parser.parse_args()
    raise_descriptor_limit()
    if options.role:
        asyncio.run(ROLES[options.role[0]](*options.role[1:]))
        return
    with tempfile.TemporaryDirectory() as directory:
        rows = asyncio.run(run(Path(directory), options.clients, options.seconds))
    if options.json:
        print(json.dumps(rows))
        return
    print(f"{'':20}{'member: median, max (ms)':>26}{'client':>18}{'member CPU':>12}  ring")
    for label, row in rows.items():
        own, other = (
            f"{row[k]['median_ms']:.1f}, {row[k]['max_ms']:.0f}" for k in ("member", "client")
        )
        cpu, ring = row["member"]["cpu_seconds"] / options.seconds, row["has_new_ring"]
        print(f"{label:20}{own:>26}{other:>18}{cpu:12.0%}  {'CHANGED' if ring else 'same'}")


if __name__ == "__main__":
    main()
