"""Tests of the catalog and its command machines, driven by log entries without a cluster."""

from collections.abc import Iterable
from typing import Any

import pytest

from tests.support.cases import in_one_test
from unisono._base.errors import CommitUnknown, Diverged, UsageError, WireError
from unisono.replicated._levels import LEVELS
from unisono.replicated._limits import PLAIN_DEPTH_MAX
from unisono.replicated._log.protocol.configuration import Configuration
from unisono.replicated._log.protocol.log import Entry, Participant, ViewRecord
from unisono.replicated._log.protocol.snapshot import cut_into_chunks
from unisono.replicated._state import results
from unisono.replicated._state.catalog import PENDING_KEY, Catalog, is_builtin
from unisono.replicated._state.catalog_object import CatalogObject
from unisono.replicated._state.collection_types import CounterState
from unisono.replicated._state.command_batch import CommandBatch
from unisono.replicated._state.command_machine import CommandMachine
from unisono.replicated._state.key_encoding import encode_key
from unisono.replicated._state.keys.dictionary import DictState
from unisono.replicated._state.operations import (
    Batch,
    ImageChunk,
    Open,
    Vote,
    encode_operation,
)
from unisono.replicated._state.outcomes import Failure
from unisono.replicated._state.plain_values import encode
from unisono.replicated._state.program import describe_program
from unisono.replicated._state.replicated_object import Replicated, command

NAME = b"object"
ANN, BOB, EVE = CLIENTS = b"a", b"b", b"e"


class Replica:
    """A catalog in which one object may be live."""

    def __init__(self) -> None:
        self.catalog = Catalog()
        self.errors: list[Exception] = []

    def on_applied(self) -> None:
        pass

    def on_failed(self, error: Exception) -> None:
        self.errors.append(error)

    @property
    def target(self) -> CatalogObject:
        return self.catalog.objects[NAME]

    @property
    def machine(self) -> CommandMachine[Any]:
        assert self.target.machine is not None
        return self.target.machine

    def attach(self, cls: type[Replicated]) -> Any:
        for _ in self.target.attach(cls, self):
            pass
        return self.machine.object

    def restore(self, records: Iterable[bytes]) -> None:
        receiver = self.catalog.begin_restore()
        for record in records:
            receiver.add(record)
        receiver.finish()


class Log:
    """Feeds the same entries to several replicas."""

    def __init__(self, count: int = 1) -> None:
        self.replicas = [Replica() for _ in range(count)]
        self.index = 0
        self.view(*CLIENTS)

    def view(
        self, *clients: bytes, lagging: tuple[bytes, ...] = (), is_forced: bool = False
    ) -> None:
        self.index += 1
        participants = tuple(Participant((1, each[0]), each, each, "", False) for each in clients)
        configuration = Configuration(b"cluster", (), 3, 3, False, 0, level=LEVELS.high)
        processes = tuple((1, each[0]) for each in lagging)
        for replica in self.replicas:
            record = ViewRecord(self.index, configuration, participants, processes, is_forced)
            replica.catalog.start_view(self.index, record)

    def append(self, client: bytes, operation: object) -> None:
        self.index += 1
        data = operation if isinstance(operation, bytes) else encode_operation(operation)
        for replica in self.replicas:
            replica.catalog.apply(Entry(self.index, b"", client, 0, (1, client[0]), data))

    def open(self, client: bytes, cls: type[Replicated]) -> None:
        image = tuple(CommandMachine(cls, is_verified=False).snapshot())
        self.append(client, Open(NAME, describe_program(cls), is_builtin(cls), image))

    def call(self, client: bytes, *calls: tuple[Any, ...], received: int = 0) -> int:
        """Append a batch and return its number."""
        batch = CommandBatch()
        for name, *arguments in calls:
            batch.add(name, tuple(arguments), None)
        version = self.replicas[0].target.state.program.version
        self.append(
            client, Batch(NAME, version, self.index + 1, received, 0, 0, encode(batch.runs))
        )
        return self.index

    def vote(self, client: bytes, replica: Replica) -> None:
        digests = replica.machine.digests(replica.target.state.verified, 1_000)
        self.append(client, Vote(NAME, replica.target.state.verified, digests, False))


class SoldOut(Exception):
    """An exception from the application's own module."""


