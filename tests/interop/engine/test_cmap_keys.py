"""Compares the whole of CMAP with Corosync's: the names, types and values of all keys.

Both daemons read the same file on the same host, one after the other. A key may differ only if
the manual's table of differences names it, and only in the way that the table states.
"""

import re
from pathlib import Path
from typing import Final

import pytest

from tests.rigs.namespaces.conf import CONF_PATH
from tests.rigs.namespaces.ring import MakeLab, RingLab
from tests.rigs.namespaces.secure import install_key

DATA: Final = Path(__file__).parents[2] / "engine" / "config" / "data"
MANUAL: Final = Path(__file__).parents[3] / "docs" / "reference" / "compatibility.md"
NO_REAL_TIME: Final = "system {\nsched_rr: no\n}\n"
VOTEQUORUM: Final = "provider: corosync_votequorum"


def _file(totem: str = "", quorum: str = "", nodes: int = 1, node: str = "nodeid: N") -> str:
    """Return a file with nothing but these keys, which semicolons separate. N numbers the node."""
    entries = "".join(
        f"node {{;ring0_addr: 10.77.0.N;{node};}};".replace("N", str(n + 1)) for n in range(nodes)
    )
    text = f"totem {{;version: 2;{totem};}};nodelist {{;{entries}}};quorum {{;{quorum};}};"
    return text.replace(";", "\n")


FILES: Final = {
    **{
        name: (DATA / f"{name}-corosync.conf").read_text().replace("/log/cluster/", "/log/")
        for name in ("debian", "pcs", "proxmox", "crmsh")
    },
    "sap": _file(
        "cluster_name: hana;transport: udpu;token: 30000;consensus: 36000;join: 60;"
        "max_messages: 20;token_retransmits_before_loss_const: 10;clear_node_high_bit: yes;"
        "interface {;ringnumber: 0;mcastport: 5405;ttl: 1;}",
        f"{VOTEQUORUM};expected_votes: 2;two_node: 1",
        nodes=2,
    ),
    "two links": _file(
        "link_mode: passive;interface {;linknumber: 1;mcastport: 6000;knet_link_priority: 5;"
        "knet_ping_interval: 200;knet_ping_timeout: 900;knet_pong_count: 3;}",
        VOTEQUORUM,
        nodes=3,
        node="nodeid: N;name: hostN;ring1_addr: fd77::N",
    ),
    "quorum device": _file(
        "cluster_name: pair",
        f"{VOTEQUORUM};device {{;model: net;votes: 1;net {{;host: arbiter;algorithm: ffsplit;}};}}",
        nodes=2,
    ),
    "quorum options": _file(
        "downcheck: 500;max_network_delay: 40;knet_compression_model: zlib;knet_mtu: 1400",
        f"{VOTEQUORUM};auto_tie_breaker: 1;wait_for_all: 1;expected_votes_tracking: 1",
        nodes=4,
    ),
    "sparse knet": _file(),
    "sparse votequorum": _file(quorum=VOTEQUORUM),
    "sparse udpu": _file("transport: udpu", VOTEQUORUM, nodes=3),
    "no node IDs": _file("transport: udpu", VOTEQUORUM, nodes=3, node="name: hostN"),
    "sparse udp": _file("transport: udp;cluster_name: few", VOTEQUORUM, nodes=2),
    "names": _file("transport: udpu", VOTEQUORUM).replace("10.77.0.", "host"),
}


def _read_cmap(lab: RingLab, kind: str) -> dict[str, str]:
    """Run one daemon until it has formed a ring, and return `(type) = value` for each key."""
    lab.kinds[1] = kind
    lab.start(client=False)
    found: dict[str, str] = {}

    def has_ring() -> bool:
        lines = lab.run(1, "corosync-cmapctl").stdout.splitlines()
        found.update(line.split(" ", 1) for line in lines)
        return "(str) = joined" in found.values()

    lab.wait("a ring", has_ring)
    lab.stop(1)
    return found


def _find_differences(lab: RingLab, text: str) -> dict[tuple[str, str], str]:
    """Return both values for each key that differs, by its name and the kind of difference."""
    host = lab.network.host(1)
    host.path(CONF_PATH).write_text(text + NO_REAL_TIME)
    host.ip("address add 192.0.2.1/24 dev eth0")
    install_key(lab, 1)
    theirs, ours = (_read_cmap(lab, kind) for kind in "cr")
    has_knet = "udp" not in theirs.get("totem.transport", "")
    differences = {}
    for key in theirs.keys() | ours.keys():
        if theirs.get(key) != ours.get(key):
            kind = "Different" if key in theirs else "Added"
            if key not in ours:
                kind = "Absent" if has_knet else "Absent without knet"
            differences[key, kind] = f"Corosync: {theirs.get(key)}, Unisono: {ours.get(key)}"
    return differences


def _documented_differences() -> list[tuple[str, str]]:
    """Return a pattern and the kind of difference for each key in the manual's table."""
    table = MANUAL.read_text().partition("## CMAP keys")[2].partition("\n## ")[0]
    return [
        (re.escape(key).replace("N", r"\d+"), kind)
        for keys, kind in re.findall(r"^\| (`.*?) \| (.*?) \| \S.* \|$", table, re.MULTILINE)
        for key in re.findall(r"`(.*?)`", keys)
    ]


def _is_covered(difference: tuple[str, str], row: tuple[str, str]) -> bool:
    """Return True if the row names the key and its kind. "Absent" covers all transports."""
    return bool(re.fullmatch(row[0], difference[0])) and difference[1].startswith(row[1])


@pytest.mark.slow
def test_cmap_differs_from_corosync_only_as_documented(make_lab: MakeLab) -> None:
    rows = _documented_differences()
    unexplained, used = {}, set()
    for name, text in FILES.items():
        for difference, values in _find_differences(make_lab("c"), text).items():
            covering = {row for row in rows if _is_covered(difference, row)}
            used |= covering
            if not covering:
                unexplained[name, difference[0]] = values
    assert unexplained == {}
    assert set(rows) - used == set(), "the manual lists differences that no longer exist"


@pytest.mark.parametrize(("name", "ports"), [("two links", [5405, 6000]), ("sparse udpu", [])])
def test_ports_of_knet_links_are_published(make_lab: MakeLab, name: str, ports: list[int]) -> None:
    """Corosync has these keys since 3.1.10, so the installed one cannot vouch for their values."""
    lab = make_lab("r")
    lab.network.host(1).path(CONF_PATH).write_text(FILES[name] + NO_REAL_TIME)
    found = _read_cmap(lab, "r")
    assert {key: found[key] for key in found if re.fullmatch(r"runtime.*mcastport", key)} == {
        f"runtime.config.totem.interface.{link}.mcastport": f"(u16) = {port}"
        for link, port in enumerate(ports)
    }
