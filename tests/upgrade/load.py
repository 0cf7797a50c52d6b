"""The client programs of the upgrade tests. They use only the public API, on any release.

Usage: load.py JOURNAL NAME ring|ais|embedded|remote|holder|ledger|rival|agent [ARGUMENT...]

Each client appends its observations to the journal, which history.py checks. It runs until SIGTERM,
and exits with status 1 on any error that a restart of its own daemon does not explain.
"""

import itertools
import json
import os
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from typing import Any

import unisono
from unisono import ais, blocking

KEY_FILE = "/etc/corosync/authkey"
CREDENTIALS = "/run/client.pem"
DATA_DIR = "/run/data"
AIS_INSTANCE = "/run/ais"
PAUSE_SECONDS = 0.1
HOLD_SECONDS = 0.02
TIMEOUT_SECONDS = 120
LEASE_SECONDS = 60
"""Long enough that a slow machine loses no lock."""
LIFETIME_SECONDS_MAX = 1800


class Client:
    """Runs workloads in threads, and records what they observe."""

    def __init__(self, journal: str, name: str) -> None:
        self._journal = os.open(journal, os.O_WRONLY | os.O_APPEND)
        self._name = name
        self._numbers = itertools.count(1)
        self.is_stopping = False

    def record(self, kind: str, start: float | None = None, value: object = None) -> None:
        end = time.monotonic()
        line = json.dumps([kind, self._name, start or end, end, value]) + "\n"
        os.write(self._journal, line.encode())

    def repeat(self, step: Callable[..., None], *arguments: Any) -> None:
        """Call `step` again and again in a new thread."""

        def run() -> None:
            try:
                while not self.is_stopping:
                    step(*arguments)
            except Exception:  # noqa: BLE001  # every error fails the test
                if not self.is_stopping:
                    traceback.print_exc()
                    os._exit(1)

        threading.Thread(target=run, daemon=True).start()

    def commit(self, group: blocking.Group) -> None:
        message = f"{self._name}/{next(self._numbers)}"
        with suppress(unisono.CommitUnknown):
            group.commit(message.encode())
            self.record("committed", value=message)
        time.sleep(PAUSE_SECONDS)

    def receive(self, group: blocking.Group) -> None:
        match group.next():
            case unisono.Message(data=data):
                self.record("delivered", value=data.decode())
            case unisono.View(quorate=False):
                self.record("interrupted", value="no quorum")
            case unisono.Gap():
                self.record("interrupted", value="gap")

    def read_and_write(self, read: Callable[[], dict[str, int]], write: Callable[..., Any]) -> None:
        """Read all counters, and raise this client's. Reading first exposes any lost write."""
        start = time.monotonic()
        self.record("read", start, read())
        number = next(self._numbers)
        write(self._name, number)
        self.record("written", value=number)
        time.sleep(PAUSE_SECONDS)

    def take_lock(self, lock: Any) -> None:
        """Hold a lock briefly. The interval counts only if the cluster confirms it afterwards."""
        with lock as acquisition:
            start = time.monotonic()
            time.sleep(HOLD_SECONDS)
            held = {"token": acquisition.token, "until": time.monotonic()}
            acquisition.check()
            self.record("locked", start, held)
        time.sleep(PAUSE_SECONDS)

    def keep_lock(self, acquisition: Any) -> None:
        acquisition.check()
        self.record("kept")
        time.sleep(PAUSE_SECONDS)

    def append(self, remote: Any, ledger: Any, acquisition: Any) -> None:
        """Write a new key under the lock's fencing token, and check that no key is missing."""
        number, start = next(self._numbers), time.monotonic()
        with remote.fenced(acquisition.token):
            assert ledger.set(number, acquisition.token, if_revision=0), f"{number} exists already"
        self.record("appended", start, number)
        assert (ledger.get(number), ledger.count()) == (acquisition.token, number)
        acquisition.check()
        time.sleep(PAUSE_SECONDS)

    def try_lock(self, lock: Any) -> None:
        """Fail to take a lock that another client keeps, and record the token of that client."""
        assert not lock.acquire(wait=False), "the lock was free"
        (holder,) = lock.holders()
        self.record("refused", value=holder.token)
        time.sleep(PAUSE_SECONDS)

    def ask_status(self, agent: str, *machines: str) -> None:
        """Ask about each running VM until it is reported as on, so progress needs every host."""
        for machine in machines:
            argv = [agent, "-k", KEY_FILE, "-o", "status", "-n", machine]
            status = None
            while status != 0:
                status = subprocess.run(argv, capture_output=True).returncode
                self.record({0: "on", 2: "off"}.get(status, "interrupted"), value=machine)
                time.sleep(4 * PAUSE_SECONDS)

    def use_group(self, node: Any) -> None:
        group = node.group("load")
        group.join()
        self.repeat(self.receive, group)
        self.repeat(self.commit, group)

    def use_objects(self, node: Any) -> None:
        table = node.open("counters", blocking.Dict)  # one page, so a scan is atomic
        self.repeat(self.read_and_write, lambda: dict(table.items()), table.set)
        self.repeat(lambda: self.take_lock(node.lock("turns")))

    def use_ais(self) -> None:
        """Work until the session fails."""
        try:
            with (
                ais.blocking.connect(AIS_INSTANCE, timeout=TIMEOUT_SECONDS) as session,
                session.checkpoint("counters") as table,
            ):
                while not self.is_stopping:
                    self.read_and_write(
                        lambda: dict(_read_sections(table)),
                        lambda key, number: table.set(key, b"%d" % number),
                    )
                    self.take_lock(session.lock("turns"))
        except (unisono.ClusterError, unisono.LeaseLost) as error:
            if isinstance(error, unisono.ClusterError) and error.code is unisono.CsError.VERSION:
                raise
            self.record("interrupted", value=repr(error))
            time.sleep(PAUSE_SECONDS)


