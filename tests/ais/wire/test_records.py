"""Tests for the encoding of AIS messages and operations."""

from random import Random
from typing import Any

import pytest

from tests.ais.services.samples import sample
from tests.support.cases import in_one_test
from unisono._base.errors import UsageError, WireError
from unisono.ais.wire.ckpt import Iterate, Range, Read, SectionFilter
from unisono.ais.wire.messages import (
    MESSAGES,
    Operation,
    OperationType,
    decode_message,
    decode_operation,
    encode_message,
    encode_operation,
)
from unisono.ais.wire.objects import AccessDecision, Close, ConnectionId, Done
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


def test_record_starts_with_fixed_part() -> None:
    number = (258).to_bytes(8, "little")
    assert encode(Close, Close(258)) == number
    assert encode(AccessDecision, AccessDecision(True, b"why")) == b"\1" + bytes(7) + b"\3\0\0\0why"
    two = Read(258, (Range(b"s", 258, 258),))
    assert encode(Read, two) == number + b"\1\0\0\0" + b"\1\0\0\0" + number * 2 + b"s"


def test_out_of_range_values_are_rejected() -> None:
    with pytest.raises(UsageError, match="cannot encode"):
        encode(Done, Done(1 << 63))
    with pytest.raises(WireError):
        decode(AccessDecision, b"\2" + bytes(11))
    data = encode(Iterate, Iterate(1, SectionFilter.ANY, 0))
    with pytest.raises(WireError):
        decode(Iterate, data[:8] + b"\6" + data[9:])
    with pytest.raises(WireError, match="item count"):
        decode(Read, bytes(8) + b"\xff" * 4)


def test_operation_round_trips() -> None:
    operation = Operation(OperationType.REQUEST, ConnectionId(3, 1 << 40, 5), 7, 2, 1, b"body")
    data = encode_operation(operation)
    assert decode_operation(data) == operation
    for broken in (data[:40], b"\2" + data[1:]):
        with pytest.raises(WireError):
            decode_operation(broken)
