"""The codec for typed and untyped values."""

from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from enum import Enum, IntEnum
from ipaddress import IPv4Address
from typing import Annotated, Any, NamedTuple, TypedDict
from uuid import UUID

import attrs
import msgspec
import pytest

from unisono import ClusterError, UsageError
from unisono.store.wire.plain_values import encode, encode_value, pack
from unisono.store.wire.values import Codec, decode_value, flatten

SCALARS = [
    datetime.fromisoformat("2026-01-02T03:04:05.000006"),
    datetime(1, 1, 1, tzinfo=timezone(timedelta(hours=5, minutes=30))),
    date.max,
    time(1, 2, tzinfo=UTC),
    timedelta.min,
    UUID(int=7),
    Decimal("1.10"),
    Decimal("-1E+999"),
]


class Colour(Enum):
    RED = "red"
    BLUE = "blue"


@dataclass
class Session:
    user: UUID
    colours: set[Colour] = field(default_factory=set)
    tags: list[str] = field(default_factory=list)


class Circle(msgspec.Struct, tag=True, rename="camel"):
    outer_radius: Annotated[int, msgspec.Meta(gt=0)]


class Square(msgspec.Struct, tag=True):
    side: int | msgspec.UnsetType = msgspec.UNSET


class Row(msgspec.Struct, array_like=True, tag="row"):
    price: Decimal


class Point(NamedTuple):
    x: int
    day: date


class Options(TypedDict):
    size: int


@attrs.define
class Account:
    sessions: dict[Colour, Session]


def test_untyped_values_keep_their_types() -> None:
    keyed = {UUID(int=1): 1, (date.min, 2): [(3,)]}
    for value in [*SCALARS, SCALARS, (1, [2**70, "\ud800"]), {"a": {"b": [(1,)]}}, keyed]:
        assert repr(decode_value(encode_value(value))) == repr(value)


def test_time_zone_is_reduced_to_its_offset() -> None:
    class Zone(tzinfo):
        def utcoffset(self, _moment: datetime | None) -> timedelta:
            return timedelta(hours=2)

    moment = datetime(2026, 6, 1, tzinfo=Zone())
    assert decode_value(encode_value(moment)).tzinfo == timezone(timedelta(hours=2))


def test_untyped_value_is_refused_rather_than_changed() -> None:
    cycle: list[Any] = []
    cycle += [cycle, cycle]
    number = IntEnum("Number", "ONE").ONE
    for value in [{1}, Session(UUID(int=1)), number, {number: 1}, Decimal("sNaN"), cycle]:
        with pytest.raises(UsageError):
            encode_value({"nested": [value]})


def test_declared_types_round_trip() -> None:
    session = Session(UUID(int=1), {*Colour}, ["a"])
    for kind, value in [
        (Session, session),
        (Session | None, None),
        (list[Circle | Square], [Circle(1), Square(), Square(2)]),
        (Row, Row(Decimal("0.10"))),
        (Point, Point(1, date.min)),
        (Options, {"size": 1}),
        (Account, Account({Colour.RED: session})),
        (frozenset[tuple[int, bytes]], frozenset({(1, b"a")})),
        (datetime, SCALARS[0]),
    ]:
        codec = Codec(kind)
        decoded = codec.decode(codec.encode(value))
        assert (decoded, type(decoded)) == (value, type(value))


@pytest.mark.long
def test_pydantic_model_is_counted_before_it_is_dumped() -> None:
    import pydantic

    class Node(pydantic.BaseModel, extra="allow"):
        children: list["Node"] = []
        anything: Any = None
        cache: Any = pydantic.Field(None, exclude=True)
        summed: Annotated[Any, pydantic.PlainSerializer(bool)] = False

    node, nested, codec = Node(), [0], Codec(Node)
    for _ in range(9):
        node, nested = Node(children=[node] * 100), [nested] * 100  # type: ignore[list-item]  # any depth
    for each in Node(anything={"a": nested}), Node.model_validate({"extra": nested}), node:
        with pytest.raises(ClusterError, match="too large"):
            codec.encode(each)
    assert flatten(Node(cache=nested, summed=nested))["summed"] is True


