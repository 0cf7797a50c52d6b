"""Writes that would drop a field or break a constraint are refused, and old data stays readable."""

import typing
from dataclasses import dataclass, field
from typing import Annotated, Any, Generic, NamedTuple, NewType, NotRequired, TypedDict, TypeVar

import attrs
import msgspec
import pydantic
import pytest
from pydantic import BaseModel, Field, PositiveInt, RootModel

from unisono import UsageError
from unisono.store.wire.plain_values import encode_value
from unisono.store.wire.values import Codec

T = TypeVar("T")


@dataclass(frozen=True)
class Event:
    tenant: str


@dataclass(frozen=True)
class Payment(Event):
    cents: int


@dataclass(frozen=True)
class Renamed(Event):
    pass


@dataclass
class Note:
    text: str

    def __eq__(self, other: object) -> bool:
        return True

    __hash__ = object.__hash__


class SignedNote(Note):
    def __init__(self, text: str, author: str) -> None:
        self.text, self.author = text, author


class SlottedNote(Note):
    __slots__ = ("author",)

    def __init__(self, text: str, author: str) -> None:
        self.text, self.author = text, author


class Base(msgspec.Struct):
    tenant: str


class Derived(Base):
    cents: int


class Row(msgspec.Struct, array_like=True):
    tenant: str


class LongRow(Row):
    cents: int


class Model(BaseModel):
    tenant: str


class SubModel(Model):
    cents: int


class Secretive(BaseModel):
    cents: int = Field(0, exclude=True)


class Options(TypedDict):
    tenant: str


@attrs.define
class Plain:
    tenant: str


@attrs.define
class Extended(Plain):
    cents: int


class Undeclared(Plain):
    def __init__(self, tenant: str, cents: int) -> None:
        self.tenant, self.cents = tenant, cents


@dataclass
class Box(Generic[T]):
    item: T


class ModelBox(BaseModel, Generic[T]):
    item: T


def nest(kind: Any, value: Any) -> list[tuple[Any, Any]]:
    """Return the declaration and the value, alone and inside each kind of container."""
    alias = getattr(typing, "TypeAliasType", NewType)  # msgspec knows it from Python 3.12
    pair = NamedTuple("pair", [("item", kind)])  # noqa: UP014  # the field's type varies
    struct = msgspec.defstruct("struct", [("item", kind)])
    return [
        (kind, value),
        (kind | None, value),
        (list[kind], [value]),
        (tuple[str, kind], ("", value)),
        (tuple[kind, ...], (value,)),
        (dict[str, list[kind]], {"a": [value]}),
        (Box[kind], Box(value)),
        (pair, pair(value)),
        (struct, struct(value)),
        (TypedDict("typed", {"item": NotRequired[kind]}), {"item": value}),
        (alias("alias", list[kind]), [value]),
    ]


def check_nested(kind: Any, good: Any, bad: Any, message: str) -> None:
    for (declared, accepted), (_, refused) in zip(nest(kind, good), nest(kind, bad), strict=True):
        codec = Codec(declared)
        codec.decode(codec.encode(accepted))
        with pytest.raises(UsageError, match=message):
            codec.encode(refused)


@pytest.mark.parametrize(
    ("kind", "good", "bad"),
    [
        (Event, Renamed("a"), Payment("a", 1)),
        (frozenset[Event], {Event("a")}, {Event("a"), Payment("a", 1)}),
        (frozenset[Event | None], {None, Event("a")}, {None, Event("a"), Payment("a", 1)}),
        (set[tuple[Event, ...]], {(), (Event("a"),)}, {(), (Payment("a", 1),)}),
        (set[tuple[Event | None]], {(None,), (Event("a"),)}, {(None,), (Payment("a", 1),)}),
        (Note, Note("a"), SignedNote("a", "ann")),
        (Note, Note("a"), SlottedNote("a", "ann")),
        (Plain, Plain("a"), Undeclared("a", 1)),
        (Base, Base("a"), Derived("a", 1)),
        (Row, Row("a"), LongRow("a", 1)),
        (Plain, Plain("a"), Extended("a", 1)),
        (Options, {"tenant": "a"}, {"tenant": "a", "cents": 1}),
        (Model, Model(tenant="a"), SubModel(tenant="a", cents=1)),
        (Secretive, Secretive(), Secretive(cents=1)),
        (
            ModelBox[list[Model]],
            ModelBox[list[Model]](item=[Model(tenant="a")]),
            ModelBox[list[Model]](item=[SubModel(tenant="a", cents=1)]),
        ),
        (ModelBox[Event], ModelBox[Event](item=Event("a")), ModelBox[Event](item=Payment("a", 1))),
        (
            RootModel[Model],
            RootModel[Model](Model(tenant="a")),
            RootModel[Model](SubModel(tenant="a", cents=1)),
        ),
    ],
)
def test_write_that_would_drop_a_field_is_refused(kind: Any, good: Any, bad: Any) -> None:
    check_nested(kind, good, bad, "would drop the field")