def _read_sections(table: Any) -> Iterator[tuple[str, int]]:
    """Read a checkpoint's sections atomically."""
    while keys := table.keys():
        values = table.read(*map(ais.Range, keys))
        if table.keys() == keys:
            yield from zip(map(bytes.decode, keys), map(int, values), strict=True)
            return


def _connect(stack: ExitStack, connect: Callable[..., Any], *arguments: str, **options: Any) -> Any:
    """Open a connection, waiting for a daemon or member that has only just been started."""
    end = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            return stack.enter_context(connect(*arguments, timeout=TIMEOUT_SECONDS, **options))
        except unisono.ConnectionLost:
            if time.monotonic() > end:
                raise
            time.sleep(4 * PAUSE_SECONDS)


def _connect_remotely(stack: ExitStack, addresses: tuple[str, ...]) -> Any:
    url = f"tls://{','.join(addresses)}"
    return _connect(stack, blocking.connect, url, credentials=CREDENTIALS, lease=LEASE_SECONDS)


def _start(client: Client, stack: ExitStack, kind: str, arguments: tuple[str, ...]) -> None:
    match kind:
        case "ring":
            client.use_group(_connect(stack, blocking.connect, protocol="stream", reconnect=True))
        case "ais":
            client.repeat(client.use_ais)
        case "agent":
            client.repeat(client.ask_status, *arguments)
        case "embedded":
            options = {"key_file": KEY_FILE, "data_dir": DATA_DIR, "failover_timeout": 0}
            node = _connect(
                stack, blocking.embedded, "load", peers=arguments, **options, lease=LEASE_SECONDS
            )
            client.use_group(node)
            client.use_objects(node)
        case "remote":
            client.use_objects(_connect_remotely(stack, arguments))
        case "holder":
            remote = _connect_remotely(stack, arguments)
            client.repeat(client.keep_lock, remote.lock("kept").acquire())
        case "ledger":
            remote = _connect_remotely(stack, arguments)
            ledger = remote.open("ledger", blocking.Dict)
            client.repeat(client.append, remote, ledger, remote.lock("ledger").acquire())
        case "rival":
            client.repeat(client.try_lock, _connect_remotely(stack, arguments).lock("ledger"))


def main(journal: str, name: str, kind: str, *arguments: str) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    client = Client(journal, name)
    with ExitStack() as stack:
        _start(client, stack, kind, arguments)
        signal.sigtimedwait({signal.SIGTERM}, LIFETIME_SECONDS_MAX)
        client.is_stopping = True


if __name__ == "__main__":
    main(*sys.argv[1:])
