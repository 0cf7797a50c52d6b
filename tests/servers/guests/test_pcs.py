"""The life cycle of a cluster that pcs manages through pcsd."""

from tests.rigs.guests.marks import MARKS
from tests.rigs.guests.qemu import WAIT_SECONDS_MAX, GuestPair
from tests.servers.guests import cluster, observer

pytestmark = MARKS


def _states(lab: GuestPair) -> set[str]:
    """Return the distinct states of Corosync's and Pacemaker's units on both guests."""
    query = """for unit in corosync pacemaker; do
        echo $(systemctl show -P ActiveState,UnitFileState $unit)
    done"""
    return {line for guest in lab.guests for line in guest.run(query).splitlines()}


def test_setup_start_stop_and_destroy(lab: GuestPair, daemon: str) -> None:
    lab.power_on(*lab.guests)
    for guest in lab.guests:
        guest.run("rm -f /etc/corosync/corosync.conf; systemctl start --no-block pcsd")
    for guest in lab.guests:
        guest.run("systemctl start pcsd")
    lab.one.run("pcs host auth one two -u hacluster -p hacluster")
    lab.one.run(f"pcs cluster setup lab one two totem token={cluster.TOKEN_MS} --enable")
    assert _states(lab) == {"inactive enabled"}

    lab.one.run(f"pcs cluster start --all --wait={WAIT_SECONDS_MAX}")
    assert _states(lab) == {"active enabled"}
    assert [cluster.daemon_of(guest) for guest in lab.guests] == [daemon, daemon]
    lab.one.run(f"""
        cibadmin --create --scope resources --xml-text '{cluster.JOB}'
        cibadmin --create --scope constraints --xml-text '{cluster.HOME}'
        crm_attribute --name stonith-enabled --update false""")
    cluster.wait_for_progress(lab, job=lab.one, writers=[])

    lab.two.run("pcs cluster stop one")
    cluster.wait_for_progress(lab, job=lab.two, writers=[])
    lab.two.run("pcs cluster start one")
    cluster.wait_for_progress(lab, job=lab.one, writers=[])

    lab.one.run("pcs cluster stop --all")
    assert _states(lab) == {"inactive enabled"}
    lab.one.run("pcs cluster destroy --all")
    assert _states(lab) == {"inactive disabled"}
    for guest in lab.guests:
        guest.run("test ! -e /etc/corosync/corosync.conf; test ! -e /run/workload-job.pid")
        assert ("unisono" in guest.run("corosync -v").lower()) == (daemon == "unisono")
    assert not observer.overlaps(cluster.reports(lab))
