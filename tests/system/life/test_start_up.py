"""Tests of exit statuses and cleanup when start-up is interrupted or fails."""

import os
import random
import signal
import subprocess
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from tests.support.cases import fuzzed
from tests.system.life import listing
from tests.system.life.daemons import DAEMON_COMMAND, SECONDS_MAX, Daemon, DaemonSetup, fork_daemon
from tests.system.life.sandbox import PIDS_MIN, mount, reap, run_in_sandbox

pytestmark = pytest.mark.root
DELAY_MS_MAX = {"exec": 400, "fork": 180}
TRIALS = 24
SIGNALS = (signal.SIGINT, signal.SIGTERM)
INTERRUPTED = "interrupted while starting"
LOST = b"Exception ignored in: <function _get_module_lock"
STOPPED = "stopped before it was a member of a ring"


def _launch(setup: DaemonSetup, method: str, *options: str) -> tuple[int, Any]:
    """Launch `unisonod` in its own process group, and return its PID and its output file."""
    setup.log.unlink(missing_ok=True)
    output_file = (setup.directory / "output").open("w+b")
    args = setup.options(*options)
    if method == "fork":
        return fork_daemon(args, output_file.fileno()), output_file
    process = subprocess.Popen(
        [*DAEMON_COMMAND, *args],
        stdin=output_file,
        stdout=output_file,
        stderr=output_file,
        process_group=0,
    )
    process.returncode = 0  # Daemon reaps the process, so Popen must not.
    return process.pid, output_file


def _leftovers(setup: DaemonSetup) -> list[str]:
    """Wait for all other processes to exit, and return any leftover files and processes."""
    deadline = time.monotonic() + SECONDS_MAX
    while len(left := listing.processes()) > 1 and time.monotonic() < deadline:
        reap()
        time.sleep(0.002)
    files = [str(path) for path in setup.instance.glob("*") if path.name != "ringid_1"]
    return [*files, *(f"{pid} {name}" for pid, name in left.items() if pid != 1)]


def _wait(daemon: Daemon, output_file: Any, number: int) -> int:
    """Return the exit status, resending the signal if Python drops it during an import."""
    lost, deadline = 0, time.monotonic() + SECONDS_MAX
    while daemon.is_alive and time.monotonic() < deadline:
        if (count := Path(output_file.name).read_bytes().count(LOST)) > lost:
            lost = count
            daemon.send(number)
        time.sleep(0.002)
    return daemon.wait()


def interrupt_start_up(method: str, mode: str, seed: int) -> dict[str, Any]:
    """Signal a starting daemon after random delays; return exit statuses and problems."""
    rng = random.Random(seed)
    statuses: Counter[str] = Counter()
    problems: list[str] = []
    setup = DaemonSetup("/run/one")
    setup.start().stop()
    for trial in range(TRIALS):
        number = SIGNALS[trial % 2]
        delay = rng.uniform(0, DELAY_MS_MAX[method]) / 1000
        to_group = number == signal.SIGINT and trial % 4 < 2
        pid, output_file = _launch(setup, method, *(["-f"] if mode == "foreground" else []))
        time.sleep(delay)
        daemon = Daemon(pid)
        (os.killpg if to_group else os.kill)(pid, number)
        status = _wait(daemon, output_file, number)
        with output_file:
            output_file.seek(0)
            output = output_file.read().decode()
        is_up = mode == "background" and status == 0
        if is_up:  # It became ready before the signal arrived.
            Daemon(int(setup.pid_file.read_text())).stop()
        name = f"{signal.Signals(number).name} after {delay * 1000:.0f} ms: {status} {output!r}"
        left = _leftovers(setup)
        # While Python is loading, there is nothing to clean up, and Python reports the interrupt.
        is_early = status in (-signal.SIGINT, -signal.SIGTERM) or "KeyboardInterrupt" in output
        is_early = is_early and not setup.log.exists()
        is_reported = status != 1 or is_early or INTERRUPTED in output or STOPPED in output
        if left or not is_reported or (status not in (0, 1) and not is_early):
            problems.append(f"{name} {left}")
        if "Traceback" in output and not is_early:
            problems.append(name)
        statuses[str(status)] += 1
    return {"statuses": dict(statuses), "problems": problems}


