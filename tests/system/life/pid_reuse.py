"""Run short-lived processes that reuse the former PIDs of a running daemon's relatives.

One daemon runs in the background under load. Each probe is given a PID that previously belonged to
the daemon's launcher or to its crash dumper. The result describes the state of the daemon, its
client, its recorder and its files afterwards. Most probes are forks (see daemons.py); a few use
exec.
"""

import itertools
import os
import re
import signal
import time
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

from tests.system.life import listing
from tests.system.life.daemons import Daemon, DaemonSetup, forked
from tests.system.life.load import load
from tests.system.life.sandbox import NOBODY, PIDS_MIN, reap, run_in_sandbox, set_next_pid
from unisono.blackbox.dump import decode_dump

DUMPER_SECONDS_MAX = 60.0
PROBE_OPTIONS = (("-v",), ("-t",), ("-f",), ())
"""Probe options: version, configuration test, and a second start in the foreground or background.
"""


def freed_pids(setup: DaemonSetup, first: int, daemon: Daemon) -> list[int]:
    """Kill the daemon's dumper, and return its PID and those of the daemon's exited ancestors."""
    dumper = daemon.children[0]
    os.kill(dumper, signal.SIGKILL)
    setup.await_line("The blackbox cannot be saved")
    # The intermediate process's PID is still in use as the session ID, so it cannot be reused.
    return [pid for pid in (*range(first, daemon.pid), dumper) if pid != os.getsid(daemon.pid)]


def run_probes(
    setup: DaemonSetup, pids: list[int], earlier: range, forks: int, executions: int
) -> Counter[str]:
    """Run probes with the given PIDs, and count their exit statuses and successful PID reuses."""
    results: Counter[str] = Counter()
    alive = set(listing.processes())
    variants = itertools.product(PROBE_OPTIONS, (0, NOBODY))
    for number, (method, uid) in zip(range(forks), itertools.cycle(variants), strict=False):
        pid = _select_pid(pids, earlier, number)
        outcome = setup.probe(*method, uid=uid)
        wait_for_probes(alive)
        results["reused"] += outcome.pid == pid
        results[f"{' '.join(method) or 'start'} by {uid}: {outcome.status}"] += 1
    for number in range(executions):
        pid = _select_pid(pids, earlier, number)
        outcome = setup.execute(*PROBE_OPTIONS[number % 2], uid=NOBODY * (number % 2))
        results["reused"] += outcome.pid == pid
        results[f"exec: {outcome.status}"] += 1
    return results


def _select_pid(pids: list[int], earlier: range, number: int) -> int:
    """Select the next free PID from `pids`, round-robin.

    The daemon's new dumper and threads can take all of them. The PIDs of the `earlier` daemon, its
    launcher and its dumper are used meanwhile.
    """
    reap()
    free = _find_free(pids) or _find_free(earlier)
    pid = free[number % len(free)]
    set_next_pid(pid)
    return pid


def _find_free(pids: Iterable[int]) -> list[int]:
    return [pid for pid in pids if not Path(f"/proc/{pid}").exists()]


def wait_for_probes(alive: set[int]) -> None:
    """Wait until only the processes in `alive` and crash dumpers remain."""
    deadline = time.monotonic() + DUMPER_SECONDS_MAX
    while not (left := set(listing.processes()) - alive) <= dumpers():
        assert time.monotonic() < deadline, left
        reap()


def dumpers() -> set[int]:
    """Return the PIDs of the crash dumpers. The daemon may start one at any time."""
    return {pid for pid, name in listing.processes().items() if name == "unisono-dumper"}


def request_dump(setup: DaemonSetup) -> dict[str, object]:
    """Request a blackbox dump and summarise its origin and integrity."""
    deadline = time.monotonic() + DUMPER_SECONDS_MAX
    command = ["blackbox", "--instance", str(setup.instance), "--request"]
    while (outcome := forked(command, tool=True)).status and time.monotonic() < deadline:
        time.sleep(0.2)  # A killed crash dumper is replaced after ten seconds.
    newest = max(setup.instance.glob("blackbox-*.dump"))
    dump = decode_dump(newest.read_bytes())
    times = [item.monotonic_ns for item in dump.records]
    return {
        "status": outcome.status,
        "pid": dump.header.pid,
        "damage": dump.damage.lines(),
        "records": len(dump.records),
        "in order": times == sorted(times),
    }


def _names(setup: DaemonSetup) -> list[str]:
    """Return all file paths except those of requested dumps."""
    return sorted(
        name
        for name in listing.files()
        if not re.search(r"/(blackbox-[^/]*\.(dump|qb)|fdata)$", name)
    )


def reuse_pids(forks: int, executions: int) -> dict[str, object]:
    """Run the PID reuse scenario and return the observations."""
    setup = DaemonSetup("/run/one")
    earlier = range(PIDS_MIN - 80, PIDS_MIN - 70)
    set_next_pid(earlier[0])
    setup.start().stop()  # Create the ring sequence file and the log.
    first = PIDS_MIN - 50
    set_next_pid(first)
    daemon = setup.start()
    pids = freed_pids(setup, first, daemon)
    before = _names(setup)
    started = time.monotonic()
    with load(setup.instance) as counts:
        probes = run_probes(setup, pids, earlier, forks, executions)
        is_alive = daemon.is_alive
    seconds = time.monotonic() - started
    dump = request_dump(setup)
    result: dict[str, object] = {
        "alive": is_alive and daemon.is_alive,
        "pids": pids,
        "probes": dict(probes),
        "probe count": forks + executions,
        "client": counts["status"],
        "messages": counts["delivered"],
        "seconds": seconds,
        "dump": dump | {"pid matches": dump["pid"] == daemon.pid},
        "files": sorted(set(before) ^ set(_names(setup))),
        "missed": setup.status()["daemon"]["recorder"]["missed"],
        "end": daemon.stop(),
    }
    reap()
    set_next_pid(daemon.pid)
    again = setup.start()
    return result | {"again": again.stop()}


def main() -> None:
    """Run the scenario by hand, as root, with the arguments FORKS EXECUTIONS."""
    import json
    import sys

    forks, executions = map(int, sys.argv[1:])
    print(
        json.dumps(
            run_in_sandbox(reuse_pids, forks, executions, pids=PIDS_MIN, seconds=3600), indent=1
        )
    )


if __name__ == "__main__":
    main()