class TooFew(Exception):
    """An exception that cannot be rebuilt from its `args`."""

    def __init__(self, left: int) -> None:
        super().__init__(f"only {left:d} left")


class Shop(Replicated):
    """A class whose command raises various exceptions."""

    def __init__(self) -> None:
        self.sold: dict[str, int] = {}

    @command
    def sell(self, name: str) -> int:
        self.sold[name] = self.sold.get(name, 0) + 1
        if name == "tea":
            raise SoldOut(name, 3)
        if name == "milk":
            raise LookupError(name)
        if name == "cup":
            raise TooFew(3)
        if name == "cake":
            raise type("Strange", (Exception,), {})(object())
        return self.sold[name]


def test_results_and_exceptions_survive_an_image() -> None:
    log = Log()
    (replica,) = log.replicas
    log.open(ANN, Shop)
    replica.attach(Shop)
    names = ("pen", "tea", "milk", "cake", "cup")
    number = log.call(ANN, *(("sell", name) for name in names), ("steal",))
    log.vote(ANN, replica)
    replica.target.detach(ANN)
    assert replica.target.history is not None
    assert not replica.target.history.steps
    other = Replica()
    other.restore(replica.catalog.snapshot())
    assert other.attach(Shop).sold == {"pen": 1}
    sold, *failures = other.machine.results.get(ANN, number) or []
    assert sold == 1
    assert repr([each.error for each in failures]) == (
        "[SoldOut('tea', 3), LookupError('milk'), UnisonoError('Strange: '), "
        "UnisonoError('TooFew: only 3 left'), UsageError('command steal is not available "
        "in all replicas yet: start the new release everywhere first, and for a built-in type run "
        "`unisono admin raise-level`')]"
    )


