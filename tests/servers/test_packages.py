"""Install, upgrade and remove the Debian packages with apt, in Debian 13 under systemd."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.servers.container import Container, containers
from tests.servers.debian import build_packages, debian_tree

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.timeout(1800)]

OTHER_DAEMONS = "unisono-aisd unisono-fenced unisono-member unisono-metrics"
STACK = "corosync sbd dlm pacemaker"
MOVES = {"unisono-corosync": "/debs/*.deb", "corosync": "corosync"}  # arguments of apt install
NEED_PACEMAKER = "pcs pacemaker-cli-utils"  # if they stayed, apt would fetch pacemaker-remote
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
# Remove a package named unisono-corosync from a second root directory.
OTHER_ROOT = """
mkdir -p /srv/root/var/{lib/dpkg,cache/apt,log/apt} /srv/root/etc/apt /run/empty/DEBIAN
dpkg-deb --field /debs/unisono-corosync_*.deb Package Version Architecture Maintainer Description \\
    >/run/empty/DEBIAN/control
dpkg-deb --build /run/empty; dpkg --root=/srv/root --install /run/empty.deb
apt-get -y -o Dir=/srv/root -o Dir::State::status=/srv/root/var/lib/dpkg/status \\
    -o DPkg::Options::=--root=/srv/root remove unisono-corosync | grep '^Removing'
"""
CONFIGURE_DAEMONS = """
for user in aisd member metrics; do
  printf 'uidgid {\\n uid: unisono-%s\\n}\\n' $user >/etc/corosync/uidgid.d/$user
done
install -m 400 -o unisono-aisd /etc/corosync/authkey /etc/unisono-aisd.key
printf 'ais {\\n admit: uid=root\\n}\\n' >/etc/unisono-aisd.conf
echo UNISONO_MEMBER_DAEMON=true >/etc/default/unisono-member
unisono-fenced -c --listener tcp --backend null --uri web1
printf 'cluster {\\n pacemaker = "no";\\n}\\n' >>/etc/fence_virt.conf
"""
# Every module that a running daemon imports from now on fails, and says so in the journal. The
# commands, including the one in ExecStop of corosync.service, get an intact copy.
BREAK_MODULES = """
cp -a /usr/lib/python3/dist-packages/unisono /opt/
systemctl set-environment PYTHONPATH=/opt
echo 'import os; os.write(2, f"late import of {__name__}\\n".encode()); raise ImportError' >/run/bad
find /usr/lib/python3/dist-packages/unisono -name '*.py' -exec cp /run/bad {} ';'
"""
USE_DAEMONS = """
export PYTHONPATH=/opt
unisono ais status; unisono ais list
unisono set prices tea 3; unisono lock till -- true; unisono locks
unisono store backup /var/lib/unisono-member /run/backup; rm /run/backup
unisono fence status web1 --ipaddr 127.0.0.1
python3 -c 'from urllib.request import urlopen; urlopen("http://127.0.0.1:9166/metrics").read()'
"""
SHARED_FILES = "/etc/corosync/corosync.conf /etc/corosync/authkey /etc/default/corosync"
SHARED_FILES += " /etc/logrotate.d/corosync /var/lib/corosync/kept /var/log/corosync/kept"


@pytest.fixture(scope="module")
def debs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build this version, which lintian must accept, and a higher one in the subdirectory next."""
    directory = build_packages(tmp_path_factory.mktemp("debs"))
    build_packages(directory / "next", "--suffix", "+next", "--no-lintian")
    return directory


@pytest.fixture
def node(debs: Path) -> Iterator[Container]:
    with containers(debian_tree(), shared=[debs]) as (container,):
        container.check(f"ln -s {debs} /debs")
        yield container


def apt(node: Container, arguments: str) -> str:
    """Run apt-get. Standard input is empty, so a question about a conffile is an error."""
    output = node.check(f"apt-get -y --no-install-recommends -o Dpkg::Use-Pty=0 {arguments}")
    assert node.check("dpkg --audit") == ""
    return output


def software(node: Container) -> str:
    """Return the name of the package whose daemon is running as corosync.service."""
    program = node.check("readlink /proc/$(systemctl show -P MainPID corosync)/exe")
    return "corosync" if program == "/usr/sbin/corosync" else "unisono-corosync"


def states(node: Container, units: str, verb: str = "is-active") -> set[str]:
    return set(node.run(f"systemctl {verb} {units}")[1].split())


def ring_sequence(node: Container) -> int:
    return int.from_bytes(node.path("/var/lib/corosync/ringid_1").read_bytes(), "little")


def shared_files(node: Container) -> str:
    return node.check(
        f"sha256sum {SHARED_FILES}; stat -c '%a %U' {SHARED_FILES} /etc/corosync/uidgid.d"
    )


