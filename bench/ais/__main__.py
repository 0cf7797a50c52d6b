"""Compare the AIS services with etcd and NATS JetStream on three nodes.

Run `python -m bench.ais` as root. It prints a table and appends one JSON line per run to
results.jsonl. See bench/README.md for the meaning of each row.

All servers run side by side in the same three network namespaces with their default settings, and
are measured alternately. Every system gets the same number of `load` clients, the same number
of requests in flight and 100-byte payloads. All of them store their data on the same disk, unless
`--storage memory` is given for the AIS services.
"""

import argparse
import json
import os
import select
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from bench.engine.idle import cached_bytecode
from bench.engine.ring import form
from bench.results import RESULTS, Metrics, first_output_line, run_metadata
from tests.rigs.namespaces.ring import RingLab
from tests.rigs.processes.downloads import unpack
from tests.rigs.processes.usage import busy_seconds, cpu_seconds

LOAD: Final = Path(__file__).with_name("load.py")
AISD: Final = str(Path(sys.executable).with_name("unisono-aisd"))
CONFIGURATION: Final = """
ais {{
    key_file: /run/ais.key
    storage: {storage}
    state_dir: {state_dir}
}}
"""
ROWS: Final = {
    "writes": ("etcd", 5.0),
    "events": ("nats", 2.0),
    "locks": ("etcd", 2.0),
}
"""For each workload, the system to compare with and the target throughput ratio."""
WAIT_SECONDS_MAX: Final = 60


class Servers:
    """The server processes of all systems under test, three per system."""

    def __init__(self, lab: RingLab, data: Path, storage: str) -> None:
        self.lab = lab
        self.processes: dict[str, list[subprocess.Popen[bytes]]] = {}
        self._data = data
        key = os.urandom(256)
        for node in lab.nodes:
            file = self._path(node, "/run/ais.key")
            file.write_bytes(key)
            file.chmod(0o400)
            configuration = CONFIGURATION.format(storage=storage, state_dir=data / f"ais{node}")
            self._path(node, "/run/aisd.conf").write_text(configuration)
            self._path(node, "/run/ais").mkdir()

    def _path(self, node: int, path: str) -> Path:
        return self.lab.network.host(node).path(path)

    def start(self, name: str, node: int, *argv: str) -> None:
        """Start one server process of system `name` on `node`."""
        process = self.lab.network.host(node).start(*argv, log=self._path(node, f"/run/{name}.log"))
        self.processes.setdefault(name, []).append(process)

    def start_all(self) -> None:
        """Start every system on every node, without waiting for readiness."""
        etcd = shutil.which("etcd") or str(unpack("etcd", "etcd-server"))
        nats = shutil.which("nats-server") or str(unpack("nats-server", "nats-server"))
        for node in self.lab.nodes:
            self.start(
                "unisono", node, AISD, "-f", "-c", "/run/aisd.conf", "--instance", "/run/ais"
            )
            self.start("etcd", node, etcd, *self._etcd(node))
            self.start("nats", node, nats, *self._nats(node))

    def _etcd(self, node: int) -> Iterator[str]:
        peers = ",".join(f"n{n}=http://10.77.0.{n}:2380" for n in self.lab.nodes)
        yield from (
            f"--name=n{node}", f"--data-dir={self._data}/etcd{node}", f"--initial-cluster={peers}",
            f"--initial-advertise-peer-urls=http://10.77.0.{node}:2380",
            f"--listen-peer-urls=http://10.77.0.{node}:2380",
            f"--advertise-client-urls=http://10.77.0.{node}:2379",
            "--listen-client-urls=http://127.0.0.1:2379",
        )  # fmt: skip

    def _nats(self, node: int) -> Iterator[str]:
        routes = ",".join(f"nats://10.77.0.{n}:6222" for n in self.lab.nodes)
        yield from (
            "--jetstream", f"--store_dir={self._data}/nats{node}", f"--name=n{node}",
            "--addr=127.0.0.1", "--port=4222", "--cluster_name=bench",
            f"--cluster=nats://10.77.0.{node}:6222", f"--routes={routes}",
        )  # fmt: skip

    def pids(self, name: str) -> list[int]:
        """Return the PIDs of a system's servers. For Unisono, this includes the ring daemons."""
        ring = [daemon.pid for daemon in self.lab.daemons.values()] if name == "unisono" else []
        return [*ring, *(process.pid for process in self.processes[name])]

    def close(self) -> None:
        """Kill all server processes."""
        for process in [member for group in self.processes.values() for member in group]:
            process.kill()
            process.wait()


ADDRESSES: Final = {
    "unisono": "/run/ais/ais.sock",
    "etcd": "127.0.0.1:2379",
    "nats": "127.0.0.1:4222",
}


