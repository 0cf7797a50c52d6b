"""What programs write as `peers` and `listen`: understood, or refused with what to write."""

import pytest

import unisono
from tests.support.cases import in_one_test
from unisono._base.errors import UsageError
from unisono._engine.embedded import addresses, names
from unisono._engine.embedded.addresses import Peer, find_place, parse_peers
from unisono._engine.embedded.names import as_others_see_them
from unisono._linux.sockets import source_of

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
def test_peer_when_written_in_any_way_then_one_value(text: str, peer: Peer) -> None:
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
def test_peer_when_it_is_none_then_refused_with_an_example(text: str) -> None:
    with pytest.raises(UsageError, match=r"peers: found .*10\.0\.0\.1:7000"):
        Peer.parse(text, "peers")


def test_peer_when_port_or_address_cannot_be_reached_then_refused() -> None:
    with pytest.raises(UsageError, match="1 to 65535"):
        Peer.parse("10.0.0.1:65536", "peers")
    with pytest.raises(UsageError, match="the others reach this member"):
        Peer.parse("0.0.0.0:7000", "listen")


def test_peer_when_it_is_a_number_then_refused_with_an_example() -> None:
    with pytest.raises(UsageError, match="found 7000; write ADDRESS:PORT"):
        unisono.embedded("shop", listen=7000)  # type: ignore[arg-type]  # that is the point


def test_peers_when_in_another_order_then_the_same_list() -> None:
    texts = ["10.0.0.10:1", "10.0.0.9:2", "10.0.0.9:1", "b.example:1", "a.example:1"]
    assert parse_peers(texts) == parse_peers(reversed(texts))
    assert [str(peer) for peer in parse_peers(texts)][:3] == texts[2:0:-1] + texts[:1]


def test_peers_when_twice_or_one_text_then_refused() -> None:
    with pytest.raises(UsageError, match=r"10\.0\.0\.1:1 stands there twice"):
        parse_peers(["10.0.0.1:1", "10.0.0.1:1"])
    with pytest.raises(UsageError, match=r"write a list: \['10\.0\.0\.1:1'\]"):
        parse_peers("10.0.0.1:1")


def test_place_when_one_peer_is_local_then_needs_no_listen() -> None:
    assert find_place([THERE, HERE], None, known(THERE, HERE)) == HERE


def test_place_when_none_or_several_are_local_then_the_error_says_what_to_write() -> None:
    other = Peer("127.0.0.1", 7001)
    with pytest.raises(UsageError, match=r"none of the peers.*write `listen`"):
        find_place([THERE], None, known(THERE))
    with pytest.raises(UsageError, match=r"write listen='127\.0\.0\.1:7000' in one program"):
        find_place([HERE, other], None, known(HERE, other))


def test_place_when_a_name_has_an_address_of_each_ip_version_then_it_is_the_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(addresses, "is_local", lambda _address: True)
    name = Peer("localhost", 7000)
    assert find_place([name], None, {name: ("::1", "127.0.0.1")}) == Peer("::1", 7000)
    with pytest.raises(UsageError, match="several of the peers"):
        find_place([name], None, {name: ("::1", "127.0.0.1", "127.0.0.2")})


def test_embedded_when_arguments_do_not_suffice_then_says_which() -> None:
    with pytest.raises(UsageError, match=r"key_file='shop\.key'"):
        unisono.embedded("shop", peers=["127.0.0.1:7000", "127.0.0.1:7001"])
    with pytest.raises(UsageError, match="write the peers"):
        unisono.embedded("shop")
    with pytest.raises(UsageError, match="size: found 0"):
        unisono.embedded("shop", peers=["127.0.0.1:7000"], size=0)


def test_peers_when_one_is_loopback_and_others_are_not_then_refused() -> None:
    with pytest.raises(UsageError, match=r"cannot reach 127\.0\.0\.1:7000; write"):
        parse_peers(["10.0.0.2:7000", "127.0.0.1:7000"])


def test_own_name_when_it_is_loopback_and_others_are_not_then_as_they_reach_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    own, other, unknown = Peer("one", 7000), Peer("two", 7000), Peer("three", 7000)
    monkeypatch.setattr(names, "source_of", {"192.0.2.7": "192.0.2.5", "192.0.2.1": None}.get)
    alone = {own: ("127.0.1.1",), HERE: (HERE.host,)}
    assert as_others_see_them(alone) == alone
    both = {own: ("127.0.1.1", "fd00::1"), other: ("192.0.2.7",)}
    assert as_others_see_them(both) == {**both, own: ("192.0.2.5", "fd00::1")}
    without_way = {own: ("127.0.1.1",), unknown: ()}
    assert as_others_see_them(without_way) == without_way


def test_source_when_there_is_a_way_then_an_address_of_this_machine() -> None:
    assert source_of("127.0.0.1") == "127.0.0.1"
    assert source_of("255.255.255.255") is None
