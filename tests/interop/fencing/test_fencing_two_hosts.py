"""One of two hypervisors fails or leaves, with Debian's Pacemaker, fence agents and libvirt."""

import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.interop.fencing import libvirt_host
from tests.interop.fencing.two_hypervisors import (
    FENCED,
    TwoHypervisors,
    read_blocks,
    shell,
    succeeds,
)
from tests.interop.requirements import skip_without
from unisono.fencing.core.hook_script import HOOK_PATH

pytestmark = pytest.mark.slow
TOOLS = (*libvirt_host.TOOLS, "pacemakerd", "pcs", "fence_ipmilan", "ipmitool", "ipmi_sim")
GUIDE = "fence-virtual-machines.md"
ROOT = Path(__file__).parents[3]
QEMU_PID = "pgrep -f 'guest=[w]eb1,'"
IS_FENCED = "stonith_admin --history {} --verbose --output-as=xml | grep 'status=.success'"
STAY_OFF_SECONDS = 60


@pytest.fixture
def site(tmp_path: Path) -> Iterator[TwoHypervisors]:
    skip_without(*TOOLS)
    pytest.importorskip("libvirt", reason="make setup, as root; not installed: libvirt-python")
    with ExitStack() as stack:
        yield TwoHypervisors(tmp_path, stack)


def follow_pacemaker_recipe(site: TwoHypervisors) -> None:
    for host in site.hosts:
        host.start("pacemaker")
    site.start_fencing("cluster { }")
    site.wait_for(site.one, "crm_mon -1 | grep 'Online.*host1 host2'")
    (devices,) = (b for b in read_blocks("two-hypervisors.md", "Set up") if "bmc2" in b)
    shell(site.one, devices)
    site.wait_for(site.one, "crm_mon -1 | grep 'bmc2.*Started'")


def follow_agent_recipe(site: TwoHypervisors, password: str = "secret") -> None:
    (agents,) = read_blocks(GUIDE, "If the hosts have a fence agent")
    for host in site.hosts:
        host.write("/etc/cluster/fence-agents", agents.replace("secret", password))
    site.start_fencing("cluster { }")


@pytest.mark.timeout(600)
@pytest.mark.parametrize("source", ["pacemaker", "agent"])
def test_pacemaker_fences_guests_of_both_hosts_after_one_dies(
    site: TwoHypervisors, source: str
) -> None:
    """The test only causes the failures. Pacemaker decides on every fencing."""
    site.start_bmcs()
    site.start_guest_cluster()
    (follow_pacemaker_recipe if source == "pacemaker" else follow_agent_recipe)(site)
    site.add_guest_device()
    web1 = shell(site.one, QEMU_PID)
    assert not succeeds(site.observer, IS_FENCED.format("'*'"))

    site.kill(2, 5)
    if source == "agent":
        shell(site.observer, "echo 0 >/run/power2")
    site.wait_for(site.observer, IS_FENCED.format("host5"))
    assert source == "agent" or succeeds(site.one, IS_FENCED.format("host2"))
    assert shell(site.one, QEMU_PID) == web1

    time.sleep(STAY_OFF_SECONDS)  # the host must stay fenced
    site.kill(4)
    site.wait_for(site.observer, IS_FENCED.format("host4"))
    assert web1 not in shell(site.one, QEMU_PID).split()
    shell(site.observer, "stonith_admin --fence host5")
    site.wait_for(site.observer, "crm_mon -1 | grep 'fence_xvm.*Started host3'")


