"""A network card that loses packets and then dies, under watchdog-only sbd.

The survivors start the resource a fixed time after they have dropped the node, which resets itself
only once it has lost quorum. The token and consensus timeouts here add up to more than that time,
so the resource runs twice if the node is dropped early without knowing it.

It takes two observers to call a node lossy. The second is a daemon without Pacemaker, in a
network namespace on `two`.
"""

from typing import Final

import pytest

from tests.rigs.guests.marks import MARKS
from tests.rigs.guests.qemu import ADDRESSES, GuestPair
from tests.servers.guests import cluster, observer
from tests.servers.guests.cluster import WITNESS_ADDRESS

pytestmark = MARKS

TOKEN_MS: Final = 30_000
LOSE_PACKETS: Final = "tc qdisc add dev eth0 root netem loss 30%"
VOTES_ONLY: Final = (
    '<rsc_location id="votes-only" rsc="job" node="witness" score="-INFINITY" '
    'resource-discovery="never"/>'
)
"""Keeps Pacemaker from waiting for a probe on the witness."""
START_WITNESS: Final = f"""
ip netns add witness
ip link add witness type veth peer name eth0 netns witness
ip link set witness up
ip route add {WITNESS_ADDRESS} dev witness
ip -n witness address add {WITNESS_ADDRESS}/24 dev eth0
ip -n witness link set lo up
ip -n witness link set eth0 up
ip -n witness route add default via {ADDRESSES["two"]} dev eth0 onlink
echo 1 >/proc/sys/net/ipv4/ip_forward
systemd-run --unit witness ip netns exec witness unshare --uts sh -ec '
    echo witness >/proc/sys/kernel/hostname
    mount -t tmpfs witness /run
    mount -t tmpfs witness /dev/shm
    mount -t tmpfs -o mode=755 witness /var/lib/corosync
    exec /usr/sbin/corosync -f'
until ss -N witness -Hlun | grep -q :5405; do systemctl -q is-active witness; sleep 5; done
"""
WATCHER: Final = f"""
import time, unisono.blocking
deadline = time.monotonic() + {3 * TOKEN_MS // 1000}
with unisono.blocking.connect() as node:
    while time.monotonic() < deadline:
        peers = node.admin.status()["daemon"]["transport"]["health"]
        if any(peer["cause"] == "lossy" for peer in peers):
            break
        time.sleep(1)
    print(peers)
"""
WAIT_UNTIL_LOSSY: Final = """
nsenter --mount --net --target "$(systemctl show -P MainPID witness)" python3 /srv/watcher.py &
python3 /srv/watcher.py
wait $!
"""


def start(lab: GuestPair) -> None:
    lab.power_on(*lab.guests)
    votes = {"one": 1, "two": 1, "witness": 1}
    script = cluster.corosync_conf(votes, "wait_for_all: 1", token_ms=TOKEN_MS)
    lab.one.run(f"ip route add {WITNESS_ADDRESS} via {ADDRESSES['two']}")
    # While sbd waits for the cluster, it leaves too little processor time to start two daemons.
    lab.two.run(script + START_WITNESS + cluster.write("/srv/watcher.py", WATCHER))
    cluster.start_services(lab, script, "watchdog", cluster.JOB, VOTES_ONLY)
    cluster.wait_for_progress(lab, job=lab.one, writers=[])


@pytest.mark.parametrize("daemon", ["unisono"])
def test_resource_moves_and_never_runs_twice(lab: GuestPair) -> None:
    start(lab)
    for guest in lab.guests:
        guest.run(LOSE_PACKETS)
    lab.note(lab.two.run(WAIT_UNTIL_LOSSY))
    assert lab.one.is_on(), "the node was reset before its card died"
    lab.one.qmp("set_link", name="link", up=False)
    lab.one.may_go_off = True
    cluster.wait_for_progress(lab, job=lab.two, writers=[])
    assert observer.overlaps(cluster.reports(lab)) == []
    assert not lab.one.is_on()
    assert lab.one.wait_off() in ("reset", "watchdog")
