"""Tests of the parsing and validation of `peers` and `listen`."""

import pytest

import unisono
from tests.support.cases import in_one_test
from unisono._base.errors import UsageError
from unisono._os.linux.sockets import source_address_for
from unisono.store.embedded import peer_table
from unisono.store.embedded.peer_table import (
    Peer,
    find_local_address,
    parse_peers,
    replace_loopback_addresses,
)

HERE, THERE = Peer("127.0.0.1", 7000), Peer("192.0.2.1", 7000)


def known(*peers: Peer) -> dict[Peer, tuple[str, ...]]:
    return {peer: () if peer.is_name else (peer.host,) for peer in peers}


@pytest.mark.parametrize(
    ("text", "peer"),
    [
        ("10.0.0.1:7000", Peer("10.0.0.1", 7000)),
        ("[FD00::0:1]:7000", Peer("fd00::1", 7000)),
        ("Shop-1.example.:7000", Peer("shop-1.example", 7000)),
    ],
)
def test_peer_is_normalised(text: str, peer: Peer) -> None:
    assert Peer.parse(text, "peers") == peer
    assert Peer.parse(str(peer), "peers") == peer


@in_one_test(
    "text",
    [
        "",
        "10.0.0.1",
        ":7000",
        "fd00::1:7000",
        "[10.0.0.1]:7000",
        "10.0.0.1:",
        "10.0.0.1:x",
        "a b:1",
    ],
)
def test_malformed_peer_error_shows_an_example(text: str) -> None:
    with pytest.raises(UsageError, match=r"peers: invalid address .*10\.0\.0\.1:7000"):
        Peer.parse(text, "peers")


def test_invalid_port_and_wildcard_address_are_refused() -> None:
    with pytest.raises(UsageError, match="1 to 65535"):
        Peer.parse("10.0.0.1:65536", "peers")
    with pytest.raises(UsageError, match="wildcard address"):
        Peer.parse("0.0.0.0:7000", "advertise")


def test_integer_address_is_refused() -> None:
    with pytest.raises(UsageError, match="invalid address 7000: expected ADDRESS:PORT"):
        unisono.embedded("shop", listen=7000)  # type: ignore[arg-type]  # deliberately wrong


def test_peer_order_is_canonical() -> None:
    texts = ["10.0.0.10:1", "10.0.0.9:2", "10.0.0.9:1", "b.example:1", "a.example:1"]
    assert parse_peers(texts) == parse_peers(reversed(texts))
    assert [str(peer) for peer in parse_peers(texts)][:3] == texts[2:0:-1] + texts[:1]


def test_duplicate_peers_and_a_bare_string_are_refused() -> None:
    with pytest.raises(UsageError, match=r"10\.0\.0\.1:1 is listed more than once"):
        parse_peers(["10.0.0.1:1", "10.0.0.1:1"])
    with pytest.raises(UsageError, match=r"use \['10\.0\.0\.1:1'\]"):
        parse_peers("10.0.0.1:1")


def test_single_local_peer_needs_no_listen() -> None:
    assert find_local_address([THERE, HERE], None, known(THERE, HERE)) == HERE


def test_zero_or_several_local_peers_require_listen() -> None:
    other = Peer("127.0.0.1", 7001)
    with pytest.raises(UsageError, match=r"none of the peers.*set `listen`"):
        find_local_address([THERE], None, known(THERE))
    with pytest.raises(UsageError, match=r"pass listen='127\.0\.0\.1:7000' in one process"):
        find_local_address([HERE, other], None, known(HERE, other))


def test_dual_stack_name_uses_its_first_address(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(peer_table, "is_local", lambda _address: True)
    name = Peer("localhost", 7000)
    assert find_local_address([name], None, {name: ("::1", "127.0.0.1")}) == Peer("::1", 7000)
    with pytest.raises(UsageError, match="several peers"):
        find_local_address([name], None, {name: ("::1", "127.0.0.1", "127.0.0.2")})


def test_missing_or_invalid_arguments_are_named() -> None:
    with pytest.raises(UsageError, match=r"key_file='shop\.key'"):
        unisono.embedded("shop", peers=["127.0.0.1:7000", "127.0.0.1:7001"])
    with pytest.raises(UsageError, match="no address given"):
        unisono.embedded("shop", size=3)
    with pytest.raises(UsageError, match=r"size must be between 1 and .*, got 0"):
        unisono.embedded("shop", peers=["127.0.0.1:7000"], size=0)


def test_mixing_loopback_and_external_peers_is_refused() -> None:
    with pytest.raises(UsageError, match=r"cannot reach the loopback address 127\.0\.0\.1:7000"):
        parse_peers(["10.0.0.2:7000", "127.0.0.1:7000"])


def test_loopback_hostname_is_replaced_by_the_external_address(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    own, other, unknown = Peer("one", 7000), Peer("two", 7000), Peer("three", 7000)
    monkeypatch.setattr(
        peer_table, "source_address_for", {"192.0.2.7": "192.0.2.5", "192.0.2.1": None}.get
    )
    alone = {own: ("127.0.1.1",), HERE: (HERE.host,)}
    assert replace_loopback_addresses(alone) == alone
    both = {own: ("127.0.1.1", "fd00::1"), other: ("192.0.2.7",)}
    assert replace_loopback_addresses(both) == {**both, own: ("192.0.2.5", "fd00::1")}
    without_way = {own: ("127.0.1.1",), unknown: ()}
    assert replace_loopback_addresses(without_way) == without_way


def test_source_address_is_none_without_a_route() -> None:
    assert source_address_for("127.0.0.1") == "127.0.0.1"
    assert source_address_for("255.255.255.255") is None
