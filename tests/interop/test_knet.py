"""Corosync and Unisono in one ring over knet: encrypted and clear, one and two links, IPv4, IPv6.

Rows of `c` alone are controls: they prove the test, not the product.
"""

import re
from collections.abc import Callable
from typing import Any, Final

import pytest

from tests.interop.lab import CONF_PATH, Lab
from tests.interop.rings import assert_load_ordered, assert_same
from tests.interop.secure_lab import (
    OTHER_AUTHKEY,
    UNISONO,
    give_key,
    ring_changes,
)
from tests.interop.two_links import CUT, filter_packets, give_second_link, with_second_link

CFGTOOL: Final = "/usr/sbin/corosync-cfgtool"
CLEAR: Final = ("none", "none")
USUAL: Final = ("aes256", "sha256")
STEADY: Final = {
    "token": 3000,
    "knet_pmtud_interval": 2,
    "interface": {"knet_ping_interval": 200, "knet_ping_timeout": 2000},
}
"""Nobody fails here: a machine that is busy with other things must not look like a failure."""
MOVING: Final = 3_000
"""Messages of each node while links and keys change."""
SHORT: Final = [("ucc", 4, 1, USUAL), ("cuc", 6, 1, CLEAR), ("ccu", 4, 2, USUAL)]
"""Ours as representative, in the middle and last."""
LONG: Final = [
    (kinds, family, links, crypto)
    for kinds in ("ucc", "cuc", "ccu")
    for family, links in ((4, 1), (6, 1), (4, 2))
    for crypto in (CLEAR, USUAL)
] + [
    ("cuu", 4, 2, ("aes128", "sha1")),
    ("ucu", 6, 1, ("none", "sha512")),
    ("uuu", 4, 2, USUAL),
    ("ccc", 4, 2, USUAL),
]
HOST_OF: Final = re.compile(r"^nodeid: (\d+) reachable")
LINK: Final = re.compile(r"^ +LINK: (\d) udp \(.*\) enabled connected mtu: (\d+)")
DATA_MTU_MIN: Final = 1_300
"""Of a message, in each packet, once libknet has found out what the links carry: 482 before."""


def ring(kinds: str, family: int, links: int, crypto: tuple[str, str], *more: object) -> Any:
    """One row of a parametrised test."""
    name = f"{kinds}-{'+'.join(crypto)}-ipv{family}-{links}links"
    return pytest.param(kinds, family, links, crypto, *more, id=name)


def knet(
    laboratory: Callable[..., Lab],
    kinds: str,
    family: int = 4,
    links: int = 1,
    crypto: tuple[str, str] = USUAL,
    **totem: object,
) -> Lab:
    """Hosts with keys, whose daemons run and form one ring."""
    cipher, digest = crypto
    crypto_keys = {"crypto_cipher": cipher, "crypto_hash": digest}
    section = {"ip_version": None, **crypto_keys, **STEADY, **totem}
    lab = laboratory(kinds, "knet", family, totem=section)
    for n in lab.nodes:
        give_key(lab, n)
    if links == 2:
        give_second_link(lab, "passive")
    lab.start()
    lab.wait_views()
    return lab


def connected(lab: Lab, n: int) -> dict[tuple[int, int], int]:
    """The links that Corosync's own tool calls connected at host `n`, and their MTU."""
    found, node = {}, 0
    for line in lab.run(n, CFGTOOL, "-n").stdout.splitlines():
        if match := HOST_OF.match(line):
            node = int(match[1])
        elif match := LINK.match(line):
            found[node, int(match[1])] = int(match[2])
    return found


def wait_connected(lab: Lab, link: int, *, is_up: bool = True) -> None:
    """Until every node calls that link to every other one connected, or none does."""
    for n in lab.nodes:
        wanted = {(other, link) for other in lab.nodes if other != n} if is_up else set()

        def is_so(n: int = n, wanted: set[tuple[int, int]] = wanted) -> bool:
            return {each for each in connected(lab, n) if each[1] == link} == wanted

        lab.wait(f"link {link} of host {n}: {is_up}", is_so)


