"""The single pass over exactly typed values stores the same bytes as the general way."""

import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum, IntEnum
from functools import partial
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, TypedDict, TypeVar
from uuid import UUID

import attrs
import msgspec
import pydantic
import pytest

from tests.support.tracing import collector_paused
from unisono import ClusterError, UsageError
from unisono.store.wire.exact_values import ExactEncoder
from unisono.store.wire.plain_values import encode_value
from unisono.store.wire.values import Codec, Schema, decode_value

T = TypeVar("T")
UserId = NewType("UserId", int)


class Colour(Enum):
    RED = "red"


class Level(IntEnum):
    LOW = 1


@dataclass
class Item:
    id: UserId
    price: float
    tags: list[str]
    note: str | None = None
    _private: int = 0


@dataclass(frozen=True, slots=True)
class Box(Generic[T]):
    content: T


@dataclass
class Tree:
    children: list["Tree"] = field(default_factory=list)


@dataclass
class Lowered:
    name: str

    def __post_init__(self) -> None:
        self.name = self.name.lower()


class Circle(msgspec.Struct, tag=True, rename="camel", omit_defaults=True):
    outer_radius: Annotated[int, msgspec.Meta(gt=0)] = 1


class Square(msgspec.Struct, tag=True):
    side: int | msgspec.UnsetType = msgspec.UNSET


class Row(msgspec.Struct, array_like=True, tag=7):
    price: Decimal


class Point(NamedTuple):
    x: int
    day: date


class Options(TypedDict):
    size: int
    name: str


@attrs.define
class Account:
    balance: int = attrs.field(validator=attrs.validators.ge(0))


class Address(pydantic.BaseModel):
    city: str = pydantic.Field(alias="town", min_length=1)


class User(pydantic.BaseModel):
    id: int
    score: float = 0.5
    homes: list[Address] = []
    seen: datetime | None = None
    extra: dict[str, Any] = {}


Masked = Annotated[str, pydantic.PlainSerializer(lambda _: "***")]


@dataclass
class Login:
    password: Masked


class Vault(pydantic.BaseModel):
    login: Login


def lower(name: str) -> Lowered:
    record = Lowered("")
    record.name = name
    return record


def owe(balance: int) -> Account:
    with attrs.validators.disabled():
        return Account(balance)


ITEM, DAY = Item(UserId(1), 0.5, ["a", "b"]), date(2020, 1, 2)
USER = User(
    id=1, homes=[Address(town="x")], seen=datetime(2020, 1, 1, tzinfo=UTC), extra={"a": [1]}
)
EXACT: list[tuple[Any, Any]] = [
    (Item, ITEM),
    (Item, Item(UserId(2), 3, [], "note", 4)),
    (Item | None, None),
    (Box[Item | None], Box(ITEM)),
    (Box[Any], Box({"a": (1, DAY), 2: [None]})),
    (Box[Box[UUID]], Box(Box(UUID(int=1)))),
    (Tree, Tree([Tree(), Tree([Tree()])])),
    (Lowered, Lowered("A")),
    (Circle | Square, Circle()),
    (list[Circle | Square | None], [Square(1), None, Circle(2), Square(3)]),
    (Row, Row(Decimal("1.10"))),
    (Point, Point(1, DAY)),
    (Options, {"name": "a", "size": 1}),
    (Account, Account(1)),
    (User, USER),
    (Box[User], Box(User(id=2))),
    (dict[int, list[Item]], {2: [ITEM], 1: []}),
    (Mapping[Colour, Level], {Colour.RED: Level.LOW}),
    (Sequence[bytes], [b"a"]),
    (tuple[int, ...], (1, 2)),
    (tuple[str, Item], ("a", ITEM)),
    (set[int], {300, -1, 2}),
    (frozenset[tuple[str, int]], frozenset({("b", 1), ("a", 2)})),
    (Literal["a", 1], 1),
]
OTHERS: list[tuple[Any, Any]] = [
    (Item, Item(UserId(2**70), 0.5, [])),
    (Item, Item(UserId(1), 2**53 + 1, [])),
    (Item, Item(UserId(1), 0.5, ["\ud800"])),
    (Item, Item(UserId(True), 0.5, [])),
    (Item, {"id": 1, "price": 0.5, "tags": ()}),
    (Box[Any], Box(ITEM)),
    (Box[Any], Box({1, 2})),
    (Lowered, lower("A")),
    (Circle, Circle(0)),
    (Square, Square()),
    (Options, {"size": 1}),
    (Options, {"size": 1, "name": "a", "other": 2}),
    (Account, owe(-1)),
    (Address, Address.model_construct(town="")),
    (Vault, Vault(login=Login("secret"))),
    (dict[Any, int], {(1, 2): 3, DAY: 4}),
    (dict[tuple[int, int], int], {(1, 2): 3}),
    (dict[UUID, int], {UUID(int=1): 3}),
    (dict[int, None], dict.fromkeys(range(0, 2**61 * 8, 2**61 - 1))),
    (tuple[int, int], (1, 2, 3)),
    (Literal["a", 1], "b"),
]


