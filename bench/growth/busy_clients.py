"""The clients of the trials in `busy`: `busy_clients PRODUCT DIRECTORY ADDRESSES COUNT HOLDERS`.

The process prints a line once its clients are connected. It then executes each line
`[method, *arguments]` of its standard input on `Crowd`, and answers with its counters.
"""

import asyncio
import gc
import json
import logging
import os
import random
import signal
import socket
import sys
import time
from collections.abc import Coroutine
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any, Final

import unisono

LEASE_SECONDS: Final = 10
DEADLINE_SECONDS: Final = 10
RETRY_SECONDS: Final = 0.1
LIFETIME_SECONDS: Final = 600
VALUE: Final = b"x" * 500


class UnisonoClient:
    """A client with default settings, which include the lease and the deadline above."""

    def __init__(self, directory: Path, addresses: list[str]) -> None:
        url = "tls://" + ",".join(addresses)
        self._cluster = unisono.connect(url, credentials=directory / "app.pem")

    async def open(self) -> None:
        with unisono.timeout(None):
            self._items: Any = await self._cluster.open("sessions", unisono.Dict)
            config: Any = await self._cluster.open("config", unisono.Dict)
            self._events = await config.watch()

    async def watch(self) -> None:
        async for _ in self._events:
            pass

    async def call(self, key: str, *, writes: bool) -> bool:
        with suppress(unisono.Unavailable, unisono.CommitUnknown):
            await (self._items.set(key, VALUE) if writes else self._items.get(key))
            return True
        return False

    async def hold(self, name: str, is_held: asyncio.Event) -> None:
        """Take a lock, and return when it is lost."""
        with suppress(unisono.LeaseLost):
            async with self._cluster.lock(name):
                is_held.set()
                await asyncio.Event().wait()


class EtcdClient:
    """A gRPC connection that moves between members, and retries until the deadline."""

    def __init__(self, directory: Path, addresses: list[str]) -> None:
        grpc, self._rpc = import_module("grpc"), import_module("aetcd.rpc")
        certificate, key = ((directory / name).read_bytes() for name in ("cert.pem", "key.pem"))
        channel = grpc.aio.secure_channel(
            "ipv4:" + ",".join(random.sample(addresses, len(addresses))),
            grpc.ssl_channel_credentials(certificate, key, certificate),
            [("grpc.ssl_target_name_override", "etcd"), ("grpc.use_local_subchannel_pool", 1)],
        )
        self._keys, self._leases = self._rpc.KVStub(channel), self._rpc.LeaseStub(channel)
        self._watches = self._rpc.WatchStub(channel)

    async def _retry(self, method: Any, request: Any) -> Any:
        while True:
            with suppress(self._rpc.RpcError):
                return await method(request, wait_for_ready=True)
            await asyncio.sleep(RETRY_SECONDS)

    async def open(self) -> None:
        await self._retry(self._keys.Range, self._rpc.RangeRequest(key=b"config"))

    async def watch(self) -> None:
        request = self._rpc.WatchRequest(create_request={"key": b"config"})
        while True:
            with suppress(self._rpc.RpcError):
                async for _ in self._watches.Watch([request], wait_for_ready=True):
                    pass
            await asyncio.sleep(RETRY_SECONDS)

    async def call(self, key: str, *, writes: bool) -> bool:
        rpc = self._rpc
        with suppress(TimeoutError):
            async with asyncio.timeout(DEADLINE_SECONDS):
                if writes:
                    await self._retry(self._keys.Put, rpc.PutRequest(key=key.encode(), value=VALUE))
                else:
                    await self._retry(self._keys.Range, rpc.RangeRequest(key=key.encode()))
                return True
        return False

    async def hold(self, name: str, is_held: asyncio.Event) -> None:
        """Keep a key's lease alive, and return after a whole lease without an answer."""
        rpc, now = self._rpc, asyncio.get_running_loop().time
        lease = await self._retry(self._leases.LeaseGrant, rpc.LeaseGrantRequest(TTL=LEASE_SECONDS))
        with suppress(TimeoutError):
            async with asyncio.timeout(LEASE_SECONDS) as expiry:
                await self._retry(self._keys.Put, rpc.PutRequest(key=name.encode(), lease=lease.ID))
                is_held.set()
                while await self._retry(self._renew, rpc.LeaseKeepAliveRequest(ID=lease.ID)):
                    expiry.reschedule(now() + LEASE_SECONDS)
                    await asyncio.sleep(LEASE_SECONDS / 3)

    async def _renew(self, request: Any, **options: Any) -> bool:
        replies = [each async for each in self._leases.LeaseKeepAlive([request], **options)]
        return all(each.TTL > 0 for each in replies)


