"""Durable servers with default settings on loopback addresses, and meters for what they use."""

import asyncio
import json
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from tempfile import mkdtemp
from typing import Any, Final, Self

import unisono
from bench.applications.systems import REDIS_PACKAGES
from bench.objects import LIBRARIES, Programs
from bench.processes import cpu_seconds

MIB: Final = 2**20
PEER_PORT, CLIENT_PORT, PROBE_PORT = 17600, 17601, 17602
START_SECONDS_MAX: Final = 300
OTHERS: Final = Path(sys.prefix) / "others"
_HTTP: Final = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Servers:
    """The servers of one product, numbered from 1. They run inside an `async with` block."""

    def __init__(self, size: int = 3, wrapper: Sequence[str] = ()) -> None:
        """Prepare `size` servers, whose command lines will start with `wrapper`."""
        self.numbers = range(1, size + 1)
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self._wrapper = wrapper
        self._network = f"127.{random.randrange(100, 250)}.{random.randrange(250)}"

    async def __aenter__(self) -> Self:
        self.directory = Path(mkdtemp(dir=os.environ.get("TMPDIR", "/var/tmp")))  # noqa: S108  # a disk
        try:
            self.prepare()
            await asyncio.gather(*map(self.start, self.numbers))
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *_error: object) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()
        shutil.rmtree(self.directory)

    def prepare(self) -> None:
        """Create the files that the servers need."""

    def command(self, n: int) -> list[Any]:
        """Return the command line of a server."""
        raise NotImplementedError

    def is_ready(self, n: int) -> bool:
        """Return True if a server answers. It may raise OSError otherwise."""
        raise NotImplementedError

    def host(self, n: int) -> str:
        return f"{self._network}.{n}"

    def data(self, n: int) -> Path:
        return self.directory / f"data{n}"

    def log(self, n: int) -> Path:
        return self.directory / f"log{n}"

    def _spawn(self, n: int) -> subprocess.Popen[bytes]:
        command = [*self._wrapper, *map(str, self.command(n))]
        with self.log(n).open("a") as log:
            return subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log)

    async def start(self, n: int) -> None:
        """Start a server, and wait until it answers."""
        process = self.processes[n] = self._spawn(n)
        async with asyncio.timeout(START_SECONDS_MAX):
            while process.poll() is None:
                with suppress(OSError):
                    if await asyncio.to_thread(self.is_ready, n):
                        return
                await asyncio.sleep(0.2)
        raise RuntimeError(f"server {n} has exited:\n{self.log(n).read_text()}")

    async def stop(self, n: int, how: int = signal.SIGTERM) -> None:
        self.processes[n].send_signal(how)
        await asyncio.to_thread(self.processes[n].wait, START_SECONDS_MAX)
        del self.processes[n]

    def cpu_seconds(self, *numbers: int) -> float:
        """Return the CPU time of some servers, or of all that run."""
        return sum(cpu_seconds(self.processes[n].pid) for n in numbers or self.processes)

    def read_counter(self, n: int, file: str, field: str) -> int:
        """Return a number from a server's directory in /proc."""
        text = Path(f"/proc/{self.processes[n].pid}/{file}").read_text()
        return int(text.partition(f"{field}:")[2].split()[0])

    def memory_mib(self, n: int, *, peak: bool = False) -> float:
        return self.read_counter(n, "status", "VmHWM" if peak else "VmRSS") / 1024

    def disk_mib(self, n: int) -> float:
        return sum(each.stat().st_blocks for each in self.data(n).rglob("*")) * 512 / MIB


