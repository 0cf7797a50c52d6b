"""Tests for the replicated records: operation encoding, snapshots and stale operations."""

import json
from random import Random

import pytest

from tests.support.cases import in_one_test
from unisono._base.errors import WireError
from unisono._fencing.core import records as records_module
from unisono._fencing.core.backend import Machine, Outcome
from unisono._fencing.core.decision import PowerState
from unisono._fencing.core.operations import (
    CommandResult,
    Heartbeat,
    HostFenced,
    HostInventory,
    HostLeaving,
    HostLost,
    Operation,
    PowerCommand,
    ReleaseRequest,
    StatusQuery,
    StatusReply,
    decode_operation,
    encode_operation,
)
from unisono._fencing.core.records import Records

WEB = Machine("web", "6695eb01-f6a4-8304-79aa-97f2502e193f", is_on=True)
OPERATIONS: tuple[Operation, ...] = (
    HostInventory(7, 4, "host1", [WEB, Machine("db", "", is_on=False)], is_complete=False),
    Heartbeat(), HostLeaving(7, is_empty=True), HostLost(2, 8, 4),
    HostFenced(2, 8, 30, "Pacemaker"),
    StatusQuery(9, "key", "w\udcffb"), StatusReply(1, 9, PowerState.ON, *WEB[:2]),
    PowerCommand(9, 1, 1, "web"),
    CommandResult(1, 9, Outcome.DONE, "", was_stopped=True), ReleaseRequest("key"),
)  # fmt: skip


@in_one_test("operation", OPERATIONS)
def test_operations_round_trip(operation: Operation) -> None:
    assert decode_operation(encode_operation(operation)) == operation


@in_one_test(
    "data",
    [
        b"", b"7", b"[]", b"{}", b'{"Heartbeat": 1}', b"\xff", b'["HostInventory"]',
        b'["Other"]', b"[[]]",
        b'["Heartbeat", 1]', b'["HostLost", 1, 2, "3"]', b'["HostLost", 1, 2, true]',
        b"[" * 100_000,
        b'["StatusReply", 1, 2, "MAYBE", "", "", false]',
        b'["StatusReply", 1, 2, [], "", "", false]',
        b'["HostInventory", 1, 2, "a", [["web", "", 1]], true]',
        b'["HostInventory", 1, 2, "a", {}, true]',
    ],
)  # fmt: skip
def test_malformed_operation_raises_wire_error(data: bytes) -> None:
    with pytest.raises(WireError):
        decode_operation(data)


def test_wire_tags_are_stable() -> None:
    tags = [json.loads(encode_operation(operation))[0] for operation in OPERATIONS]
    assert " ".join(tags) == (
        "HostInventory Heartbeat HostLeaving HostLost HostFenced StatusQuery StatusReply "
        "PowerCommand CommandResult ReleaseRequest"
    )


def copy(records: Records) -> Records:
    other = Records()
    other.restore(iter(list(records.snapshot())))
    return other


def state(records: Records) -> list[bytes]:
    return list(records.snapshot())


@in_one_test("seed", range(20))
def test_replicas_restored_from_snapshots_stay_identical(seed: int) -> None:
    random, records = Random(seed), Records()
    copies = [records]
    for index in range(200):
        node, other = random.randint(1, 3), random.randint(1, 3)
        incarnation, ring = random.randint(1, 2), index // 9
        machine = Machine(random.choice("abc"), "", random.random() < 0.5)
        lost_at = records.hosts[other].lost_at if other in records.hosts else 1
        operations: list[Operation] = [
            HostInventory(incarnation, ring, f"host{node}", [machine], random.random() < 0.9),
            HostLeaving(incarnation, random.random() < 0.5),
            HostLost(other, incarnation, ring),
            HostFenced(other, incarnation, lost_at, "x"),
            StatusQuery(index, random.choice("kl"), "a"),
            StatusReply(other, index, PowerState.ON, random.choice("abc")),
        ]
        operation = random.choice(operations)
        for replica in copies:
            replica.apply(operation, node)
        if index % 50 == 49:
            copies.append(copy(records))
    assert all(state(replica) == state(records) for replica in copies)