def start_resource(node: Container, *, with_sbd: bool = True) -> None:
    node.check(STAND_INS)
    if with_sbd:
        node.check("systemctl -q enable sbd")
    node.check("systemctl start pacemaker dlm")
    assert states(node, "sbd") == {"active" if with_sbd else "inactive"}
    node.wait_until("crm_attribute -n stonith-enabled -v false")
    node.check("pcs resource create work ocf:pacemaker:Dummy state=/run/resource")
    node.wait_until("test -e /run/resource")


def check_refusal(node: Container, command: str, reason: str) -> None:
    """Check that `command` fails for `reason`, removes no package and does not stop sbd."""
    packages = "dpkg-query -W -f '${Package} ${db:Status-Status}\\n'"
    before = node.check(packages), states(node, "sbd")
    status, output = node.run(command)
    assert status != 0 and reason in output, output
    assert (node.check(packages), states(node, "sbd")) == before


def start_other_daemons(node: Container) -> None:
    node.check(f"systemctl start {OTHER_DAEMONS}")
    node.wait_until(USE_DAEMONS)


def late_imports(node: Container) -> str:
    return node.run("journalctl --sync; journalctl -o cat | grep '^late import'")[1]


@pytest.mark.parametrize(
    ("edited", "state", "purge"),
    [
        (True, "enabled", "later"),
        (True, "disabled", "later"),
        (True, "enabled", "at once"),
        (True, "disabled", "never"),
        (False, "enabled", "later"),
    ],
)
def test_moves_and_purges_keep_files_and_boot_state(
    node: Container, edited: bool, state: str, purge: str
) -> None:
    node.check(CONFIGURE if edited else "touch /etc/corosync/authkey")
    node.check("touch /var/lib/corosync/kept /var/log/corosync/kept; systemctl start corosync")
    node.check(f"systemctl {state.removesuffix('d')} corosync")
    files = shared_files(node)
    there = ("/debs/*.deb", "corosync", "unisono-corosync")
    for argument, old, new in (there, ("corosync", "unisono-corosync", "corosync"), there):
        sequence = ring_sequence(node)
        apt(node, f"install {argument}" + " --purge" * (purge == "at once"))
        assert states(node, "corosync") == {"active" if state == "enabled" else "inactive"}
        node.check("systemctl start corosync")
        if purge == "later":
            apt(node, f"purge {old}")
        status = node.run(f"dpkg-query -W -f '${{db:Status-Status}}' {old}")[1]
        assert (status == "config-files") == (purge == "never")
        assert software(node) == new
        assert shared_files(node) == files
        assert states(node, "corosync", "is-enabled") == {state}
        node.wait_until("corosync-quorumtool -s")
        assert ring_sequence(node) > sequence
        node.check("dpkg -s pacemaker pcs dlm-controld corosync-qdevice sbd")
        assert "error" not in node.check("logrotate --debug /etc/logrotate.conf")
    for verb in ("disable", "enable"):
        node.check(f"systemctl {verb} corosync")
        assert states(node, "corosync", "is-enabled") == {f"{verb}d"}


def test_moves_stop_resources_before_the_watchdog(node: Container) -> None:
    apt(node, "install /debs/unisono_*.deb")
    node.check(f"{CONFIGURE}{SLOW_STOP}\nsystemctl -q enable corosync")
    start_resource(node)
    node.check("crm_attribute --node one --name standby --update off")  # as crmsh leaves it
    for new, argument in MOVES.items():
        apt(node, f"install {argument}")
        assert node.check("cat /run/stopped; rm /run/stopped") == "dlm\nsbd"
        assert (software(node), states(node, "corosync sbd")) == (new, {"active"})
        node.check("test ! -e /run/resource; systemctl start pacemaker dlm")
        node.wait_until("test -e /run/resource")


@pytest.mark.parametrize("new", MOVES)
def test_move_is_refused_while_something_needs_the_watchdog(node: Container, new: str) -> None:
    apt(node, "install /debs/*.deb" if new == "corosync" else "install /debs/unisono_*.deb")
    node.check(CONFIGURE)
    start_resource(node)
    move = f"apt-get -y install {MOVES[new]}"

    for attribute in ("--name maintenance-mode", "--node one --name maintenance"):
        node.check(f"crm_attribute {attribute} --update true")
        check_refusal(node, move, "in maintenance mode: work")
        node.check(f"crm_attribute {attribute} --delete")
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
    node.check(f"PATH=/usr/bin {move}")


