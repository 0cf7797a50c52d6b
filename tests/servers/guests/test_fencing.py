"""A node whose daemon fails must be reset by sbd before its peer takes over."""

from typing import Final

import pytest

from tests.rigs.guests.marks import MARKS
from tests.rigs.guests.qemu import GuestPair
from tests.servers.guests import cluster, observer
from tests.servers.guests.cluster import MAIN_PID, Fencing, Resume

pytestmark = MARKS

FAULTS: Final = {
    "killed": f"kill -KILL {MAIN_PID}",
    "frozen": f"kill -STOP {MAIN_PID}",
    "unable_to_restart": f"echo 'logging {{' >>/etc/corosync/corosync.conf; kill -KILL {MAIN_PID}",
}


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("fencing", ["watchdog", "disk"])
def test_node_is_reset_before_takeover(
    lab: GuestPair, resume: Resume, fencing: Fencing, fault: str
) -> None:
    resume(fencing)
    lab.one.run(FAULTS[fault])
    cluster.wait_for_takeover(lab)
    cluster.assert_safe(lab, reader=lab.two)
    assert not lab.one.is_on()
    assert lab.one.wait_off() in ("reset", "watchdog")


def test_fenced_node_rejoins(lab: GuestPair, resume: Resume) -> None:
    resume("disk")
    lab.one.run(FAULTS["killed"])
    cluster.wait_for_takeover(lab)
    lab.one.wait_off()
    assert "<fence_event" in cluster.fencing_history(lab.two)
    lab.power_on(lab.one)
    cluster.wait_for_progress(lab, job=lab.one, writers=lab.guests)
    cluster.assert_safe(lab, reader=lab.one)


@pytest.mark.parametrize("daemon", ["unisono"])
def test_observer_catches_automatic_restart(lab: GuestPair, resume: Resume) -> None:
    """With `Restart=on-failure`, systemd stops sbd cleanly, which disarms the watchdog."""
    resume("watchdog")
    directory = "/etc/systemd/system/corosync.service.d"
    drop_in = cluster.write(f"{directory}/restart.conf", "[Service]\nRestart=on-failure")
    lab.one.run(f"mkdir -p {directory}\n{drop_in}systemctl daemon-reload")
    lab.one.run(FAULTS["unable_to_restart"])
    cluster.wait_for_takeover(lab)
    assert observer.overlaps(cluster.reports(lab)) == [
        "job still ran on one after it started on two"
    ]
