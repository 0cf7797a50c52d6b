"""Tests of the catalog and its commands, driven by log entries without a cluster."""

from typing import Any

import pytest

from tests.store.support.lab import CLIENT, MEMBER, NAME, Requests
from tests.support.cases import in_one_test
from unisono._base.errors import UsageError, WireError
from unisono.replication.protocol.log import LogEntry
from unisono.store.state.catalog import Catalog
from unisono.store.state.operations import ClientWrite
from unisono.store.wire.keys import encode_key
from unisono.store.wire.plain_values import encode


def put(key: Any, value: Any) -> tuple[Any, ...]:
    """Return the call that `Dict.set` submits."""
    return "put", key, encode(value)


def test_bulk_execution_equals_individual_calls() -> None:
    log = Requests()
    calls = [put("a", 1), put("b", 2), put("a", [3]), ("clear",), put("c", 4)]
    wrong = [put("d", 5), put(["e"], 6), ("put", "f"), put("g", 7), put("h", 8)]
    outcomes = log.call(*calls, *wrong)
    assert [*log.catalogs[0].export(NAME).items()] == [*zip("cdgh", (4, 5, 7, 8), strict=True)]
    assert [index for index, each in enumerate(outcomes) if type(each) is str] == [6, 7]


@pytest.mark.parametrize(
    ("third", "expected"), [(3, [1, -1, 2, 6]), ("x", [1, -1, "UsageError", 3])]
)
def test_bulk_execution_returns_each_result(third: object, expected: list[Any]) -> None:
    log = Requests()
    assert log.call(*[("add", amount) for amount in (1, -2, third, 4)], kind="Counter") == expected
    assert log.catalogs[0].export(NAME) == expected[-1]


def test_snapshot_is_as_of_the_call() -> None:
    log, recipient = Requests(), Catalog()
    log.call(*(put(f"K{number}", [number]) for number in range(100)))
    records = log.catalogs[0].snapshot()
    log.call(put("K5", "late"), ("delete", "K6"), put("NEW", 1))
    receiver = recipient.begin_restore()
    for record in records:
        receiver.add(record)
    receiver.finish()
    assert recipient.export(NAME) == {f"K{number}": [number] for number in range(100)}


def test_objects_are_described_and_exported() -> None:
    log = Requests()
    (catalog,) = log.catalogs
    for start in range(0, 300, 50):
        log.call(*(put(encode_key(number), "x" * 10_000) for number in range(start, start + 50)))
    (found,) = catalog.describe()
    assert (found.name, found.type_name) == ("items", "Dict")
    assert 2_700_000 < found.size < 3_300_000
    assert catalog.export("items")[299] == "x" * 10_000
    with pytest.raises(UsageError, match="no object named 'other'"):
        catalog.export("other")


@in_one_test("operation", [b"\xc1", encode([]), encode([99, NAME]), encode([1, NAME])])
def test_malformed_operation_changes_nothing(operation: bytes) -> None:
    log = Requests()
    (catalog,) = log.catalogs
    log.call(put("a", 1))
    log.index += 1
    catalog.apply(LogEntry(log.index, b"", MEMBER, 0, (1, 1), operation))
    log.call(put("b", 2))
    assert [*catalog.objects] == [NAME]
    assert catalog.export(NAME) == {"a": 1, "b": 2}


@in_one_test(
    "runs",
    [
        5,
        [5],
        [[]],
        [["put", 2, ["a"]]],
        [["put", 2, ["a", b"2", "b"]]],
        [["put", -1, ["a", b"2"]]],
        [[["put"], 2, ["a", b"2"]]],
        [["clear", 0, [None] * 513]],
        [["__init__", 0, [None]], ["get", 1, ["a"]], ["_", 0, []]],
    ],
)
def test_malformed_batch_changes_nothing(runs: Any) -> None:
    log = Requests()
    (catalog,) = log.catalogs
    log.call(put("a", 1))
    session = catalog.leases.sessions[CLIENT]
    log.append(ClientWrite(session.id, 1, 2, 1, (), "Dict", NAME, runs=encode(runs)))
    assert session.number == 2
    assert catalog.export(NAME) == {"a": 1}


@in_one_test("record", [b"", b"H\xc1", b"O\x90", b"S\x90", b"X"])
def test_malformed_snapshot_record_is_rejected(record: bytes) -> None:
    with pytest.raises(WireError):
        Catalog().begin_restore().add(record)
