"""Tests for the comparison of the hosts' guest keys and listeners."""

import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from unisono.fencing.core.admission import Key
from unisono.fencing.core.schema import ListenerSettings, MulticastSettings, TcpSettings
from unisono.fencing.daemon.sealed_hosts import GuestKeys

SIGNED: dict[str, Any] = {"name": "", "key": None, "hash_type_min": 2, "auth_type": 2, "port": 1229}
MULTICAST = MulticastSettings(
    address="225.0.0.12", interface="", callback_networks=(), callback_ports=(), **SIGNED
)
TCP = TcpSettings(address="192.0.2.1", **SIGNED)


def make_host(
    keys: str = "a", listener: ListenerSettings = MULTICAST, host_keys: Sequence[bytes] = (b"k",)
) -> GuestKeys:
    host = GuestKeys()
    host.configure([listener], {"": [Key("", key.encode()) for key in keys]})
    host.on_view((), host_keys)
    return host


def find_named(*hosts: GuestKeys) -> str:
    """Return the numbers of the hosts in the warning."""
    observer, names = GuestKeys(), {node: f"kvm{node}" for node in range(1, len(hosts) + 1)}
    observer.on_view(names, ())
    for node, host in enumerate(hosts, 1):
        assert not observer.describe_difference(names), "an older release never announces its keys"
        observer.on_announcement(node, host.encode())
    return "".join(re.findall(r"kvm(\d)", observer.describe_difference(names)))


@pytest.mark.parametrize(
    ("keys", "named"),
    [("a", ""), ("a a", ""), ("a b", "12"), ("ab a", "1"), ("ab ba", ""), ("a b b", "1")],
)
def test_hosts_with_a_key_of_their_own_are_named(keys: str, named: str) -> None:
    assert find_named(*map(make_host, keys.split())) == named


@pytest.mark.parametrize(
    "change", [{"address": "225.0.0.13"}, {"port": 1230}, {"hash_type_min": 3}, {"auth_type": 1}]
)
def test_listeners_must_agree(change: dict[str, Any]) -> None:
    assert find_named(make_host(), make_host(listener=replace(MULTICAST, **change))) == "12"


def test_hosts_may_differ_in_interface_and_tcp_address() -> None:
    assert not find_named(make_host(), make_host("a", replace(MULTICAST, interface="br1")))
    other = replace(TCP, address="192.0.2.2")
    assert not find_named(make_host("a", TCP), make_host("a", other))
    assert find_named(make_host("a", TCP), make_host("b", other)) == "12"


def test_fingerprints_depend_on_the_hosts_key_and_survive_its_rotation() -> None:
    assert find_named(make_host(), make_host(host_keys=[b"new"])) == "12"
    assert not find_named(make_host(), make_host(host_keys=[b"new", b"k"]))