@pytest.mark.timeout(600)
def test_unfenceable_guest_is_reported_without_disabling_the_device(site: TwoHypervisors) -> None:
    one, observer = site.one, site.observer
    site.start_bmcs()
    site.start_guest_cluster()
    follow_agent_recipe(site, "mistyped")
    site.add_guest_device()
    site.wait_for(one, f"grep 'fence agent cannot report' {one.log(FENCED)}")
    assert "the fence agent" in shell(one, "! unisono doctor")
    assert "mistyped" not in one.log(FENCED).read_text()

    def check_that_only_web2_is_unfenceable() -> None:
        site.wait_until(lambda: site.cluster_status()["unfenceable"] == 1, "web2 is unfenceable")
        for _ in range(4):  # either host may answer
            assert "web2 cannot be fenced" in shell(observer, "unisono-fence-virt -o monitor")
        shell(observer, "fence_xvm -o monitor -n web1; fence_xvm -o list | grep web2")
        shell(observer, "stonith_admin --query fence-host")
        assert shell(observer, "! fence_xvm -o monitor -n web2") == "Operation failed"

    site.two.stop("libvirtd", signal.SIGKILL)
    check_that_only_web2_is_unfenceable()
    site.kill(2)
    shell(observer, "echo 0 >/run/power2")
    site.wait_until(lambda: site.cluster_status()["hosts"] == 1, "host2 is lost")
    check_that_only_web2_is_unfenceable()
    assert "web2 cannot be fenced" in shell(one, "! unisono doctor")
    assert "\nunisono_fencing_unfenceable_vms 1" in shell(one, "unisono metrics --fenced")
    assert "web2 cannot be fenced" in shell(observer, "! unisono fence check web2")
    web1 = shell(one, QEMU_PID)
    shell(observer, "stonith_admin --reboot host4")
    assert web1 not in shell(one, QEMU_PID).split()
    assert "fail-count" not in shell(observer, "crm_mon -1 --failcounts")

    one.stop("libvirtd", signal.SIGKILL)
    site.wait_for(observer, "fence_xvm -o monitor | grep 'Operation failed'")
    one.start("libvirtd")
    shell(one, "sed -i s/mistyped/secret/ /etc/cluster/fence-agents")
    site.wait_until(lambda: site.cluster_status()["unfenceable"] == 0, "host2 is fenced")
    assert shell(observer, "unisono-fence-virt -o monitor") == ""


@pytest.mark.timeout(600)
def test_vms_start_without_the_daemon_only_once_the_peer_knows(site: TwoHypervisors) -> None:
    two, prerm = site.two, f"sh {ROOT}/debian/unisono.prerm"
    site.start_fencing()
    shell(two, "virsh destroy web2")

    def await_guarded(count: int) -> None:
        site.wait_until(lambda: site.cluster_status()["hosts_guarded"] == count, f"{count} hooks")

    def start_daemon() -> None:
        two.start(FENCED)
        site.wait_for(two, "unisono fence hook status")
        await_guarded(2)

    def check_that_web2_is_refused(advice: str) -> None:
        assert advice in shell(two, "! virsh start web2")
        assert site.cluster_status()["hosts_guarded"] == 2

    def check_that_web2_starts() -> None:
        shell(two, "virsh start web2")
        two.stop("fence_virtd", signal.SIGKILL)
        assert site.cluster_status()["hosts_guarded"] == 1
        assert "OFF" not in shell(site.observer, "fence_xvm -o status -n web2 -t 3 || true")
        shell(two, "virsh destroy web2")

    await_guarded(2)
    two.stop(FENCED, signal.SIGTERM)
    check_that_web2_is_refused("unisono-fenced is not running")
    shell(two, f"mount -t tmpfs empty {ROOT}/src")  # as after `pip uninstall`
    check_that_web2_is_refused("Unisono is gone")
    shell(two, f"umount {ROOT}/src")
    two.start("fence_virtd")
    check_that_web2_starts()

    start_daemon()
    two.stop(FENCED, signal.SIGKILL)
    shell(two, f"{prerm} upgrade")
    assert two.path(HOOK_PATH).exists()
    shell(two, f"{prerm} remove")
    check_that_web2_starts()

    start_daemon()
    shell(two, f"{prerm} remove")
    two.stop(FENCED, signal.SIGTERM)
    check_that_web2_starts()

    start_daemon()
    two.stop(FENCED, signal.SIGKILL)
    shell(two, """sed -i 's/cluster {/& hook = "no";/' /etc/fence_virt.conf""")
    two.start(FENCED)
    site.wait_until(lambda: not two.path(HOOK_PATH).exists(), "the hook is withdrawn")
    two.stop(FENCED, signal.SIGKILL)
    check_that_web2_starts()

    shell(two, """sed -i 's/ hook = "no";//' /etc/fence_virt.conf""")
    start_daemon()
    two.stop(FENCED, signal.SIGKILL)
    two.stop("unisonod", signal.SIGTERM)
    assert "may still rely on the hook" in shell(two, f"{prerm} remove")
    two.start("fence_virtd")
    check_that_web2_is_refused("`unisono fence hook remove --yes`")
    assert "could not be told" in shell(two, "unisono fence hook remove --yes")
    shell(two, "virsh start web2")
