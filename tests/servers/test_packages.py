"""Install, upgrade and remove the Debian packages with apt, in Debian 13 under systemd."""

import json
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.rigs.debian import ROOT, build_packages, debian_tree
from tests.rigs.namespaces.container import Container, build_layer, containers

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.timeout(1800)]

OTHER_DAEMONS = "unisono-aisd unisono-fenced unisono-member unisono-metrics"
STACK = "corosync sbd dlm pacemaker"
THERE, BACK = "install /debs/unisono-corosync_*.deb", "remove unisono-corosync"
MOVES = {"unisono-corosync": THERE, "corosync": BACK}
# What every test would otherwise repeat. Without package lists, apt starts quickly.
PREPARE = """
mkdir /debs /stock; cp /mnt/*.deb /debs; cp /var/cache/apt/archives/corosync_*.deb /stock/same.deb
rm /var/lib/apt/lists/*_* /var/cache/apt/*.bin
dpkg --install /debs/unisono_*.deb
dpkg-deb --raw-extract /stock/same.deb /stock/newer
sed -i '/^Version:/s/$/+newer/' /stock/newer/DEBIAN/control; dpkg-deb -Znone --build /stock/newer
"""
# By default, Pacemaker waits for 20 s before a lone node elects itself.
CIB = """<cib admin_epoch="0" epoch="1" num_updates="0" validate-with="pacemaker-4.0">
<configuration>
<crm_config><cluster_property_set id="cib-bootstrap-options">
  <nvpair id="fencing" name="stonith-enabled" value="false"/>
  <nvpair id="election" name="dc-deadtime" value="2s"/>
</cluster_property_set></crm_config>
<nodes/>
<resources><primitive id="work" class="ocf" provider="pacemaker" type="Dummy">
  <instance_attributes id="file"><nvpair id="state" name="state" value="/run/resource"/>
  </instance_attributes>
  <operations><op id="monitor" name="monitor" interval="10s"/>
  <op id="stop" name="stop" interval="0" on-fail="block"/></operations>
</primitive></resources>
<constraints/>
</configuration><status/></cib>"""
# cib-bootstrap-options takes precedence over any score.
OVERRULED_MAINTENANCE = """
crm_attribute --name maintenance-mode --update false
cibadmin --create --scope crm_config --xml-text '<cluster_property_set id="a" score="INFINITY">
  <nvpair id="overruled" name="maintenance-mode" value="true"/></cluster_property_set>'
"""
CONFIGURE = """
cat >/etc/corosync/corosync.conf <<END
totem {
    version: 2
    cluster_name: shop
    crypto_cipher: aes256
    crypto_hash: sha256
}
nodelist {
    node {
        name: one
        nodeid: 1
        ring0_addr: 192.0.2.1
    }
}
system {
    sched_rr: no
}
quorum {
    provider: corosync_votequorum
}
logging {
    to_logfile: yes
    logfile: /var/log/corosync/corosync.log
}
END
echo '# edited' | tee -a /etc/default/corosync >>/etc/logrotate.d/corosync
(umask 077; head -c 256 /dev/urandom >/etc/corosync/authkey)
"""
# A container has no watchdog and no kernel DLM. The real units keep their dependencies, but only
# record whether the resource was still running when they were stopped.
STAND_INS = """
for unit in sbd dlm; do
mkdir -p /etc/systemd/system/$unit.service.d
cat >/etc/systemd/system/$unit.service.d/test.conf <<END
[Service]
Type=exec
PIDFile=
ExecStartPre=
ExecStart=
ExecStart=sleep infinity
ExecStop=
ExecStop=sh -c 'echo %N \\$(ls /run/resource 2>/dev/null) >>/run/stopped'
END
done
systemctl daemon-reload
systemctl -q disable sbd
"""
SLOW_STOP = """
mkdir /etc/systemd/system/pacemaker.service.d
printf '[Service]\\nExecStop=sleep 3\\n' >/etc/systemd/system/pacemaker.service.d/test.conf
"""
CONFIGURE_DAEMONS = """
for user in aisd metrics; do
  printf 'uidgid {\\n uid: unisono-%s\\n}\\n' $user >/etc/corosync/uidgid.d/$user
done
install -m 400 -o unisono-aisd /etc/corosync/authkey /etc/unisono-aisd.key
printf 'ais {\\n admit: uid=root\\n}\\n' >/etc/unisono-aisd.conf
unisono-fenced -c --listener tcp --backend null --uri web1
printf 'cluster {\\n pacemaker = "no";\\n}\\n' >>/etc/fence_virt.conf
"""
# Every module that a running daemon imports from now on fails, and says so in the journal. The
# commands, including the one in ExecStop of corosync.service, get an intact copy.
BREAK_MODULES = """
cp -a /usr/lib/python3/dist-packages/unisono /opt/
systemctl set-environment PYTHONPATH=/opt
sed -i '/^sys.path/i sys.path.append("/opt")' /usr/libexec/unisono/corosync-tool  # it has -I
echo 'import os; os.write(2, f"late import of {__name__}\\n".encode()); raise ImportError' >/run/bad
find /usr/lib/python3/dist-packages/unisono -name '*.py' -exec cp /run/bad {} ';'
"""
USE_DAEMONS = """
export PYTHONPATH=/opt
unisono ais status; unisono ais list
unisono data set prices tea 3; unisono lock till -- true; unisono admin locks
unisono admin backup /var/lib/unisono-member /run/backup; rm /run/backup
unisono fence status web1 --ipaddr 127.0.0.1
python3 -c 'from urllib.request import urlopen; urlopen("http://127.0.0.1:9166/metrics").read()'
"""
# A package and a unit that depend on Corosync as those of pve-cluster 9.1 do.
PROXMOX = """
mkdir -p /run/pve/DEBIAN /run/pve/usr/lib/systemd/system; cd /run/pve
printf '%s: %s\\n' Package pve-cluster Version 1 Architecture all Maintainer none \\
  Depends 'corosync (>= 2.3.4-1), libcmap4, libcorosync-common4, libcpg4, libqb100, libquorum5' \\
  Description none >DEBIAN/control
printf '%s\\n' [Unit] Wants=corosync.service Before=corosync.service [Service] \\
  'ExecStart=sleep infinity' >usr/lib/systemd/system/pve-cluster.service
dpkg-deb --build . ../pve.deb; dpkg --install ../pve.deb
systemctl daemon-reload; systemctl start pve-cluster corosync
"""
SHARED_FILES = "/etc/corosync/corosync.conf /etc/corosync/authkey /etc/default/corosync"
SHARED_FILES += " /etc/logrotate.d/corosync /var/lib/corosync/kept /var/log/corosync/kept"
DROP_IN = "/usr/lib/systemd/system/corosync.service.d/10-unisono.conf"


