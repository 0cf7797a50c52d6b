"""Tests mixed rings over knet, with and without encryption, on one or two links.

Rings that consist only of `c` nodes are controls, which validate the test itself.
"""

import re
from collections.abc import Callable
from typing import Any, Final

import pytest

from tests.interop.engine.rings import CONTROL, assert_load_ordered, assert_same
from tests.interop.engine.two_links import CUT, add_second_link, with_second_link
from tests.rigs.namespaces.conf import CONF_PATH
from tests.rigs.namespaces.ring import UNISONO, MakeLab, RingLab
from tests.rigs.namespaces.secure import OTHER_AUTHKEY, install_key, ring_counts

CFGTOOL: Final = "/usr/sbin/corosync-cfgtool"
NO_CRYPTO: Final = ("none", "none")
DEFAULT_CRYPTO: Final = ("aes256", "sha256")
RELAXED_TIMEOUTS: Final = {
    "token": 3000,
    "knet_pmtud_interval": 2,
    "interface": {"knet_ping_interval": 200, "knet_ping_timeout": 2000},
}
"""Timeouts long enough that a busy machine is not mistaken for a node failure."""
RECONFIGURATION_MESSAGES: Final = 3_000
"""Messages that each node sends while links and keys are being changed."""
SHORT: Final = [
    ("ucc", 4, 1, DEFAULT_CRYPTO),
    ("cuc", 6, 1, NO_CRYPTO),
    ("ccu", 4, 2, DEFAULT_CRYPTO),
]
"""Cases with Unisono as the representative, the middle node and the last node."""
LONG: Final = [
    (kinds, family, links, crypto)
    for kinds in ("ucc", "cuc", "ccu")
    for family, links in ((4, 1), (6, 1), (4, 2))
    for crypto in (NO_CRYPTO, DEFAULT_CRYPTO)
] + [
    ("cuu", 4, 2, ("aes128", "sha1")),
    ("ucu", 6, 1, ("none", "sha512")),
    ("uuu", 4, 2, DEFAULT_CRYPTO),
    ("ccc", 4, 2, DEFAULT_CRYPTO),
]
HOST_OF: Final = re.compile(r"^nodeid: (\d+) reachable")
LINK: Final = re.compile(r"^ +LINK: (\d) udp \(.*\) enabled connected mtu: (\d+)")
DATA_MTU_MIN: Final = 1_300
"""Data MTU that shows path MTU discovery has finished. libknet starts at 482."""


def ring(kinds: str, family: int, links: int, crypto: tuple[str, str], *more: object) -> Any:
    """Return a pytest parameter set with a descriptive ID."""
    name = f"{kinds}-{'+'.join(crypto)}-ipv{family}-{links}links"
    return pytest.param(
        kinds, family, links, crypto, *more, id=name, marks=() if "u" in kinds else CONTROL
    )


def knet(
    make_lab: MakeLab,
    kinds: str,
    family: int = 4,
    links: int = 1,
    crypto: tuple[str, str] = DEFAULT_CRYPTO,
    **totem: object,
) -> RingLab:
    """Create a knet lab, install the keys and wait for the ring to form."""
    cipher, digest = crypto
    crypto_keys = {"crypto_cipher": cipher, "crypto_hash": digest}
    section = {"ip_version": None, **crypto_keys, **RELAXED_TIMEOUTS, **totem}
    lab = make_lab(kinds, "knet", family, totem=section)
    for n in lab.nodes:
        install_key(lab, n)
    if links == 2:
        add_second_link(lab, "passive")
    lab.start()
    lab.wait_views()
    return lab


def connected(lab: RingLab, n: int) -> dict[tuple[int, int], int]:
    """Return the MTU by (peer, link) for the links that cfgtool lists as connected on host `n`."""
    found, node = {}, 0
    for line in lab.run(n, CFGTOOL, "-n").stdout.splitlines():
        if match := HOST_OF.match(line):
            node = int(match[1])
        elif match := LINK.match(line):
            found[node, int(match[1])] = int(match[2])
    return found


def wait_connected(lab: RingLab, link: int, *, is_up: bool = True) -> None:
    """Wait until every node reports `link` as up (or down) to all of its peers."""
    for n in lab.nodes:
        wanted = {(other, link) for other in lab.nodes if other != n} if is_up else set()

        def condition(n: int = n, wanted: set[tuple[int, int]] = wanted) -> bool:
            return {key for key in connected(lab, n) if key[1] == link} == wanted

        lab.wait(f"link {link} of host {n} is up: {is_up}", condition)


