"""A test cluster in network namespaces, with one daemon and one client per host.

In `RingLab("cuc")`, hosts 1 and 3 run corosync and host 2 runs unisonod. Waits are driven by client
events and always have a timeout. Closing the lab removes all of its processes and namespaces.
"""

import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, Self

from tests.rigs.namespaces.conf import CONF_PATH, Section, corosync_conf
from tests.rigs.namespaces.cpg_client import CpgClient, Event, build
from tests.rigs.namespaces.network import SECONDS_MAX, Network

BIN: Final = Path(sys.executable).parent
"""The directory of Unisono's programs."""
UNISONO: Final = str(BIN / "unisono")
DAEMONS: Final[dict[str, tuple[str, ...]]] = {
    "c": ("corosync", "-f"),
    "u": (str(BIN / "unisonod"), "-f", "-c", CONF_PATH),
}
DAEMONS["r"] = (*DAEMONS["u"], "--corosync")
"""Daemon kind `r`: unisonod as the replacement for Corosync, with its defaults."""
QUICK: Final = {"token": 1000, "token_coefficient": 0}
"""Default totem timeouts: a silent member is removed after token + consensus = 2.2 s."""
LONG_TIMEOUTS: Final = {"token": 30_000, "token_retransmits_before_loss_const": 126}
"""Totem timeouts for tests in which no member may be removed.

Lost tokens are retransmitted as quickly as with `QUICK`, but removal takes 66 s, which exceeds
`SECONDS_MAX`.
"""
NICE: Final = -15
"""The priority of a `unisonod` in a ring, so that other tests do not make it miss its timeouts."""
LOG_LINES_SHOWN: Final = 25
FORCED_KIND: Final = os.environ.get("UNISONO_LAB_ALL", "")
"""Set to `c` to run Corosync on every host, which validates the tests themselves."""
CAPTURE: Final = os.environ.get("UNISONO_LAB_PCAP", "")
"""Path of a pcap file in which to capture the last lab's datagrams, for debugging."""


class LabError(AssertionError):
    """A wait failed. The message includes recent client events and daemon logs."""


def _raise_priority(pid: int) -> None:
    for task in Path(f"/proc/{pid}/task").glob("*"):
        with suppress(ProcessLookupError):  # the thread has just finished
            nice = os.getpriority(os.PRIO_PROCESS, int(task.name))
            os.setpriority(os.PRIO_PROCESS, int(task.name), min(nice, NICE))