@pytest.fixture(scope="module")
def debs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Provide the packages in $UNISONO_DEBS, or else build them, which includes lintian."""
    if existing := os.environ.get("UNISONO_DEBS"):
        return Path(existing).resolve()
    return build_packages(tmp_path_factory.mktemp("debs"))


@pytest.fixture
def next_debs(tmp_path: Path) -> Path:
    """Build a higher version in the other supported way: on Debian 13 and without root."""
    tools = ["build-essential", "debhelper", "dh-python", "lintian", "pybuild-plugin-pyproject"]
    tree = debian_tree([*tools, "python3-hatchling", "iproute2", "systemd-sysv"])
    options = "--output /tmp/debs --suffix +next --no-lintian"
    with containers(tree, shared=[ROOT]) as (builder,):
        builder.check(f"""mkdir /mnt/source; mount --bind {ROOT} /mnt/source
            runuser -u nobody -- make -C /mnt/source deb DEB_ARGS='{options}'""")
        return shutil.copytree(builder.path("/tmp/debs"), tmp_path / "next")


@pytest.fixture(scope="module")
def layer(tmp_path_factory: pytest.TempPathFactory, debs: Path) -> Path:
    return build_layer(tmp_path_factory.mktemp("layer"), debian_tree(), debs, PREPARE)


@pytest.fixture
def node(layer: Path) -> Iterator[Container]:
    """Provide a host with Debian's cluster stack and the package unisono."""
    with containers(debian_tree(), layer=layer) as (container,):
        yield container


