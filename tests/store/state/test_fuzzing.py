"""No sequence of operations that a gateway lets through may stop a member or split the members."""

from collections.abc import Sequence
from contextlib import suppress
from decimal import Decimal
from enum import EnumType
from itertools import chain, count
from random import Random
from typing import Annotated, Any, get_args, get_origin, get_type_hints
from uuid import UUID

import pytest
from msgspec import structs

from unisono._base.errors import UnisonoError, WireError
from unisono.replication.levels import LEVELS
from unisono.replication.protocol.configuration import Configuration
from unisono.replication.protocol.log import LogEntry, Participant, ViewRecord
from unisono.store.state import operations
from unisono.store.state.catalog import Catalog
from unisono.store.state.commands import TABLE_COMMANDS
from unisono.store.state.lease_records import LeaseRecord
from unisono.store.state.object_table import BUILTIN_TYPES
from unisono.store.state.operations import ClientWrite, Connect, Expire, Tick
from unisono.store.state.store_clock import STORE_CLOCK
from unisono.store.wire.plain_values import check_client_batch, encode, pack

MEMBER = b"member"
CLIENTS = [bytes([number]) * 20 for number in range(3)]
SIGNATURES = {name: x.types for (kind, name), x in TABLE_COMMANDS.items() if kind == "locks"}
CLASSES: dict[bytes, Any] = {name.encode(): cls for name, cls in BUILTIN_TYPES.items()}
TYPICAL: dict[type, list[Any]] = {
    int: [0, 1, 1, 2, 3],
    bool: [False, True],
    float: [0.5],
    str: ["a", "b", "lock/a", "leader/a", "barrier/a"],
    bytes: [b"\x01", b"\xa1a", b"\xc0"],
}
EXTREME: dict[type, list[Any]] = {
    int: [-1, 2**31, 2**63 - 2, -(2**63), 2**64 - 1],
    bool: [],
    float: [float("nan"), float("inf")],
    str: ["", "\U0010ffff"],
    bytes: [b"", b"\xc1", b"\x91" * 99],
}
KEYS = ["a", "a", "a", "b", "b", 1, None, 2**70, "\ud800", (1, ("a",)), UUID(int=1), Decimal("NaN")]
UNPRINTABLE = 10**5_000
ATOMS = [*KEYS * 3, *[UNPRINTABLE] * 3, *chain(*TYPICAL.values(), *EXTREME.values())]