@pytest.mark.parametrize(
    ("method", "mode"),
    [
        ("exec", "background"),
        ("fork", "foreground"),
        ("exec", "foreground"),
        ("fork", "background"),
    ],
)
@pytest.mark.slow
def test_interrupted_start_is_reported_and_cleaned_up(method: str, mode: str) -> None:
    results = run_in_sandbox(interrupt_start_up, method, mode, fuzzed([20_251])[0])
    assert results["problems"] == []
    assert sum(results["statuses"].values()) == TRIALS
    assert mode == "foreground" or method == "exec" or results["statuses"].get("1", 0) > 2, results[
        "statuses"
    ]


def signal_during_shutdown() -> list[object]:
    """Signal a daemon repeatedly during shutdown, and return its status and leftover files."""
    results: list[object] = []
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        setup = DaemonSetup("/run/one")
        daemon = setup.start()
        daemon.send(signal.SIGTERM)
        while daemon.is_alive:
            daemon.send(number)
            time.sleep(0.0005)
        results.append([daemon.wait(), sorted(os.listdir(setup.instance))])
    return results


def test_repeated_signals_do_not_interrupt_shutdown() -> None:
    assert run_in_sandbox(signal_during_shutdown) == [[0, ["ringid_1"]]] * 3


def start_without_free_pids(allowed: int) -> list[object]:
    """Start the daemon with only `allowed` free PIDs, including the one for its launcher."""
    setup = DaemonSetup("/run/one")
    setup.start().stop()
    sleepers = []
    try:
        while True:
            pid = os.fork()
            if pid == 0:
                signal.pause()
            sleepers.append(pid)
    except BlockingIOError:  # No PIDs are left.
        for pid in sorted(sleepers)[-allowed:]:
            _kill(pid)
            sleepers.remove(pid)
    outcome = setup.probe()
    for pid in sleepers:
        _kill(pid)
    return [outcome.status, outcome.output.splitlines(), _leftovers(setup)]


def _kill(pid: int) -> None:
    os.kill(pid, signal.SIGKILL)
    os.waitpid(pid, 0)


@pytest.mark.slow
@pytest.mark.parametrize("allowed", [1, 2])
def test_fork_failure_exits_with_status_4(allowed: int) -> None:
    line = "unisonod: cannot fork into the background: Resource temporarily unavailable"
    assert run_in_sandbox(start_without_free_pids, allowed, pids=PIDS_MIN) == [4, [line], []]


def start_without_dev_null() -> list[object]:
    """Start the daemon without /dev/null."""
    setup = DaemonSetup("/run/one")
    setup.start().stop()
    mount("tmpfs", "/dev")
    pid, output_file = _launch(setup, "exec")
    status = Daemon(pid).wait()
    with output_file:
        output_file.seek(0)
        return [status, output_file.read().decode(), _leftovers(setup)]


def test_missing_dev_null_exits_with_status_19() -> None:
    line = "unisonod: cannot open /dev/null: No such file or directory\n"
    assert run_in_sandbox(start_without_dev_null) == [19, line, []]


def fill_disk_during_start_up() -> list[object]:
    """Fill the disk during start-up. Storing the first ring's sequence must need no more space."""
    setup = DaemonSetup("/run/one", nodes=2)
    setup.start().stop()
    size = 4096
    setup.instance.rename("/run/before")
    setup.instance.mkdir(mode=0o755)
    mount("tmpfs", str(setup.instance), "size=64k,mode=755")
    pid, output_file = _launch(setup, "fork")
    deadline = time.monotonic() + SECONDS_MAX
    while not any(setup.instance.rglob("ringid_*")):  # creating the file does need space
        assert time.monotonic() < deadline
        time.sleep(0.001)
    with (setup.instance / "filler").open("wb", buffering=0) as file, suppress(OSError):
        while True:
            file.write(bytes(size))
    status = Daemon(pid).wait()
    output_file.close()
    return [status, "cannot store the ring sequence" in setup.log.read_text()]


def test_start_succeeds_if_disk_fills_before_first_ring() -> None:
    assert run_in_sandbox(fill_disk_during_start_up) == [0, False]