def apt(node: Container, arguments: str) -> str:
    """Run apt-get. Standard input is empty, so a question about a conffile is an error."""
    # A test changes packages faster than systemd allows: it refuses a sixth start within 10 s.
    node.check("! systemctl -q is-active corosync || systemctl reset-failed corosync")
    output = node.check(f"apt-get -y --no-install-recommends -o Dpkg::Use-Pty=0 {arguments}")
    assert node.check("dpkg --audit") == ""
    return output


def software(node: Container) -> str:
    """Return the name of the package whose daemon is running as corosync.service."""
    node.check("systemctl status corosync")  # if it is not, this shows why
    program = node.check("readlink /proc/$(systemctl show -P MainPID corosync)/exe")
    if program.startswith("/usr/bin/python3"):
        return "unisono-corosync"
    assert program == "/usr/sbin/corosync"
    return "corosync"


def states(node: Container, units: str, verb: str = "is-active") -> set[str]:
    return set(node.run(f"systemctl {verb} {units}")[1].split())


def ring_sequence(node: Container) -> int:
    return int.from_bytes(node.path("/var/lib/corosync/ringid_1").read_bytes(), "little")


def shared_files(node: Container) -> str:
    return node.check(
        f"sha256sum {SHARED_FILES}; stat -c '%a %U' {SHARED_FILES} /etc/corosync/uidgid.d"
    )


def stock_package(node: Container) -> str:
    """Describe the programs, scripts, diversions and unit of the corosync package."""
    return node.check("""sha256sum /usr/*bin/corosync* /var/lib/dpkg/info/corosync.p*
        dpkg-divert --list '*corosync*'; systemctl show -P Description corosync""")


def install_dummy(node: Container, name: str, version: str, file: str) -> None:
    """Install a package that contains one empty file."""
    node.check(f"""mkdir -p /run/{name}/DEBIAN; cd /run/{name}; install -Dm644 /dev/null .{file}
        printf '%s: %s\\n' Package {name} Version {version} Architecture all \\
            Maintainer none Description none >DEBIAN/control
        dpkg-deb --build . ../dummy.deb; dpkg --install ../dummy.deb""")


def start_resource(node: Container, *, with_sbd: bool = True) -> None:
    node.path("/var/lib/pacemaker/cib/cib.xml").write_text(CIB)
    node.check(f"{STAND_INS}chown hacluster:haclient /var/lib/pacemaker/cib/cib.xml")
    if with_sbd:
        node.check("systemctl -q enable sbd")
    node.check("systemctl start pacemaker dlm")
    assert states(node, "sbd") == {"active" if with_sbd else "inactive"}
    node.wait_until("test -e /run/resource")


def check_refusal(node: Container, command: str, reason: str) -> None:
    """Check that `command` fails for `reason`, and changes no package, program or service."""

    def observe() -> list[str]:
        packages = "dpkg-query -W -f '${Package} ${db:Status-Status}\\n' | grep -v not-installed"
        services = "systemctl show -P InvocationID -P ActiveState corosync sbd"
        return [node.check(packages), stock_package(node), node.check(services)]

    before = observe()
    status, output = node.run(command)
    assert status != 0 and reason in output, output
    assert observe() == before


def start_other_daemons(node: Container) -> None:
    node.check(f"systemctl start {OTHER_DAEMONS}")
    node.wait_until(USE_DAEMONS)


def late_imports(node: Container) -> str:
    return node.run("journalctl --sync; journalctl -o cat | grep '^late import'")[1]


