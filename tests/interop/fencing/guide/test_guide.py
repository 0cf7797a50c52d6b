"""Follows the guide to two hypervisors from top to bottom, on one pair of hosts.

Corosync, Pacemaker, pcs, pcsd, the fence agents, libvirtd and QEMU are Debian's. `page.STAND_INS`
lists what is not real. Every answer to a fencing request is compared with the QEMU processes.
"""

import re
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from tests.interop.fencing import libvirt_host
from tests.interop.fencing.guide.page import PAGE, PLACES, Block, read_sections
from tests.interop.fencing.guide.site import Site
from tests.interop.fencing.two_hypervisors import succeeds
from tests.interop.requirements import skip_without
from tests.rigs.namespaces.machine import eventually

TOOLS: Final = (*libvirt_host.TOOLS, "pacemakerd", "pcsd", "fence_xvm", "ipmitool", "ipmi_sim")
HOSTS: Final = PLACES["hosts"]
AT_HOME: Final = {"web1": "kvm1", "web2": "kvm2"}
SECONDS_MAX: Final = 180
REFUSAL_SECONDS: Final = 10
"""How long a request that must not succeed is given to do so."""
SUCCESS, OFF = 0, 2
"""Exit statuses of fence_xvm. For `status`, success means that the VM is on."""


# -- Checks ----------------------------------------------------------------------------------------


def wait_for(condition: Callable[[], object], description: str) -> None:
    assert eventually(condition, SECONDS_MAX, interval=0.5), description


def request(site: Site, action: str, vm: str, seconds: int = 60) -> int:
    """Send a request with Debian's agent. An "off" must be true, and no other VM may change."""
    before = site.processes()
    output = site.shell(
        "web1", f"fence_xvm -o {action} -n {vm} -t {seconds} && s=0 || s=$?; echo $s"
    )
    status, after = int(output.split()[-1]), site.processes()
    print(f"{action} {vm}: {output.split()}")
    if (action, status) in (("off", SUCCESS), ("status", OFF)):
        assert vm not in dict(after.keys()), f"{vm} is reported as off while it runs"
    assert {key: p for key, p in before.items() if key[0] != vm}.items() <= after.items()
    return status


def await_vms(site: Site, places: dict[str, str]) -> None:
    """Wait until exactly these VMs run, each on the given host."""
    wait_for(lambda: set(site.processes()) == set(places.items()), f"the VMs run at {places}")


def await_off(site: Site, vm: str) -> None:
    wait_for(lambda: request(site, "status", vm, 5) == OFF, f"{vm} is reported as off")
    assert request(site, "off", vm) == SUCCESS


def start_and_fence(site: Site, vm: str, host: str) -> None:
    site.shell(host, f"virsh start {vm}")
    assert request(site, "off", vm) == SUCCESS
    assert request(site, "status", vm) == OFF


def restart_by_fencing(site: Site, vm: str, host: str) -> None:
    wait_for(lambda: request(site, "status", vm, 5) == SUCCESS, f"{vm} is reported as on")
    assert request(site, "off", vm) == SUCCESS
    site.shell(host, f"virsh start {vm}")


def check_fencing(site: Site, places: dict[str, str]) -> None:
    """Check that these VMs can be fenced and restarted, and that no host was powered off."""
    await_vms(site, places)
    for vm, host in places.items():
        restart_by_fencing(site, vm, host)
    assert set(site.processes()) == set(places.items())
    assert not site.take_fenced_hosts()


def check_alone(site: Site, host: str, *vms: str) -> None:
    """Check a host whose peer is away. It must also accept a VM that the peer has never seen."""
    check_fencing(site, dict.fromkeys(vms, host))
    site.define("new", host)
    start_and_fence(site, "new", host)
    site.shell(host, "virsh undefine new")


def await_clean_report(site: Site, host: str) -> None:
    def is_clean() -> bool:
        report = site.shell(host, "unisono doctor || true")
        print(report)
        return "No problems found" in report and "Note on unisono-fenced" not in report

    wait_for(is_clean, f"doctor has nothing to say about fencing on {host}")


def check_health(site: Site) -> None:
    """Check that both hosts are back to normal."""
    await_cluster(site)
    for host in HOSTS:
        await_clean_report(site, host)
    check_fencing(site, AT_HOME)


def await_cluster(site: Site) -> None:
    """Wait until Pacemaker has both hosts and is idle, as an administrator would between tasks."""
    script = "crm_mon -1 | grep 'Online: . kvm1 kvm2'; crm_resource --wait --timeout 60s"
    wait_for(lambda: succeeds(site.machines["kvm1"], script), "both hosts are online")


def coordinator(site: Site) -> str:
    return site.shell("kvm1", "crmadmin --dc_lookup").split()[-1]


# -- The guide's sections --------------------------------------------------------------------------


def set_up(site: Site, *steps: Block) -> None:
    for vm in (*AT_HOME, "spare"):
        site.define(vm, *HOSTS)
    for vm, host in AT_HOME.items():
        site.shell(host, f"virsh start {vm}")
    before = site.processes()
    for step in steps:
        site.follow(step)
    assert site.processes()["web1", "kvm1"] == before["web1", "kvm1"]
    assert site.processes()["web2", "kvm2"] != before["web2", "kvm2"]
    assert site.shell("kvm1", "uname -n; crm_node --name").split() == ["kvm1.example.org", "kvm1"]
    site.shell("kvm1", "grep 'two_node: 1' /etc/corosync/corosync.conf")
    check_health(site)