def wait_mtu(lab: Lab) -> None:
    """Until the paths are measured."""
    for n in lab.nodes:

        def is_known(n: int = n) -> bool:
            return min(connected(lab, n).values(), default=0) > DATA_MTU_MIN

        lab.wait(f"MTU at host {n}", is_known)


def exchange(lab: Lab, small: int, large: int) -> None:
    """Every member sends at once; all deliver the same in one order, and the ring stays."""
    lab.marked("start")
    before = ring_changes(lab)
    lab.send(small, 64)
    lab.finish()
    lab.send(large, 300_000)
    lab.finish()
    assert_same(lab.marked("end"), len(lab.nodes) * (small + large))
    assert ring_changes(lab) == before, lab.describe()


@pytest.mark.parametrize(("kinds", "family", "links", "crypto"), [ring(*row) for row in SHORT])
def test_ring_when_all_send_then_order_and_content_are_the_same(
    laboratory: Callable[..., Lab], kinds: str, family: int, links: int, crypto: tuple[str, str]
) -> None:
    exchange(knet(laboratory, kinds, family, links, crypto), 1_000, 3)


@pytest.mark.slow
@pytest.mark.parametrize(("kinds", "family", "links", "crypto"), [ring(*row) for row in LONG])
def test_ring_when_all_send_much_then_order_and_content_are_the_same(
    laboratory: Callable[..., Lab], kinds: str, family: int, links: int, crypto: tuple[str, str]
) -> None:
    """Then with 5 % of the packets lost at every host, then with each daemon started anew."""
    patient = {
        "token_retransmits_before_loss_const": 30,
        "cancel_token_hold_on_retransmit": "yes",
    }
    lab = knet(laboratory, kinds, family, links, crypto, **patient)
    exchange(lab, 5_000, 20)
    wait_mtu(lab)
    for n in lab.nodes:
        lab.network.lose(n, 0.05)
    lab.marked("lossy")
    for count, size in ((1_000, 200), (2, 300_000)):
        lab.send(count, size)
        lab.finish(timeout=200)
    assert_same(lab.marked("end of loss"))
    for n in lab.nodes:
        lab.network.lose(n, 0)
    for n in lab.nodes:
        lab.kill(n)
        lab.start(n)
        lab.wait_views()
        assert_load_ordered(lab)


def change(lab: Lab, edit: Callable[[str], str], asked: int) -> None:
    """Edit the file of every host, and reload on one."""
    for n in lab.nodes:
        path = lab.network.host(n).path(CONF_PATH)
        path.write_text(edit(path.read_text()))
    ran = lab.run(asked, CFGTOOL, "-R")
    assert ran.returncode == 0, ran.stdout + ran.stderr


