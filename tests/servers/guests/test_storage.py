"""OCFS2 and lvmlockd, which take their locks through DLM, when a node's daemon dies."""

from typing import Final

from tests.rigs.guests.marks import MARKS
from tests.rigs.guests.qemu import Guest, GuestPair
from tests.servers.guests import cluster

pytestmark = MARKS

LVMLOCKD: Final = '<primitive id="lvmlockd" class="ocf" provider="heartbeat" type="lvmlockd"/>'
LVM_WITHOUT_UDEV: Final = """
devices { obtain_device_list_from_udev = 0  use_devicesfile = 0 }
activation { udev_sync = 0  udev_rules = 0  monitoring = 0 }"""
KILL_DAEMON: Final = f"kill -KILL {cluster.MAIN_PID}"


def test_ocfs2_keeps_every_acknowledged_line(lab: GuestPair) -> None:
    cluster.start(lab, "disk", "ocfs2")
    assert all(guest.run("findmnt -no FSTYPE /mnt/shared") == "ocfs2" for guest in lab.guests)
    lab.one.run(KILL_DAEMON)
    cluster.wait_for_takeover(lab)
    assert not lab.one.is_on()
    cluster.assert_safe(lab, reader=lab.two)


def activate_exclusively(guest: Guest) -> str:
    """Try to activate the shared volume, and return "active" or LVM's refusal."""
    return guest.run("if lvchange -qq --activate ey shared/volume; then echo active; fi")


def test_lvmlockd_gives_a_volume_to_one_node_at_a_time(lab: GuestPair) -> None:
    script = cluster.boot(lab, "disk") + cluster.write("/etc/lvm/lvmlocal.conf", LVM_WITHOUT_UDEV)
    cluster.start_services(lab, script, "disk", cluster.above_dlm(LVMLOCKD) + cluster.JOB)
    lab.wait_until(
        "lvmlockd runs on both nodes",
        lambda: all(guest.run("find /run -name lvmlockd.socket") for guest in lab.guests),
    )
    lab.two.run("vgcreate --shared shared /dev/vdc\nlvcreate -an -Zn -n volume -L 16M shared")
    lab.one.run("vgchange --lockstart shared")

    assert activate_exclusively(lab.two) == "active"
    assert "locked by other host" in activate_exclusively(lab.one)
    lab.two.run("lvchange --activate n shared/volume")
    assert activate_exclusively(lab.one) == "active"
    assert "locked by other host" in activate_exclusively(lab.two)
    cluster.assert_never_fenced(lab.two)

    lab.one.run("echo written on one | dd of=/dev/shared/volume conv=fsync")
    lab.one.may_go_off = True
    lab.one.run(KILL_DAEMON)
    lab.wait_until("two has the volume", lambda: activate_exclusively(lab.two) == "active")
    assert not lab.one.is_on()
    assert lab.two.run("head -n 1 /dev/shared/volume") == "written on one"