def test_error_names_the_dropped_field() -> None:
    with pytest.raises(UsageError, match=r"`\$\.a\[1\]\.cents`"):
        Codec(dict[str, list[Event]]).encode({"a": [Event("a"), Payment("a", 1)]})


@dataclass
class Defaulted:
    count: int = Field(gt=0)


@pydantic.dataclasses.dataclass
class Validated:
    count: int

    @pydantic.field_validator("count")
    @classmethod
    def check(cls, count: int) -> int:
        assert count > 0
        return count


@attrs.define
class Checked:
    count: int = attrs.field(validator=attrs.validators.gt(0))


@dataclass
class Asserted:
    count: int

    def __post_init__(self) -> None:
        assert self.count > 0


class WithMeta(BaseModel):
    count: Annotated[int, msgspec.Meta(gt=0)]


@dataclass
class Tree:
    count: PositiveInt
    children: "list[Tree]" = field(default_factory=list)


@dataclass
class Counted(Box[PositiveInt]):
    pass


def corrupt(record: Any) -> Any:
    object.__setattr__(record, "count", -1)
    return record


@pytest.mark.parametrize(
    ("kind", "good", "bad"),
    [
        (Annotated[int, Field(gt=0)], 1, -1),
        (Annotated[int | None, Field(gt=0)], None, -1),
        (Annotated[int, msgspec.Meta(gt=0)], 1, -1),
        (NewType("Count", PositiveInt), 1, -1),
        (PositiveInt | str, "", -1),
        (pydantic.constr(pattern="^a"), "a", "b"),
        (Annotated[list[Base], Field(max_length=1)], [Base("a")], [Base("a")] * 2),
        (dict[PositiveInt, str], {1: ""}, {-1: ""}),
        (set[PositiveInt], {1}, {-1}),
        (Defaulted, Defaulted(1), Defaulted(-1)),
        (Validated, Validated(1), corrupt(Validated(1))),
        (Checked, Checked(1), corrupt(Checked(1))),
        (Asserted, Asserted(1), corrupt(Asserted(1))),
        (WithMeta, WithMeta(count=1), WithMeta(count=-1)),
        (Tree, Tree(1, [Tree(1)]), Tree(1, [Tree(1, [Tree(-1)])])),
        (Counted, Counted(1), Counted(-1)),
    ],
)
def test_write_that_breaks_a_constraint_is_refused(kind: Any, good: Any, bad: Any) -> None:
    check_nested(kind, good, bad, "not a valid")


def test_stored_data_stays_readable() -> None:
    assert Codec(Event).decode(encode_value({"tenant": "a", "cents": 1})) == Event("a")
    codec = Codec(PositiveInt)
    assert codec.decode(encode_value(-1)) == codec.decode_key(codec.encode_key(-1)) == -1
    with pytest.raises(UsageError, match="greater than 0"):
        codec.encode_new_key(-1)


def test_conversions_that_lose_nothing_are_accepted() -> None:
    for kind, value in [
        (dict[float, Event], {1: Event("a")}),
        (dict[str, Any], {"a": Payment("a", 1), "b": SubModel(tenant="a", cents=1)}),
        (Event, {"tenant": "a"}),
        (set[int], [1, 1]),
    ]:
        assert Codec(kind).decode(Codec(kind).encode(value))