def lost() -> Records:
    """Return records in which host 2 was lost while running a VM."""
    records = Records()
    records.apply(HostInventory(10, 1, "host1", []), 1)
    records.apply(HostInventory(20, 1, "host2", [WEB]), 2)
    records.apply(HostLost(2, 20, 2), 1)
    return records


def is_clear(records: Records) -> bool:
    return records.hosts[2].is_clear


def test_confirmation_applies_to_one_loss_only() -> None:
    records = lost()
    confirmed = HostFenced(2, 20, records.hosts[2].lost_at, "administrator")
    records.apply(confirmed, 1)
    assert is_clear(records)
    records.apply(HostInventory(20, 3, "host2", [WEB]), 2)
    records.apply(HostLost(2, 20, 4), 1)
    assert not is_clear(records)
    records.apply(confirmed, 1)  # a delayed duplicate
    assert not is_clear(records)


def test_confirmation_for_previous_incarnation_is_ignored() -> None:
    records = lost()
    lost_at = records.hosts[2].lost_at
    records.apply(HostInventory(21, 3, "host2", []), 2)
    records.apply(HostLost(2, 20, 4), 1)
    assert records.hosts[2].is_present
    records.apply(HostLost(2, 21, 4), 1)
    records.apply(HostFenced(2, 20, lost_at, "x"), 1)
    assert not is_clear(records)


def test_stale_loss_report_is_ignored_after_rejoin() -> None:
    records = lost()
    records.apply(HostInventory(20, 5, "host2", []), 2)
    records.apply(HostLost(2, 20, 4), 1)
    assert records.hosts[2].is_present
    records.apply(HostLost(2, 20, 5), 1)  # the daemon exited in the same ring
    assert not records.hosts[2].is_present


def test_empty_host_is_clear_until_it_rejoins_without_daemon() -> None:
    for is_empty in (True, False):
        records = Records()
        records.apply(HostInventory(20, 1, "host2", []), 2)
        records.apply(HostLeaving(20, is_empty), 2)
        assert is_clear(records) is is_empty
        records.apply(HostLost(2, 20, 1), 1)  # the others report the exit
        assert is_clear(records) is is_empty
        records.apply(HostLost(2, 20, 3), 1)
        assert not is_clear(records)


def test_migrating_vm_is_recorded_on_both_hosts() -> None:
    records = lost()
    records.apply(HostInventory(10, 2, "host1", [WEB]), 1)
    assert [host.was_running for host in records.host_states("web", {}, ())] == [True, True]
    assert records.list_machines() == (WEB,)
    records.apply(HostInventory(21, 3, "host2", [WEB._replace(is_on=False)]), 2)
    assert [host.was_running for host in records.host_states(WEB.uuid.upper(), {}, ())] == [
        True,
        False,
    ]
    records.apply(HostInventory(10, 2, "host1", []), 1)
    assert records.is_known("web")  # although no host lists it
    assert records.list_machines() == (WEB._replace(is_on=False),)


def test_recreated_vm_hides_its_predecessor() -> None:
    records, new, newer = Records(), WEB._replace(uuid="new"), WEB._replace(uuid="newer")
    for machines in ([WEB], [new], []):
        records.apply(HostInventory(10, 1, "host1", machines), 1)
    assert records.list_machines() == (new._replace(is_on=False),)
    records.apply(HostInventory(10, 1, "host1", [newer]), 1)
    assert records.list_machines() == (newer,)
    records.apply(HostInventory(20, 1, "host2", [WEB]), 2)  # different VMs on two hosts
    assert set(records.list_machines()) == {newer, WEB}


