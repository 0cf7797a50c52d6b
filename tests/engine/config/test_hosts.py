"""Tests for address resolution, comparison and matching against local interfaces."""

import pytest

from tests.engine.config.hosts import StaticHost, StaticResolver
from tests.support.cases import in_one_test
from unisono.engine.config.hosts import is_local, match_network, resolve_address, same_address

EMPTY_RESOLVER = StaticResolver()


@in_one_test(
    ("address", "local_addresses", "expected"),
    [
        ("192.0.2.1", ("192.0.2.1/24",), True),
        ("192.0.2.1", ("192.0.2.1",), True),
        ("192.0.2.2", ("192.0.2.1/24",), False),
        ("127.9.9.9", ("127.0.0.1/8",), True),
        ("127.9.9.9", ("127.0.0.1",), True),
        ("127.9.9.9", ("192.0.2.1/24", "::1/128"), False),
        ("::1", ("::1/128",), True),
        ("fe80::1%eth0", ("fe80::1%eth1/64",), True),
        ("::ffff:192.0.2.1", ("192.0.2.1/24",), False),
        ("a name", ("192.0.2.1/24",), False),
        ("192.0.2.1", ("damaged", "192.0.2.1/24"), True),
    ],
)
def test_interface_and_loopback_addresses_are_local(
    address: str, local_addresses: tuple[str, ...], expected: bool
) -> None:
    assert is_local(address, StaticHost(addresses=local_addresses)) is expected


@in_one_test(
    ("network", "local_addresses", "expected"),
    [
        ("10.1.0.0", ("192.0.2.1/24", "10.1.2.3/16"), "10.1.2.3"),
        ("10.1.2.3", ("10.1.2.4/16", "10.1.2.3/16"), "10.1.2.3"),
        ("10.2.0.0", ("10.1.2.3/16",), None),
        ("10.1.0.0", ("10.1.2.3",), None),
        ("10.1.0.0", ("10.1.2.3/99", "10.1.2.4/16"), "10.1.2.4"),
        ("2001:db8::", ("2001:db8::1/64",), None),
        ("2001:db8::1", ("2001:db8::1/64",), "2001:db8::1"),
        ("a name", ("10.1.2.3/16",), None),
    ],
)
def test_network_matches_ipv4_by_subnet_and_ipv6_exactly(
    network: str, local_addresses: tuple[str, ...], expected: str | None
) -> None:
    assert match_network(network, StaticHost(addresses=local_addresses)) == expected


def test_resolved_address_is_normalised() -> None:
    assert resolve_address("2001:DB8:0:0::1", "ipv6-4", EMPTY_RESOLVER) == "2001:db8::1"


def test_invalid_resolver_results_are_skipped() -> None:
    resolver = StaticResolver(hosts={"x": ("nonsense", "192.0.2.9")})
    assert resolve_address("x", "ipv6-4", resolver) == "192.0.2.9"


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [("::1", "0:0::1", True), ("fe80::1%a", "fe80::1%b", True), ("x", "x", False)],
)
def test_address_comparison_ignores_spelling_and_zone(
    first: str, second: str, expected: bool
) -> None:
    assert same_address(first, second) is expected