def test_node_without_sbd_is_drained_too(node: Container) -> None:
    apt(node, "install /debs/*.deb")
    node.check(CONFIGURE)
    start_resource(node, with_sbd=False)
    move = "apt-get -y install corosync"
    node.check("mount -t tmpfs tmpfs /sys/kernel; mkdir -p /sys/kernel/dlm/shared")
    check_refusal(node, move, "DLM lockspaces")
    assert states(node, "corosync dlm pacemaker") == {"active"}
    node.wait_until("test -e /run/resource")
    node.check("umount /sys/kernel; crm_attribute --name maintenance-mode --update true")
    check_refusal(node, move, "in maintenance mode: work")
    node.check(f"crm_attribute --name maintenance-mode --delete; {move}")
    assert node.check("cat /run/stopped") == "dlm"


def test_move_is_refused_if_pacemaker_fails_without_sbd(node: Container) -> None:
    apt(node, "install /debs/*.deb")
    node.check(f"""{CONFIGURE}units=/run/systemd/system; mkdir -p $units/pacemaker.service.d
        printf '[Service]\\nExecStopPost=false\\n' >$units/pacemaker.service.d/fail.conf
        systemctl daemon-reload; systemctl start pacemaker""")
    node.wait_until("crmadmin --status one | grep S_IDLE")
    for _ in range(2):  # the second attempt finds Pacemaker already failed
        status, output = node.run("apt-get -y install corosync")
        assert status != 0 and "not stopped cleanly" in output, output
        assert software(node) == "unisono-corosync"
    node.check("systemctl stop corosync")
    apt(node, "install corosync")


def test_move_is_refused_if_a_resource_fails_to_stop(node: Container) -> None:
    apt(node, "install /debs/*.deb")
    node.check(CONFIGURE)
    start_resource(node)
    node.check("""pcs resource update work op stop on-fail=block
        sed -i 's/^dummy_stop() {/& return 1/' /usr/lib/ocf/resource.d/pacemaker/Dummy""")
    check_refusal(node, "apt-get -y install corosync", "still running: work")


@pytest.mark.parametrize("unit", ["corosync", "pacemaker"])
def test_move_is_refused_after_a_crash(node: Container, unit: str) -> None:
    """Either crash leaves the resource running. The refusal must not rely on the unit's state."""
    apt(node, "install /debs/*.deb")
    node.check(CONFIGURE)
    start_resource(node)
    node.check(f"systemctl kill --signal KILL {unit}; systemctl stop pacemaker")
    node.check("systemctl reset-failed pacemaker; test -e /run/resource")
    assert states(node, "sbd") == {"active"}
    move = "apt-get -y install corosync"
    check_refusal(node, move, "may have left resources")
    node.check("systemctl restart corosync; rm /run/stopped")
    for command in (move, "dpkg --remove --force-depends unisono-corosync"):
        check_refusal(node, command, "may have left resources")
    node.check(f"systemctl start pacemaker dlm; {move}")  # Pacemaker has yet to probe the resource
    assert node.check("cat /run/stopped") == "dlm\nsbd"


def test_apt_hook_ignores_other_transactions(node: Container) -> None:
    apt(node, "install /debs/*.deb")
    node.check(CONFIGURE)
    start_resource(node)
    node.check(OTHER_ROOT)
    apt(node, "install --simulate corosync")
    # This fails at the end, because dpkg cannot configure a package that it has not unpacked.
    assert "Would remove" in node.run("apt-get -y install -o DPkg::Options::=--dry-run corosync")[1]
    apt(node, "purge corosync")
    node.check("rm /usr/libexec/unisono/apt-hook")
    apt(node, "install --reinstall /debs/*.deb")
    node.check("test -e /run/resource; test ! -e /run/stopped")
    assert states(node, STACK) == {"active"}


def test_removal_stops_resources_before_the_watchdog(node: Container) -> None:
    """apt removes Pacemaker and its tools first, which is too late to ask them anything."""
    apt(node, "install /debs/*.deb")
    node.check(f"{CONFIGURE}{SLOW_STOP}")
    start_resource(node)
    purge = f"purge unisono unisono-corosync {NEED_PACEMAKER}"
    node.check("crm_attribute --name maintenance-mode --update true")
    check_refusal(node, f"apt-get -y {purge}", "in maintenance mode: work")
    node.check("crm_attribute --name maintenance-mode --delete")
    apt(node, purge)
    assert node.check("cat /run/stopped") == "dlm\nsbd"
    assert states(node, STACK) == {"inactive"}


