"""The programs that run on the hosts of an upgrade test, and the journal of its clients."""

import itertools
import json
import select
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from tests.rigs.namespaces.ring import RingLab
from tests.upgrade.history import Event, Outage, violations
from tests.upgrade.releases import Release

NODES: Final = (1, 2, 3)
CLIENT_HOST: Final = 4
"""A host that runs no daemon."""
LOAD: Final = Path(__file__).with_name("load.py")
SECONDS_MAX: Final = 120
POLL_SECONDS: Final = 0.1
OPERATIONS_PER_STEP: Final = 3
LOG_LINES_SHOWN: Final = 12


class Hosts:
    """Named processes on the hosts of a lab. Any exit that the test did not ask for fails it."""

    def __init__(self, lab: RingLab, directory: Path) -> None:
        self.lab = lab
        self.events: list[Event] = []
        self._directory = directory
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._clients: dict[str, tuple[int, tuple[str, ...]]] = {}
        """For each running client, its host and the kinds of event that show its progress."""
        self._ais_clients: set[str] = set()
        self._starts = itertools.count(1)
        self._outages: list[Outage] = []
        self._counts: Counter[tuple[str, str]] = Counter()
        (directory / "journal").touch()
        self._journal = (directory / "journal").open("rb")
        self._partial = b""

    def close(self) -> None:
        for process in self._processes.values():
            process.kill()
            process.wait()
        self._journal.close()

    def path(self, n: int, inside: str) -> Path:
        return self.lab.network.host(n).path(inside)

    def log(self, name: str) -> str:
        """Return the output of all processes that have had this name."""
        return (self._directory / f"{name}.log").read_text(errors="replace")

    # -- Processes ---------------------------------------------------------------------------------

    def start(self, name: str, n: int, *argv: str) -> None:
        assert name not in self._processes, f"{name} is running"
        log = self._directory / f"{name}.log"
        self._processes[name] = self.lab.network.host(n).start(*argv, log=log)

    def start_client(
        self, n: int, release: Release, *arguments: str, progress: tuple[str, ...]
    ) -> str:
        """Start load.py, which is expected to keep recording events of the kinds in `progress`.

        Return its name, which is new for each start because a client counts from 1.
        """
        name = f"{release.name}-{arguments[0]}{n}.{next(self._starts)}"
        self.start(
            name, n, release.command("python"), str(LOAD), self._journal.name, name, *arguments
        )
        self._clients[name] = n, progress
        if arguments[0] == "ais":
            self._ais_clients.add(name)
        return name

    def stop(self, name: str) -> None:
        """Stop a process with SIGTERM, which must be a clean exit."""
        process = self._processes[name]
        process.terminate()
        assert process.wait(SECONDS_MAX) == 0, f"{name} did not exit cleanly\n{self._describe()}"
        self._forget(name)

    @contextmanager
    def expendable(self, *names: str) -> Iterator[None]:
        """Allow processes to exit during the block, and kill them afterwards."""
        processes = [self._processes[name] for name in names]
        for name in names:
            self._forget(name)
        try:
            yield
        finally:
            for process in processes:
                process.kill()
                process.wait()

    def reload(self, name: str) -> None:
        self._processes[name].send_signal(signal.SIGHUP)

    def wait_for_exit(self, name: str) -> int:
        """Wait until a process has exited by itself, and return its status."""
        status = self._processes[name].wait(SECONDS_MAX)
        self._forget(name)
        return status

    def has_exited(self, name: str) -> bool:
        """Return True if a process has exited, and accept that exit."""
        if name in self._processes and self._processes[name].poll() is not None:
            self._forget(name)
        return name not in self._processes

    def _forget(self, name: str) -> None:
        del self._processes[name]
        self._clients.pop(name, None)

    def query(self, n: int, release: Release, *arguments: str) -> Any:
        """Run `unisono ... --json`, and return its output whatever its exit status."""
        done = self.lab.run(n, release.command("unisono"), *arguments, "--json")
        assert done.stdout and "Traceback" not in done.stderr, f"{arguments}: {done}"
        return json.loads(done.stdout)

    # -- Waiting -----------------------------------------------------------------------------------

    def wait(self, what: str, condition: Callable[[], Any]) -> Any:
        """Poll until `condition` returns a true value, and return that."""
        end = time.monotonic() + SECONDS_MAX
        while not (result := condition()):
            assert time.monotonic() < end, f"timed out waiting for {what}\n{self._describe()}"
            for name, process in self._processes.items():
                assert process.poll() is None, f"{name} has exited\n{self._describe()}"
            for client in select.select(self.lab.clients.values(), [], [], POLL_SECONDS)[0]:
                assert client.feed(), f"libcpg client {client.node} has exited\n{self._describe()}"
        return result

    def wait_for_progress(self, except_on: Iterable[int] = ()) -> None:
        """Wait until every client has completed some more operations of each of its kinds."""
        self._read_journal()
        goals = {
            (name, kind): self._counts[name, kind] + OPERATIONS_PER_STEP
            for name, (n, kinds) in self._clients.items()
            if n not in except_on
            for kind in kinds
        }

        def are_reached() -> bool:
            self._read_journal()
            return all(self._counts[key] >= goal for key, goal in goals.items())

        self.wait(f"progress of the clients: {goals}", are_reached)

    def _read_journal(self) -> None:
        *lines, self._partial = (self._partial + self._journal.read()).split(b"\n")
        for line in lines:
            self.events.append(event := Event(*json.loads(line)))
            self._counts[event.client, event.kind] += 1

    def _describe(self) -> str:
        parts = [f"operations: {dict(self._counts)}"]
        for name in sorted(path.stem for path in self._directory.glob("*.log")):
            if lines := self.log(name).splitlines()[-LOG_LINES_SHOWN:]:
                parts.append("\n    ".join([f"{name}:", *lines]))
        return "\n".join(parts)

    # -- The history -------------------------------------------------------------------------------

    @contextmanager
    def outage(self, *nodes: int) -> Iterator[None]:
        """Allow the clients on these nodes to be interrupted. Afterwards, all must work again."""
        start, affected = time.monotonic(), self._clients_on(nodes)
        yield
        self.wait_for_progress()
        self._outages.append(Outage(affected | self._clients_on(nodes), start, time.monotonic()))
        self._check()

    def _clients_on(self, nodes: tuple[int, ...]) -> frozenset[str]:
        return frozenset(name for name, (n, _) in self._clients.items() if n in nodes)

    def _check(self) -> None:
        """Check the history of AIS on its own, since it has other counters and locks."""
        for is_ais in False, True:
            events = [each for each in self.events if (each.client in self._ais_clients) == is_ais]
            violation = next(violations(events, self._outages), None)
            assert violation is None, f"{violation}\n{self._describe()}"