def test_incomplete_inventory_keeps_known_vms() -> None:
    records = lost()
    records.apply(HostInventory(21, 3, "host2", [], is_complete=False), 2)
    assert records.host_states("web", {}, ())[1].was_running


def test_unannounced_member_is_not_clear() -> None:
    hosts = lost().host_states("web", {}, (1, 3))
    assert (hosts[0].node, hosts[0].power_state, hosts[0].is_clear) == (3, PowerState.NONE, False)


def test_host_in_a_view_is_not_clear_even_if_it_never_announces_itself() -> None:
    records = lost()
    confirmed = HostFenced(2, 20, records.hosts[2].lost_at, "administrator")
    records.apply(confirmed, 1)
    assert not records.host_states("web", {}, (2,))[0].is_clear
    records.start_view([(1, "aa"), (2, ""), (3, "cc")])
    records.apply(confirmed, 1)
    hosts = records.host_states("web", {1: PowerState.ABSENT}, (1,))
    assert [(host.node, host.is_clear) for host in hosts] == [(1, True), (2, False), (3, False)]


def test_leaving_daemon_stays_clear_until_another_one_joins() -> None:
    records = Records()
    records.apply(HostInventory(20, 1, "host2", []), 2)
    records.apply(HostLeaving(20, True, "aa"), 2)
    records.start_view([(2, "aa")])
    assert is_clear(records)
    records.start_view([(2, "bb")])
    assert not is_clear(records)


def test_request_has_one_coordinator_at_a_time() -> None:
    records = Records()
    for node in (1, 2):
        records.apply(HostInventory(10 * node, 1, f"host{node}", []), node)
    for node in (2, 1):
        records.apply(StatusQuery(node, "key", "web"), node)
    assert [records.is_coordinator("key", node) for node in (1, 2)] == [False, True]
    records.apply(ReleaseRequest("key"), 1)  # not the coordinator
    assert records.is_coordinator("key", 2)
    records.apply(ReleaseRequest("key"), 2)
    records.apply(StatusQuery(4, "key", "web"), 2)
    assert records.is_coordinator("key", 2)
    records.apply(HostLost(2, 20, 2), 1)
    records.apply(StatusQuery(5, "key", "web"), 1)
    assert records.is_coordinator("key", 1)


def test_merged_host_is_clear_only_if_both_partitions_agree() -> None:
    records, other = lost(), lost()
    for replica in (records, other):
        replica.apply(HostFenced(2, 20, replica.hosts[2].lost_at, "x"), 1)
    other.apply(HostInventory(30, 3, "host3", [Machine("db", "", is_on=True)]), 3)
    both = copy(records)
    both.merge(other.snapshot())
    assert is_clear(both)
    assert both.is_known("db")
    assert 3 in both.hosts
    other = lost()
    both.merge(other.snapshot())
    assert not is_clear(both)


def test_eviction_prefers_stopped_vms_and_clear_hosts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(records_module, "FENCING_MACHINES_MAX", 2)
    monkeypatch.setattr(records_module, "FENCING_HOSTS_MAX", 2)
    monkeypatch.setattr(records_module, "FENCING_TRACKED_REQUESTS_MAX", 2)
    records = lost()
    records.apply(
        HostInventory(10, 1, "host1", [Machine("old", "", False), Machine("new", "", False)]), 1
    )
    assert [vm.name for vm in records.machines.values()] == ["web", "new"]
    records.apply(HostFenced(2, 20, records.hosts[2].lost_at, "x"), 1)
    records.apply(HostInventory(30, 1, "host3", []), 3)
    assert [*records.hosts] == [1, 3]
    for key in "abc":
        records.apply(StatusQuery(1, key, "web"), 1)
    assert [*records.requests] == ["b", "c"]


def test_snapshot_from_other_version_is_rejected() -> None:
    with pytest.raises(WireError):
        Records().restore([json.dumps(["other", 1]).encode()])