@pytest.mark.parametrize(("edited", "state"), [(True, "disabled"), (False, "enabled")])
def test_package_changes_keep_files_and_boot_state(
    node: Container, edited: bool, state: str
) -> None:
    node.check(CONFIGURE if edited else "touch /etc/corosync/authkey")
    node.check("touch /var/lib/corosync/kept /var/log/corosync/kept; systemctl start corosync")
    node.check(f"systemctl {state.removesuffix('d')} corosync")
    files, stock = shared_files(node), stock_package(node)
    for change, expected in (
        (THERE, "unisono-corosync"),
        ("install --reinstall /stock/same.deb", "unisono-corosync"),
        (BACK, "corosync"),
        (THERE, "unisono-corosync"),
        ("install /stock/newer.deb", "unisono-corosync"),
        ("purge unisono-corosync unisono", "corosync"),
    ):
        sequence = ring_sequence(node)
        apt(node, change)
        assert software(node) == expected, change
        assert shared_files(node) == files
        assert (stock_package(node) == stock) == (expected == "corosync")
        assert states(node, "corosync", "is-enabled") == {state}
        node.wait_until("corosync-quorumtool -s")
        assert ring_sequence(node) > sequence
        node.check("dpkg -s pacemaker pcs dlm-controld corosync-qdevice sbd")


def test_only_programs_are_replaced(node: Container) -> None:
    scripts = "cat /var/lib/dpkg/info/corosync.p*"
    before = node.check(scripts)
    node.check("printf '[Service]\\nTimeoutStartSec=7\\n' | systemctl edit --stdin corosync")
    apt(node, THERE)
    assert node.check(scripts) == before
    diverted = node.check("dpkg-divert --list unisono-corosync | cut -d ' ' -f 3 | sort")
    assert diverted == node.check("dpkg -L corosync | grep '^/usr/s*bin/' | grep -v xmlproc | sort")
    assert node.check("dpkg-query -W -f '${Provides}' unisono-corosync") == ""
    assert node.check("systemctl show -P TimeoutStartUSec corosync") == "7s"
    assert states(node, "corosync") == {"inactive"}


def test_failed_installation_restores_corosync(node: Container) -> None:
    """dpkg first fails while it unpacks the files, and then in the middle of the diversions."""
    node.check(f"{CONFIGURE}systemctl start corosync")
    install_dummy(node, "obstacle", "1", DROP_IN)
    clash = "dpkg-divert --local --no-rename --add /usr/sbin/corosync-keygen"
    for fault, reason in (("", "trying to overwrite"), (clash, "clashes with")):
        node.check(fault)
        stock = stock_package(node)
        status, output = node.run(f"apt-get -y {THERE}")
        assert status != 0 and reason in output, output
        assert (stock_package(node), software(node)) == (stock, "corosync")
        assert node.check("dpkg --audit") == ""


def test_interrupted_installation_can_be_repeated(node: Container) -> None:
    node.check(f"{CONFIGURE}systemctl start corosync")
    stop = "/usr/libexec/unisono/stop-cluster-services"
    node.check(f"""printf '#!/bin/sh\\nkill -KILL $(pidof dpkg); exit 1' >/opt/crash
        chmod +x /opt/crash; mount --bind /opt/crash {stop}""")
    node.run(f"apt-get -y {THERE}")
    assert "half-installed" in node.check("dpkg -s unisono-corosync")
    node.check(f"umount {stop}; dpkg --{THERE}")
    assert software(node) == "unisono-corosync"


def test_installation_checks_the_configuration_before_it_stops_anything(node: Container) -> None:
    node.check(f"{CONFIGURE}systemctl start corosync; cd /etc/corosync; cp corosync.conf good")
    move, reason = f"apt-get -y {THERE}", "Unisono could not start on this node"
    for fault, repair in (
        ("chmod 666 authkey", "chmod 644 authkey"),
        ("echo '}' >>corosync.conf", "cp good corosync.conf"),
        ("rm corosync.conf", "cp good corosync.conf"),
        ("echo 'COROSYNC_OPTIONS=\"-c /none\"' >/etc/default/corosync", "rm /etc/default/corosync"),
    ):
        node.check(f"cd /etc/corosync; {fault}")
        check_refusal(node, move, reason)
        node.check(f"cd /etc/corosync; {repair}")
    node.check("systemctl stop corosync")
    node.check("rm /etc/corosync/corosync.conf")  # a host that has not joined a cluster yet
    apt(node, THERE)