@pytest.mark.parametrize("kinds", ["cu", pytest.param("uuc", marks=pytest.mark.slow)])
def test_links_and_keys_when_changed_under_load_then_nobody_leaves(
    laboratory: Callable[..., Lab], kinds: str
) -> None:
    """A link is added, the first one cut and healed, keys and ciphers change, the link goes."""
    lab = knet(laboratory, kinds)
    lab.marked("start")
    before = ring_changes(lab)
    lab.send(MOVING, 200, gap_us=1_000)

    change(lab, lambda text: with_second_link(lab, text), 1)
    wait_connected(lab, 1)
    filter_packets(lab, 2, CUT)
    lab.wait("link 0 is down", lambda: (1, 0) not in connected(lab, 2))
    filter_packets(lab, 2, "")
    wait_connected(lab, 0)

    for n in lab.nodes:
        give_key(lab, n, OTHER_AUTHKEY)
    change(lab, lambda text: text.replace("aes256", "aes128").replace("sha256", "sha1"), 2)
    lab.flow(1_000)
    change(lab, lambda text: re.sub(r" *ring1_addr: .*\n", "", text), 1)
    wait_connected(lab, 1, is_up=False)

    lab.finish()
    assert_same(lab.marked("end"), MOVING * len(kinds))
    assert ring_changes(lab) == before, lab.describe()


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_sequence_when_it_wraps_then_nothing_is_taken_for_old(
    laboratory: Callable[..., Lab],
) -> None:
    """libknet numbers what a node sends with 16 bits."""
    lab = knet(laboratory, "cu", netmtu=1_500)  # so that no two messages are in one packet
    lab.marked("start")
    before = ring_changes(lab)
    for _ in range(7):
        lab.send(10_000, 1_300)
        lab.finish(timeout=200)
    assert_same(lab.marked("end"), 140_000)
    assert ring_changes(lab) == before, lab.describe()
    for n in lab.nodes:
        shown = lab.run(n, "corosync-cmapctl", "-m", "stats", "-g", "stats.srp.mcast_tx").stdout
        assert int(shown.split("=")[1]) >= 70_000


def test_tools_when_asked_then_they_show_knet_as_corosync_does(
    laboratory: Callable[..., Lab],
) -> None:
    lab = knet(laboratory, "cu")
    wait_mtu(lab)
    shown = []
    for n, other in ((1, 2), (2, 1)):
        keys = lab.run(n, "corosync-cmapctl", "-m", "stats", f"stats.knet.node{other}.").stdout
        names = [line.partition(" = ")[0] for line in keys.splitlines()]
        status = lab.run(n, CFGTOOL, "-s").stdout
        nodes = lab.run(n, CFGTOOL, "-n").stdout
        text = "\n".join((*names, status, nodes))
        shown.append(text.replace(f"node{other}.", "other."))
    theirs, ours = (re.sub(r"(node ID|nodeid:|->10\.77\.0\.|\(?10\.77\.0\.) *\d+", r"\1", text)
        for text in shown)  # fmt: skip
    theirs, ours = (re.sub(r"\t(localhost|connected)", "\tthere", text) for text in (theirs, ours))
    assert ours == theirs


@pytest.mark.parametrize(
    ("own", "other"), [("ust", "knet"), pytest.param("knet", "ust", marks=pytest.mark.slow)]
)
def test_node_when_it_hears_another_transport_then_one_line_says_what_to_write(
    laboratory: Callable[..., Lab], own: str, other: str
) -> None:
    line = '"transport: knet" in the totem section'
    lab = laboratory("uu", "knet", totem={"crypto_cipher": "aes256", "crypto_hash": "sha256"})
    for n, transport in enumerate((own, other), 1):
        give_key(lab, n)
        path = lab.network.host(n).path(CONF_PATH)
        path.write_text(path.read_text().replace("transport: knet", f"transport: {transport}"))
    lab.start(client=False)
    lab.wait("the line", lambda: line in lab.log(1).read_text())
    assert lab.log(1).read_text().count(line) == 1
    assert f"transport {own}: totem.transport" in lab.log(1).read_text()


def test_corosync_when_it_is_ours_and_the_file_has_no_transport_then_it_is_knet(
    laboratory: Callable[..., Lab],
) -> None:
    """As Debian installs it: no transport and no crypto."""
    lab = laboratory("u", "knet")
    path = lab.network.host(1).path(CONF_PATH)
    text = re.sub(r" *(transport|ip_version): .*\n", "", path.read_text())
    path.write_text(text)
    command = lab.run(1, UNISONO, "link-tools", "/run", "corosync")
    assert command.returncode == 0, command.stderr
    assert (
        "transport knet: no totem.transport, and started"
        in lab.run(1, "/run/corosync", "-t").stdout
    )
    assert "transport ust: no totem.transport\n" in lab.run(1, f"{UNISONO}d", "-t").stdout