def wait_mtu(lab: RingLab) -> None:
    """Wait until path MTU discovery has finished on every node."""
    for n in lab.nodes:

        def is_known(n: int = n) -> bool:
            return min(connected(lab, n).values(), default=0) > DATA_MTU_MIN

        lab.wait(f"MTU at host {n}", is_known)


def exchange(lab: RingLab, small: int, large: int) -> None:
    """Send from all nodes concurrently, and assert total order and a stable ring."""
    lab.mark("start")
    before = ring_counts(lab)
    lab.send(small, 64)
    lab.finish()
    lab.send(large, 300_000)
    lab.finish()
    assert_same(lab.mark("end"), len(lab.nodes) * (small + large))
    assert ring_counts(lab) == before, lab.describe()


@pytest.mark.parametrize(("kinds", "family", "links", "crypto"), [ring(*row) for row in SHORT])
def test_messages_are_totally_ordered(
    make_lab: MakeLab, kinds: str, family: int, links: int, crypto: tuple[str, str]
) -> None:
    exchange(knet(make_lab, kinds, family, links, crypto), 1_000, 3)


@pytest.mark.slow
@pytest.mark.parametrize(("kinds", "family", "links", "crypto"), [ring(*row) for row in LONG])
def test_total_order_holds_under_load_loss_and_restarts(
    make_lab: MakeLab, kinds: str, family: int, links: int, crypto: tuple[str, str]
) -> None:
    """Run a heavy load, then 5% packet loss on every host, then restart each daemon."""
    loss_tolerant = {
        "token_retransmits_before_loss_const": 30,
        "cancel_token_hold_on_retransmit": "yes",
    }
    lab = knet(make_lab, kinds, family, links, crypto, **loss_tolerant)
    exchange(lab, 5_000, 20)
    wait_mtu(lab)
    for n in lab.nodes:
        lab.network.lose(n, 0.05)
    lab.mark("lossy")
    for count, size in ((1_000, 200), (2, 300_000)):
        lab.send(count, size)
        lab.finish(timeout=200)
    assert_same(lab.mark("end of loss"))
    for n in lab.nodes:
        lab.network.lose(n, 0)
    for n in lab.nodes:
        lab.kill(n)
        lab.start(n)
        lab.wait_views()
        assert_load_ordered(lab)


def edit_and_reload(lab: RingLab, edit: Callable[[str], str], node: int) -> None:
    """Edit corosync.conf on every host and request a reload on one."""
    for n in lab.nodes:
        path = lab.network.host(n).path(CONF_PATH)
        path.write_text(edit(path.read_text()))
    result = lab.run(node, CFGTOOL, "-R")
    assert result.returncode == 0, result.stdout + result.stderr


def count_delivered(lab: RingLab, label: str) -> int:
    """Send a marker, and return how many messages all hosts delivered since the previous one."""
    tallies = lab.mark(label)
    count: int = tallies[0]["count"]
    assert_same(tallies, count)
    return count


@pytest.mark.parametrize("kinds", ["cu", pytest.param("uuc", marks=pytest.mark.slow)])
def test_link_and_key_changes_under_load_keep_ring_stable(make_lab: MakeLab, kinds: str) -> None:
    """Add a link, cut and restore the first, change key and cipher, then remove the new link."""
    # Corosync keeps using the cut link until its pings time out, and must resend the token later.
    lab = knet(make_lab, kinds, token=10_000, token_retransmits_before_loss_const=40)
    lab.mark("start")
    before = ring_counts(lab)
    lab.send(RECONFIGURATION_MESSAGES, 200, gap_us=1_000)

    edit_and_reload(lab, lambda text: with_second_link(lab, text), 1)
    wait_connected(lab, 1)
    lab.network.host(2).filter(CUT)
    lab.wait("link 0 is down", lambda: (1, 0) not in connected(lab, 2))
    delivered = count_delivered(lab, "over link 1")
    lab.network.host(2).filter()
    wait_connected(lab, 0)

    for n in lab.nodes:
        install_key(lab, n, OTHER_AUTHKEY)
    edit_and_reload(lab, lambda text: text.replace("aes256", "aes128").replace("sha256", "sha1"), 2)
    delivered += count_delivered(lab, "with the new key")
    edit_and_reload(lab, lambda text: re.sub(r" *ring1_addr: .*\n", "", text), 1)
    wait_connected(lab, 1, is_up=False)

    lab.finish()
    assert delivered + count_delivered(lab, "end") == RECONFIGURATION_MESSAGES * len(kinds)
    assert ring_counts(lab) == before, lab.describe()


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_no_messages_are_dropped_when_knet_sequence_wraps(make_lab: MakeLab) -> None:
    """The per-node sequence number in libknet has 16 bits."""
    lab = knet(make_lab, "cu", netmtu=1_500)  # one message per packet
    lab.mark("start")
    before = ring_counts(lab)
    for _ in range(7):
        lab.send(10_000, 1_300)
        lab.finish(timeout=200)
    assert_same(lab.mark("end"), 140_000)
    assert ring_counts(lab) == before, lab.describe()
    for n in lab.nodes:
        output = lab.run(n, "corosync-cmapctl", "-m", "stats", "-g", "stats.srp.mcast_tx").stdout
        assert int(output.split("=")[1]) >= 70_000