def test_results_expire_when_collected_or_too_old(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(results, "WRITERS_REMEMBERED_MAX", 2)
    log = Log()
    log.open(ANN, CounterState)
    kept = log.replicas[0].machine.results
    first = log.call(ANN, ("add",))
    second = log.call(ANN, ("add",), received=first)
    assert kept.get(ANN, second) == [2]
    with pytest.raises(CommitUnknown, match="no longer available"):
        kept.get(ANN, first)
    for client in (BOB, EVE):
        log.call(client, ("add",))
    with pytest.raises(CommitUnknown, match="no longer available"):
        kept.get(ANN, second)


class Capitals(DictState, version=1):
    """A subclass that overrides a command with a bulk implementation."""

    @command
    def _put(self, key: str, value: bytes) -> None:
        self._commit({key.upper(): value}, {})


def put(key: Any, value: Any) -> tuple[Any, ...]:
    """Return the call that `Dict.set` submits."""
    return "_put", key, encode(value)


@pytest.mark.parametrize(("cls", "keys"), [(DictState, "cdgh"), (Capitals, "CDGH")])
def test_bulk_execution_equals_individual_calls(cls: type[DictState], keys: str) -> None:
    log = Log()
    (replica,) = log.replicas
    log.open(ANN, cls)
    items = replica.attach(cls)
    calls = [put("a", 1), put("b", 2), put("a", [3]), ("_clear",), put("c", 4)]
    wrong = [put("d", 5), put(["e"], 6), ("_put", "f"), put("g", 7), put("h", 8)]
    outcomes = replica.machine.results.get(ANN, log.call(ANN, *calls, *wrong)) or []
    assert [*items._export().items()] == [*zip(keys, (4, 5, 7, 8), strict=True)]
    assert [index for index, each in enumerate(outcomes) if type(each) is Failure] == [6, 7]


@pytest.mark.parametrize(("third", "expected"), [(3, [1, -1, 2, 6]), ("x", [1, -1, 3])])
def test_bulk_execution_returns_each_result(third: object, expected: list[int]) -> None:
    log = Log()
    (replica,) = log.replicas
    log.open(ANN, CounterState)
    number = log.call(ANN, *[("add", amount) for amount in (1, -2, third, 4)])
    outcomes = replica.machine.results.get(ANN, number) or []
    assert [each for each in outcomes if type(each) is not Failure] == expected
    assert replica.machine.object._export() == expected[-1]


def create_release(number: int, *, version: int = 1, fee: int = 0) -> type[Replicated]:
    """Return a release of a class. The second one adds an attribute and a command."""

    class Stock(Replicated, version=version):
        def __init__(self) -> None:
            self.count = 0
            self.note = ""
            if number > 1:
                self.reserved = 0

        @command
        def add(self, amount: int) -> None:
            self.count += amount - fee * (amount == 7)

        @command
        def delete_note(self) -> None:
            del self.note

        if number > 1:

            @command
            def reserve(self) -> None:
                self.reserved += 1

    return Stock


def test_live_and_replaying_replicas_refuse_the_same_commands() -> None:
    log, old, new = Log(2), create_release(1), create_release(2)
    live, dormant = log.replicas
    log.open(ANN, old)
    log.open(BOB, new)
    stock = live.attach(new)
    log.call(BOB, ("add", 1), ("reserve",), ("delete_note",))
    log.view(BOB, lagging=(ANN,))
    log.call(BOB, ("reserve",))
    assert stock.reserved == 0
    log.view(BOB)
    log.call(BOB, ("reserve",))
    assert vars(stock) == vars(dormant.attach(new)) == {"count": 1, "reserved": 1}
    assert [*live.catalog.snapshot()] == [*dormant.catalog.snapshot()]


def test_batch_for_an_earlier_version_is_ignored() -> None:
    log, new = Log(), create_release(1, version=2)
    log.open(ANN, create_release(1))
    log.open(BOB, new)
    assert [*log.replicas[0].target.state.holders] == [ANN]
    log.view(BOB)
    log.open(BOB, new)
    log.append(ANN, Batch(NAME, 1, 1, 0, 0, 0, encode([["add", 1, [5]]])))
    log.call(BOB, ("add", 1))
    assert log.replicas[0].attach(new).count == 1


def test_majority_of_holders_outvotes_the_first_voter() -> None:
    log = Log(3)
    for client, replica, fee in zip(CLIENTS, log.replicas, (1, 0, 0), strict=True):
        log.open(client, create_release(1))
        replica.attach(create_release(1, fee=fee))
    for amount in (6, 7, 8):
        log.call(BOB, ("add", amount))
    for client, replica in zip(CLIENTS, log.replicas, strict=True):
        assert not log.replicas[0].errors
        log.vote(client, replica)
    (error,), *others = (replica.errors for replica in log.replicas)
    assert isinstance(error, Diverged)
    assert "at the command add(7), written by 1:98" in str(error)
    assert others == [[], []]
    recipient = Replica()
    recipient.restore(log.replicas[0].catalog.snapshot())
    assert recipient.attach(create_release(1)).count == 21


def test_image_is_adopted_only_if_it_is_complete() -> None:
    log, cls = Log(2), create_release(1)
    live, dormant = log.replicas
    log.open(ANN, cls)
    live.attach(cls)
    log.call(ANN, ("add", 1))
    position, parts = live.machine.position, [*cut_into_chunks(live.machine.snapshot(), 10), b""]
    chunks = [ImageChunk(NAME, position, number, data) for number, data in enumerate(parts)]

    def publish(chunks: list[ImageChunk]) -> Any:
        for chunk in chunks:
            log.append(ANN, chunk)
        return dormant.catalog.export(NAME)

    before = {"count": 0, "note": "", PENDING_KEY: [["add", [1]]]}
    assert publish(chunks[:1] + chunks[2:]) == before
    log.call(ANN, ("add", 2))
    assert publish(chunks) == {"count": 1, "note": "", PENDING_KEY: [["add", [2]]]}
    assert dormant.attach(cls).count == 3


def test_open_object_is_replayed_as_its_snapshot_arrives() -> None:
    """Replaying everything in `finish` would block the event loop."""
    calls: list[int] = []

    class Recorder(Replicated):
        def __init__(self) -> None:
            self.last = 0

        @command
        def record(self, number: int) -> None:
            calls.append(number)
            self.last = number

    log = Log(2)
    donor, recipient = log.replicas
    log.open(ANN, Recorder)
    recorder = recipient.attach(Recorder)
    log.replicas.remove(recipient)
    log.call(ANN, ("record", 1), ("record", 2))
    receiver = recipient.catalog.begin_restore()
    for record in donor.catalog.snapshot():
        receiver.add(record)
    assert (calls, recorder.last) == ([1, 2], 0)
    receiver.finish()
    assert (calls, recorder.last) == ([1, 2], 2)


@pytest.mark.parametrize("cls", [DictState, Capitals])
def test_snapshot_is_as_of_the_call_and_restore_keeps_identity(cls: type[DictState]) -> None:
    log = Log(2)
    donor, recipient = log.replicas
    log.open(ANN, cls)
    items = recipient.attach(cls)
    log.replicas.remove(recipient)
    log.call(ANN, *(put(f"K{number}", [number]) for number in range(100)))
    records = donor.catalog.snapshot()
    log.call(ANN, put("K5", "late"), ("_delete", "K6"), put("NEW", 1))
    recipient.restore(records)
    assert items._export() == {f"K{number}": [number] for number in range(100)}
    log.replicas = [recipient]
    log.call(ANN, put("K0", 1))
    assert items._export()["K0"] == 1


def test_idle_history_does_not_grow_with_views() -> None:
    log = Log()
    log.open(ANN, Shop)
    log.call(ANN, ("sell", "pen"))
    log.view(BOB)
    history = log.replicas[0].target.history
    assert history is not None
    length = len(history.steps)
    for _ in range(5):
        log.view(EVE)
        log.view(BOB)
    assert len(history.steps) == length


def test_describe_and_export_need_no_classes() -> None:
    log = Log()
    catalog = log.replicas[0].catalog
    log.open(ANN, DictState)
    log.call(ANN, *(put(encode_key(number), "x" * 10_000) for number in range(300)))
    ((name, class_name, _, size, *rest),) = catalog.describe()
    assert (name, class_name, *rest) == ("object", "Dict", True, 1, "")
    assert 2_700_000 < size < 3_300_000
    assert catalog.export("object")[299] == "x" * 10_000
    with pytest.raises(UsageError, match="no object named 'other'"):
        catalog.export("other")


class Boxes(Replicated):
    """A class that stores deeply nested values."""

    def __init__(self) -> None:
        self.boxes: dict[str, Any] = {"small": {}}

    @command
    def pack(self, depth: int) -> None:
        value: Any = 1
        for _ in range(depth):
            value = [value]
        self.boxes["small"]["box"] = value


def test_depth_limit_is_the_same_after_loading_an_image() -> None:
    log = Log()
    log.open(ANN, Boxes)
    boxes = log.replicas[0].attach(Boxes)
    log.call(ANN, *(("pack", PLAIN_DEPTH_MAX - spare) for spare in range(4, -1, -1)))
    assert str(boxes.boxes).count("[") == PLAIN_DEPTH_MAX - 2


def batch_with(runs: Any) -> bytes:
    return encode_operation(Batch(NAME, DictState._version, 9, 0, 0, 0, encode(runs)))


@in_one_test(
    "operation",
    [
        b"\xc1",
        encode([]),
        encode([99, NAME]),
        encode([1, NAME]),
        encode_operation(Open(b"other", b"not a fingerprint", False, ())),
        encode_operation(Vote(NAME, 0, b"abc", True)),
        encode_operation(ImageChunk(NAME, 0, 0, b"\xff" * 9)),
        batch_with(5),
        batch_with([5]),
        batch_with([[]]),
        batch_with([["_put", 2, ["a"]]]),
        batch_with([["_put", 2, ["a", b"2", "b"]]]),
        batch_with([["_put", -1, ["a", b"2"]]]),
        batch_with([[["_put"], 2, ["a", b"2"]]]),
        batch_with([["_clear", 0, [None] * 513]]),
        batch_with([["__init__", 0, [None]], ["get", 1, ["a"]], ["_", 0, []]]),
    ],
)
def test_malformed_operation_changes_nothing(operation: bytes) -> None:
    log = Log()
    catalog = log.replicas[0].catalog
    log.open(ANN, DictState)
    log.call(ANN, put("a", 1))
    log.append(ANN, operation)
    log.call(ANN, put("b", 2))
    assert [*catalog.objects] == [NAME]
    assert catalog.export(NAME) == {"a": 1, "b": 2}


@in_one_test("record", [b"", b"H\xc1", b"O\x90", b"S\x90", b"X"])
def test_malformed_snapshot_record_is_rejected(record: bytes) -> None:
    with pytest.raises(WireError):
        Catalog().begin_restore().add(record)
