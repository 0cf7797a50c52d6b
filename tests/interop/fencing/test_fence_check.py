"""Tests that `unisono fence check` finds the broken stage, against Debian's fence_virtd."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.interop.fencing.agents import AGENT_TOOLS
from tests.interop.fencing.fencing_host import THEIRS, FencingHost
from tests.interop.requirements import skip_without
from tests.rigs.namespaces.ring import UNISONO

CONFIGURATION = """fence_virtd { listener = "multicast"; backend = "libvirt"; }
listeners { multicast { key_file = "{key}"; interface = "eth0"; } }
backends { libvirt { uri = "test:///default"; } }
"""
NOT_FROM_HERE = 'groups { group { name = "a"; ip = "10.77.0.9"; uuid = "test"; } }'


@pytest.fixture
def host(tmp_path: Path) -> Iterator[FencingHost]:
    skip_without(*AGENT_TOOLS)
    with FencingHost(tmp_path, CONFIGURATION, THEIRS) as host:
        yield host


def check(host: FencingHost, *arguments: str) -> list[dict[str, Any]]:
    """Run the check and return its stages."""
    done = host.agent(UNISONO, "fence", "check", "-k", "{key}", "--json", "-t", "4", *arguments)
    stages: list[dict[str, Any]] = json.loads(done.stdout)
    assert done.returncode == (0 if stages[-1]["is_ok"] else 1)
    assert all(stage["is_ok"] for stage in stages[:-1])
    return stages


def test_check_passes_against_fence_virtd(host: FencingHost) -> None:
    stages = check(host, "test")
    assert [stage["name"] for stage in stages] == [
        "key",
        "request",
        "call-back",
        "proof",
        "machine",
    ]
    assert stages[-1]["text"] == "test can be fenced and is on"


def test_check_detects_local_firewall(host: FencingHost) -> None:
    host.network.host(2).filter_input("tcp dport { 1229, 49152-65535 } drop")
    stage = check(host)[-1]
    assert host.process is not None
    host.process.kill()  # it would keep trying to connect
    assert (stage["name"], stage["text"]) == (
        "firewall",
        "the callback from 10.77.0.1 was blocked",
    )


@pytest.mark.slow
def test_check_warns_if_only_fallback_port_is_open(host: FencingHost) -> None:
    host.network.host(2).filter_input("tcp dport 49152-65535 reject with tcp reset")
    stages = check(host, "test", "-t", "8")
    assert [stage["name"] for stage in stages if stage["is_warning"]] == ["firewall"]
    assert stages[-1]["text"] == "test can be fenced and is on"


def test_check_suggests_tcpdump_if_request_is_lost(host: FencingHost) -> None:
    host.network.host(1).filter_input("udp dport 1229 drop")
    stage = check(host)[-1]
    assert (stage["name"], stage["text"]) == ("call-back", "no host has called back")
    assert "tcpdump" in stage["remedies"][0]


@pytest.mark.parametrize(
    ("arguments", "name"),
    [(("-c", "sha1"), "signature"), (("-C", "sha512"), "proof"), (("nosuch",), "machine")],
)
def test_check_identifies_mismatched_setting(
    host: FencingHost, arguments: tuple[str, ...], name: str
) -> None:
    assert check(host, *arguments)[-1]["name"] == name


def test_check_detects_missing_permission(host: FencingHost) -> None:
    host.stop()
    host.configure(CONFIGURATION + NOT_FROM_HERE)
    host.start()
    assert check(host, "test")[-1]["name"] == "rights"


def test_fence_off_works_against_fence_virtd(host: FencingHost) -> None:
    done = host.agent(UNISONO, "fence", "off", "test", "-k", "{key}")
    assert (done.stdout, done.stderr) == ("test (host 10.77.0.1) was on and is now off\n", "")
    done = host.agent(UNISONO, "fence", "off", "nosuch", "-k", "{key}")
    assert done.returncode == 1
