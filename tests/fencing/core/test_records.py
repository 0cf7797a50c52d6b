"""What all host daemons know alike: operations, copies, and what does not count any more."""

import json
from random import Random

import pytest

from tests.support.cases import in_one_test
from unisono._base.errors import WireError
from unisono._fencing.core import records as records_module
from unisono._fencing.core.backend import Machine, Outcome
from unisono._fencing.core.decision import Word
from unisono._fencing.core.operations import (
    Act,
    Alive,
    Ask,
    Done,
    Fenced,
    Gone,
    Here,
    Leaving,
    Operation,
    Pass,
    Say,
    decode_operation,
    encode_operation,
)
from unisono._fencing.core.records import Records

WEB = Machine("web", "6695eb01-f6a4-8304-79aa-97f2502e193f", is_on=True)
OPERATIONS: tuple[Operation, ...] = (
    Here(7, 4, "host1", [WEB, Machine("db", "", is_on=False)], is_complete=False),
    Alive(), Leaving(7, is_empty=True), Gone(2, 8, 4), Fenced(2, 8, 30, "Pacemaker"),
    Ask(9, "key", "web"), Say(1, 9, Word.ON, *WEB[:2]), Act(9, 1, 1, "web"),
    Done(1, 9, Outcome.DONE, "", has_ended_it=True), Pass("key"),
)  # fmt: skip


@in_one_test("operation", OPERATIONS)
def test_operation_when_sent_then_the_same_arrives(operation: Operation) -> None:
    assert decode_operation(encode_operation(operation)) == operation


@in_one_test(
    "data",
    [
        b"", b"7", b"[]", b"{}", b'{"Alive": 1}', b"\xff", b'["Here"]', b'["Other"]', b"[[]]",
        b'["Alive", 1]', b'["Gone", 1, 2, "3"]', b'["Gone", 1, 2, true]', b"[" * 100_000,
        b'["Say", 1, 2, "MAYBE", "", "", false]', b'["Say", 1, 2, [], "", "", false]',
        b'["Here", 1, 2, "a", [["web", "", 1]], true]', b'["Here", 1, 2, "a", {}, true]',
    ],
)  # fmt: skip
def test_operation_when_it_is_none_then_a_wire_error(data: bytes) -> None:
    with pytest.raises(WireError):
        decode_operation(data)


def copy(records: Records) -> Records:
    other = Records()
    other.restore(iter(list(records.snapshot())))
    return other


def state(records: Records) -> list[bytes]:
    return list(records.snapshot())


@in_one_test("seed", range(20))
def test_records_when_copied_at_any_place_then_stay_equal(seed: int) -> None:
    random, records = Random(seed), Records()
    copies = [records]
    for place in range(200):
        node, other = random.randint(1, 3), random.randint(1, 3)
        incarnation, ring = random.randint(1, 2), place // 9
        machine = Machine(random.choice("abc"), "", random.random() < 0.5)
        gone = records.hosts[other].gone if other in records.hosts else 1
        operations: list[Operation] = [
            Here(incarnation, ring, f"host{node}", [machine], random.random() < 0.9),
            Leaving(incarnation, random.random() < 0.5),
            Gone(other, incarnation, ring),
            Fenced(other, incarnation, gone, "x"),
            Ask(place, random.choice("kl"), "a"),
            Say(other, place, Word.ON, random.choice("abc")),
        ]
        operation = random.choice(operations)
        for each in copies:
            each.apply(operation, node)
        if place % 50 == 49:
            copies.append(copy(records))
    assert all(state(each) == state(records) for each in copies)


def lost() -> Records:
    """Host 2 had a machine, and is gone."""
    records = Records()
    records.apply(Here(10, 1, "host1", []), 1)
    records.apply(Here(20, 1, "host2", [WEB]), 2)
    records.apply(Gone(2, 20, 2), 1)
    return records


def is_clear(records: Records) -> bool:
    return records.hosts[2].is_clear


def test_fencing_when_confirmed_then_counts_for_that_loss_only() -> None:
    records = lost()
    confirmed = Fenced(2, 20, records.hosts[2].gone, "administrator")
    records.apply(confirmed, 1)
    assert is_clear(records)
    records.apply(Here(20, 3, "host2", [WEB]), 2)
    records.apply(Gone(2, 20, 4), 1)
    assert not is_clear(records)
    records.apply(confirmed, 1)  # it has waited for the network
    assert not is_clear(records)


def test_fencing_when_another_daemon_runs_there_by_now_then_does_not_count() -> None:
    records = lost()
    gone = records.hosts[2].gone
    records.apply(Here(21, 3, "host2", []), 2)
    records.apply(Gone(2, 20, 4), 1)
    assert records.hosts[2].is_there
    records.apply(Gone(2, 21, 4), 1)
    records.apply(Fenced(2, 20, gone, "x"), 1)
    assert not is_clear(records)


