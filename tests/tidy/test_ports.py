"""Compare the manual's table of ports with the code and the packaging."""

import re
from pathlib import Path

import pytest

from unisono.engine.config import schema as engine_schema
from unisono.fencing.agent import multicast
from unisono.fencing.agent.options import Options
from unisono.fencing.core import schema as fencing_schema
from unisono.fencing.daemon import reachability, report_exchange

ROOT = Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs/reference/ports.md"
CHART = "packaging/helm/unisono/templates/members.yaml"
START = "packaging/helm/unisono/scripts/start.py"


def read_rows() -> dict[str, list[str]]:
    """Return the other cells of each row by its purpose, without the targets of links."""
    text = re.sub(r"\[(.*?)\]\(.*?\)", r"\1", PAGE.read_text())
    _header, *rows = (line.split(" | ") for line in re.findall(r"(?m)^\| (.*) \|$", text))
    return {purpose: cells for purpose, *cells in rows}


def find_ports(file: str, pattern: str) -> set[int]:
    ports = {int(port) for port in re.findall(pattern, (ROOT / file).read_text())}
    assert ports, f"{file} has no match for {pattern}"
    return ports


def engine_default(section: str, key: str) -> int:
    default = engine_schema.SECTIONS[section].keys[key].default
    assert isinstance(default, int)
    return default


def test_table_has_the_default_ports() -> None:
    ring, agent = engine_default("totem.interface", "mcastport"), Options()
    peers = find_ports(CHART, r"peers, containerPort: (\d+)")
    peers |= find_ports("compose.yaml", r"_PEERS: \w+:(\d+)")
    serve = r"_SERVE\b.*:(\d+)"
    expected = {
        "The ring, on `ust` and `knet`": {ring},
        "The ring, on `udpu`": {ring},
        "The ring, on `udp`": {ring, ring - 1},
        "A quorum device": {engine_default("quorum.device.net", "port")},
        "The store's ring and replication": peers,
        "The store's clients": find_ports(START, serve) | find_ports("compose.yaml", serve),
        "A member's metrics and probes": find_ports(START, r"_PROBE\b.*:(\d+)"),
        "The exporter": find_ports("packaging/systemd/unisono-metrics.service", r"LISTEN=.*:(\d+)"),
        "The live page": set(),
        "Fencing requests by multicast": {fencing_schema.PORT, agent.ipport},
        "The answers to those requests": {*agent.callback_port, agent.ipport},
        "Fencing requests over TCP or vsock": {fencing_schema.PORT, agent.ipport},
        "Fencing requests over a VM channel": {agent.ipport},
        "Reports between hosts without cluster mode": {report_exchange.PORT},
        "Probes of whether a silent host is up": set(reachability.PORTS),
        "The chart's Jobs": set(),
    }
    rows = read_rows()
    assert {name: set(map(int, re.findall(r"\d+", rows[name][0]))) for name in rows} == expected


@pytest.mark.parametrize(
    ("purpose", "addresses"),
    [
        (
            "Fencing requests by multicast",
            {fencing_schema.GROUP_IPV4, fencing_schema.GROUP_IPV6, *multicast.GROUPS.values()},
        ),
        ("Fencing requests over a VM channel", {Options().channel_address}),
        (
            "Reports between hosts without cluster mode",
            {report_exchange.ALL_HOSTS, report_exchange.ALL_NODES},
        ),
    ],
)
def test_table_has_the_default_addresses(purpose: str, addresses: set[str]) -> None:
    assert set(re.findall(r"`(.+?)`", read_rows()[purpose][1])) == addresses
