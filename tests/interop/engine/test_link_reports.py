"""Tests that Corosync's tools and ours report the same link states, on every transport."""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from tests.interop.engine.monitors import monitoring, read_until
from tests.interop.engine.two_links import CUT, form_with_all_links
from tests.rigs.namespaces.conf import CONF_PATH
from tests.rigs.namespaces.ring import UNISONO, MakeLab, RingLab
from tests.rigs.namespaces.secure import status
from unisono.store.metrics import measure_status

SLOW = pytest.mark.slow
NOTIFIERS = (("corosync-notifyd",), (UNISONO, "corosync", "notifyd"))


def read_links(lab: RingLab) -> dict[str, list[bool]]:
    """Return whether each link from node 1 to node 2 is up, according to each reader."""

    def find(pattern: str, command: str) -> list[str]:
        return re.findall(pattern, lab.run(1, *command.split()).stdout)

    report = status(lab, 1)
    (peer,) = report["daemon"]["transport"]["peers"]
    metrics = {family.name: samples for family, samples in measure_status(report)}
    keys = find(r"\.connected \(u8\) = (.)", "corosync-cmapctl -m stats stats.knet.node2.")
    listed = find(r"LINK: (.) .* connected", "corosync-cfgtool -n")
    return {
        "cfgtool -s": [word == "connected" for word in find(r"2:\t(.*)", "corosync-cfgtool -s")],
        "cfgtool -n": [str(link["link"]) in listed for link in peer["links"]],
        "cmapctl": [value == "1" for value in keys],
        "status": [link["up"] for link in peer["links"]],
        "metrics": [bool(value) for _, value in metrics["unisono_link_up"]],
    }


def wait_links(lab: RingLab, expected: list[bool]) -> None:
    lab.wait(
        f"all readers to show {expected}",
        lambda: all(found == expected for found in read_links(lab).values()),
    )


@contextmanager
def notifications(lab: RingLab) -> Iterator[Callable[..., None]]:
    """Run both versions of notifyd, and yield a function that waits for lines from each."""
    first, second = (monitoring(lab, *program, "-f", "-o", "-n") for program in NOTIFIERS)
    with first as theirs, second as ours:

        def expect(*patterns: str) -> None:
            for notifier in (theirs, ours):
                read_until(notifier, *patterns)

        expect("is now quorate")
        yield expect


def reload(lab: RingLab, text: str) -> None:
    for n in lab.nodes:
        lab.network.host(n).path(CONF_PATH).write_text(text)
    assert lab.run(1, "corosync-cfgtool", "-R").returncode == 0, lab.describe()


@pytest.mark.parametrize("transport", ["ust", pytest.param("knet", marks=SLOW)])
def test_readers_agree_about_cuts_and_a_stopped_peer(make_lab: MakeLab, transport: str) -> None:
    lab = form_with_all_links(make_lab, "uu", transport)
    wait_links(lab, [True, True])
    with notifications(lab) as expect:
        lab.network.host(2).filter(CUT)
        wait_links(lab, [False, True])
        expect("link 0 to node 2 is now disconnected")
        lab.network.host(2).filter()
        wait_links(lab, [True, True])
        expect("link 0 to node 2 is now operational")
        lab.network.drop(2, "meta nfproto ipv6 meta l4proto udp")  # node 1 still receives
        wait_links(lab, [True, False])
        expect("link 1 to node 2 is now disconnected")
        lab.stop(2)
        wait_links(lab, [False, False])
        expect("link 0 to node 2 is now disconnected")


@SLOW
@pytest.mark.parametrize("transport", ["ust", "knet"])
def test_readers_follow_links_and_nodes_through_reloads(make_lab: MakeLab, transport: str) -> None:
    lab = form_with_all_links(make_lab, "uuu", transport)
    three_nodes = lab.network.host(1).path(CONF_PATH).read_text()
    two_nodes = re.sub(r"  node \{\n    name: host3[^}]*\}\n", "", three_nodes)
    with notifications(lab) as expect:
        lab.stop(3)
        lab.wait_views([1, 2])
        reload(lab, two_nodes)
        reload(lab, re.sub(r" +ring1_addr.*\n", "", two_nodes))
        wait_links(lab, [True])
        reload(lab, two_nodes)
        wait_links(lab, [True, True])
        lab.network.drop(1, "meta nfproto ipv6 meta l4proto udp")
        wait_links(lab, [True, False])
        reload(lab, three_nodes)
        lab.start(3)
        expect("link 0 to node 3 is now operational")
        lab.network.drop(1)
        expect("link 1 to node 2 is now operational", "link 1 to node 3 is now operational")


@SLOW
@pytest.mark.parametrize("transport", ["udp", "udpu"])
def test_only_link_without_heartbeats_follows_the_ring(make_lab: MakeLab, transport: str) -> None:
    """Node 2 runs Corosync, which reports the same from its side."""
    lab = form_with_all_links(make_lab, "uc", transport)

    def states() -> list[str]:
        return [lab.run(n, "corosync-cfgtool", "-s", "-b").stdout.split()[-1] for n in lab.nodes]

    assert states() == ["n3", "3n"]
    assert "(10.77.0.1) enabled connected" in lab.run(1, "corosync-cfgtool", "-n").stdout
    assert "peers" not in status(lab, 1)["daemon"]["transport"]
    for n in lab.nodes:
        assert ".connected" not in lab.run(n, "corosync-cmapctl", "-m", "stats").stdout
    with monitoring(lab, UNISONO, "corosync", "notifyd", "-f", "-o") as notifier:
        read_until(notifier, "has no link events", "is now quorate")
        lab.network.partition(2)
        read_until(notifier, " left")
    lab.wait("the link to be down", lambda: states() == ["n1", "1n"])
