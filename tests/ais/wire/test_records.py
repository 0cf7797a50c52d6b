"""Tests for the encoding of AIS messages and operations."""

from random import Random
from struct import pack
from typing import Any

import pytest
from msgspec import inspect

from tests.ais.services.samples import sample
from tests.support.cases import in_one_test
from unisono._base.errors import UsageError, WireError
from unisono._base.levels import Levels
from unisono.ais.limits import AIS_ITEMS_MAX, AIS_SECTIONS_MAX
from unisono.ais.wire.ckpt import Iterate, Range, Read, SectionFilter
from unisono.ais.wire.messages import (
    MESSAGES,
    Announcement,
    Operation,
    OperationType,
    decode_message,
    decode_operation,
    encode_message,
    encode_operation,
)
from unisono.ais.wire.objects import END, AccessDecision, Close, ConnectionId, Done, NodeRule, Trust
from unisono.ais.wire.records import decode, encode


@pytest.mark.long
@in_one_test("kind", MESSAGES.values())
def test_messages_round_trip_and_malformed_ones_are_rejected(
    kind: type[Any],
) -> None:
    random = Random(kind.__name__)
    for _ in range(2):
        value = sample(kind, random)
        data = encode_message(value)
        assert decode_message(data) == value
        for end in range(len(data)):
            with pytest.raises(WireError):
                decode_message(data[:end])
        for _ in range(15):
            at = random.randrange(len(data))
            changed = data[:at] + random.randbytes(1) + data[at + 1 :]
            try:
                decode_message(changed)
            except WireError:
                continue
        with pytest.raises(WireError):
            decode_message(data + b"\0")


def test_record_is_a_messagepack_array() -> None:
    assert encode(Close(258)) == b"\x91\xcd\1\2"
    assert encode(AccessDecision(True, b"why")) == b"\x92\xc3\xc4\3why"
    assert encode(Read(1, (Range(b"s", 2, 3),))) == b"\x92\1\x91\x93\xc4\1s\2\3"


def test_out_of_range_values_are_rejected() -> None:
    with pytest.raises(UsageError, match="cannot encode"):
        encode_message(Done(1 << 64))
    with pytest.raises(WireError):
        decode(Done, encode((1 << 63,)))
    with pytest.raises(WireError):
        decode(AccessDecision, encode((2, b"")))
    with pytest.raises(WireError):
        decode(Iterate, encode((1, max(SectionFilter) + 1, 0)))
    with pytest.raises(WireError):
        decode(Read, b"\x92\1\xdd" + b"\xff" * 4)
    with pytest.raises(WireError, match="length"):
        decode(Read, encode((1, [(b"",)] * (AIS_ITEMS_MAX + 1))))
    with pytest.raises(WireError):
        decode(Read, b"\x92\1" + b"\x91" * 1_000_000)


def test_every_field_of_a_message_is_bounded() -> None:
    """A plain `int` or `tuple` would let a client send 2**64 - 1, or allocate without limit."""

    def check(kind: inspect.Type, path: str) -> None:
        match kind:
            case inspect.NamedTupleType(fields=fields):
                for field in fields:
                    check(field.type, f"{path}.{field.name}")
            case inspect.UnionType(types=types):
                for each in types:
                    check(each, path)
            case inspect.VarTupleType():
                assert kind.max_length == AIS_ITEMS_MAX, path
                check(kind.item_type, path)
            case inspect.IntType():
                assert kind.le == END, path
            case _:
                plain = inspect.BytesType | inspect.BoolType | inspect.EnumType | inspect.NoneType
                assert isinstance(kind, plain), path

    for message in MESSAGES.values():
        check(inspect.type_info(message), message.__name__)
    assert AIS_SECTIONS_MAX <= AIS_ITEMS_MAX, "`SectionNames` lists all sections"


def test_announcement_keeps_its_layout() -> None:
    """Otherwise a daemon could not tell that a log has a format level that it lacks."""
    value = Announcement(Levels(3, 4), (NodeRule(5, 6, True, Trust.SQUASH),), b"digest", 7, 8)
    body = pack("<IqqqqIqqqq", 6, 7, 8, 3, 4, 1, 5, 6, 1, 2) + b"digest"
    assert value.encode() == body
    assert Announcement.decode(body) == value
    unknown_trust = body[:-14] + pack("<q", 9) + b"digest"
    for malformed in (*(body[:end] for end in range(len(body))), body + b"x", unknown_trust):
        with pytest.raises(WireError):
            Announcement.decode(malformed)


def test_operation_round_trips() -> None:
    operation = Operation(OperationType.REQUEST, ConnectionId(3, 1 << 40, 5), 7, 2, 1, b"body")
    data = encode_operation(operation)
    assert decode_operation(data) == operation
    for broken in (data[:40], b"\2" + data[1:]):
        with pytest.raises(WireError):
            decode_operation(broken)
