"""Two hypervisors with a daemon for each of two guest clusters, started as fence_virtd would be."""

import signal
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.interop.fencing import libvirt_host
from tests.interop.fencing.two_hypervisors import FENCED, TwoHypervisors, read_blocks, shell
from tests.interop.requirements import skip_without
from tests.rigs.namespaces.machine import Machine
from tests.rigs.namespaces.ring import BIN

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]
CONFIG, KEY = "/etc/fence_virt.d/db.conf", "/etc/cluster/db.key"
INSTANCE = "--instance /var/lib/unisono-fenced-db"
DB = f"-a 225.0.1.12 -p 1230 -k {KEY}"
CLUSTER = 'cluster { pacemaker = "no"; }'


@pytest.fixture
def site(tmp_path: Path) -> Iterator[TwoHypervisors]:
    skip_without(*libvirt_host.TOOLS)
    pytest.importorskip("libvirt", reason="make setup, as root; not installed: libvirt-python")
    with ExitStack() as stack:
        yield TwoHypervisors(tmp_path, stack)


def start_db(host: Machine) -> int:
    return host.spawn("db", (str(BIN / FENCED), "-F", "-f", CONFIG, "-p", "/run/db.pid"))


def start_both(site: TwoHypervisors, section: str) -> list[int]:
    site.start_fencing(section)
    for machine in (*site.hosts, site.observer):
        machine.write(KEY, "d" * 4096)
    for host in site.hosts:
        shell(host, read_blocks("fence-virtual-machines.md", "Several guest clusters")[0])
        shell(host, f"echo '{section}' >>{CONFIG}")
    daemons = [start_db(host) for host in site.hosts]
    for name in ("web1", "web2"):
        site.wait_for(site.observer, f"fence_xvm {DB} -o status -n {name} -t 4")
    return daemons


def reboot(site: TwoHypervisors, host: Machine, options: str) -> None:
    query = f"virsh domid web{host.number}"
    before = shell(host, query)
    shell(site.observer, f"fence_xvm {options} -o reboot -n web{host.number}")
    assert shell(host, query) not in (before, "-")


def test_each_guest_cluster_fences_through_its_own_daemons(site: TwoHypervisors) -> None:
    one, two, observer = site.one, site.two, site.observer
    first, second = start_both(site, CLUSTER)
    for host in site.hosts:
        for instance in ("", INSTANCE):
            site.wait_for(host, f"unisono fence hook status {instance}")
    for options in (f"-k {KEY}", "-a 225.0.1.12 -p 1230"):
        shell(observer, f"! fence_xvm {options} -o off -n web1 -t 3")
    shell(one, f"cp {CONFIG} /run/db.conf")
    third = "! unisono-fenced -F -f /run/db.conf --instance /run/third"
    assert "another daemon uses the cluster.group unisono-fenced-db" in shell(one, third)
    reboot(site, one, "")
    reboot(site, two, DB)

    two.write(KEY, "e" * 4096)
    two.send_signal(second, signal.SIGHUP)
    site.wait_for(one, "unisono doctor --since 0 | grep 'fenced-db: .*differ.*host1 .*host2 '")
    assert "guest keys or listeners differ" in shell(observer, f"unisono fence check {DB}")
    assert "host2 (" in shell(observer, f"unisono-fence-virt {DB} -o monitor")
    assert shell(observer, "unisono-fence-virt -o monitor") == ""
    reboot(site, two, DB)
    two.write(KEY, "d" * 4096)
    two.send_signal(second, signal.SIGHUP)
    site.wait_for(one, "! unisono doctor --since 0 | grep differ")

    one.terminate(first, signal.SIGTERM)
    shell(observer, "fence_xvm -o off -n web1")
    assert f"hook status {INSTANCE}" in shell(one, "! virsh start web1")
    assert "-db: unisono-fenced is configured but not running" in shell(one, "! unisono doctor")
    one.stop(FENCED, signal.SIGTERM)
    start_db(one)
    site.wait_for(one, f"unisono fence hook status {INSTANCE}")
    assert "may not run on this host" in shell(one, "! virsh start web1")
    one.start(FENCED)
    site.wait_for(one, "virsh start web1")

    shell(two, "virsh destroy web2")
    two.stop("unisonod", signal.SIGTERM)
    for options in ("", DB):
        shell(observer, f"fence_xvm {options} -o off -n web2")
    two.start("unisonod")
    site.wait_for(two, "virsh start web2")

    site.kill(2)
    site.wait_until(lambda: site.cluster_status()["hosts"] == 1, "host2 is lost")
    for options in ("", DB):
        shell(observer, f"! fence_xvm {options} -o off -n web2 -t 3")
    site.wait_for(one, "unisono fence confirm host2 --yes")
    for options in ("", DB):
        shell(observer, f"fence_xvm {options} -o off -n web2")
        reboot(site, one, options)


def test_daemons_without_cluster_mode_do_not_take_each_other_for_hosts(
    site: TwoHypervisors,
) -> None:
    first, _ = start_both(site, "")
    reboot(site, site.two, DB)
    for action in ("off", "on"):
        shell(site.observer, f"fence_xvm {DB} -o {action} -n web1")
    site.one.terminate(first, signal.SIGTERM)
    for action in ("off", "off", "on"):
        shell(site.observer, f"fence_xvm -o {action} -n web1")
    assert shell(site.one, "virsh domstate web1") == "running"