def encode_generally(schema: Schema, value: Any) -> bytes:
    return encode_value(schema.to_plain(value))


def attempt(encode: Callable[[Any], bytes], value: Any) -> object:
    try:
        return encode(value)
    except UsageError as error:
        return str(error)


@collector_paused()
def count_calls(function: Callable[[Any], object], argument: object) -> int:
    """Return how many functions of Unisono a call runs, once its caches are warm."""
    function(argument)
    files: list[str] = []
    sys.setprofile(
        lambda frame, event, _: event == "call" and files.append(frame.f_code.co_filename)
    )
    try:
        function(argument)
    finally:
        sys.setprofile(None)
    return sum("/unisono/store/" in each for each in files)


@pytest.mark.parametrize(("kind", "value"), EXACT + OTHERS, ids=range(len(EXACT + OTHERS)))
def test_both_ways_agree(kind: Any, value: Any) -> None:
    for type_, each in (kind, value), (list[kind], [value] * 3), (dict[str, kind], {"a": value}):
        schema = Schema(type_)
        general = attempt(partial(encode_generally, schema), each)
        assert attempt(schema.encode, each) == general
        if any(value is exact for _, exact in EXACT):
            assert ExactEncoder(type_, each).data == general


def test_limits_apply_to_exact_values() -> None:
    wide, deep = Tree(), Tree()
    for _ in range(15):
        wide, deep = Tree([wide] * 100), Tree([deep])
    for kind, value in (Tree, wide), (list[list[str]], [["x" * 10**5] * 100] * 100):
        with pytest.raises(ClusterError, match="too large"):
            Codec(kind).encode(value)
    assert Codec(Tree).decode(Codec(Tree).encode(deep)) == deep
    with pytest.raises(UsageError, match="nested too deeply"):
        Codec(list[Tree]).encode([deep])


@pytest.mark.parametrize(
    ("kind", "value"),
    [(Item, ITEM), (Box[Item | None], Box(ITEM)), (Circle, Circle()), (list[str], ["a"])],
)
def test_records_cost_no_call_each(kind: Any, value: Any) -> None:
    encode = Codec(list[kind]).encode
    assert count_calls(encode, [value] * 1_000) == count_calls(encode, [value] * 10)


def test_model_costs_only_the_calls_of_its_reader() -> None:
    encode, user = Codec(list[User]).encode, User(id=1)
    assert count_calls(encode, [user] * 1_010) - count_calls(encode, [user] * 10) <= 3_000


@pytest.mark.parametrize("value", ["text", {"a": 1, "b": "c", "d": 0.5}, {1: "a", 2: "b"}])
def test_flat_value_takes_at_most_two_calls(value: Any) -> None:
    assert count_calls(encode_value, value) <= 2


@pytest.mark.parametrize("key", [int, str])
def test_reader_of_a_flat_dict_makes_no_call_for_each_key(key: Any) -> None:
    assert count_calls(decode_value, encode_value({key(n): n / 4 for n in range(10_000)})) < 30