class RingLab:
    """A cluster of hosts. `kinds` has one letter per node, which selects its daemon."""

    def __init__(
        self,
        kinds: str,
        transport: str = "udpu",
        family: int = 4,
        *,
        totem: Section | None = None,
        system: Section | None = None,
        logging: Section | None = None,
        quorum: str = "",
        group: str = "choir",
        extra_hosts: int = 0,
        mtu: int = 1500,
    ) -> None:
        """Create the hosts, followed by `extra_hosts` more that run no daemon."""
        self.kinds = dict(enumerate(FORCED_KIND * len(kinds) or kinds, 1))
        self.nodes = tuple(self.kinds)
        self.clients: dict[int, CpgClient] = {}
        self.daemons: dict[int, subprocess.Popen[bytes]] = {}
        self.environment: dict[str, str] = {}
        """Additional environment variables for daemons that are started from now on."""
        self.wrapper: tuple[str, ...] = ()
        """A command through which daemons are started from now on."""
        self.is_favoured = "priority" not in (system or {})
        """Whether daemons of kind `u` get `NICE` once they have joined. The file cannot ask for it,
        because Corosync would apply it to the test's whole process group."""
        self._starting: set[int] = set()
        """The hosts whose daemon has not been seen in a ring since it was started."""
        self._group = group
        self._transport = transport
        self.configuration = corosync_conf(
            self.nodes,
            transport,
            family,
            {**QUICK, **(totem or {})},
            system,
            logging,
            quorum,
        )
        self.network = Network(len(kinds) + extra_hosts, mtu)
        self._capture = self.network.capture(Path(CAPTURE)) if CAPTURE else None
        for n in self.nodes:
            self.network.host(n).path(CONF_PATH).write_text(self.configuration)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Kill all processes that the lab started and remove the namespaces."""
        for client in self.clients.values():
            client.kill()
        if self._capture:
            self._capture.terminate()
            self._capture.wait(SECONDS_MAX)
        self.network.close()

    # -- Daemons and clients -----------------------------------------------------------------------

    def log(self, n: int) -> Path:
        """Return the path of host `n`'s daemon log, which exists until the lab is closed."""
        return self.network.host(n).path("/run/daemon.log")

    def start(self, *nodes: int, client: bool = True) -> None:
        """Start the daemons on these hosts (default: all), and optionally a client on each."""
        for n in nodes or self.nodes:
            argv = (*self.wrapper, *DAEMONS[self.kinds[n]])
            self.daemons[n] = self.network.host(n).start(
                *argv, log=self.log(n), variables=self.environment
            )
            self._starting.add(n)
        if client:
            for n in nodes or self.nodes:
                self.join(n)

    def form(self) -> None:
        """Start all daemons and wait for the full ring, adding Corosync nodes one at a time."""
        corosync_nodes = [n for n in self.nodes if self.kinds[n] == "c"]
        started = [n for n in self.nodes if n not in corosync_nodes]
        if self._transport == "udpu" or not started:
            started += corosync_nodes[:1]
        self.start(*started)
        self.wait_views(started)
        for n in corosync_nodes:
            if n not in started:
                started.append(n)
                self.start(n)
                self.wait_views(started)

    def join(self, n: int, argv: Iterable[str] = ()) -> CpgClient:
        """Start a client on host `n`, replacing any existing one."""
        if n in self.clients:
            self.clients.pop(n).kill()
        command = [*(argv or [str(build())]), self._group]
        self.clients[n] = CpgClient(n, self.network.host(n).command(*command))
        return self.clients[n]

    def run(
        self, n: int, *argv: str, timeout: float = SECONDS_MAX
    ) -> "subprocess.CompletedProcess[str]":
        """Run a command on host `n` and capture its output."""
        return self.network.host(n).run(*argv, timeout=timeout)

    def kill(self, n: int) -> None:
        """Kill the daemon on host `n` with SIGKILL and close its client."""
        self._terminate(n, signal.SIGKILL)

    def stop(self, n: int) -> int:
        """Shut down the daemon on host `n` with SIGTERM and return its exit status."""
        return self._terminate(n, signal.SIGTERM)

    def _terminate(self, n: int, signum: signal.Signals) -> int:
        daemon = self.daemons.pop(n)
        daemon.send_signal(signum)
        status = daemon.wait(SECONDS_MAX)
        if n in self.clients:
            self.clients.pop(n).close()
        return status

    def freeze(self, n: int) -> None:
        """Suspend the daemon on host `n` with SIGSTOP."""
        self.daemons[n].send_signal(signal.SIGSTOP)

    def thaw(self, n: int) -> None:
        """Resume the daemon on host `n` with SIGCONT."""
        self.daemons[n].send_signal(signal.SIGCONT)

    # -- Waiting -----------------------------------------------------------------------------------

    def wait(self, what: str, condition: Callable[[], bool], timeout: float = SECONDS_MAX) -> float:
        """Read client events until the condition holds, and return the elapsed seconds.

        Raises:
            LabError: On timeout, or if a daemon or client exits.
        """
        start = time.monotonic()
        end = start + timeout
        while not condition():
            left = end - time.monotonic()
            self._check_daemons(what)
            if left <= 0:
                raise LabError(
                    f"timed out after {timeout} s waiting for: {what}\n{self.describe()}"
                )
            self.read_events(min(left, 0.5), what)
        return time.monotonic() - start

    def read_events(self, timeout: float, what: str = "") -> None:
        """Wait up to `timeout` seconds for client events and read them. No client may exit."""
        for client in select.select(list(self.clients.values()), [], [], timeout)[0]:
            if not client.feed():
                raise LabError(f"client {client.node} exited: {what}\n{self.describe()}")

    def read_events_for(self, seconds: float) -> None:
        """Read client events for a fixed time, for tests that expect nothing to happen."""
        end = time.monotonic() + seconds
        while (left := end - time.monotonic()) > 0:
            self.read_events(left)

    def _check_daemons(self, what: str) -> None:
        for n, daemon in self.daemons.items():
            if daemon.poll() is not None:
                status = daemon.returncode
                raise LabError(f"daemon {n} exited with status {status}: {what}\n{self.describe()}")

    def wait_views(self, nodes: Iterable[int] = (), timeout: float = SECONDS_MAX) -> float:
        """Wait until these hosts (default: all) form a ring and a group with no other members."""
        members = tuple(sorted(nodes or self.nodes))
        clients = [self.clients[n] for n in members]
        seconds = self.wait(
            f"ring and group of {members}",
            lambda: all(c.view == set(members) and sorted(c.ring) == [*members] for c in clients),
            timeout,
        )
        for n in self._starting & self.daemons.keys() & set(members):
            self._starting.remove(n)
            if self.is_favoured and self.kinds[n] == "u":
                _raise_priority(self.daemons[n].pid)
        return seconds

    def mark(
        self, label: str, nodes: Iterable[int] = (), timeout: float = 2 * SECONDS_MAX
    ) -> list[Event]:
        """Send a marker from the first host and return each host's counters at its delivery."""
        clients = [self.clients[n] for n in sorted(nodes or self.clients)]
        clients[0].write_command(f"mark {label}")
        self.wait(
            f"mark {label}", lambda: all(c.last("mark", label=label) for c in clients), timeout
        )
        return [event for c in clients if (event := c.last("mark", label=label))]

    def send(self, count: int, size: int, nodes: Iterable[int] = (), gap_us: int = 0) -> None:
        """Start a burst of messages on each of these hosts (default: all)."""
        for n in nodes or self.clients:
            self.clients[n].send(count, size, gap_us)

    def finish(self, nodes: Iterable[int] = (), timeout: float = 2 * SECONDS_MAX) -> None:
        """Wait until these hosts (default: all) have delivered each other's latest bursts."""
        clients = [self.clients[n] for n in nodes or self.clients]
        self.wait(
            f"bursts from {[c.node for c in clients]} delivered",
            lambda: all(c.has_finished(sender) for c in clients for sender in clients),
            timeout,
        )

    def wait_delivered(self, count: int, timeout: float = SECONDS_MAX) -> None:
        """Wait until every client has delivered `count` messages since the last marker."""

        def is_flowing() -> bool:
            reports = [client.last("report") for client in self.clients.values()]
            for client in self.clients.values():
                client.write_command("report")
            return all(report and report["count"] >= count for report in reports)

        self.wait(f"{count} messages delivered", is_flowing, timeout)

    def rings(self) -> list[list[Event]]:
        """Return each client's ring events so far."""
        return [client.all("ring") for client in self.clients.values()]

    def describe(self) -> str:
        """Return recent client events and daemon logs, for a failure message."""
        parts = [f"kinds {''.join(self.kinds.values())}"]
        for n, client in self.clients.items():
            tail = "\n".join(f"    {event}" for event in client.events[-6:])
            parts.append(f"client {n}: view {sorted(client.view)} ring {client.ring}\n{tail}")
        for n, kind in self.kinds.items():
            if self.log(n).exists():
                lines = self.log(n).read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:]
                parts.append(f"log of host {n} ({kind}):\n    " + "\n    ".join(lines))
        return "\n".join(parts)


MakeLab = Callable[..., RingLab]
"""The type of the fixture `make_lab`, which takes the arguments of `RingLab`."""
