"""Tests that non-fatal signals are harmless (BB17) and that SIGTERM causes a clean leave."""

import os
import signal
import time

import pytest

from tests.system.life.daemons import Daemon, DaemonSetup
from tests.system.life.load import load
from tests.system.life.sandbox import run_in_sandbox

pytestmark = pytest.mark.root
NON_FATAL_SIGNALS = (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
ROUNDS = 20
TOKEN_MS = 60_000
"""A token timeout long enough that no test can succeed through failure detection."""
TWO_MEMBERS = "Members[2]: 1 2"


def _start_pair(start: str) -> list[tuple[DaemonSetup, Daemon]]:
    """Start two daemons and wait until they form a ring."""
    setups = [
        DaemonSetup(f"/run/n{number}", node=number, nodes=2, token_ms=TOKEN_MS) for number in (1, 2)
    ]
    pair = [(setup, getattr(setup, start)()) for setup in setups]
    for setup in setups:
        setup.await_line(TWO_MEMBERS)
    return pair


def signal_under_load(start: str) -> list[object]:
    """Send many non-fatal signals under load, and report whether the ring and daemons survive."""
    pair = _start_pair(start)
    setup, daemon = pair[0]
    before = [item.status()["daemon"]["ring"] for item, _ in pair]
    with load(setup.instance) as counts:
        for _ in range(ROUNDS):
            for number in NON_FATAL_SIGNALS:
                daemon.send(number)
                time.sleep(0.005)
    after = [item.status()["daemon"]["ring"] for item, _ in pair]
    alive = [item.is_alive for _, item in pair]
    return [before == after, alive, counts["status"], [item.stop() for _, item in pair]]


@pytest.mark.parametrize("start", ["start", "start_foreground"])
def test_bb17_non_fatal_signals_do_not_disturb_the_ring(start: str) -> None:
    assert run_in_sandbox(signal_under_load, start) == [True, [True, True], 0, [0, 0]]


def signal_during_start_up() -> list[int]:
    """Flood a starting daemon with each non-fatal signal, stop it and return the exit statuses."""
    results = []
    for number in NON_FATAL_SIGNALS:
        setup = DaemonSetup(f"/run/{number}")
        daemon = Daemon(_start_while_signalling(setup, number))
        results.append(daemon.stop())
    return results


def _start_while_signalling(setup: DaemonSetup, number: int) -> int:
    pid = os.fork()
    if pid == 0:
        deadline = time.monotonic() + 5.0
        while time.monotonic() < deadline and not setup.log.exists():
            _signal_daemon(setup, number)
        os._exit(0)
    daemon = setup.start()
    os.waitpid(pid, 0)
    return daemon.pid


def _signal_daemon(setup: DaemonSetup, number: int) -> None:
    try:
        pid = int(setup.pid_file.read_text())
        os.kill(pid, number)
    except (OSError, ValueError):
        return


def test_bb17_non_fatal_signals_do_not_abort_start_up() -> None:
    assert run_in_sandbox(signal_during_start_up) == [0, 0, 0]


def stop_under_load(start: str) -> list[object]:
    """Stop a member under load, and return its exit status and what its peer observed."""
    pair = _start_pair(start)
    (setup, daemon), (other, second) = pair
    with load(other.instance) as counts, load(setup.instance) as own:
        time.sleep(0.1)  # let both clients send
        status = daemon.stop()
        other.await_line("Members[1]: 2")
    log_events = other.status()["daemon"]["log_events"]
    text = other.log.read_text()
    second.stop()
    return [
        status,
        log_events.get("token_lost", 0),
        text,
        counts["status"],
        own["delivered"],
    ]


@pytest.mark.parametrize("start", ["start", "start_foreground"])
def test_sigterm_under_load_leaves_the_ring_cleanly(start: str) -> None:
    status, tokens_lost, text, others_client, _ = run_in_sandbox(stop_under_load, start)
    assert status == 0
    assert tokens_lost == 0
    assert "Members left: 1" in text
    assert "failed" not in text.lower()
    assert others_client == 0
