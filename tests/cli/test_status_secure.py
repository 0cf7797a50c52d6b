"""Tests for the transport section of `unisono status`."""

import json
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.cases import in_one_test
from unisono.cli import health
from unisono.cli.demo.local_cluster import Daemon, configuration, free_network, make_key
from unisono.cli.health import Names

SECONDS_MAX = 60.0


def _status(directory: Path, *options: str) -> "subprocess.CompletedProcess[str]":
    command = [sys.executable, "-m", "unisono.cli.main", "status", "--seconds", "0", *options]
    return subprocess.run(
        [*command, "--instance", str(directory)], check=False, capture_output=True, text=True
    )


def _await(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + SECONDS_MAX
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def _transport(directory: Path) -> dict:
    result = _status(directory, "--json")
    return json.loads(result.stdout).get("daemon", {}).get("transport", {})


def _all_up(directory: Path, count: int) -> bool:
    links = [link for peer in _transport(directory).get("peers", []) for link in peer["links"]]
    return sum(link["up"] and link["latency_us"] > 0 for link in links) == count


@pytest.mark.slow
def test_status_shows_links_and_exits_with_2_on_key_mismatch(tmp_path: Path) -> None:
    network = free_network(3)
    text = configuration(3, network, make_key(tmp_path))
    (tmp_path / "other").mkdir()
    other = configuration(3, network, make_key(tmp_path / "other"))
    daemons = [Daemon(tmp_path / f"n{index}", index, text) for index in range(2)]
    daemons.append(Daemon(tmp_path / "n2", 2, other))
    with ExitStack() as stack:
        for daemon in daemons[:2]:
            stack.callback(daemon.stop)
            daemon.start()
        _await(lambda: _all_up(tmp_path / "n0", 1))
        result = _status(tmp_path / "n0")
        assert (result.returncode, result.stderr) == (0, "")
        lines = [line.split() for line in result.stdout.splitlines()]
        key = _transport(tmp_path / "n0")["key"]
        assert ["transport", "ust,", "key", key, "(no", "totem.transport)"] in lines
        assert any(line[:6] == ["node2", "(node", "2)", "link", "0", "up"] for line in lines)
        assert any(line == ["node3", "(node", "3)", "no", "session"] for line in lines)

        stack.callback(daemons[2].stop)
        daemons[2].start()
        for directory in (tmp_path / "n0", tmp_path / "n2"):
            _await(lambda directory=directory: _status(directory).returncode == 3)
            theirs = _transport(tmp_path / "n2" if directory.name == "n0" else tmp_path / "n0")
            ours = _transport(directory)
            expected = f"reason=key-differs theirs={theirs['key']} ours={ours['key']}"
            assert expected in _status(directory).stdout
        for daemon in daemons:
            log = (daemon.directory / "log").read_text()
            assert "Invalid digest" in log
            assert (tmp_path / "authkey").read_bytes().hex() not in log


def _link(**changes: object) -> dict:
    defaults = {
        "link": 0,
        "up": True,
        "one_way": False,
        "latency_us": 215,
        "losses": 0,
        "mtu": 1500,
    }
    return {**defaults, **changes}


def _peer(*links: dict, **changes: object) -> dict:
    defaults = {"node": 2, "session": "0a", "key": "aa", "gone": False, "links": list(links)}
    return {**defaults, **changes}


@in_one_test(
    ("peer", "lines"),
    [
        (
            _peer(
                _link(is_active=True, loss_percent=3),
                _link(link=1, up=False, one_way=True, latency_us=0, losses=4),
            ),
            [
                "  node 2  link 0  up      0.21 ms  MTU 1500  in use, 3% loss",
                "          link 1  DOWN, one way  4 pings lost",
            ],
        ),
        (_peer(_link(), session=""), ["  node 2  no session"]),
        (_peer(_link(), gone=True), ["  node 2  gone"]),
        (
            _peer(_link(), key="cc"),
            [
                "  node 2  link 0  up      0.21 ms  MTU 1500",
                "          session uses key cc, which this node does not have",
            ],
        ),
    ],
)
def test_each_link_of_a_peer_gets_a_line(peer: dict, lines: list[str]) -> None:
    transport = {"kind": "ust", "key": "aa", "peers": [peer]}
    assert list(health.describe_peers(transport, Names({}))) == ["peers", *lines]


@in_one_test(
    ("changes", "count"),
    [
        ({}, 0),
        ({"key": "bb"}, 0),  # the next key, during a rotation
        ({"key": "cc"}, 1),
        ({"key": "cc", "links": [_link(up=False)]}, 0),
        ({"key": ""}, 0),
    ],
)
def test_connected_peer_with_unknown_key_is_a_fault(changes: dict, count: int) -> None:
    transport = {"kind": "ust", "key": "aa", "key_next": "bb", "peers": [_peer(_link(), **changes)]}
    assert health.count_key_faults(transport) == count


def test_rejected_packets_count_as_faults() -> None:
    assert health.count_key_faults({"kind": "ust", "complaints": [{}, {}]}) == 2
    assert health.count_key_faults({"kind": "udpu"}) == 0


@in_one_test(
    ("transport", "text"),
    [
        ({"kind": "udpu"}, "udp unicast, unauthenticated (Corosync-compatible)"),
        ({"kind": "ust", "key": "aa", "key_next": "", "key_previous": "bb"},
         "ust, key aa, previous bb"),
    ],
)  # fmt: skip
def test_transport_is_described_in_one_line(transport: dict, text: str) -> None:
    assert health.describe_transport(transport) == text