class Fuzzer:
    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.replicas = [Catalog()]
        self.indexes = count(1)
        self.start_view()

    def apply(self, operation: Any) -> None:
        data = operations.encode_operation(operation)
        entry = LogEntry(next(self.indexes), b"", MEMBER, 0, (1, 1), data)
        for replica in self.replicas:
            replica.apply(entry)
            replica.check_invariants()

    def start_view(self) -> None:
        index, configuration = (
            next(self.indexes),
            Configuration(b"c", (), 1, 1, False, 0, level=LEVELS.high),
        )
        participant = Participant((1, 1), MEMBER, MEMBER, "member", was_behind=False)
        for replica in self.replicas:
            replica.start_view(index, ViewRecord(index, configuration, (participant,), (), False))

    def value(self, depth: int = 2) -> Any:
        random = self.random
        if not depth or random.random() < 0.7:
            return random.choice(ATOMS)
        items = [self.value(depth - 1) for _ in range(random.choice((0, 1, 1, 2, 2, 3, 4)))]
        deep: Any = []
        for _ in range(random.choice((0, 29, 30, 31, 32)) if depth == 2 else 0):
            deep = [deep]
        return random.choice(
            (items, items, tuple(items), dict(zip("abcd", items, strict=False)), deep)
        )

    def run_of(self, cls: Any) -> list[Any]:
        """Return calls of one command, with arguments that mostly have the declared types."""
        random = self.random
        name, spec = random.choice(sorted(cls.commands.items()))
        kinds = [kind for key, kind in get_type_hints(spec.function).items() if key != "return"]
        kinds = kinds[: len(kinds) - (random.random() < 0.2)]
        columns = (kinds or [None]) * random.choice((1, 1, 3))
        values = [self.field(each if random.random() < 0.85 else Any) for each in columns]
        return [name, len(kinds), [pack(each, 40) for each in values]]

    def field(self, annotation: Any) -> Any:
        """Return a value that has a fair chance of passing as `annotation`."""
        random, origin, parts = self.random, get_origin(annotation), get_args(annotation)
        size = range(random.choice((0, 1, 1, 2, 2, 3)))
        if annotation is Any:
            found = self.value()
        elif annotation is int and random.random() < 0.15:
            found = random.choice([0, *self.replicas[0].leases.live])
        elif annotation in TYPICAL:
            found = random.choice(TYPICAL[annotation] * 4 + EXTREME[annotation])
        elif hasattr(annotation, "__struct_fields__"):
            found = annotation(*(self.field(each.type) for each in structs.fields(annotation)))
        elif origin is Annotated:
            found = self.field(parts[0])
        elif origin is dict:
            found = {random.choice(KEYS): self.field(parts[1]) for _ in size}
        elif origin in (list, Sequence) or ... in parts:
            found = [self.field(parts[0]) for _ in size]
        elif origin is tuple:
            found = [*map(self.field, parts)]
        elif isinstance(annotation, EnumType):
            found = random.choice([*annotation])
        else:
            found = self.field(random.choice(parts)) if parts else None
        return found

    def commands(self) -> tuple[str, bytes, list[Any]]:
        """Return the kind, the name and the runs of a write."""
        random = self.random
        name, cls = random.choice([*CLASSES.items()])
        match random.randrange(12):
            case 0 | 1:
                kind, (command, types) = "locks", random.choice([*SIGNATURES.items()])
                arguments = [self.field(each if random.random() < 0.95 else Any) for each in types]
            case 2:
                kind, command = "leases", random.choice(("grant", "renew", "revoke"))
                arguments = [self.field(random.choice((int, int, float, Any)))]
            case 7 | 8 if name == b"Queue":  # random arguments rarely make a job that is ready
                runs = [["put", 4, [b"\x01", 0, 2, 0]], ["reserve", 2, [self.field(int), None]]]
                return "Queue", name, runs
            case _:
                return name.decode(), name, [self.run_of(cls) for _ in range(random.randint(1, 4))]
        return kind, name, [[command, len(arguments), pack(arguments, 41)]]

    def write(self, row: LeaseRecord, kind: str, name: bytes, runs: bytes) -> None:
        with suppress(UnisonoError, WireError):
            check_client_batch(runs)
            fences = (self.replicas[0].locks.counters.token,) * (self.random.random() < 0.05)
            head = row.id, row.attempt, row.number + 1, row.number - self.random.randrange(3)
            self.apply(ClientWrite(*head, fences, kind, name, runs=runs))

    def step(self) -> None:
        random, catalog = self.random, self.replicas[0]
        row = catalog.leases.sessions.get(client := random.choice(CLIENTS))
        if row is None:
            self.apply(Connect(client, 0, 0, 8.0))
        elif random.random() < 0.02:
            lease = random.choice([*catalog.leases.live.values()])
            self.apply(Expire(catalog.view_index, ((lease.id, lease.renewed_at),)))
        elif random.random() < 0.01:
            self.start_view()
        elif random.random() < 0.05:
            clock = catalog.objects.clock
            clock_ms = clock.clock_ms + random.choice((0, 1, 1_000, 10**7))
            self.apply(Tick(STORE_CLOCK, clock.tick_id, clock_ms, clock.serial, 0))
        else:
            kind, name, runs = self.commands()
            data = bytearray(encode(runs))
            if random.random() < 0.1:
                data[random.randrange(len(data))] = random.randrange(256)
            self.write(row, kind, name, bytes(data))

    def transfer_state(self) -> None:
        """Compare the replica that was last copied, and copy it again."""
        records = [*self.replicas[0].snapshot()]
        assert [*self.replicas[-1].snapshot()] == records
        self.replicas[1:] = [Catalog()]
        receiver = self.replicas[1].begin_restore()
        for record in records:
            receiver.add(record)
        receiver.finish()
        self.replicas[1].describe()


def fuzz(seed: int) -> Catalog:
    fuzzer = Fuzzer(seed)
    for _ in range(6):
        for _ in range(50):
            fuzzer.step()
        fuzzer.transfer_state()
    return fuzzer.replicas[0]


@pytest.mark.parametrize("seed", [2])
def test_members_survive_arbitrary_operations(seed: int) -> None:
    catalog = fuzz(seed)
    assert {*catalog.objects} == {*CLASSES}  # each type has executed a write that changed it
    assert catalog.locks.counters.token
