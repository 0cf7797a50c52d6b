"""Three Patroni nodes in `failsafe_mode`, whose primary keeps losing its leader key.

The primary reaches the store through a relay, which can act just before any of its requests. The
replicas reach the store directly, so they see that the key is free and are able to take it.
"""

import json
import select
import shutil
import socket
import subprocess
import threading
import time
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any
from urllib.request import urlopen

from tests.rigs.processes.downloads import unpack
from tests.rigs.processes.members import MemberCluster
from tests.rigs.processes.programs import SECONDS_MAX, Process, free_ports, running, wait_until
from unisono import CommitUnknown, Unavailable, blocking

USER = "daemon"
LEADER_KEY = "/service/trial/leader"
TTL_SECONDS = 20
"""The lowest that Patroni accepts."""
PAUSE_SECONDS = 0.2
MEMBERS = range(3)
NODES = PRIMARY, *REPLICAS = "primary", "replica1", "replica2"
IN_FAILSAFE_MODE = "continue to run as a leader because failsafe mode is enabled"


class UnisonoStore(ExitStack):
    """Three durable members. A request that gets no answer raises `OSError`."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        cluster = self.enter_context(MemberCluster(directory, len(MEMBERS), "--failover-timeout=3"))
        self.addresses, self.start, self.kill = cluster.tls, cluster.start, cluster.kill
        self._credentials = cluster.issue("patroni")
        shutil.chown(self._credentials, USER)
        client = blocking.connect(cluster.url, credentials=cluster.credentials, timeout=5)
        self.callback(client.close)
        self._keys = client.open("patroni", blocking.Dict[str, str])

    def section(self, addresses: Sequence[str]) -> dict[str, Any]:
        return {"unisono": {"members": addresses, "credentials": str(self._credentials)}}

    def leader(self) -> str | None:
        return self._keys.get(LEADER_KEY)

    def delete_leader(self) -> bool:
        try:
            return self._keys.delete(LEADER_KEY)
        except CommitUnknown as error:
            raise Unavailable(str(error)) from error


class EtcdStore(ExitStack):
    """The same interface for three members of etcd."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        ports = free_ports(2 * len(MEMBERS))
        self.addresses = [f"127.0.0.1:{port}" for port in ports[::2]]
        self._peers = [f"http://127.0.0.1:{port}" for port in ports[1::2]]
        self._directory = directory
        self._processes: dict[int, Process] = {}

    def section(self, addresses: Sequence[str]) -> dict[str, Any]:
        # Without `use_proxies`, Patroni would discover the members' addresses and bypass the relay.
        return {"etcd3": {"hosts": addresses, "use_proxies": True}}

    def start(self, *numbers: int) -> None:
        program = shutil.which("etcd") or unpack("etcd", "etcd-server")
        for number in numbers:
            options = {
                "name": number,
                "data-dir": self._directory / str(number),
                "listen-client-urls": f"http://{self.addresses[number]}",
                "advertise-client-urls": f"http://{self.addresses[number]}",
                "listen-peer-urls": self._peers[number],
                "initial-advertise-peer-urls": self._peers[number],
                "initial-cluster": ",".join(f"{n}={url}" for n, url in enumerate(self._peers)),
            }
            arguments = [f"--{name}={value}" for name, value in options.items()]
            self._processes[number] = self.enter_context(running(program, *arguments))
        for number in numbers:
            wait_until(lambda n=number: attempt(self._request, "range", n), pause=PAUSE_SECONDS)

    def kill(self, *numbers: int) -> None:
        for process in [self._processes.pop(number) for number in numbers]:
            process.kill()
            process.wait()

    def leader(self) -> str | None:
        found = self._request("range", min(self._processes)).get("kvs")
        return b64decode(found[0]["value"]).decode() if found else None

    def delete_leader(self) -> bool:
        return "deleted" in self._request("deleterange", min(self._processes, default=0))

    def _request(self, method: str, number: int) -> Any:
        body = json.dumps({"key": b64encode(LEADER_KEY.encode()).decode()}).encode()
        return fetch(f"http://{self.addresses[number]}/v3/kv/{method}", body)