def measure(servers: Servers, name: str, row: str, options: argparse.Namespace) -> Metrics:
    """Run one workload once and return its total throughput and CPU cost."""
    lab, clients = servers.lab, []
    nodes = lab.nodes[:2] if row == "locks" else lab.nodes * options.programs
    for node in nodes:
        arguments = (f"{name}-{row}", node, options.seconds, options.window, ADDRESSES[name])
        command = lab.network.host(node).command(sys.executable, str(LOAD), *map(str, arguments))
        pipe = subprocess.PIPE
        clients.append(subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True))
        if len(clients) == 1:
            _read(clients[0])  # The first client creates the shared objects.
    for client in clients[1:]:
        _read(client)
    pids = servers.pids(name)
    before, busy, begin = sum(map(cpu_seconds, pids)), busy_seconds(), time.monotonic()
    for client in clients:
        assert client.stdin is not None
        client.stdin.write("go\n")
        client.stdin.flush()
    results = [json.loads(_read(client)) for client in clients]
    wall = time.monotonic() - begin
    used = sum(map(cpu_seconds, pids)) - before
    for client in clients:
        client.communicate()
    done = sum(result["done"] for result in results)
    rate = sum(result["done"] / result["seconds"] for result in results)
    return {
        "per_second": round(rate, 1),
        "us_each": round(1e6 / rate, 1),
        "server_us_each": round(used / done * 1e6, 1),
        "busy_cores": round((busy_seconds() - busy) / wall, 2),
    }


def _read(client: "subprocess.Popen[str]") -> str:
    assert client.stdout is not None
    if not select.select([client.stdout], [], [], WAIT_SECONDS_MAX)[0]:
        client.kill()
        raise SystemExit(f"bench: no output from {client.args} within {WAIT_SECONDS_MAX} s")
    line = client.stdout.readline()
    if not line:
        raise SystemExit(f"bench: {client.args} exited unexpectedly")
    return line


@contextmanager
def running_servers(data: Path, storage: str) -> Iterator[Servers]:
    """Run all servers for the duration of the block, storing their data under `data`."""
    with ExitStack() as stack:
        stack.enter_context(cached_bytecode())
        lab = stack.enter_context(form("uuu", clear=False, mtu=1500))
        servers = Servers(lab, data, storage)
        stack.callback(servers.close)
        servers.start_all()
        time.sleep(5)  # Wait for leader elections.
        yield servers


def main() -> int:
    """Run the benchmark, print the results and append them to results.jsonl."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--seconds", type=float, default=5.0, help="duration of each measurement")
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("--programs", type=int, default=4, help="number of clients per node")
    parser.add_argument("--window", type=int, default=250, help="requests in flight per client")
    parser.add_argument(
        "--only", choices=ROWS, action="append", help="run only this row; do not save"
    )
    parser.add_argument("--data", type=Path, help="parent directory for the servers' data")
    parser.add_argument(
        "--storage", choices=("disk", "memory"), default="disk", help="value of ais.storage"
    )
    parser.add_argument("--note", default="", help="note to save with the results")
    parser.add_argument("--no-save", action="store_true", help="do not append to results.jsonl")
    options = parser.parse_args()
    summary: dict[str, Metrics] = {}
    with (
        tempfile.TemporaryDirectory(dir=options.data) as data,
        running_servers(Path(data), options.storage) as servers,
    ):
        for row in options.only or ROWS:
            other, target = ROWS[row]
            runs: dict[str, list[Metrics]] = {other: [], "unisono": []}
            for _ in range(options.repeats):
                for name, metrics in runs.items():
                    metrics.append(measure(servers, name, row, options))
                    print(f"{row:8} {name:8} {metrics[-1]}", flush=True)
            medians = {
                name: {key: statistics.median(run[key] for run in samples) for key in samples[0]}
                for name, samples in runs.items()
            }
            ratio = medians["unisono"]["per_second"] / medians[other]["per_second"]
            summary[row] = medians | {"ratio": round(ratio, 2), "target": target}
            print(f"{row}: {ratio:.2f}x the throughput of {other} (target: {target}x)", flush=True)
    if not (options.no_save or options.only):
        record = run_metadata() | {"note": options.note, "storage": options.storage, "ais": summary}
        record["etcd"] = first_output_line(
            shutil.which("etcd") or str(unpack("etcd", "etcd-server")), "--version"
        )
        record["nats"] = first_output_line(
            shutil.which("nats-server") or str(unpack("nats-server", "nats-server")), "--version"
        )
        with RESULTS.open("a") as file:
            file.write(json.dumps(record) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
