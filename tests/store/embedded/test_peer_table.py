"""Tests of one member's view of a dynamic membership."""

import pytest

from unisono._base.errors import UsageError
from unisono._base.limits import NODES_MAX
from unisono.store.embedded.peer_table import (
    EXPIRY_SECONDS,
    MISSING_MAX,
    Peer,
    PeerTable,
    node_id_of,
)

OWN, SEED = Peer("127.0.0.1", 7000), Peer("10.0.0.1", 7000)
OTHERS = [Peer(f"10.0.0.{host}", 7000) for host in (2, 3, 4)]


def make_members() -> PeerTable:
    members = PeerTable((SEED,), OWN, 3)
    members.locate({OWN: (OWN.host,), SEED: (SEED.host,)})
    members.nodes({SEED: (SEED.host,)})
    return members


def known(members: PeerTable) -> set[str]:
    return {node.name for node in members.nodes()} - {str(OWN)}


def test_node_ids_are_distinct_nonzero_and_31_bit() -> None:
    ids = {node_id_of(Peer(f"10.0.{net}.{host}", 7000)) for net in range(9) for host in range(99)}
    assert len(ids) == 9 * 99
    assert 0 < min(ids) <= max(ids) < 1 << 31


def test_new_member_and_existing_members_are_introduced() -> None:
    members = make_members()
    assert members.mark_connected(node_id_of(SEED)) == {}, "there are no other members"
    assert members.add_unknown_peer(node_id_of(OTHERS[0]), OTHERS[0], 0.0)
    assert members.mark_connected(node_id_of(OTHERS[0])) == {
        node_id_of(SEED): [OTHERS[0]],
        node_id_of(OTHERS[0]): [SEED],
    }
    assert known(members) == {str(SEED), str(OTHERS[0])}
    assert members.gossip() == {
        node_id_of(SEED): [OTHERS[0]],
        node_id_of(OTHERS[0]): [SEED],
    }


def test_peer_whose_id_does_not_match_its_address_is_ignored() -> None:
    members = make_members()
    assert not members.add_unknown_peer(node_id_of(OTHERS[0]), OTHERS[1], 0.0)
    assert known(members) == {str(SEED)}


def test_unconfirmed_members_are_not_gossiped_and_expire() -> None:
    members = make_members()
    members.mark_connected(node_id_of(SEED))
    assert members.learn(OTHERS, 10.0)
    assert not members.learn(OTHERS, 10.0), "already known"
    assert members.mark_connected(node_id_of(OTHERS[0])).keys() == {
        node_id_of(SEED),
        node_id_of(OTHERS[0]),
    }
    assert not members.expire(10.0 + EXPIRY_SECONDS)
    assert members.expire(10.1 + EXPIRY_SECONDS)
    assert known(members) == {str(SEED), str(OTHERS[0])}
    members.mark_disconnected(node_id_of(OTHERS[0]), 100.0)
    members.mark_disconnected(node_id_of(SEED), 100.0)
    assert not members.expire(101.0 + EXPIRY_SECONDS), "they may be partitioned"
    assert members.learn((Peer(f"10.1.0.{host}", 1) for host in range(MISSING_MAX)), 100.0)
    assert members.expire(101.0 + EXPIRY_SECONDS)
    assert known(members) == {str(SEED)}, "configured peers never expire"


def test_addresses_of_the_other_ip_family_are_ignored() -> None:
    members = PeerTable((SEED,), OWN, 3)
    members.locate({OWN: (OWN.host,)})
    members.nodes({SEED: (SEED.host, "fd00::1")})
    assert known(members) == {str(SEED)}


def test_number_of_known_members_is_bounded() -> None:
    members = make_members()
    members.learn((Peer(f"10.1.{net}.{host}", 1) for net in range(9) for host in range(99)), 0.0)
    assert len(known(members)) == NODES_MAX


def test_silently_failed_member_expires() -> None:
    members = make_members()
    for address in (SEED, *OTHERS):
        members.learn([address], 0.0)
        members.mark_connected(node_id_of(address))
    gone, *rest = (node_id_of(address) for address in (*OTHERS, SEED))
    members.mark_disconnected(rest[0], 0.0)  # a false report of a failure
    for now in range(int(EXPIRY_SECONDS) + 3):
        members.update_reachability({*rest}, float(now))
        members.expire(float(now))
    assert known(members) == {str(address) for address in (SEED, *OTHERS[1:])}
    assert gone not in members.gossip()


def test_listed_name_identifies_a_member_whose_address_changes() -> None:
    one, two = Peer("one.test", 7001), Peer("two.test", 7001)
    for address in ("127.0.0.1", "127.0.0.3"):
        table = PeerTable((one, two), Peer(address, 7001), None)
        table.locate({one: (address,), two: (), Peer(address, 7001): (address,)})
        assert table.local_name == "one.test:7001"


def test_name_with_several_addresses_requires_a_size() -> None:
    one, two = Peer("one.test", 7001), Peer("two.test", 7001)
    with pytest.raises(UsageError, match="resolves to 2 addresses: set `size`"):
        PeerTable((one, two), one, None).locate(
            {one: ("127.0.0.1",), two: ("10.0.0.1", "10.0.0.2")}
        )


def test_member_is_not_named_after_a_host_name_that_others_may_share() -> None:
    name = Peer("shop.test", 7000)
    for peers, hosts, expected in [
        ((name,), (OWN.host,), OWN),
        ((SEED,), (OWN.host, SEED.host), OWN),
        ((SEED,), (OWN.host,), name),
    ]:
        table = PeerTable(peers, name, 3)
        table.locate({name: hosts, SEED: (SEED.host,)})
        assert table.local_name == str(expected)
