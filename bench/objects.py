"""Compare replicated objects with PySyncObj and etcd, using 100-byte writes to three members.

Run `python -m bench.objects` as an ordinary user; it takes up to two minutes and appends one JSON
line to results.jsonl. Each system runs as three processes on loopback with its default timers, and
the systems are measured alternately. A write counts once it has been acknowledged to the writer.

`object_load` implements the Unisono and PySyncObj members. The etcd client is h2load, which sends
gRPC requests.
"""

import argparse
import base64
import json
import re
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from bench.processes import cpu_seconds, resident_mb
from bench.ring import RESULTS, run_metadata

LOAD: Final = Path(__file__).with_name("object_load.py")
PACKAGES: Final = ("etcd-server", "nghttp2-client", "libev4", "libjemalloc2")
"""Debian packages to unpack. Installing them would start an etcd service."""
LIBRARIES: Final = "usr/lib/x86_64-linux-gnu"
SECONDS_MAX: Final = 30.0
Metrics = dict[str, Any]


class Programs:
    """A directory that holds etcd, h2load and PySyncObj, downloaded on first use."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        if not (directory / "usr/bin/etcd").exists():
            directory.mkdir(parents=True, exist_ok=True)
            self.unpack(PACKAGES)
            install = [sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--target"]
            subprocess.run([*install, directory / "python", "pysyncobj"], check=True)

    def unpack(self, packages: tuple[str, ...]) -> None:
        """Download Debian packages and unpack them into the directory."""
        print(f"fetching {', '.join(packages)} into {self.directory}", file=sys.stderr)
        fetch = ["apt-get", "download", *packages]
        subprocess.run(fetch, cwd=self.directory, check=True, capture_output=True)
        for package in self.directory.glob("*.deb"):
            subprocess.run(["dpkg", "-x", package, self.directory], check=True)


def run_members(
    system: str, programs: Programs, seconds: float, writers: int, window: int
) -> Metrics:
    """Run three Unisono or PySyncObj members and return their performance and resource usage."""
    parent = None if system == "unisono-file" else "/dev/shm"  # noqa: S108  # only the parent
    with tempfile.TemporaryDirectory(dir=parent) as directory, ExitStack() as stack:
        environment = {"PYTHONPATH": str(programs.directory / "python")}
        members = []
        for number in range(3):
            command = [sys.executable, LOAD, system, number, seconds, writers, window, directory]
            members.append(stack.enter_context(process(command, environment)))
        pids = [member.pid for member in members]
        results = [json.loads(read_line(member)) for member in members]
        cpu_time = sum(map(cpu_seconds, pids))
        memory = max(map(resident_mb, pids))
        for member in members:
            assert member.stdin is not None
            member.stdin.close()
        rates = [result["rate"] for result in results if result["rate"]]
        (latency_us,) = (result["alone_us"] for result in results if result["alone_us"])
        return {
            "writes_per_s": round(sum(rates)),
            "alone_us": round(latency_us),
            "memory_mb": round(memory),
            "processor_s": round(cpu_time, 1),
        }


@contextmanager
def process(
    command: list[Any], environment: dict[str, str] | None = None, errors: int | None = None
) -> Iterator[subprocess.Popen[bytes]]:
    """Run a process for the duration of the block, then kill it."""
    started = subprocess.Popen(
        [*map(str, command)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=errors,
        env=None if environment is None else {"PATH": "/usr/bin:/bin", **environment},
    )
    try:
        yield started
    finally:
        started.kill()
        for pipe in (started.stdin, started.stdout):
            assert pipe is not None
            with suppress(BrokenPipeError):
                pipe.close()
        started.wait()


def read_line(member: subprocess.Popen[bytes]) -> bytes:
    """Read a member's result line. This cannot hang, because `object_load` sets an alarm."""
    assert member.stdout is not None
    line = member.stdout.readline()
    if not line:
        raise SystemExit("bench: a member exited without a result; see its output above")
    return line


# -- etcd ------------------------------------------------------------------------------------------


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def encode_put(key: bytes, value: bytes) -> bytes:
    """Encode a PutRequest as a length-prefixed gRPC message."""
    message = b"\x0a" + varint(len(key)) + key + b"\x12" + varint(len(value)) + value
    return b"\0" + len(message).to_bytes(4, "big") + message