def test_proxmox_node_moves_only_while_its_watchdog_is_disarmed(node: Container) -> None:
    node.check(f"{CONFIGURE}chmod 644 /etc/corosync/authkey\n{PROXMOX}")
    for new, move in MOVES.items():
        mode = node.check("stat -c %a /etc/corosync/authkey; mkdir /run/watchdog-mux.active")
        check_refusal(node, f"apt-get -y {move}", "the HA watchdog of Proxmox VE is armed")
        assert (
            node.check("stat -c %a /etc/corosync/authkey; rmdir /run/watchdog-mux.active") == mode
        )
        apt(node, move)
        assert software(node) == new
        assert node.check("stat -c %a /etc/corosync/authkey") == "600"
        node.check("systemctl stop corosync; systemctl restart pve-cluster")
        node.wait_until("corosync-quorumtool -s")
        assert software(node) == new
        assert node.check("dpkg-query -W -f '${db:Status-Status}' pve-cluster") == "installed"


def test_doctor_reports_a_unit_that_would_bring_corosync_back(node: Container) -> None:
    node.check(f"{CONFIGURE}{PROXMOX}")
    node.wait_until("corosync-quorumtool -s")
    node.check("systemctl start unisono")
    assert "corosync.service is wanted by pve-cluster.service." in node.run("unisono doctor")[1]
    node.check("systemctl restart pve-cluster")
    node.wait_until("systemctl is-active corosync")
    assert (software(node), states(node, "unisono")) == ("corosync", {"inactive"})
    node.check("systemctl mask corosync; systemctl start unisono; systemctl restart pve-cluster")
    assert "is wanted by" not in node.run("unisono doctor")[1]
    assert states(node, "unisono") == {"active"}


def test_moves_stop_resources_before_the_watchdog(node: Container) -> None:
    node.check(f"{CONFIGURE}{SLOW_STOP}\nsystemctl -q enable corosync")
    start_resource(node)
    node.check("crm_attribute --node one --name standby --update off")  # as crmsh leaves it
    for new, move in MOVES.items():
        apt(node, move)
        assert node.check("cat /run/stopped; rm /run/stopped") == "dlm\nsbd"
        assert (software(node), states(node, "corosync sbd")) == (new, {"active"})
        node.check("test ! -e /run/resource; systemctl start pacemaker dlm")
        node.wait_until("test -e /run/resource")


@pytest.mark.parametrize("new", MOVES)
def test_move_is_refused_while_something_needs_the_watchdog(node: Container, new: str) -> None:
    if new == "corosync":
        apt(node, THERE)
    node.check(CONFIGURE)
    start_resource(node)
    move = f"apt-get -y {MOVES[new]}"

    for attribute in ("--name maintenance-mode", "--node one --name maintenance"):
        node.check(f"crm_attribute {attribute} --update true")
        check_refusal(node, move, "in maintenance mode: work")
        node.check(f"crm_attribute {attribute} --delete")
    node.check("crm_attribute --type rsc_defaults --name is-managed --update false")
    check_refusal(node, f"dpkg --{MOVES[new]}", "resources are unmanaged")
    node.check("crm_attribute --type rsc_defaults --name is-managed --delete")
    node.check("""printf '#!/bin/sh\\ncase $* in *resources*) exit 1;; esac; /opt/crm_mon "$@"' \\
        >/opt/broken; chmod +x /opt/broken; cp /usr/sbin/crm_mon /opt
        mount --bind /opt/broken /usr/sbin/crm_mon""")
    check_refusal(node, move, "crm_mon cannot report")
    node.check("umount /usr/sbin/crm_mon; mount --bind /usr/bin/false /usr/sbin/crm_resource")
    check_refusal(node, move, "has not settled")
    node.check("umount /usr/sbin/crm_resource")
    node.check("mount -t tmpfs tmpfs /sys/kernel; mkdir -p /sys/kernel/dlm/shared")
    check_refusal(node, move, "DLM lockspaces")
    node.check("umount /sys/kernel")
    node.wait_until("test -e /run/resource")  # the node has left standby again
    assert states(node, STACK) == {"active"}
    node.check(f"{OVERRULED_MAINTENANCE}PATH=/usr/bin {move}")
    assert software(node) == new