class Crowd:
    """Clients that each watch a key. Some also hold a lock, and take it again if it is lost."""

    def __init__(self, clients: list[Any]) -> None:
        self.counters = {"calls": 0, "failed calls": 0, "lost locks": 0, "longest call": 0.0}
        self._clients = {f"{os.getpid()}/{n}": client for n, client in enumerate(clients)}
        self._tasks: list[asyncio.Task[None]] = []

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        self._tasks.append(asyncio.create_task(work))

    async def open(self, holders: int) -> None:
        turns = asyncio.Semaphore(5)

        async def connect(client: Any) -> None:
            async with turns:
                await client.open()
            self._spawn(client.watch())

        await asyncio.gather(*map(connect, self._clients.values()))
        for name in [*self._clients][:holders]:
            self._spawn(self._hold(name, is_held := asyncio.Event()))
            await is_held.wait()

    async def _hold(self, name: str, is_held: asyncio.Event) -> None:
        while True:
            await self._clients[name].hold(f"lock/{name}", is_held)
            self.counters["lost locks"] += 1

    async def _request(self, name: str, end: float) -> None:
        counters = self.counters
        while True:
            for writes in (False, True):
                start = time.monotonic()
                has_succeeded = await self._clients[name].call(name, writes=writes)
                counters["calls" if has_succeeded else "failed calls"] += 1
                counters["longest call"] = max(counters["longest call"], time.monotonic() - start)
            if time.monotonic() >= end:
                return

    async def serve(self, seconds: float) -> None:
        """Let each client read and write a key, at least once, until the time is up."""
        end = time.monotonic() + seconds
        await asyncio.gather(*(self._request(name, end) for name in self._clients))
        for task in filter(asyncio.Task.done, self._tasks):
            task.result()

    async def reconnect(self) -> None:
        """Break all connections, as the restart of a proxy would, and use every client at once."""
        _break_connections()
        await asyncio.gather(self.serve(0), asyncio.sleep(LEASE_SECONDS + 1))


def _break_connections() -> None:
    for path in [*Path("/proc/self/fd").iterdir()]:
        with suppress(OSError):
            stream = socket.socket(fileno=int(path.name))
            try:
                if stream.family != socket.AF_UNIX:
                    stream.shutdown(socket.SHUT_RDWR)
            finally:
                stream.detach()


async def main(product: str, directory: str, addresses: str, count: str, holders: str) -> None:
    create = EtcdClient if product == "etcd" else UnisonoClient
    crowd = Crowd([create(Path(directory), addresses.split(",")) for _ in range(int(count))])
    await crowd.open(int(holders))
    print("{}", flush=True)
    while line := await asyncio.to_thread(sys.stdin.readline):
        method, *arguments = json.loads(line)
        await getattr(crowd, method)(*arguments)
        print(json.dumps(crowd.counters), flush=True)


if __name__ == "__main__":
    signal.alarm(LIFETIME_SECONDS)
    gc.disable()  # this process stands for many, which would not all pause together
    logging.disable()
    asyncio.run(main(*sys.argv[1:]))