def mirrored(block: Block) -> Block:
    """Return the same commands for the other host and its VM."""

    def swap(text: str) -> str:
        return re.sub(r"(?<=kvm|web)[12]", lambda digit: "21"[int(digit[0]) - 1], text)

    return [each._replace(place=swap(each.place), line=swap(each.line)) for each in block]


def maintain(site: Site, leave: Block, come_back: Block) -> None:
    """Stop the host that does not coordinate Pacemaker, and then the one that does."""
    for is_coordinator in (False, True):
        leaving = next(host for host in HOSTS if (host == coordinator(site)) == is_coordinator)
        (staying,) = set(HOSTS) - {leaving}
        adapt = mirrored if leaving == "kvm1" else list
        start_and_fence(site, "spare", leaving)
        site.follow(adapt(leave))
        await_off(site, "spare")
        assert "may not run on this host" in site.shell(leaving, "! virsh start spare")
        start_and_fence(site, "spare", staying)
        check_alone(site, staying, "web1", "web2")
        site.follow(adapt(come_back))
        check_health(site)


def reboot(site: Site, autostart: Block, restart: Block) -> None:
    site.follow(autostart + restart)
    await_off(site, "web2")
    check_alone(site, "kvm1", "web1")
    site.boot("kvm2")
    check_health(site)


def reinstall(site: Site, leave: Block, install: Block, move_back: Block) -> None:
    """A VM is migrated to the bare host, against the guide's advice."""
    site.follow(leave)
    check_alone(site, "kvm1", "web1", "web2")
    site.install_system("kvm2")
    site.shell("kvm1", "virsh start spare")
    site.shell("kvm1", "virsh migrate --live --persistent spare qemu+tcp://kvm2/system")
    assert request(site, "status", "spare", REFUSAL_SECONDS) != OFF
    assert request(site, "off", "spare", REFUSAL_SECONDS) != SUCCESS
    assert ("spare", "kvm2") in site.processes()
    site.follow(install + move_back)
    assert request(site, "off", "spare") == SUCCESS
    check_health(site)


def rebuild(site: Site, remove: Block, finish: Block) -> None:
    site.follow(remove)
    site.install_system("web2")
    site.define("web2", "kvm2")
    site.shell("kvm2", "virsh start web2")
    check_fencing(site, AT_HOME)
    script = "! unisono doctor >/run/report; grep web2 /run/report"
    wait_for(lambda: succeeds(site.machines["kvm1"], script), "doctor reports the old definition")
    site.follow(finish)
    check_health(site)


def lose_one_host(site: Site, take_over: Block, confirm: Block, move_back: Block) -> None:
    """The BMC survives the first failure, but not the second."""
    for has_bmc in (True, False):
        if not has_bmc:
            site.disconnect_bmc("kvm2")
        site.cut_power("kvm2")
        if not has_bmc:
            wait_for(lambda: "UNCLEAN" in site.shell("kvm1", "crm_mon -1"), "kvm2 is lost")
            assert request(site, "off", "web2", REFUSAL_SECONDS) != SUCCESS
            restart_by_fencing(site, "web1", "kvm1")
            site.follow(confirm)
        await_off(site, "web2")
        assert site.take_fenced_hosts() == ({"kvm2"} if has_bmc else set())
        site.follow(take_over)
        check_alone(site, "kvm1", "web1", "web2")
        if not has_bmc:
            history = "stonith_admin --history kvm2 --verbose --output-as=xml"
            wait_for(lambda h=history: "pending" not in site.shell("kvm1", h), "fencing has ended")
            site.connect_bmc("kvm2")
        site.boot("kvm2")
        await_cluster(site)
        assert ("web2", "kvm2") not in site.processes(), "autostart has made a second copy"
        site.follow(move_back)
        check_health(site)


def lose_both_hosts(site: Site, continue_alone: Block) -> None:
    """Both hosts return from the first failure, and only one from the second."""
    site.cut_power(*HOSTS)
    site.boot("kvm1")
    assert request(site, "off", "web2", REFUSAL_SECONDS) != SUCCESS
    assert not site.processes()
    site.boot("kvm2")
    check_health(site)

    site.cut_power(*HOSTS)
    site.boot("kvm1")
    wait_for(lambda: succeeds(site.machines["kvm1"], "crm_mon -1 | grep 'DC: kvm1'"), "kvm1 is up")
    site.follow(continue_alone)
    check_alone(site, "kvm1", "web1", "web2")
    site.boot("kvm2")
    await_cluster(site)
    site.shell("kvm1", "virsh migrate --live web2 qemu+tcp://kvm2/system")
    check_health(site)


SECTIONS: Final[dict[str, Callable[..., None]]] = {
    "Set up": set_up,
    "Maintain a host": maintain,
    "Reboot a host": reboot,
    "Reinstall a host": reinstall,
    "Rebuild a VM": rebuild,
    "One host loses power": lose_one_host,
    "Both hosts lose power": lose_both_hosts,
}
"""The function that follows each section. It takes one argument for each code block."""


@pytest.mark.slow
@pytest.mark.timeout(1800)
def test_two_hosts_keep_fencing_through_every_task(tmp_path: Path) -> None:
    skip_without(*TOOLS)
    pytest.importorskip("libvirt", reason="make setup, as root; not installed: libvirt-python")
    with ExitStack() as stack:
        site = Site(tmp_path, stack)
        for heading, blocks in read_sections(PAGE.read_text()).items():
            print(f"## {heading}")
            SECTIONS[heading](site, *blocks)