def test_tools_report_knet_status_as_with_corosync(make_lab: MakeLab) -> None:
    lab = knet(make_lab, "cu")
    wait_mtu(lab)
    output = []
    for n, other in ((1, 2), (2, 1)):
        keys = lab.run(n, "corosync-cmapctl", "-m", "stats", f"stats.knet.node{other}.").stdout
        names = [line.partition(" = ")[0] for line in keys.splitlines()]
        status = lab.run(n, CFGTOOL, "-s").stdout
        nodes = lab.run(n, CFGTOOL, "-n").stdout
        text = "\n".join((*names, status, nodes))
        output.append(text.replace(f"node{other}.", "other."))
    theirs, ours = (re.sub(r"(node ID|nodeid:|->10\.77\.0\.|\(?10\.77\.0\.) *\d+", r"\1", text)
        for text in output)  # fmt: skip
    theirs, ours = (re.sub(r"\t(localhost|connected)", "\tthere", text) for text in (theirs, ours))
    assert ours == theirs


@pytest.mark.parametrize(
    ("own", "other"), [("ust", "knet"), pytest.param("knet", "ust", marks=pytest.mark.slow)]
)
def test_transport_mismatch_is_logged_once_with_remedy(
    make_lab: MakeLab, own: str, other: str
) -> None:
    line = '"transport: knet" in the totem section'
    lab = make_lab("uu", "knet", totem={"crypto_cipher": "aes256", "crypto_hash": "sha256"})
    for n, transport in enumerate((own, other), 1):
        install_key(lab, n)
        path = lab.network.host(n).path(CONF_PATH)
        path.write_text(path.read_text().replace("transport: knet", f"transport: {transport}"))
    lab.start(client=False)
    lab.wait("the transport warning", lambda: line in lab.log(1).read_text())
    assert lab.log(1).read_text().count(line) == 1
    assert f"transport {own}: totem.transport" in lab.log(1).read_text()


def test_transport_defaults_to_knet_when_invoked_as_corosync(make_lab: MakeLab) -> None:
    """Debian's default configuration specifies neither a transport nor encryption."""
    lab = make_lab("u", "knet")
    path = lab.network.host(1).path(CONF_PATH)
    text = re.sub(r" *(transport|ip_version): .*\n", "", path.read_text())
    path.write_text(text)
    command = lab.run(1, UNISONO, "corosync", "link-tools", "/run", "corosync")
    assert command.returncode == 0, command.stderr
    assert (
        "transport knet: no totem.transport, and started"
        in lab.run(1, "/run/corosync", "-t").stdout
    )
    assert "transport ust: no totem.transport\n" in lab.run(1, f"{UNISONO}d", "-t").stdout


def test_corosync_is_unaware_of_control_messages(make_lab: MakeLab) -> None:
    """The marker in Unisono's pings must not disturb libknet's log or its latency figures."""
    lab = knet(make_lab, "uuc")
    wait_mtu(lab)
    logged = len(lab.log(3).read_text())
    lab.run(1, UNISONO, "doctor")  # asks the other Unisono node for its reports
    statistics = lab.run(3, "/usr/sbin/corosync-cmapctl", "-m", "stats").stdout
    latencies_us = re.findall(r"knet\.node[12]\.link0\.latency_max \(u32\) = (\d+)", statistics)
    assert [0 < int(each) < 60_000_000 for each in latencies_us] == [True, True]
    lines = lab.log(3).read_text()[logged:].splitlines()
    assert not [line for line in lines if "[KNET" in line and "pmtud" not in line]
