"""Clusters in network namespaces into which the benchmarks inject faults."""

import os
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any, Final, Self

from bench.engine.observations import Observations
from bench.engine.ring import BENCH_DIR, DEFAULT_TIMERS
from bench.jobs import sleep
from tests.rigs.namespaces.conf import CONF_PATH
from tests.rigs.namespaces.cpg_client import build
from tests.rigs.namespaces.network import Network
from tests.rigs.namespaces.secure import encrypted_corosync, secure
from unisono._base.ids import MS
from unisono.engine.config.timers import recommended_timeout_ns

COROSYNC: Final = "corosync"
UNISONO_KNET: Final = "unisono-knet"
UNISONO_UST: Final = "unisono-ust"
"""The secure transport with fast failover. The other engines use Corosync's timers."""
ENGINES: Final = (COROSYNC, UNISONO_KNET, UNISONO_UST)
START_SECONDS_MAX: Final = 120.0
LIFETIME_SECONDS: Final = 900.0
"""Time after which observers and load generators exit, even if nothing stops them."""
POLL_SECONDS: Final = 0.1
MEASURED_NICENESS: Final = -20
"""A daemon that is starting gives itself -15, or -20 if it is Corosync."""
_BUILD_LOCK: Final = threading.Lock()


class ClusterError(Exception):
    """A cluster did not reach the state in which a measurement can begin."""


@cache
def compiled(source: str, *flags: str) -> str:
    """Return the path of the program or library that is built from a C file in bench/."""
    with _BUILD_LOCK:
        return str(build(BENCH_DIR / source, *flags))


def _kill(process: subprocess.Popen[bytes]) -> None:
    process.kill()
    process.communicate()


@contextmanager
def intermittently(
    begin: Callable[[], object], end: Callable[[], object], on_seconds: float, off_seconds: float
) -> Iterator[None]:
    """Switch a fault on and off in a background thread, and leave it off after the block."""
    finished = threading.Event()

    def alternate() -> None:
        # The measured processes must not stretch the phases by competing with this thread.
        os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), MEASURED_NICENESS)
        while not finished.is_set():
            begin()
            finished.wait(on_seconds)
            end()
            finished.wait(off_seconds)

    thread = threading.Thread(target=alternate, daemon=True)
    thread.start()
    try:
        yield
    finally:
        finished.set()
        thread.join()


class FaultyCluster:
    """Hosts with one server each, and observers on some of them.

    Host `n` is connected to the switch port `port{n}`. Leaving the `with` block kills all processes
    and removes the namespaces.
    """

    def __init__(self, network: Network, servers: dict[int, subprocess.Popen[bytes]]) -> None:
        self.network = network
        self.nodes = tuple(network.numbers)
        self.servers = servers
        self.observers: dict[int, Observations] = {}
        self._observer_processes: dict[int, subprocess.Popen[bytes]] = {}
        self._processes: list[subprocess.Popen[bytes]] = []
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        try:
            for n in self.nodes:
                # Segment in the sender, so that the switch sees the packets that a wire would.
                self.network.host(n).ip("link set eth0 gso_max_segs 1")
            self._prepare()
        except BaseException:
            self._stack.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def _prepare(self) -> None:
        """Finish the set-up. If this fails, the cluster is cleaned up."""

    def _own(self, process: subprocess.Popen[bytes]) -> subprocess.Popen[bytes]:
        self._stack.callback(_kill, process)
        self._processes.append(process)
        return process

    def file(self, n: int, name: str) -> Path:
        """Return the path of a file in host `n`'s private /run."""
        return self.network.host(n).path(f"/run/{name}")

    def spawn(self, n: int, name: str, *argv: Any) -> subprocess.Popen[bytes]:
        """Start a process on host `n`, with its output in `name`.out and `name`.log."""
        output, errors = self.file(n, f"{name}.out"), self.file(n, f"{name}.log")
        for file in output, errors:
            file.write_bytes(b"")
        return self._own(self.network.host(n).start(*map(str, argv), log=output, errors=errors))

    def observe(self, n: int, *argv: Any) -> subprocess.Popen[bytes]:
        """Start an observer on host `n`."""
        process = self._observer_processes[n] = self.spawn(n, "observer", *argv)
        self.observers[n] = Observations(self.file(n, "observer.out"))
        return process

    def refresh(self) -> None:
        for observer in self.observers.values():
            observer.refresh()

    def wait(self, condition: Callable[[Observations], object], timeout: float) -> bool:
        """Wait until the condition holds for every observer. Return False on timeout."""
        deadline = time.monotonic() + timeout
        while True:
            self.refresh()
            if all(map(condition, self.observers.values())):
                return True
            if time.monotonic() > deadline:
                return False
            sleep(POLL_SECONDS)

    def require(self, what: str, condition: Callable[[Observations], object]) -> None:
        """Wait for a step of the set-up, and raise ClusterError on timeout."""
        if not self.wait(condition, START_SECONDS_MAX):
            raise ClusterError(f"timed out after {START_SECONDS_MAX} s waiting for {what}")

    def exited(self) -> list[int]:
        """Return the hosts whose server or observer has exited."""
        processes = [*self.servers.items(), *self._observer_processes.items()]
        return sorted({n for n, process in processes if process.poll() is not None})

    def prioritize(self) -> None:
        """Let the running processes take precedence over clusters that are still starting."""
        for process in [*self.servers.values(), *self._processes]:
            if process.poll() is None:
                with suppress(ProcessLookupError, FileNotFoundError):
                    for thread in Path(f"/proc/{process.pid}/task").iterdir():
                        os.setpriority(os.PRIO_PROCESS, int(thread.name), MEASURED_NICENESS)

    def save_logs(self, directory: Path) -> None:
        """Copy the output of all processes to `directory`, replacing its contents."""
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        for n in self.nodes:
            for file in self.file(n, "").iterdir():
                if file.suffix in (".log", ".out") and file.stat().st_size:
                    shutil.copyfile(file, directory / f"host{n}-{file.name}")

    # -- Faults ------------------------------------------------------------------------------------

    def successor(self, n: int) -> int:
        """Return the host with the next node ID, to which host `n` passes a ring's token."""
        order = sorted(self.nodes, key=self._node_id)
        return order[(order.index(n) + 1) % len(order)]

    def _node_id(self, n: int) -> int:
        return n

    def pause(self, *nodes: int) -> None:
        for n in nodes:
            self.servers[n].send_signal(signal.SIGSTOP)

    def resume(self, *nodes: int) -> None:
        for n in nodes:
            self.servers[n].send_signal(signal.SIGCONT)

    def drop(self, *matches: str) -> None:
        """Make the switch drop the IP packets that match any of these nft expressions."""
        self.network.drop_on_switch(*(f"ether type ip {match}" for match in matches))