def test_upgrade_and_downgrade_restart_nothing(node: Container) -> None:
    apt(node, "install /debs/*.deb")
    node.check(f"{CONFIGURE}{CONFIGURE_DAEMONS}\nsystemctl -q enable corosync {OTHER_DAEMONS}")
    start_resource(node)
    start_other_daemons(node)
    show = f"systemctl show -P InvocationID -P ActiveState {STACK} {OTHER_DAEMONS}"
    before = node.check(show)
    for directory, suffix in (("/debs/next", True), ("/debs", False)):
        output = apt(node, f"install --allow-downgrades {directory}/*.deb")
        assert "corosync.service runs the previous version" in output
        assert ("+next" in node.check("unisono version")) == suffix
        node.check(f"{USE_DAEMONS}\ntest -e /run/resource; test ! -e /run/stopped")
        assert node.check(show) == before

    node.check("systemctl stop corosync")
    apt(node, "install /debs/next/*.deb")
    assert states(node, STACK) == {"inactive"}
    node.check("systemctl start corosync")
    assert json.loads(node.check("unisono status --json"))["daemon"]["version"].endswith("+next")


def test_running_daemons_do_not_need_their_files(node: Container) -> None:
    """An upgrade replaces the modules, and a new one may not work with the old ones."""
    apt(node, "install /debs/*.deb")
    node.check(f"{CONFIGURE}{CONFIGURE_DAEMONS}\nsystemctl start corosync {OTHER_DAEMONS}")
    node.wait_until("unisono ais status && unisono store status /var/lib/unisono-member")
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
    apt(node, "install /debs/unisono_*.deb")
    node.check(f"{CONFIGURE}{CONFIGURE_DAEMONS}")
    node.check("systemctl start --no-block unisono-aisd; systemctl start unisono-fenced")
    node.wait_until("journalctl -u unisono-aisd | grep 'Waiting for the ring daemon'")
    node.check(f"{BREAK_MODULES}\nsystemctl start corosync")
    assert software(node) == "corosync"
    node.wait_until("""export PYTHONPATH=/opt; journalctl | grep 'late import' ||
        { unisono ais status && unisono fence status web1 --ipaddr 127.0.0.1; }""")
    assert late_imports(node) == ""


def test_new_installation_starts_nothing_and_can_move_to_corosync(node: Container) -> None:
    apt(node, f"purge corosync {NEED_PACEMAKER}")
    apt(node, "install /debs/*.deb")
    units = f"corosync unisono {OTHER_DAEMONS}"
    assert (states(node, units), states(node, units, "is-enabled")) == ({"inactive"}, {"disabled"})
    node.check(f"test -s /etc/logrotate.d/corosync\n{CONFIGURE}")
    configuration = node.check("cat /etc/corosync/corosync.conf")
    apt(node, "install corosync")
    assert (states(node, units), states(node, units, "is-enabled")) == ({"inactive"}, {"disabled"})
    apt(node, "purge unisono unisono-corosync")
    apt(node, "install --reinstall corosync")
    assert node.check("cat /etc/corosync/corosync.conf") == configuration
    assert node.check("dpkg-divert --list '*corosync*'; find /etc -name '*.debian.*'") == ""


@pytest.mark.parametrize("engine", ["corosync", "unisono"])
def test_removal_leaves_nothing_running(node: Container, engine: str) -> None:
    apt(node, "install /debs/*.deb")
    node.check(f"{CONFIGURE}{CONFIGURE_DAEMONS}\nsystemctl -q enable {engine} {OTHER_DAEMONS}")
    node.check(f"systemctl start {engine}")
    start_other_daemons(node)
    apt(node, f"remove unisono unisono-corosync {NEED_PACEMAKER}")
    assert node.run("pgrep -af '[u]nisono|[c]orosync'") == (1, "")
    assert states(node, f"{engine} {OTHER_DAEMONS}") == {"inactive"}
    assert "unisono" not in node.check("apt-config dump; ls /etc/apt/apt.conf.d")
    apt(node, "purge unisono unisono-corosync")
    node.check("test ! -e /usr/lib/python3/dist-packages/unisono")
    assert node.check("find /etc/systemd -name 'unisono*'; dpkg-divert --list '*corosync*'") == ""
    node.check("ls /etc/corosync/corosync.conf /etc/corosync/authkey /var/lib/corosync/ringid_1")


def test_packages_build_on_debian_13_without_root(debs: Path) -> None:
    tools = ["build-essential", "debhelper", "dh-python", "lintian", "pybuild-plugin-pyproject"]
    tree = debian_tree([*tools, "python3-hatchling", "iproute2", "systemd-sysv"])
    project = Path(__file__).resolve().parents[2]
    with containers(tree, shared=[project]) as (node,):
        node.check(f"""mkdir /mnt/source; mount --bind {project} /mnt/source
            runuser -u nobody -- make -C /mnt/source deb DEB_ARGS='--output /tmp/debs'""")
        assert node.check("ls /tmp/debs").split() == sorted(deb.name for deb in debs.glob("*.deb"))