class Etcd:
    """A three-member etcd cluster on loopback."""

    def __init__(
        self,
        programs: Programs,
        directory: Path,
        stack: ExitStack,
        *,
        fsync: bool,
        binary: Path | None = None,
        port: int = 23790,
    ) -> None:
        self._programs = programs
        self._body = directory / "put"
        self._body.write_bytes(encode_put(b"key", b"x" * 100))
        peers = [f"http://127.0.0.1:{port + 10 + number}" for number in range(3)]
        self.clients = [f"http://127.0.0.1:{port + number}" for number in range(3)]
        cluster = ",".join(f"m{number}={peer}" for number, peer in enumerate(peers))
        binary = binary or programs.directory / "usr/bin/etcd"
        self.members = []
        for number, (peer, client) in enumerate(zip(peers, self.clients, strict=True)):
            options = {
                "--name": f"m{number}",
                "--data-dir": directory / str(number),
                "--listen-peer-urls": peer,
                "--initial-advertise-peer-urls": peer,
                "--listen-client-urls": client,
                "--advertise-client-urls": client,
                "--initial-cluster": cluster,
                "--logger": "zap",
                "--log-outputs": "/dev/null",
            }
            command = [binary, *(word for pair in options.items() for word in pair)]
            command += [] if fsync else ["--unsafe-no-fsync"]
            self.members.append(stack.enter_context(process(command, errors=subprocess.DEVNULL)))
        self.leader = self._find_leader()

    def _find_leader(self) -> str:
        end = time.monotonic() + SECONDS_MAX
        while time.monotonic() < end:
            for client in self.clients:
                request = urllib.request.Request(f"{client}/v3/maintenance/status", b"{}")
                try:
                    with urllib.request.urlopen(request, timeout=1) as response:
                        status = json.load(response)
                except OSError:
                    continue
                if status.get("leader") == status["header"]["member_id"]:
                    return client
            time.sleep(0.1)
        raise SystemExit(f"bench: etcd did not elect a leader within {SECONDS_MAX} s")

    def put(self, seconds: float, concurrency: int) -> tuple[float, float]:
        """Write with h2load and return the writes per second and the microseconds per write."""
        options = ["-D", str(max(1, round(seconds))), "-d", str(self._body)]
        options += (
            ["-c", "1", "-m", "1"] if concurrency == 1 else ["-c", "4", "-m", str(concurrency // 4)]
        )
        options += ["-H", "content-type: application/grpc", "-H", "te: trailers"]
        done = subprocess.run(
            [
                self._programs.directory / "usr/bin/h2load",
                *options,
                f"{self.leader}/etcdserverpb.KV/Put",
            ],
            env={"LD_LIBRARY_PATH": str(self._programs.directory / LIBRARIES)},
            capture_output=True,
            text=True,
            check=True,
            timeout=SECONDS_MAX + seconds,
        )
        succeeded = re.search(r"(\d+) succeeded, 0 failed", done.stdout)
        assert succeeded, done.stdout
        rate = int(succeeded[1]) / max(1, round(seconds))
        return rate, 1e6 / rate

    def read_back(self) -> bytes:
        """Return the stored value of the benchmark key."""
        body = json.dumps({"key": base64.b64encode(b"key").decode()}).encode()
        with urllib.request.urlopen(f"{self.leader}/v3/kv/range", body, timeout=5) as response:
            return base64.b64decode(json.load(response)["kvs"][0]["value"])


def run_etcd(programs: Programs, seconds: float, window: int, *, fsync: bool) -> Metrics:
    """Measure a three-member etcd cluster with `window` writes in flight."""
    with tempfile.TemporaryDirectory(dir=programs.directory) as directory, ExitStack() as stack:
        etcd = Etcd(programs, Path(directory), stack, fsync=fsync)
        _, latency_us = etcd.put(seconds, 1)
        rate, _ = etcd.put(seconds, window)
        assert etcd.read_back() == b"x" * 100
        pids = [member.pid for member in etcd.members]
        return {
            "writes_per_s": round(rate),
            "alone_us": round(latency_us),
            "memory_mb": round(max(map(resident_mb, pids))),
            "processor_s": round(sum(map(cpu_seconds, pids)), 1),
        }


def main() -> int:
    """Run the benchmark, print the results and append them to results.jsonl."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--seconds", type=float, default=3, help="duration of each measurement")
    parser.add_argument("--repeats", type=int, default=2)
    parser.add_argument("--window", type=int, default=1000, help="number of writes in flight")
    parser.add_argument(
        "--only", default="", help="run only rows whose name contains this text; do not save"
    )
    parser.add_argument(
        "--programs",
        type=Path,
        default=Path(".venv/others"),
        help="download directory for etcd, h2load and PySyncObj",
    )
    parser.add_argument("--note", default="", help="note to save with the results")
    parser.add_argument("--no-save", action="store_true", help="do not append to results.jsonl")
    options = parser.parse_args()
    programs, seconds = Programs(options.programs.resolve()), options.seconds
    window = options.window
    rows = {
        "unisono": lambda: run_members("unisono", programs, seconds, 1, window),
        "unisono, all write": lambda: run_members("unisono", programs, seconds, 3, window),
        "unisono, on disk": lambda: run_members("unisono-file", programs, seconds, 1, window),
        "pysyncobj": lambda: run_members("pysyncobj", programs, seconds, 1, window),
        "etcd": lambda: run_etcd(programs, seconds, window, fsync=True),
        "etcd, without fsync": lambda: run_etcd(programs, seconds, window, fsync=False),
    }
    runs: dict[str, list[Metrics]] = {name: [] for name in rows if options.only in name}
    for _ in range(options.repeats):
        for name, metrics in runs.items():
            metrics.append(rows[name]())
            print(f"{name:20} {metrics[-1]}", flush=True)
    results = {
        name: {key: statistics.median(run[key] for run in samples) for key in samples[0]}
        for name, samples in runs.items()
    }
    print(json.dumps(results, indent=1))
    if not options.only and not options.no_save:
        record = run_metadata() | {"note": options.note, "objects": results}
        with RESULTS.open("a") as file:
            file.write(json.dumps(record) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
