"""Orderly reboots and shutdowns of whole machines."""

from tests.rigs.guests.marks import MARKS
from tests.rigs.guests.qemu import GuestPair
from tests.servers.guests import cluster

pytestmark = MARKS


def test_reboot_and_shutdown_need_no_fencing(
    lab: GuestPair, resume: cluster.Resume, daemon: str
) -> None:
    resume("disk")
    lab.one.run("systemctl --no-block reboot")
    assert lab.one.wait_off() == "reboot"
    cluster.wait_for_progress(lab, job=lab.two, writers=[lab.two])
    lab.power_on(lab.one)
    cluster.wait_for_progress(lab, job=lab.one, writers=lab.guests)

    lab.two.run("systemctl --no-block poweroff")
    assert lab.two.wait_off() == "poweroff"
    cluster.wait_for_progress(lab, job=lab.one, writers=[lab.one])
    cluster.assert_never_fenced(lab.one)
    lab.one.run("systemctl --no-block poweroff")
    assert lab.one.wait_off() == "poweroff"

    lab.power_on(*lab.guests)
    cluster.wait_for_progress(lab, job=lab.one, writers=lab.guests)
    assert [cluster.daemon_of(guest) for guest in lab.guests] == [daemon, daemon]
    cluster.assert_never_fenced(lab.one)
    cluster.assert_safe(lab, reader=lab.two)