def test_small_values_are_encoded_like_any_other() -> None:
    contents = [
        None,
        1.5,
        "\ud800",
        b"x",
        2**64,
        (1,),
        [{"a": []}],
        {1: 2},
        Decimal(1),
        "x" * 2_000,
    ]
    for each in *contents, date(2020, 1, 1), [date(2020, 1, 1), 2**64]:
        for value in each, [each], (each, 1), {"key": each}:
            assert encode_value(value) == encode(pack(value))
    deepest: Any = []
    for _ in range(31):
        deepest = [deepest]
    assert decode_value(encode_value(deepest)) == deepest
    for value in [deepest], (deepest,), {"": deepest}:
        with pytest.raises(UsageError, match="nested too deeply"):
            encode_value(value)


@pytest.mark.long
def test_pydantic_models_round_trip() -> None:
    import pydantic

    class User(pydantic.BaseModel, strict=True):
        full_name: str = pydantic.Field(alias="fullName", min_length=1)
        password: pydantic.SecretStr
        home: pydantic.HttpUrl
        address: IPv4Address
        colours: set[Colour]
        avatar: bytes

    fields = {"password": "x", "home": "http://a.test", "address": "10.0.0.1", "avatar": b"\xff"}
    user = User.model_validate({"fullName": "Ann", "colours": ["red"]} | fields, strict=False)
    codec = Codec(list[User])
    assert codec.decode(codec.encode([user])) == [user]
    user.full_name = ""
    with pytest.raises(UsageError, match="full_name"):
        codec.encode([user])


def test_writer_validates_against_the_declared_type() -> None:
    for kind, value, reason in [
        (Session, Session("ann"), r"not a valid Session.*\$\.user"),
        (Circle, Circle(0), ">= 1"),
        (int, True, "got `bool`"),
        (int, "\ud800", "not a valid int"),
        (datetime, "2026-01-02T03:04:05", "got `str`"),
        (list[int], [object()], "object cannot be replicated"),
        (complex, 1, "complex is not supported"),
    ]:
        with pytest.raises(UsageError, match=reason):
            Codec(kind).encode(value)
    with pytest.raises(UsageError, match="cannot use"):
        Codec(Session | Account)


def test_reader_reports_a_value_that_does_not_fit() -> None:
    with pytest.raises(UsageError, match="stored value is not a valid Session"):
        Codec(Session).decode(encode_value({"user": 1}))
    with pytest.raises(UsageError, match="stored value is not a valid int"):
        Codec(int).decode(encode_value("\ud800"))
    with pytest.raises(UsageError, match="malformed"):
        decode_value(b"\xc1")


def test_declared_type_decides_the_encoding() -> None:
    assert Codec(set[int]).encode({0, 8}) == Codec(set[int]).encode({8, 0})
    assert Codec(list[int]).encode((1,)) == encode_value([1])


def test_only_records_that_are_stored_as_tuples_can_be_keys() -> None:
    class Pair(NamedTuple):
        x: int

    @dataclass(frozen=True)
    class Frozen:
        x: int

    assert Codec(Pair).encode_key(Pair(1)) == Codec().encode_key((1,))
    with pytest.raises(UsageError, match="a Frozen cannot be a key"):
        Codec(Frozen).encode_key(Frozen(1))


class SafeString(str):
    __slots__ = ()

    def __str__(self) -> str:
        return self


def test_subclass_of_str_is_stored_as_str() -> None:
    safe = SafeString("a")
    for codec in Codec(), Codec(dict[str, list[str]]):
        assert codec.encode({safe: [safe]}) == codec.encode({"a": ["a"]})
    for codec in Codec(), Codec(str):
        assert type(codec.encode_key(safe)) is type(codec.decode(codec.encode(safe))) is str
    assert Codec().encode_key((safe, 1)) == Codec().encode_key(("a", 1))


@dataclass
class Price:
    amount: float
    unit: str

    def __post_init__(self) -> None:
        self.unit = self.unit.lower()
        if self.unit == "cents":
            self.amount *= 100


def test_value_that_would_change_on_every_read_is_refused() -> None:
    codec = Codec(list[Price])
    with pytest.raises(UsageError, match="__post_init__"):
        codec.encode([Price(1, "cents")])
    (price := Price(float("nan"), "")).unit = "EUR"
    assert codec.decode(codec.encode([price]))[0].unit == "eur"