def sent_by(nodes: Iterable[int]) -> str:
    """Return an nft expression for the packets that these hosts send on their first link."""
    return f"iifname {{ {', '.join(f'port{n}' for n in nodes)} }}"


def sent_to(nodes: Iterable[int]) -> str:
    """Return an nft expression for the packets that these hosts receive on their first link."""
    return f"oifname {{ {', '.join(f'port{n}' for n in nodes)} }}"


def traffic_of(nodes: Iterable[int], condition: str = "") -> list[str]:
    """Return nft expressions for both directions of these hosts' first link."""
    return [f"{sent_by(nodes)} {condition}", f"{sent_to(nodes)} {condition}"]


def between(first: int, second: int) -> list[str]:
    """Return nft expressions for the packets that two hosts send to each other."""
    return [f"{sent_by([a])} {sent_to([b])}" for a, b in ((first, second), (second, first))]


def randomly(percent: int) -> str:
    """Return an nft expression that matches this percentage of packets."""
    return f"numgen random mod 100 < {percent}"


class Daemons(FaultyCluster):
    """Corosync or Unisono daemons with encryption and default timers, not yet started."""

    def __init__(self, engine: str, count: int, links: int = 1) -> None:
        factory = secure if engine == UNISONO_UST else encrypted_corosync
        kinds = ("c" if engine == COROSYNC else "u") * count
        totem = {**DEFAULT_TIMERS, "config_version": 2}
        if engine == UNISONO_UST:
            totem["failover_timeout"] = recommended_timeout_ns(count) // MS
        self.lab = factory(kinds, totem=totem)
        super().__init__(self.lab.network, self.lab.daemons)
        self._stack.enter_context(self.lab)
        self._links = links

    def _prepare(self) -> None:
        if self._links == 2:
            self._add_second_link()

    def _add_second_link(self) -> None:
        """Connect the hosts to another bridge, through interfaces of their own."""
        lines = ["link add second up type bridge mcast_snooping 0"]
        for n in self.nodes:
            lines.append(f"link add spare{n} type veth peer eth1 netns {self.network.host(n).pid}")
            lines.append(f"link set spare{n} master second up")
        self.network.switch.ip("\n".join(lines))
        for n in self.nodes:
            self.network.host(n).ip(f"addr add 10.78.0.{n}/24 dev eth1\nlink set eth1 up")
            first = f"ring0_addr: {Network.addresses(n)[0]}\n"
            both = f"{first}    ring1_addr: 10.78.0.{n}\n"
            self.lab.configuration = self.lab.configuration.replace(first, both)
        self.configure(self.nodes, self.lab.configuration)

    def configure(self, nodes: Iterable[int], text: str) -> None:
        for n in nodes:
            self.network.host(n).path(CONF_PATH).write_text(text)

    def start(self, *nodes: int) -> None:
        """Start the daemon on each of these hosts, unless it is running."""
        for n in nodes:
            if n not in self.servers or self.servers[n].poll() is not None:
                self.lab.start(n, client=False)

    def stop(self, n: int, signum: signal.Signals = signal.SIGTERM) -> None:
        """Terminate the daemon on host `n`, with SIGKILL if it ignores `signum` for ten seconds."""
        daemon = self.servers[n]
        daemon.send_signal(signum)
        with suppress(subprocess.TimeoutExpired):
            daemon.wait(10)
        _kill(daemon)

    def probe(self, mode: str, *arguments: float, seconds: float = LIFETIME_SECONDS) -> list[Any]:
        """Return the command line of probe.c."""
        return [compiled("probe.c", "-l:libquorum.so.5"), mode, seconds, *arguments]

    def wait_for_ring(self, nodes: Iterable[int]) -> None:
        """Wait until the observers see a ring of these nodes, and deliveries if it has quorum."""
        members = frozenset(nodes)
        self.require(f"a ring of {sorted(members)}", lambda seen: seen.members == members)
        if len(members) > len(self.nodes) / 2:
            self.require("the first delivery", lambda seen: seen.commits)
