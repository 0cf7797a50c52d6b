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
from msgspec import msgpack, structs

from tests.replicated.aio.workload import Sum
from unisono._base.errors import WireError
from unisono.replicated._log.protocol.configuration import Configuration
from unisono.replicated._log.protocol.log import Entry, Participant, ViewRecord
from unisono.replicated._server.gateway.vetting import vet
from unisono.replicated._state import operations
from unisono.replicated._state.builtin_types import BUILTIN_TYPES
from unisono.replicated._state.catalog import Catalog
from unisono.replicated._state.command_machine import CommandMachine
from unisono.replicated._state.lock_messages import Commands
from unisono.replicated._state.operations import Attach, Batch, Detach, Forward, Locking, Open
from unisono.replicated._state.plain_values import encode, pack
from unisono.replicated._state.program import Parameter, Program, describe_program, find_commands

MEMBER = b"member"
CLIENTS = [bytes([number]) * 20 for number in range(3)]
CLASSES: dict[bytes, Any] = {name.encode(): cls for name, cls in BUILTIN_TYPES.items()}
CLASSES |= {b"hosted": Sum, b"own": Sum}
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


class Host:
    """The handle of the member that hosts a class."""

    def on_applied(self) -> None:
        pass

    def on_failed(self, error: Exception) -> None:
        raise error


class Fuzzer:
    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.replicas = [Catalog()]
        self.indexes = count(1)
        self.start_view()
        for name, cls in CLASSES.items():
            if name != b"own":
                self.apply(self.open(name, cls))
        [*self.replicas[0].objects[b"hosted"].attach(Sum, Host())]

    @staticmethod
    def open(name: bytes, cls: Any) -> Open:
        image = tuple(CommandMachine(Sum, is_verified=False).snapshot()) if cls is Sum else ()
        return Open(name, describe_program(cls), cls is not Sum, image)

    def apply(self, operation: Any) -> None:
        data = operations.encode_operation(operation)
        entry = Entry(next(self.indexes), b"", MEMBER, 0, (1, 1), data)
        for replica in self.replicas:
            replica.apply(entry)

    def start_view(self) -> None:
        index, configuration = next(self.indexes), Configuration(b"c", (), 1, 1, False, 0)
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
        name, function = random.choice([*find_commands(cls).items()])
        kinds = [kind for key, kind in get_type_hints(function).items() if key != "return"]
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

    def operation(self) -> Any:
        random = self.random
        name, cls = random.choice([*CLASSES.items()])
        match random.randrange(12):
            case 0:
                return self.open(name, cls)
            case 1:
                commands = {random.choice(("add", "x")): (Parameter("a", self.field(bytes)),)}
                program = Program(cls.__name__, self.field(int | None), False, commands)
                return Open(name, msgpack.encode(program), self.field(bool), (self.field(bytes),))
            case 2 | 3:
                return Locking(b"", self.field(Commands))
            case 4 | 5 | 6:
                kind = random.choice(get_args(operations.Operation))
                forged = self.field(kind)
                return structs.replace(forged, name=name) if hasattr(forged, "name") else forged
        runs = encode([self.run_of(cls) for _ in range(random.randint(1, 4))])
        return Batch(name, cls._version, self.field(int), self.field(int), 0, self.field(int), runs)

    def step(self) -> None:
        client = self.random.choice(CLIENTS)
        row = self.replicas[0].remote_clients.rows.get(client)
        if row is None or not row.gateway:
            self.apply(Attach(client, row.attempt + 1 if row else 1, 1))
        elif self.random.random() < 0.02:
            self.apply(Detach(client, row.attempt, self.field(bool)))
        elif self.random.random() < 0.01:
            self.start_view()
        else:
            data = bytearray(operations.encode_operation(self.operation()))
            if self.random.random() < 0.1:
                data[self.random.randrange(len(data))] = self.random.randrange(256)
            vetted = b""
            with suppress(WireError):
                vetted = operations.encode_operation(vet(bytes(data)))
            self.apply(Forward(client, row.attempt, row.number + 1, vetted))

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


@pytest.mark.parametrize("seed", [0])
def test_members_survive_arbitrary_operations(seed: int) -> None:
    objects = fuzz(seed).objects
    assert all(objects[name.encode()].state.written for name in BUILTIN_TYPES)


def test_members_survive_a_default_that_cannot_be_printed() -> None:
    fuzzer, commands = Fuzzer(0), {"add": (Parameter("a", encode(pack(UNPRINTABLE))),)}
    program = msgpack.encode(Program("Sum", Sum._version, False, commands))
    request = operations.encode_operation(Open(b"hosted", program, False, ()))
    fuzzer.apply(Attach(CLIENTS[0], 1, 1))
    fuzzer.apply(Forward(CLIENTS[0], 1, 1, operations.encode_operation(vet(request))))
    assert [*fuzzer.replicas[0].objects[b"hosted"].state.holders] == [MEMBER]