def test_loss_when_told_late_then_who_has_come_back_is_there() -> None:
    records = lost()
    records.apply(Here(20, 5, "host2", []), 2)
    records.apply(Gone(2, 20, 4), 1)
    assert records.hosts[2].is_there
    records.apply(Gone(2, 20, 5), 1)  # its process ended in the same ring
    assert not records.hosts[2].is_there


def test_host_when_it_leaves_empty_then_clear_until_it_is_back_without_daemon() -> None:
    for is_empty in (True, False):
        records = Records()
        records.apply(Here(20, 1, "host2", []), 2)
        records.apply(Leaving(20, is_empty), 2)
        assert is_clear(records) is is_empty
        records.apply(Gone(2, 20, 1), 1)  # the others see the process end
        assert is_clear(records) is is_empty
        records.apply(Gone(2, 20, 3), 1)
        assert not is_clear(records)


def test_machine_when_it_moves_then_known_at_both_places_until_the_lists_say_otherwise() -> None:
    records = lost()
    records.apply(Here(10, 2, "host1", [WEB]), 1)
    assert [host.had_it for host in records.situate("web", {}, ())] == [True, True]
    assert records.list_machines() == (WEB,)
    records.apply(Here(21, 3, "host2", [WEB._replace(is_on=False)]), 2)
    assert [host.had_it for host in records.situate(WEB.uuid.upper(), {}, ())] == [True, False]
    records.apply(Here(10, 2, "host1", []), 1)
    assert records.is_known("web")  # though no host has it any more
    assert records.list_machines() == (WEB._replace(is_on=False),)


def test_machine_when_made_anew_under_its_name_then_the_former_one_is_not_listed() -> None:
    records, new, newer = Records(), WEB._replace(uuid="new"), WEB._replace(uuid="newer")
    for machines in ([WEB], [new], []):
        records.apply(Here(10, 1, "host1", machines), 1)
    assert records.list_machines() == (new._replace(is_on=False),)
    records.apply(Here(10, 1, "host1", [newer]), 1)
    assert records.list_machines() == (newer,)
    records.apply(Here(20, 1, "host2", [WEB]), 2)  # two hosts have different ones
    assert set(records.list_machines()) == {newer, WEB}


def test_machine_when_the_hypervisor_is_silent_then_still_known_there() -> None:
    records = lost()
    records.apply(Here(21, 3, "host2", [], is_complete=False), 2)
    assert records.situate("web", {}, ())[1].had_it


def test_member_when_it_has_not_told_of_itself_then_may_run_anything() -> None:
    hosts = lost().situate("web", {}, (1, 3))
    assert (hosts[0].node, hosts[0].word, hosts[0].is_clear) == (3, Word.NONE, False)


def test_request_when_several_hosts_have_it_then_one_answers_and_another_after_its_end() -> None:
    records = Records()
    for node in (1, 2):
        records.apply(Here(10 * node, 1, f"host{node}", []), node)
    for node in (2, 1):
        records.apply(Ask(node, "key", "web"), node)
    assert [records.answers("key", node) for node in (1, 2)] == [False, True]
    records.apply(Pass("key"), 1)  # it is not this host's
    assert records.answers("key", 2)
    records.apply(Pass("key"), 2)
    records.apply(Ask(4, "key", "web"), 2)
    assert records.answers("key", 2)
    records.apply(Gone(2, 20, 2), 1)
    records.apply(Ask(5, "key", "web"), 1)
    assert records.answers("key", 1)


def test_parts_when_both_have_gone_on_then_a_host_is_clear_only_if_both_say_so() -> None:
    records, other = lost(), lost()
    for each in (records, other):
        each.apply(Fenced(2, 20, each.hosts[2].gone, "x"), 1)
    other.apply(Here(30, 3, "host3", [Machine("db", "", is_on=True)]), 3)
    both = copy(records)
    both.merge(other.snapshot())
    assert is_clear(both)
    assert both.is_known("db")
    assert 3 in both.hosts
    other = lost()
    both.merge(other.snapshot())
    assert not is_clear(both)


def test_records_when_there_are_too_many_then_what_is_off_is_forgotten_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(records_module, "FENCING_MACHINES_MAX", 2)
    monkeypatch.setattr(records_module, "FENCING_HOSTS_MAX", 2)
    monkeypatch.setattr(records_module, "FENCING_REQUESTS_REMEMBERED_MAX", 2)
    records = lost()
    records.apply(Here(10, 1, "host1", [Machine("old", "", False), Machine("new", "", False)]), 1)
    assert [each.name for each in records.machines.values()] == ["web", "new"]
    records.apply(Fenced(2, 20, records.hosts[2].gone, "x"), 1)
    records.apply(Here(30, 1, "host3", []), 3)
    assert [*records.hosts] == [1, 3]
    for key in "abc":
        records.apply(Ask(1, key, "web"), 1)
    assert [*records.requests] == ["b", "c"]


def test_copy_when_of_another_version_then_refused() -> None:
    with pytest.raises(WireError):
        Records().restore([json.dumps(["other", 1]).encode()])
