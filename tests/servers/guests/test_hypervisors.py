"""The order of the units on two hypervisors with the libvirt hook."""

import secrets
from typing import Final

import pytest

from tests.rigs.guests.marks import MARKS
from tests.rigs.guests.qemu import Guest, GuestPair
from tests.servers.guests.cluster import corosync_conf, write

pytestmark = MARKS

ORDER: Final = (
    ("libvirtd", "unisono-fenced"),
    ("corosync", "unisono-fenced"),
    ("unisono-fenced", "libvirt-guests"),
    ("unisono-fenced", "pacemaker"),
)
"""The pairs of units whose first must be running for as long as the second is."""
FENCE_VIRT_CONF: Final = """
fence_virtd { listener = "tcp"; backend = "libvirt"; }
listeners { tcp { address = "127.0.0.1"; } }
backends { libvirt { uri = "qemu:///system"; } }
cluster { pacemaker = "no"; }"""
"""Polling Pacemaker's history would starve the emulated guests."""
VM: Final = """<domain type='qemu'>
<name>web</name><uuid>6f1d0e0c-3a55-4d0b-9b0e-0d6a4c1f2b77</uuid><memory unit='MiB'>16</memory>
<os><type arch='x86_64' machine='pc'>hvm</type></os>
<devices><controller type='usb' model='none'/><memballoon model='none'/></devices></domain>"""
CIB: Final = """<cib admin_epoch="0" epoch="1" num_updates="0" validate-with="pacemaker-4.0">
<configuration><crm_config><cluster_property_set id="cib-bootstrap-options">
<nvpair id="fencing" name="stonith-enabled" value="false"/></cluster_property_set></crm_config>
<nodes/><resources/><constraints/></configuration><status/></cib>"""
ENABLE: Final = "SYSTEMCTL_SKIP_SYSV=1 systemctl -q enable"
SETTLE: Final = "sleep 20"
"""An emulated host that is still busy cannot resign within the five seconds of the ring's vote."""


def wait_for(lab: GuestPair, guest: Guest, command: str, text: str) -> None:
    lab.wait_until(f"{text!r}", lambda: text in guest.run(f"sleep 3; {command} || true"))


def wait_for_log(lab: GuestPair, guest: Guest, text: str) -> None:
    lab.wait_until(f"{text!r}", lambda: text in guest.journal.read_text(errors="replace"))


def set_up(lab: GuestPair) -> None:
    """Start both hosts. Only `two` runs Pacemaker, which is expensive under emulation."""
    lab.power_on(*lab.guests)
    script = corosync_conf({"one": 1, "two": 1}, "two_node: 1")
    script += write("/etc/fence_virt.conf", FENCE_VIRT_CONF) + write("/root/web.xml", VM)
    script += write("/var/lib/pacemaker/cib/cib.xml", CIB)
    script += f"""
        chown hacluster:haclient /var/lib/pacemaker/cib/cib.xml
        echo {secrets.token_hex(128)} | install -D -m 600 /dev/stdin /etc/cluster/fence_xvm.key
        {ENABLE} libvirtd libvirt-guests corosync unisono-fenced
        systemctl start --no-block libvirtd libvirt-guests corosync unisono-fenced"""
    for guest in lab.guests:
        guest.run(script)
    for guest in lab.guests:
        wait_for(lab, guest, "virsh define /root/web.xml", "defined")
    for guest in lab.guests:
        wait_for_log(lab, guest, "the libvirt hook is active")
    lab.two.run(f"virsh autostart web; {ENABLE} pacemaker")


def assert_order(journal: str, first: str, then: str) -> None:
    assert journal.index(f"]: {first}.service") < journal.index(f"]: {then}.service")


@pytest.mark.parametrize("daemon", ["unisono"])
def test_hook_follows_boot_cluster_stop_and_shutdown(lab: GuestPair) -> None:
    one, two = lab.guests
    set_up(lab)
    two.run("systemctl --no-block reboot")
    assert two.wait_off() == "reboot"

    two.journal.write_text("")
    lab.power_on(two)
    wait_for(lab, two, "virsh domstate web", "running")
    wait_for(lab, two, "crmadmin --dc_lookup", ": two")
    boot = two.journal.read_text(errors="replace")
    for first, then in ORDER:
        verb = "Started" if then == "pacemaker" else "Starting"  # it has Type=simple
        assert_order(boot, f"Started {first}", f"{verb} {then}")

    wait_for_log(lab, two, "the libvirt hook is active")
    main_pid = two.run("systemctl show -P MainPID unisono-fenced")
    two.run(f"virsh destroy web; systemctl stop pacemaker; {SETTLE}; systemctl stop corosync")
    one.run("virsh start web; virsh destroy web")
    assert "may not run" in two.run("! virsh start web")
    two.journal.write_text("")
    two.run("systemctl start pacemaker")
    wait_for_log(lab, two, "ready to answer requests")
    assert two.run("systemctl show -P MainPID unisono-fenced") == main_pid

    two.run(f"virsh start web; virsh destroy web; {SETTLE}")
    two.journal.write_text("")
    two.run("systemctl --no-block poweroff")
    assert two.wait_off() == "poweroff"
    shutdown = two.journal.read_text(errors="replace")
    for first, then in ORDER:
        assert_order(shutdown, f"Stopped {then}", f"Stopping {first}")
    one.run("virsh start web")
