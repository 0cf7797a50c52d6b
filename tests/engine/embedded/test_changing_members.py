"""Members that come and go, as one of them knows them: addresses in, whom to reach and tell out."""

from unisono._base.limits import NODES_MAX
from unisono._engine.embedded.addresses import Peer
from unisono._engine.embedded.changing_members import (
    FORGET_SECONDS,
    MISSING_MAX,
    ChangingMembers,
    node_id_of,
)

OWN, SEED = Peer("127.0.0.1", 7000), Peer("10.0.0.1", 7000)
OTHERS = [Peer(f"10.0.0.{host}", 7000) for host in (2, 3, 4)]


def made() -> ChangingMembers:
    members = ChangingMembers((SEED,), OWN, 3)
    members.place({OWN: (OWN.host,), SEED: (SEED.host,)})
    members.nodes({SEED: (SEED.host,)})
    return members


def known(members: ChangingMembers) -> set[str]:
    return {node.name for node in members.nodes()} - {str(OWN)}


def test_ids_when_addresses_differ_then_differ_and_are_no_number_of_corosync_that_is_0() -> None:
    ids = {node_id_of(Peer(f"10.0.{net}.{host}", 7000)) for net in range(9) for host in range(99)}
    assert len(ids) == 9 * 99
    assert 0 < min(ids) <= max(ids) < 1 << 31


def test_newcomer_when_met_then_told_of_the_others_and_they_of_it() -> None:
    members = made()
    assert members.met(node_id_of(SEED)) == {}, "there is nobody to tell"
    assert members.greeted(node_id_of(OTHERS[0]), OTHERS[0], 0.0)
    assert members.met(node_id_of(OTHERS[0])) == {
        node_id_of(SEED): [OTHERS[0]],
        node_id_of(OTHERS[0]): [SEED],
    }
    assert known(members) == {str(SEED), str(OTHERS[0])}
    assert members.words() == {
        node_id_of(SEED): [OTHERS[0]],
        node_id_of(OTHERS[0]): [SEED],
    }


def test_stranger_when_its_number_is_not_that_of_its_address_then_ignored() -> None:
    members = made()
    assert not members.greeted(node_id_of(OTHERS[0]), OTHERS[1], 0.0)
    assert known(members) == {str(SEED)}


def test_member_when_only_told_of_then_not_told_on_and_forgotten() -> None:
    members = made()
    members.met(node_id_of(SEED))
    assert members.learn(OTHERS, 10.0)
    assert not members.learn(OTHERS, 10.0), "they are known"
    assert members.met(node_id_of(OTHERS[0])).keys() == {node_id_of(SEED), node_id_of(OTHERS[0])}
    assert not members.forget(10.0 + FORGET_SECONDS)
    assert members.forget(10.1 + FORGET_SECONDS)
    assert known(members) == {str(SEED), str(OTHERS[0])}
    members.lost(node_id_of(OTHERS[0]), 100.0)
    members.lost(node_id_of(SEED), 100.0)
    assert not members.forget(101.0 + FORGET_SECONDS), "they may be cut off"
    assert members.learn((Peer(f"10.1.0.{host}", 1) for host in range(MISSING_MAX)), 100.0)
    assert members.forget(101.0 + FORGET_SECONDS)
    assert known(members) == {str(SEED)}, "who is named is looked for without end"


def test_members_when_their_name_has_addresses_of_both_ip_versions_then_each_is_one() -> None:
    members = ChangingMembers((SEED,), OWN, 3)
    members.place({OWN: (OWN.host,)})
    members.nodes({SEED: (SEED.host, "fd00::1")})
    assert known(members) == {str(SEED)}


def test_members_when_somebody_tells_of_thousands_then_bounded() -> None:
    members = made()
    members.learn((Peer(f"10.1.{net}.{host}", 1) for net in range(9) for host in range(99)), 0.0)
    assert len(known(members)) == NODES_MAX


def test_member_when_its_machine_loses_power_then_forgotten_though_nobody_said_so() -> None:
    members = made()
    for place in (SEED, *OTHERS):
        members.learn([place], 0.0)
        members.met(node_id_of(place))
    gone, *rest = (node_id_of(place) for place in (*OTHERS, SEED))
    members.lost(rest[0], 0.0)  # somebody was wrong about it
    for now in range(int(FORGET_SECONDS) + 3):
        members.look({*rest}, float(now))
        members.forget(float(now))
    assert known(members) == {str(place) for place in (SEED, *OTHERS[1:])}
    assert gone not in members.words()