class Relay(ExitStack):
    """Forwards TCP connections, and calls `before_request` for each chunk from a client."""

    def __init__(self, targets: Sequence[str]) -> None:
        super().__init__()
        self.before_request: Callable[[], object] = lambda: None
        self.addresses = []
        self._lock, self._closed = threading.Lock(), threading.Event()
        for target in targets:
            server = socket.create_server(("127.0.0.1", 0))
            self.addresses.append(f"127.0.0.1:{server.getsockname()[1]}")
            thread = threading.Thread(target=self._accept, args=(server, target))
            thread.start()
            self.callback(thread.join)
        self.callback(self._closed.set)

    @contextmanager
    def stalled(self) -> Iterator[None]:
        """Hold back all requests during the block, and deliver them afterwards."""
        with self._lock:
            yield

    def _readable(self, *sockets: socket.socket) -> Iterator[socket.socket]:
        while not self._closed.is_set():
            yield from select.select(sockets, [], [], PAUSE_SECONDS)[0]

    def _accept(self, server: socket.socket, target: str) -> None:
        with server:
            for _ in self._readable(server):
                threading.Thread(target=self._forward, args=(server.accept()[0], target)).start()

    def _forward(self, client: socket.socket, target: str) -> None:
        host, port = target.split(":")
        with client, suppress(OSError), socket.create_connection((host, int(port))) as member:
            for source in self._readable(client, member):
                if not (data := source.recv(65_536)):
                    return
                if source is client:
                    with self._lock:
                        self.before_request()
                (member if source is client else client).sendall(data)