def test_node_without_sbd_is_drained_too(node: Container) -> None:
    apt(node, THERE)
    node.check(CONFIGURE)
    start_resource(node, with_sbd=False)
    move = f"apt-get -y {BACK}"
    node.check("mount -t tmpfs tmpfs /sys/kernel; mkdir -p /sys/kernel/dlm/shared")
    check_refusal(node, move, "DLM lockspaces")
    assert states(node, "corosync dlm pacemaker") == {"active"}
    node.wait_until("test -e /run/resource")
    node.check("umount /sys/kernel; crm_attribute --name maintenance-mode --update true")
    check_refusal(node, move, "in maintenance mode: work")
    node.check(f"crm_attribute --name maintenance-mode --delete; {move}")
    assert node.check("cat /run/stopped") == "dlm"


def test_move_is_refused_if_pacemaker_fails_without_sbd(node: Container) -> None:
    apt(node, THERE)
    node.check(f"""{CONFIGURE}units=/run/systemd/system; mkdir -p $units/pacemaker.service.d
        printf '[Service]\\nExecStopPost=false\\n' >$units/pacemaker.service.d/fail.conf
    """)
    start_resource(node, with_sbd=False)
    for _ in range(2):  # the second attempt finds Pacemaker already failed
        status, output = node.run(f"apt-get -y {BACK}")
        assert status != 0 and "not stopped cleanly" in output, output
        assert software(node) == "unisono-corosync"
    node.check("systemctl stop corosync")
    apt(node, BACK)


def test_move_is_refused_if_a_resource_fails_to_stop(node: Container) -> None:
    apt(node, THERE)
    node.check(CONFIGURE)
    start_resource(node)
    node.check("sed -i 's/^dummy_stop() {/& return 1/' /usr/lib/ocf/resource.d/pacemaker/Dummy")
    check_refusal(node, f"apt-get -y {BACK}", "still running: work")


@pytest.mark.parametrize("unit", ["corosync", "pacemaker"])
def test_move_is_refused_after_a_crash(node: Container, unit: str) -> None:
    """Either crash leaves the resource running. The refusal must not rely on the unit's state."""
    apt(node, THERE)
    node.check(CONFIGURE)
    start_resource(node)
    node.check(f"systemctl kill --signal KILL {unit}; systemctl stop pacemaker")
    node.check("systemctl reset-failed pacemaker; test -e /run/resource")
    assert states(node, "sbd") == {"active"}
    move = f"apt-get -y {BACK}"
    check_refusal(node, move, "may have left resources")
    node.check("systemctl restart corosync; rm /run/stopped")
    check_refusal(node, move, "may have left resources")
    node.check(f"systemctl start pacemaker dlm; {move}")  # Pacemaker has yet to probe the resource
    assert node.check("cat /run/stopped") == "dlm\nsbd"


def test_refused_installation_leaves_a_crashed_daemon_down(node: Container) -> None:
    node.check(f"{CONFIGURE}systemctl -q enable corosync")
    start_resource(node)
    node.check("systemctl kill --signal KILL corosync; systemctl stop pacemaker")
    check_refusal(node, f"apt-get -y {THERE}", "may have left resources")


def test_removal_of_the_stack_keeps_the_watchdog_while_a_resource_runs(node: Container) -> None:
    """apt may remove Pacemaker first, which leaves its resources running in maintenance mode."""
    apt(node, THERE)
    node.check(CONFIGURE)
    start_resource(node)
    node.check("crm_attribute --name maintenance-mode --update true")
    check_refusal(node, "apt-get -y purge unisono", "in maintenance mode: work")
    status, output = node.run("apt-get -y purge corosync")
    assert status != 0 and "Refusing to stop" in output, output
    assert states(node, "corosync sbd") == {"active"}
    node.check("rm /run/resource; systemctl stop corosync")
    apt(node, "purge corosync")
    assert states(node, STACK) == {"inactive"}
    assert node.check("dpkg-divert --list '*corosync*'; find /usr/*bin -name 'corosync*'") == ""


