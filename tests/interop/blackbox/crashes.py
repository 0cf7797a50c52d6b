"""Helpers that kill a daemon and record when it died and what it dumped.

The exit is observed through a pidfd and timed with the monotonic clock, which the blackbox and the
clients also use.
"""

import os
import select
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from tests.rigs.namespaces.cpg_client import CpgClient
from tests.rigs.namespaces.ring import RingLab
from unisono._os.linux.syscalls import pidfd_open, pidfd_send_signal
from unisono.blackbox.dump import Dump, decode_dump

CLIENT: Final = str(Path(__file__).with_name("crash_client.py"))
STATE: Final = "/var/lib/corosync"
SECONDS_MAX: Final = 60


class Crash(NamedTuple):
    """A daemon crash: the times of the signal and of the exit, and the resulting dump."""

    killed_ns: int
    died_ns: int
    file: Path
    dump: Dump


def children(pid: int) -> list[int]:
    """Return the pids of a process's current children."""
    return [int(word) for word in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


@contextmanager
def suspended(pid: int) -> Iterator[None]:
    """Suspend a process with SIGSTOP for the duration of the block."""
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def wait_for_exit(pidfd: int) -> int:
    """Wait for the process behind a pidfd to exit, close the pidfd and return the time."""
    try:
        assert select.select([pidfd], [], [], SECONDS_MAX)[0], "process did not exit"
        return time.monotonic_ns()
    finally:
        os.close(pidfd)


def signal_and_watch(pid: int, signum: signal.Signals) -> tuple[int, int]:
    """Send a fatal signal and return the times of the signal and of the exit, in nanoseconds."""
    pidfd = pidfd_open(pid)
    killed_ns = time.monotonic_ns()
    pidfd_send_signal(pidfd, signum)
    return killed_ns, wait_for_exit(pidfd)


def kill(lab: RingLab, n: int, signum: signal.Signals) -> Crash:
    """Kill the daemon on host `n` and wait for its crash dumper to write the dump."""
    daemon = lab.daemons.pop(n)
    (dumper,) = children(daemon.pid)
    dumper_pidfd = pidfd_open(dumper)
    killed_ns, died_ns = signal_and_watch(daemon.pid, signum)
    assert daemon.wait(SECONDS_MAX) == -signum
    wait_for_exit(dumper_pidfd)
    file = max(lab.network.host(n).path(STATE).glob("blackbox-*.dump"))
    return Crash(killed_ns, died_ns, file, decode_dump(file.read_bytes()))


def start_client(lab: RingLab, n: int, *arguments: object) -> CpgClient:
    """Start crash_client.py on host `n`. The caller must close it."""
    return CpgClient(n, lab.network.host(n).command(sys.executable, CLIENT, *map(str, arguments)))


def close_clients(lab: RingLab) -> None:
    """Close the clients that the lab started while forming the ring."""
    for client in lab.clients.values():
        client.close()
    lab.clients.clear()


def await_event(client: CpgClient, kind: str) -> int:
    """Wait for the client to report an event of this kind, and return its timestamp."""
    end = time.monotonic() + SECONDS_MAX
    while (event := client.last(kind)) is None:
        left = end - time.monotonic()
        assert left > 0 and select.select([client], [], [], left)[0], (kind, client.events[-3:])
        assert client.feed() or client.last(kind), (kind, client.events[-3:])
    return int(event["t"])
