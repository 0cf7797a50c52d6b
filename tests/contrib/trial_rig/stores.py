"""Three durable servers of either product."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, suppress
from pathlib import Path
from typing import Any

from tests.contrib.trial_rig.processes import HOST, Program
from tests.rigs.processes.programs import free_ports, wait_until
from unisono import blocking
from unisono.store.limits import WATCH_HISTORY_BYTES_MAX


class Unisono:
    """Members with default settings, which serve clients over TLS."""

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        addresses = [f"{HOST}:{port}" for port in free_ports(6, HOST)]
        peers, self._served = addresses[:3], addresses[3:]
        unisono, key = [sys.executable, "-m", "unisono"], directory / "cluster.key"
        self._names, self.servers = peers, []
        for number, peer in enumerate(peers):
            home = directory / f"member{number}"
            command = [*unisono, "member", "--listen", peer, "--peers", *peers, "--key-file", key]
            command += ["--serve", self._served[number], "--data-dir", home / "data"]
            self.servers.append(Program(stack, home, command))
            wait_until(key.exists)
        self._admin, client = directory / "admin.pem", directory / "application.pem"
        issue = [*unisono, "auth", "credentials", "--key-file", key, "--output"]
        for arguments in [self._admin, "admin", "--admin"], [client, "application"]:
            subprocess.run([*issue, *arguments], check=True, stdout=subprocess.DEVNULL)
        url = f"tls://{','.join(self._served)}"
        self.variables = {"UNISONO_URL": url, "UNISONO_CREDENTIALS": str(client)}

    def find_primary(self) -> Program | None:
        """Return the primary if all servers work."""
        primary = None
        with suppress(blocking.Unavailable):
            for server, address in zip(self.servers, self._served, strict=True):
                with blocking.connect(f"tls://{address}", credentials=self._admin) as client:
                    status = client.admin.store_status()
                if not status.is_available or status.missing_voters:
                    return None
                if (status.member, status.primary) in [(x.id, x.name) for x in status.members]:
                    primary = server
            return primary
        return None

    def forget_sessions(self) -> None:
        with self._connect() as client:
            client.delete("sessions")

    def fill_histories(self) -> None:
        """Bring the watch histories and the log to their limits, which would take two hours.

        The histories get events as small as the application's. CPython keeps small objects in
        arenas of their own, so replacing large events with small ones would look like a leak.
        """
        self._pad("padding", 64 * 1024, 12 * WATCH_HISTORY_BYTES_MAX)
        for name in "sessions", "celery/results", "celery/exchange/celeryev":
            self._pad(name, 280, WATCH_HISTORY_BYTES_MAX * 3 // 4)  # the rest is overhead

    def _pad(self, name: str, value_bytes: int, total_bytes: int) -> None:
        with self._connect() as client:
            items = client.open(name, blocking.Dict)
            for _ in range(total_bytes // value_bytes):
                items.set("padding", bytes(value_bytes))
            items.delete("padding")

    def move_primary(self, number: int) -> None:
        with self._connect() as client:
            client.admin.move_primary(self._names[number])

    def measure(self) -> Iterator[dict[str, Any]]:
        """Yield the size of what the visitors add, and of the rest, unless there is an outage."""
        with suppress(blocking.Unavailable), self._connect() as client:
            sizes = {each.name: each.size / 1e6 for each in client.admin.objects()}
            live = sizes.get("sessions", 0) + sizes.get("celery/results", 0)
            yield {
                "name": "store",
                "live_mb": round(live, 3),
                "other_mb": round(sum(sizes.values()) - live, 3),
                "objects": len(sizes),
                "locks": len(client.admin.locks()),
            }

    def _connect(self) -> AbstractContextManager[blocking.Cluster]:
        return blocking.connect(self.variables["UNISONO_URL"], credentials=self._admin)


class Redis:
    """A primary and two replicas, and three Sentinels that are never killed."""

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        ports = free_ports(6, HOST)
        self._ports, self._sentinels = ports[:3], ports[3:]

        def start(name: str, port: int, lines: list[str], *options: str) -> Program:
            file = directory / f"{name}.conf"  # Redis records its role here
            file.write_text("\n".join([f"bind {HOST}", f"port {port}", *lines, ""]))
            return Program(stack, directory / name, ["redis-server", file, *options])

        self.servers = []
        for number, port in enumerate(self._ports):
            lines = ["appendonly yes", "appendfsync always", f"replica-announce-ip {HOST}"]
            lines += ["repl-diskless-sync-delay 0"]
            lines += [f"replicaof {HOST} {ports[0]}"] * bool(number)
            self.servers.append(start(f"redis{number}", port, lines))
        watch = [f"monitor trial {HOST} {ports[0]} 2", f"announce-ip {HOST}"]
        watch += ["down-after-milliseconds trial 1000", "failover-timeout trial 5000"]
        for number, port in enumerate(self._sentinels):
            start(f"sentinel{number}", port, [f"sentinel {each}" for each in watch], "--sentinel")
        self.variables = {"SENTINELS": ",".join(f"{HOST}:{port}" for port in self._sentinels)}

    def find_primary(self) -> Program | None:
        """Return the primary if all servers work."""
        for server, port in zip(self.servers, self._ports, strict=True):
            known = f"{port},slaves=2,sentinels=3"
            if _ask(port, "info", "replication").count("state=online") == 2:
                return server if all(known in _ask(x, "info") for x in self._sentinels) else None
        return None

    def forget_sessions(self) -> None:
        for port in self._ports:
            _ask(port, "-n", "1", "flushdb")

    def measure(self) -> Iterator[dict[str, Any]]:
        yield from ()


STORES = {"unisono": Unisono, "redis": Redis}


def _ask(port: int, *words: str) -> str:
    command = ["redis-cli", "-h", HOST, "-p", str(port), *words]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout
