"""Tests for the replicated records: operation encoding, snapshots and stale operations."""

from random import Random

import pytest

from tests.support.cases import in_one_test
from unisono._base.errors import WireError
from unisono._fencing.core import machine_records
from unisono._fencing.core import records as records_module
from unisono._fencing.core.backend import Outcome
from unisono._fencing.core.decision import PowerState
from unisono._fencing.core.operations import (
    CommandResult,
    ConfirmationEnded,
    Heartbeat,
    HostFenced,
    HostInventory,
    HostLeaving,
    HostLost,
    HostRetired,
    Listing,
    Operation,
    PlacementClaims,
    PowerCommand,
    ReleaseRequest,
    StatusQuery,
    StatusReply,
    VirtdInventory,
    decode_operation,
    encode_operation,
)
from unisono._fencing.core.records import Records
from unisono._fencing.core.versions import GROUP_LEVELS, UnsupportedLevel

WEB = Listing("web", "6695eb01-f6a4-8304-79aa-97f2502e193f", PowerState.ON)
WEB_OFF = WEB._replace(power_state=PowerState.OFF)
OPERATIONS: tuple[Operation, ...] = (
    HostInventory(7, 4, "host1", [WEB, Listing("d\udcffb", "", PowerState.SAVED)], False, True),
    Heartbeat(4, [1]), HostLeaving(7), HostLost(2, 8, 4), HostFenced(2, 8, 30, 60_000),
    StatusQuery(9, "key", "w\udcffb"), StatusReply(1, 9, PowerState.ON, 3, 4),
    PowerCommand(9, 1, 1, "web"),
    CommandResult(1, 9, Outcome.DONE, "", was_stopped=True), ReleaseRequest("key"),
    ConfirmationEnded(2, 31), HostRetired(2, 8, 30), PlacementClaims({"web": 1}),
    VirtdInventory(3, [WEB]),
)  # fmt: skip


@in_one_test("operation", OPERATIONS)
def test_operations_round_trip(operation: Operation) -> None:
    assert decode_operation(encode_operation(operation)) == (GROUP_LEVELS.low, operation)


@in_one_test(
    "data",
    [
        b"", b"7", b"[]", b"{}", b'{"Heartbeat": 1}', b"\xff", b'[3, "HostInventory"]',
        b'[3, "Other"]', b"[[]]", b"[Infinity]", b'["Heartbeat"]',
        b'[3, "Heartbeat", 1]', b'[3, "HostLost", 1, 2, "3"]', b'[3, "HostLost", 1, 2, true]',
        b"[" * 100_000,
        b'[3, "StatusReply", 1, 2, "MAYBE", 0, 0]',
        b'[3, "StatusReply", 1, 2, [], 0, 0]',
        b'[3, "HostInventory", 1, 2, "a", [["web", "", 1]], true]',
        b'[3, "HostInventory", 1, 2, "a", {}, true]',
    ],
)  # fmt: skip
def test_malformed_operation_raises_wire_error(data: bytes) -> None:
    with pytest.raises(WireError):
        decode_operation(data)