class Members(Servers):
    """`unisono member` processes, of the `unisono` that this process has imported."""

    def run(self, *arguments: object) -> None:
        """Run a `unisono` command."""
        command = [sys.executable, "-m", "unisono", *map(str, arguments)]
        subprocess.run(command, cwd=self.directory, check=True, capture_output=True)

    def prepare(self) -> None:
        self.run("auth", "keygen", "-k", "key")
        for name in "app", "other":
            self.run("auth", "credentials", name, "--key-file", "key")

    def command(self, n: int) -> list[Any]:
        host, program = self.host(n), Path(__file__).with_name("metered_member.py")
        return [
            *(sys.executable, "-P", program, f"steps{n}", "member", "--key-file", "key"),
            *("--name", "growth", "--data-dir", self.data(n), "--listen", f"{host}:{PEER_PORT}"),
            *("--peers", *(f"{self.host(each)}:{PEER_PORT}" for each in self.numbers)),
            *("--serve", self.socket(n), f"{host}:{CLIENT_PORT}"),
            *("--probe", f"{host}:{PROBE_PORT}"),
        ]

    def is_ready(self, n: int) -> bool:
        return bool(self._fetch(n, "readyz"))

    def _fetch(self, n: int, path: str) -> str:
        with _HTTP.open(f"http://{self.host(n)}:{PROBE_PORT}/{path}", timeout=30) as reply:
            return str(reply.read().decode())

    def metrics(self, n: int) -> dict[str, float]:
        """Return a member's metrics, by their names with labels."""
        lines = (each.rpartition(" ") for each in self._fetch(n, "metrics").splitlines())
        return {name: float(value) for name, _, value in lines if not name.startswith("#")}

    def socket(self, n: int) -> str:
        return f"unix:{self.directory}/{n}.sock"

    def url(self, *numbers: int) -> str:
        """Return the URL of some members, or of all."""
        return "tls://" + ",".join(f"{self.host(n)}:{CLIENT_PORT}" for n in numbers or self.numbers)

    def connect(self, *numbers: int, name: str = "app", **options: Any) -> unisono.Cluster:
        """Connect over TLS as the client "app" or "other"."""
        credentials = self.directory / f"{name}.pem"
        return unisono.connect(self.url(*numbers), credentials=credentials, **options)

    def take_longest_step_ms(self) -> float:
        """Return the most CPU time that one step of any member has taken since the last call."""
        steps = [0.0]
        for path in self.directory.glob("steps*"):
            steps += map(float, path.read_text().split())
            path.write_text("")
        return max(steps)


class Etcd(Servers):
    """The etcd on the PATH, or else Debian's."""

    def command(self, n: int) -> list[Any]:
        peers = {each: f"http://{self.host(each)}:{PEER_PORT}" for each in self.numbers}
        return [
            shutil.which("etcd") or Programs(OTHERS).directory / "usr/bin/etcd",
            *(f"--name={n}", f"--data-dir={self.data(n)}"),
            *(f"--listen-peer-urls={peers[n]}", f"--initial-advertise-peer-urls={peers[n]}"),
            *(f"--listen-client-urls={self.url(n)}", f"--advertise-client-urls={self.url(n)}"),
            "--initial-cluster=" + ",".join(f"{each}={url}" for each, url in peers.items()),
        ]

    def url(self, n: int) -> str:
        return f"http://{self.host(n)}:{CLIENT_PORT}"

    def call(self, n: int, path: str, **body: Any) -> Any:
        """Send a request to the JSON gateway."""
        with _HTTP.open(f"{self.url(n)}/v3/{path}", json.dumps(body).encode(), 60) as reply:
            return json.load(reply)

    def is_ready(self, n: int) -> bool:
        return bool(self.call(n, "kv/range", key="AA=="))


def find_redis() -> list[Any]:
    """Return the command of the Redis on the PATH, or else download Debian's."""
    if shutil.which("redis-server"):
        return ["redis-server"]
    if not (server := OTHERS / "usr/bin/redis-server").exists():
        Programs(OTHERS).unpack(REDIS_PACKAGES)
    return ["env", f"LD_LIBRARY_PATH={OTHERS / LIBRARIES}", server]


class Redis(Servers):
    """The Redis on the PATH, or else Debian's, with an append-only file and no replication."""

    def command(self, n: int) -> list[Any]:
        program = find_redis()
        self.data(n).mkdir(exist_ok=True)
        address = "--bind", self.host(n), "--port", CLIENT_PORT
        return [*program, *address, "--dir", self.data(n), "--appendonly", "yes", "--save", ""]

    def call(self, n: int, commands: list[str]) -> list[bytes]:
        """Pipeline inline commands whose replies have one line."""
        address = self.host(n), CLIENT_PORT
        with socket.create_connection(address) as stream, stream.makefile("rb") as replies:
            stream.sendall("".join(f"{each}\r\n" for each in commands).encode())
            return [replies.readline() for _ in commands]

    def is_ready(self, n: int) -> bool:
        return self.call(n, ["DBSIZE"])[0].startswith(b":")
