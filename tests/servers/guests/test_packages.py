"""Changes of packages, one node at a time, while GFS2 is mounted and written to."""

from pathlib import Path

import pytest

from tests.rigs.guests.marks import MARKS
from tests.rigs.guests.qemu import Guest, GuestPair
from tests.servers.guests import cluster

pytestmark = MARKS

INSTALL = "apt-get install -y --no-install-recommends"


def _runs(lab: GuestPair, resource: str, guest: Guest) -> set[str]:
    source = (resource, guest.name)
    return {r.run for r in cluster.reports(lab) if (r.resource, r.node) == source}


def _cycle(lab: GuestPair, guest: Guest, stop: str) -> None:
    """Take a node out of the cluster with the script `stop`, and start it again.

    The peer has to take over, and its writer must not be restarted.
    """
    [peer] = set(lab.guests) - {guest}
    before = _runs(lab, "writer", peer)
    guest.run(stop)
    cluster.wait_for_progress(lab, job=peer, writers=[peer])
    assert cluster.address_holders(lab) == [peer]
    guest.run("systemctl start corosync pacemaker")
    cluster.wait_for_progress(lab, job=lab.one, writers=lab.guests)
    assert cluster.address_holders(lab) == [lab.one]
    assert _runs(lab, "writer", peer) == before
    assert guest.run("cat /sys/class/watchdog/watchdog0/state") == "active"
    cluster.assert_never_fenced(peer)
    cluster.assert_safe(lab, reader=guest)


@pytest.mark.parametrize("daemon", ["corosync"])
def test_rolling_move_there_and_back(
    lab: GuestPair, resume: cluster.Resume, debs: list[Path]
) -> None:
    """apt is run on a node that is running resources, so the packages have to stop them."""
    resume("disk")
    lab.deliver({deb.name: deb for deb in debs})
    moves = {"unisono": f"{INSTALL} /srv/*.deb", "corosync": "apt-get remove -y unisono-corosync"}
    for daemon, move in moves.items():
        for guest in lab.guests:
            _cycle(lab, guest, move)
            assert cluster.daemon_of(guest) == daemon


@pytest.mark.parametrize("daemon", ["unisono"])
def test_rolling_upgrade(lab: GuestPair, resume: cluster.Resume, next_debs: list[Path]) -> None:
    """apt must restart nothing. The new release runs once the administrator restarts the node."""
    resume("disk")
    lab.deliver({deb.name: deb for deb in next_debs})
    release = next_debs[0].name.split("_")[1]
    for guest in lab.guests:
        pid, runs = guest.run(f"echo {cluster.MAIN_PID}"), _runs(lab, "writer", guest)
        guest.run(f"{INSTALL} /srv/*.deb")
        cluster.wait_for_progress(lab, job=lab.one, writers=lab.guests)
        assert guest.run(f"echo {cluster.MAIN_PID}") == pid
        assert _runs(lab, "writer", guest) == runs
        _cycle(lab, guest, "systemctl stop pacemaker corosync")
        assert cluster.running_release(guest) == release


@pytest.mark.parametrize("daemon", ["unisono"])
def test_switch_to_the_secure_transport(lab: GuestPair, resume: cluster.Resume) -> None:
    """Step 2 of the migration guide. sbd must not reset a node whose resource keeps running."""
    resume("disk")
    runs = _runs(lab, "job", lab.one)
    storage = "crm_resource --resource everywhere --meta --set-parameter target-role -v"
    maintenance = "crm_attribute --type crm_config --name maintenance-mode"
    lab.one.run(f"{storage} Stopped; crm_resource --wait; {maintenance} --update true")
    for guest in lab.guests:
        guest.run("systemctl stop pacemaker corosync")
    for guest in lab.guests:
        guest.run("""sed -i 's/transport: knet/transport: ust/' /etc/corosync/corosync.conf
            systemctl start --no-block corosync pacemaker""")
    for guest in lab.guests:
        guest.run("systemctl start pacemaker")
    online = "crm_mon -1 2>&1 | grep 'Online: . one two .' || true"
    lab.wait_until("both nodes are online", lambda: lab.one.run(f"sleep 5; {online}"))
    lab.one.run(f"{maintenance} --delete; {storage} Started")
    cluster.wait_for_progress(lab, job=lab.one, writers=lab.guests)
    assert (_runs(lab, "job", lab.one), _runs(lab, "job", lab.two)) == (runs, set())
    for guest in lab.guests:
        assert guest.run("corosync-cmapctl -g totem.transport").endswith("= ust")
        assert guest.run("cat /sys/class/watchdog/watchdog0/state") == "active"
    cluster.assert_never_fenced(lab.one)
    cluster.assert_safe(lab, reader=lab.two)