def test_other_level_is_recognised() -> None:
    with pytest.raises(UnsupportedLevel):
        decode_operation(b'[99, "Heartbeat", 4, []]')
    with pytest.raises(UnsupportedLevel):
        Records().restore([b'["records", 99, "any", "layout"]'])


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
        machine = Listing(random.choice("ab\udcff"), "", random.choice([*PowerState][:4]))
        lost_at = records.hosts[other].lost_at if other in records.hosts else 1
        operations: list[Operation] = [
            HostInventory(incarnation, ring, f"host{node}", [machine], random.random() < 0.9),
            HostLeaving(incarnation),
            HostRetired(other, incarnation, lost_at),
            PlacementClaims({"a": index}),
            HostLost(other, incarnation, ring),
            HostFenced(other, incarnation, lost_at, 1000),
            StatusQuery(index, random.choice("kl"), "a"),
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


def is_confirmed(records: Records) -> bool:
    return records.hosts[2].is_confirmed


def test_confirmation_applies_to_one_loss_only() -> None:
    records = lost()
    confirmed = HostFenced(2, 20, records.hosts[2].lost_at, 1000)
    records.apply(confirmed, 1)
    assert is_confirmed(records)
    records.apply(HostInventory(20, 3, "host2", [WEB]), 2)
    records.apply(HostLost(2, 20, 4), 1)
    assert not is_confirmed(records)
    records.apply(confirmed, 1)  # a delayed duplicate
    assert not is_confirmed(records)


def test_confirmation_for_previous_incarnation_is_ignored() -> None:
    records = lost()
    lost_at = records.hosts[2].lost_at
    records.apply(HostInventory(21, 3, "host2", []), 2)
    records.apply(HostLost(2, 20, 4), 1)
    assert records.hosts[2].is_present
    records.apply(HostLost(2, 21, 4), 1)
    records.apply(HostFenced(2, 20, lost_at, 1000), 1)
    assert not is_confirmed(records)


def test_stale_loss_report_is_ignored_after_rejoin() -> None:
    records = lost()
    records.apply(HostInventory(20, 5, "host2", []), 2)
    records.apply(HostLost(2, 20, 4), 1)
    assert records.hosts[2].is_present
    records.apply(HostLost(2, 20, 5), 1)  # the daemon exited in the same ring
    assert not records.hosts[2].is_present


def test_confirmation_ends_when_the_host_appears_in_a_view() -> None:
    records = lost()
    confirmed = HostFenced(2, 20, records.hosts[2].lost_at, 1000)
    records.apply(confirmed, 1)
    records.start_view([1, 2, 3])
    records.apply(confirmed, 1)
    assert not is_confirmed(records)
    assert records.hosts[3].name == "node-id-3"


def announce(records: Records, node: int, *machines: Listing, is_complete: bool = True) -> None:
    records.apply(HostInventory(10 * node, 1, f"host{node}", [*machines], is_complete), node)


def test_placement_follows_only_a_completed_migration() -> None:
    records = Records()
    announce(records, 2, WEB)
    record = records.machines.records[WEB.uuid]
    announce(records, 1, WEB._replace(power_state=PowerState.MIGRATING))
    announce(records, 2, WEB_OFF)
    announce(records, 1)
    assert record.placement == [2]
    announce(records, 2, WEB)
    announce(records, 1, WEB)
    announce(records, 2)
    assert record.placement == [1, 2]


def test_latest_stored_claim_wins_unless_the_vm_is_running() -> None:
    records = Records()
    for node, moves in ((1, 3), (2, 5), (3, 4)):
        announce(records, node, WEB_OFF)
        records.apply(PlacementClaims({WEB.uuid: moves}), node)
    assert records.machines.claims_of(2) == {WEB.uuid: 5}
    announce(records, 1, WEB)
    records.apply(PlacementClaims({WEB.uuid: 9}), 3)
    assert records.machines.claims_of(1) == {WEB.uuid: 10}


def test_recreated_vm_hides_its_predecessor() -> None:
    records = Records()
    for uuid in ("old", "new"):
        announce(records, 1, WEB._replace(uuid=uuid))
    announce(records, 1)
    assert records.machines.list_all(is_snapshot=True) == (("web", "new", False),)
    assert records.machines.list_all(is_snapshot=False) == (("web", "new", True),)
    assert records.machines.resolve("web", [1]) == ["new"]
    announce(records, 1, Listing("shop", "old", PowerState.ON))  # the name may mean this one
    assert not records.machines.resolve("web", [1])


def test_incomplete_inventory_keeps_running_vms() -> None:
    records = lost()
    announce(records, 2, is_complete=False)
    announce(records, 2, WEB_OFF, is_complete=False)
    assert records.machines.list_on(2) == ["web"]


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


def test_merged_host_is_guarded_only_if_both_partitions_agree() -> None:
    records, other = Records(), lost()
    records.apply(HostInventory(20, 1, "host2", [], is_guarded=True), 2)
    records.merge(copy(records).snapshot())
    assert records.hosts[2].is_guarded
    records.merge(other.snapshot())
    assert not records.hosts[2].is_guarded
    assert records.machines.list_on(2) == ["web"]
    assert 1 in records.hosts


def test_eviction_prefers_stopped_vms_and_retired_hosts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine_records, "FENCING_MACHINES_MAX", 2)
    monkeypatch.setattr(records_module, "FENCING_HOSTS_MAX", 2)
    monkeypatch.setattr(records_module, "FENCING_TRACKED_REQUESTS_MAX", 2)
    records = lost()
    announce(records, 1, *(Listing(name, "", PowerState.OFF) for name in ("old", "new")))
    assert [*records.machines.records] == [WEB.uuid, "new"]
    records.apply(HostRetired(2, 20, records.hosts[2].lost_at), 1)
    running = [Listing(name, "", PowerState.ON) for name in "abc"]
    records.apply(HostInventory(30, 1, "host3", running, is_guarded=True), 3)
    assert [*records.hosts] == [1, 3]
    assert not records.hosts[3].is_guarded  # one of its VMs was forgotten
    for key in "abc":
        records.apply(StatusQuery(1, key, "web"), 1)
    assert [*records.requests] == ["b", "c"]


@in_one_test("record", [b'["place", 1]', b'["host", {}]', b"\xff"])
def test_malformed_snapshot_is_rejected(record: bytes) -> None:
    with pytest.raises(WireError):
        Records().restore([record])