def test_upgrade_and_downgrade_restart_nothing(next_debs: Path, node: Container) -> None:
    shutil.copytree(next_debs, node.path("/debs/next"))
    apt(node, THERE)
    node.check(f"{CONFIGURE}{CONFIGURE_DAEMONS}\nsystemctl -q enable corosync {OTHER_DAEMONS}")
    start_resource(node)
    start_other_daemons(node)
    show = f"systemctl show -P InvocationID -P ActiveState {STACK} {OTHER_DAEMONS}"
    before = node.check(show)
    for directory, suffix in (("/debs/next", True), ("/debs", False)):
        output = apt(node, f"install --allow-downgrades {directory}/*.deb")
        assert "corosync.service runs the previous version" in output
        assert ("+next" in node.check("unisono --version")) == suffix
        node.check(f"{USE_DAEMONS}\ntest -e /run/resource; test ! -e /run/stopped")
        assert node.check(show) == before

    node.check("systemctl stop corosync")
    apt(node, "install /debs/next/*.deb")
    assert states(node, STACK) == {"inactive"}
    node.check("systemctl start corosync")
    node.wait_until("unisono status")  # it fails until the member has started too
    assert json.loads(node.check("unisono status --json"))["daemon"]["version"].endswith("+next")


def test_running_daemons_do_not_need_their_files(node: Container) -> None:
    """An upgrade replaces the modules, and a new one may not work with the old ones."""
    apt(node, THERE)
    node.check(f"{CONFIGURE}{CONFIGURE_DAEMONS}\nsystemctl start corosync {OTHER_DAEMONS}")
    node.wait_until("unisono ais status && unisono admin status /var/lib/unisono-member")
    node.check(BREAK_MODULES)
    node.wait_until(USE_DAEMONS)
    node.check("""export PYTHONPATH=/opt
        sed -i 's/version: 2/&\\n token: 4000/; s/sha256/sha512/' /etc/corosync/corosync.conf
        corosync-cfgtool -R; corosync-cfgtool -s; corosync-cfgtool -L; corosync-cmapctl -m stats
        corosync-quorumtool -s; corosync-cpgtool; unisono status
        corosync-blackbox >/run/blackbox
        unisono doctor || true
        systemctl reload unisono-aisd unisono-fenced""")
    node.check("ls /var/lib/corosync/blackbox-*.dump; test -s /var/lib/corosync/fdata")
    for reader in ("cat /run/blackbox", "qb-blackbox /var/lib/corosync/fdata"):
        assert "A new membership" in node.check(reader)
    assert states(node, f"corosync {OTHER_DAEMONS}") == {"active"}
    node.check(f"systemctl stop {OTHER_DAEMONS}; systemctl stop corosync")
    assert late_imports(node) == ""
    assert states(node, f"corosync {OTHER_DAEMONS}") == {"inactive"}


def test_daemons_that_wait_for_corosync_do_not_need_their_files(node: Container) -> None:
    node.check(f"{CONFIGURE}{CONFIGURE_DAEMONS}")
    node.check("systemctl start --no-block unisono-aisd; systemctl start unisono-fenced")
    node.wait_until("journalctl -u unisono-aisd | grep 'Waiting for the ring daemon'")
    node.check(f"{BREAK_MODULES}\nsystemctl start corosync")
    assert software(node) == "corosync"
    node.wait_until("""export PYTHONPATH=/opt; journalctl | grep 'late import' ||
        { unisono ais status && unisono fence status web1 --ipaddr 127.0.0.1; }""")
    assert late_imports(node) == ""


def test_installation_on_a_host_without_corosync(debs: Path) -> None:
    """apt adds Debian's package, which starts the service with its sample configuration."""
    with containers(debian_tree(), shared=[debs]) as (node,):
        apt(node, "purge corosync pcs pacemaker-cli-utils")
        apt(node, f"install {debs}/*.deb")
        assert software(node) == "unisono-corosync"
        node.wait_until("corosync-quorumtool -s")
        units = f"unisono {OTHER_DAEMONS}"
        assert states(node, units) | states(node, units, "is-enabled") == {"inactive", "disabled"}
        apt(node, "autopurge unisono-corosync")
        assert software(node) == "corosync"


