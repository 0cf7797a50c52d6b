"""An import while one backup of three has a slow or crowded line, beside etcd. It needs root."""

import asyncio
import json
import os
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from importlib import import_module
from statistics import median
from typing import Any, Final, TypeAlias

import unisono
from bench.applications.systems import client_libraries
from bench.growth.rig import CLIENT_PORT, OTHERS, Etcd, Members, Servers
from bench.growth.rows import Row
from bench.objects import Programs

NETWORK: Final = "10.93.0"
IMPORTS: Final = 3
LEASE_SECONDS: Final = 10
HEALTHY, CROWDED, SLOW = (
    "with healthy backups",
    "beside a TCP copy to one backup's host",
    "with one backup on a 4 Mbit/s line",
)
LINES: Final = {HEALTHY: "", CROWDED: "rate 100mbit latency 100ms", SLOW: "rate 4mbit latency 20ms"}
DOWNLOAD: Final = f"cat </dev/tcp/{NETWORK}.254/{CLIENT_PORT} >/dev/null"

Put: TypeAlias = Callable[[bytes, bytes], Awaitable[object]]


def _shell(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True)


def _on_host(n: int) -> list[str]:
    return ["nsenter", f"--net=/run/netns/h{n}"]


class _Hosts(Servers):
    """Servers that each have a network namespace."""

    def host(self, n: int) -> str:
        return f"{NETWORK}.{n}"

    def command(self, n: int) -> list[Any]:
        return [*_on_host(n), *super().command(n)]


class _Members(_Hosts, Members):
    pass


class _Etcd(_Hosts, Etcd):
    pass


def _create_hosts() -> None:
    _shell(
        "mount -t tmpfs none /run; ip link set lo up;"
        "ip link add lan up address 02:00:00:00:00:fe type bridge;"
        f"ip addr add {NETWORK}.254/24 dev lan"
    )
    for n in 1, 2, 3:
        _shell(
            f"ip netns add h{n}; ip link add p{n} type veth peer name eth0 netns h{n};"
            f"ip link set p{n} master lan up; ip -n h{n} addr add {NETWORK}.{n}/24 dev eth0;"
            f"ip -n h{n} link set lo up; ip -n h{n} link set eth0 up"
        )


@asynccontextmanager
async def _slowed(n: int, line: str) -> AsyncIterator[None]:
    async def upload(_reader: object, writer: asyncio.StreamWriter) -> None:
        while not writer.is_closing():
            writer.write(bytes(2**20))
            await asyncio.gather(writer.drain(), return_exceptions=True)

    async with AsyncExitStack() as stack:
        for tc, device in (("tc", f"p{n}"), (f"tc -n h{n}", "eth0")) if LINES[line] else ():
            _shell(f"{tc} qdisc add dev {device} root tbf burst 32k {LINES[line]}")
            stack.callback(_shell, f"{tc} qdisc del dev {device} root")
        if line == CROWDED:
            stack.callback(
                (await asyncio.start_server(upload, f"{NETWORK}.254", CLIENT_PORT)).close
            )
            copy = await asyncio.create_subprocess_exec(
                *_on_host(n), "bash", "-c", f"exec {DOWNLOAD}"
            )
            stack.push_async_callback(copy.wait)
            stack.callback(copy.kill)
        await asyncio.sleep(1)
        yield


async def _time_imports(put: Put, backup: int, linger_seconds: float) -> dict[str, float]:
    """Return the median time for 15 MB on each line. The slow one stays for `linger_seconds`."""
    values, times = [os.urandom(50_000) for _ in range(100)], dict[str, list[float]]()
    for line in LINES:
        async with _slowed(backup, line):
            for _ in range(IMPORTS):
                start = time.monotonic()
                for _ in range(3):
                    await asyncio.gather(*(put(b"%d" % n, each) for n, each in enumerate(values)))
                times.setdefault(line, []).append(time.monotonic() - start)
            await asyncio.sleep(linger_seconds if line == SLOW else 0)
        await asyncio.sleep(2)  # the backup catches up
    return {line: median(each) for line, each in times.items()}


async def _run_members() -> tuple[dict[str, float], int]:
    async def hold(n: int) -> None:
        async with members.connect(n, name="other") as holder, holder.lock(f"lock {n}"):
            await asyncio.Event().wait()

    async with _Members() as members:
        async with members.connect() as client:
            name = (await client.admin.store_status()).primary
        primary = next(n for n in members.numbers if name.startswith(members.host(n)))
        holders = [asyncio.create_task(hold(n)) for n in members.numbers]
        async with members.connect(primary, timeout=120) as client:
            files = await client.open("files", unisono.Dict)
            seconds = await _time_imports(files.set, primary % 3 + 1, LEASE_SECONDS)
        lost = sum(not each.cancel() for each in holders)
        await asyncio.gather(*holders, return_exceptions=True)
    return seconds, lost


async def _run_etcd() -> dict[str, float]:
    async with _Etcd() as etcd:
        reports = {n: etcd.call(n, "maintenance/status") for n in etcd.numbers}
        leader = next(n for n, x in reports.items() if x["leader"] == x["header"]["member_id"])
        async with import_module("aetcd").Client(etcd.host(leader), CLIENT_PORT) as client:
            return await _time_imports(client.put, leader % 3 + 1, 0)


def measure_slow_backup() -> Iterator[Row]:
    """Run the trial in namespaces of its own, after any downloads."""
    libraries = client_libraries(Programs(OTHERS))
    command = ["unshare", "--net", "--mount", sys.executable, "-m", __name__, str(libraries)]
    output = subprocess.check_output(command, env=os.environ | {"no_proxy": f"{NETWORK}.0/24"})
    (ours, lost), etcd = json.loads(output)
    for line in LINES:
        limit = 1.2 * etcd[line] if line == SLOW else None
        yield Row(f"import {line}, s", etcd[line], ours[line], limit, "etcd")
    yield Row("locks lost meanwhile, of one held through each member", None, lost, 0)


if __name__ == "__main__":
    sys.path.append(sys.argv[1])
    _create_hosts()
    print(json.dumps([asyncio.run(_run_members()), asyncio.run(_run_etcd())]))