class Trial(ExitStack):
    """The nodes and their faults. Every wait fails as soon as a node changes its role."""

    def __init__(self, store: UnisonoStore | EtcdStore, directory: Path, postgresql: Path) -> None:
        super().__init__()
        self._store, self._directory, self._postgresql = store, directory, postgresql
        ports = free_ports(2 * len(NODES))
        self._api_ports = dict(zip(NODES, ports[::2], strict=True))
        self._sql_ports = dict(zip(NODES, ports[1::2], strict=True))
        self._relay = self.enter_context(Relay(store.addresses))
        self._rows = count(1)

    def start(self, patroni: Path) -> None:
        """Start the nodes, and wait until `failsafe_mode` knows all of them."""
        self._start_node(patroni, PRIMARY, self._relay.addresses)
        self._wait(lambda: self._get(PRIMARY, "primary"))
        for name in REPLICAS:
            self._start_node(patroni, name, self._store.addresses)
        self._wait(lambda: all(self._get(name, "replica") for name in REPLICAS))
        self._wait(lambda: len(self._get(PRIMARY, "failsafe") or ()) == len(NODES))
        self._query(PRIMARY, "create table rows (number int)")
        self._started = self._query(PRIMARY, "select pg_postmaster_start_time()")

    def delete_key(self, requests: int) -> None:
        """Delete the leader key after `requests` more requests of the primary, before the next."""
        seen, deleted = count(), threading.Event()

        def delete() -> None:
            if not deleted.is_set() and next(seen) >= requests:
                if attempt(self._store.delete_leader):
                    deleted.set()

        self._relay.before_request = delete
        self._wait(deleted.is_set)
        self._wait_for_key()

    def let_key_expire(self) -> None:
        """Cut the primary off from the store until its key has expired."""
        with self._relay.stalled():
            self._wait(lambda: attempt(lambda: self._store.leader() is None))
            self._wait_for_log(IN_FAILSAFE_MODE)
            self.check()
        self._wait_for_key()

    def stop_store(self) -> None:
        """Kill all members, and start them again after the key's lifetime."""
        self._store.kill(*MEMBERS)
        time.sleep(1.5 * TTL_SECONDS)
        self._wait_for_log(IN_FAILSAFE_MODE)
        self.check()
        self._store.start(*MEMBERS)
        self._wait_for_key()

    def check(self) -> None:
        """Check that the primary was never stopped, and that both replicas receive a new row."""
        self._check_logs()
        assert self._query(PRIMARY, "select pg_postmaster_start_time()") == self._started
        number = next(self._rows)
        self._query(PRIMARY, f"insert into rows values ({number})")
        query = "select pg_is_in_recovery(), count(*) from rows"
        self._wait(lambda: all(self._query(name, query) == f"t|{number}" for name in REPLICAS))

    def _wait_for_key(self) -> None:
        """Wait until the primary holds the key, and has renewed it."""
        self._wait_for_log("I am (primary), the leader with the lock")
        assert self._wait(lambda: attempt(self._store.leader)) == PRIMARY

    def _wait_for_log(self, text: str) -> None:
        offset = len(self._log(PRIMARY))
        self._wait(lambda: text in self._log(PRIMARY)[offset:])

    def _wait(self, condition: Callable[[], Any]) -> Any:
        def check() -> Any:
            self._check_logs()
            return condition()

        return wait_until(check, 2 * SECONDS_MAX, pause=PAUSE_SECONDS)

    def _check_logs(self) -> None:
        for name in NODES:
            for line in self._log(name).lower().splitlines():
                events = "demoting self", "demoted self", "promoted self", "report it as a bug"
                assert not any(event in line for event in events), f"{name}: {line}"

    def _log(self, name: str) -> str:
        path = self._directory / f"{name}.log"
        return path.read_text(errors="replace") if path.exists() else ""

    def _get(self, name: str, path: str) -> Any:
        return attempt(fetch, f"http://127.0.0.1:{self._api_ports[name]}/{path}")

    def _query(self, name: str, query: str) -> str:
        address = f"postgresql://postgres@127.0.0.1:{self._sql_ports[name]}"
        command = [self._postgresql / "psql", "-XAtc", query, address]
        return subprocess.run(command, stdout=subprocess.PIPE, text=True).stdout.strip()

    def _start_node(self, patroni: Path, name: str, addresses: Sequence[str]) -> None:
        home = self._directory / name
        home.mkdir()
        shutil.chown(home, USER)
        api, sql = f"127.0.0.1:{self._api_ports[name]}", f"127.0.0.1:{self._sql_ports[name]}"
        timing = {"ttl": TTL_SECONDS, "loop_wait": 1, "retry_timeout": 9}
        settings = self._store.section(addresses) | {
            "scope": "trial",
            "name": name,
            "restapi": {"listen": api, "connect_address": api},
            "bootstrap": {"dcs": timing | {"failsafe_mode": True}, "initdb": ["no-sync"]},
            "postgresql": {
                "listen": sql,
                "connect_address": sql,
                "bin_dir": str(self._postgresql),
                "data_dir": str(home / "data"),
                "pgpass": str(home / "pgpass"),
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "replicator"},
                },
                "basebackup": {"checkpoint": "fast"},
                "parameters": {"unix_socket_directories": str(home), "fsync": "off"},
            },
        }
        (home / "patroni.yml").write_text(json.dumps(settings))
        self.callback(lambda: print(f"== {name}", *self._log(name).splitlines()[-60:], sep="\n"))
        options = {"user": USER, "group": USER, "cwd": home, "env": {"LANG": "C.UTF-8"}}
        stop = self._postgresql / "pg_ctl", "stop", "--mode=immediate"  # it outlives Patroni
        self.callback(subprocess.run, [*stop, "-D", home / "data"], **options)
        log = self._directory / f"{name}.log"
        self.enter_context(running(patroni, "patroni.yml", log=log, **options))


def fetch(url: str, body: bytes | None = None) -> Any:
    with urlopen(url, body, timeout=5) as response:
        return json.load(response)


def attempt(function: Callable[..., Any], *arguments: object) -> Any:
    """Return the result of a request, or None if the server does not answer it."""
    with suppress(OSError):
        return function(*arguments)
    return None
