"""Tests link failover on a ring with an IPv4 link and an IPv6 link."""

import pytest

from tests.interop.engine.two_links import CUT, add_second_link
from tests.rigs.namespaces.ring import LONG_TIMEOUTS, RingLab
from tests.rigs.namespaces.secure import ring_counts, secure, status

pytestmark = pytest.mark.root


def links_up(lab: RingLab, n: int) -> dict[tuple[int, int], bool]:
    """Return whether host `n` considers each (peer, link) to be up."""
    peers = status(lab, n)["daemon"]["transport"]["peers"]
    return {(p["node"], link["link"]): link["up"] for p in peers for link in p["links"]}


def wait_for_links(lab: RingLab, n: int, link: int, *, up: bool) -> None:
    """Wait until host `n` reports `link` as up (or down) to all peers."""

    def condition() -> bool:
        return {is_up for (_, number), is_up in links_up(lab, n).items() if number == link} == {up}

    lab.wait(f"link {link} of host {n} is up: {up}", condition)


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["passive", "active", "rr"])
def test_link_failure_and_recovery_keep_ring_stable(mode: str) -> None:
    with secure("uuu", totem=LONG_TIMEOUTS) as lab:
        add_second_link(lab, mode)
        lab.form()
        for link in (0, 1):
            wait_for_links(lab, 2, link, up=True)
        before = ring_counts(lab)
        lab.send(3_000, 200, gap_us=1_000)
        lab.network.host(2).filter(CUT)
        wait_for_links(lab, 2, 0, up=False)
        assert all(is_up for (_, link), is_up in links_up(lab, 2).items() if link == 1)
        lab.network.host(2).filter()
        wait_for_links(lab, 2, 0, up=True)
        lab.finish()
        assert ring_counts(lab) == before
