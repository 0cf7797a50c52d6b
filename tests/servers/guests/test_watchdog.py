"""The daemon's own watchdog, `resources.watchdog_device`, on one guest without sbd."""

from pathlib import Path

import pytest

from tests.rigs.guests.marks import MARKS
from tests.rigs.guests.qemu import GuestPair
from tests.servers.guests import cluster

pytestmark = MARKS

TIMEOUT_SECONDS = 10
STATE = "cat /sys/class/watchdog/watchdog0/state"
OUTLAST_TIMEOUT = f"sleep {2 * TIMEOUT_SECONDS}"


@pytest.fixture
def armed(lab: GuestPair, daemon: str, snapshots: Path) -> GuestPair:
    """Provide a guest whose daemon has been feeding the watchdog for longer than its timeout."""

    def prepare() -> None:
        section = (
            f"resources {{\nwatchdog_device: /dev/watchdog\nwatchdog_timeout: {TIMEOUT_SECONDS}\n}}"
        )
        lab.power_on(lab.one)
        lab.one.run(cluster.corosync_conf({"one": 1}, more=section) + "systemctl start corosync")
        lab.one.run(OUTLAST_TIMEOUT)

    lab.restore(snapshots / f"{daemon}-own-watchdog", prepare)
    assert cluster.daemon_of(lab.one) == daemon
    assert lab.one.run(STATE) == "active"
    return lab


@pytest.mark.parametrize("signal", ["KILL", "STOP"])
def test_watchdog_resets_node_of_failed_daemon(armed: GuestPair, signal: str) -> None:
    armed.one.run(f"kill -{signal} {cluster.MAIN_PID}")
    assert armed.one.wait_off() == "watchdog"


def test_clean_stop_disarms_watchdog(armed: GuestPair) -> None:
    assert armed.one.run(f"systemctl stop corosync; {OUTLAST_TIMEOUT}; {STATE}") == "inactive"