@pytest.mark.parametrize("engine", ["corosync", "unisono"])
def test_removal_leaves_nothing_of_unisono(node: Container, engine: str) -> None:
    apt(node, THERE)
    node.check(f"{CONFIGURE}{CONFIGURE_DAEMONS}\nsystemctl -q enable {engine} {OTHER_DAEMONS}")
    node.check(f"systemctl start {engine}")
    start_other_daemons(node)
    apt(node, "remove unisono")
    assert node.run("pgrep -af '[u]nisono'") == (1, "")
    assert states(node, f"unisono {OTHER_DAEMONS}") == {"inactive"}
    if engine == "corosync":
        assert software(node) == "corosync"
    else:
        assert states(node, "corosync") == {"inactive"}
    apt(node, "purge unisono unisono-corosync")
    node.check("test ! -e /usr/lib/python3/dist-packages/unisono")
    assert node.check("find /etc/systemd -name 'unisono*'; dpkg-divert --list '*corosync*'") == ""
    node.check("ls /etc/corosync/corosync.conf /etc/corosync/authkey /var/lib/corosync/ringid_1")


def test_removal_takes_the_libvirt_hook_along(node: Container) -> None:
    unused = "/var/lib/unisono-fenced/hook-unused"
    apt(node, THERE)
    node.check(f"{CONFIGURE}{CONFIGURE_DAEMONS}\nsystemctl -q enable --now corosync unisono-fenced")
    node.check("unisono fence hook install; systemctl restart unisono-fenced")
    node.wait_until("unisono fence status web1 --ipaddr 127.0.0.1")
    node.check(f"test ! -e {unused}; systemctl -q disable --now unisono-fenced")
    node.check(f"test ! -e {unused}")  # the removal has to tell the cluster, without the daemon
    node.check("rm /etc/corosync/corosync.conf")  # and before the ring stops for good
    apt(node, "remove unisono")
    assert node.check("ls /etc/libvirt/hooks/qemu.d") == ""
    assert node.run("pgrep -af '[u]nisono'") == (1, "")


def test_packaged_units_survive_the_fencing_of_one_of_two_nodes(layer: Path) -> None:
    second = "node {\n name: two\n nodeid: 2\n ring0_addr: 192.0.2.2\n}\n"
    configure = CONFIGURE.replace("nodelist {\n", f"nodelist {{\n{second}")
    configure = configure.replace("votequorum", "votequorum\n two_node: 1")
    configure += "seq 100 >/etc/corosync/authkey\n"
    disk = """--xml-text '<primitive id="disk" class="stonith" type="fence_scsi"/>'"""
    with containers(debian_tree(), 2, layer=layer) as (one, two):
        for each in (one, two):
            apt(each, THERE)
            each.check(f"{configure}{CONFIGURE_DAEMONS}\nsystemctl start corosync")
            each.check("systemctl start --no-block unisono-aisd unisono-member")
        start_resource(one, with_sbd=False)
        two.wait_until("unisono ais list && unisono data set prices tea 3")
        one.check(f"cibadmin --create --scope resources {disk}")
        two.check("ip link set eth0 down")
        one.wait_until("unisono ais status 2>&1 | grep 'to be fenced'")
        one.check("stonith_admin --confirm two")
        one.wait_until("journalctl -u unisono-pair | grep 'by disk may leave the host running'")
        one.check(f"cibadmin --delete {disk}")
        one.wait_until(
            "journalctl -u unisono-pair | tail -n 1 | grep -v 'may leave the host running'"
        )
        one.check("unisono ais status 2>&1 | grep 'to be fenced'; stonith_admin --confirm two")
        one.wait_until("unisono ais list && unisono data set prices milk 1")
        assert one.check("unisono data get prices tea").strip('"') == "3"
