"""The checks on what a member decodes for a client. All inputs are harmless without them."""

import sys
from decimal import Decimal
from typing import Any
from uuid import UUID

import pytest
from msgspec import Raw

from unisono import UsageError
from unisono._base.errors import WireError
from unisono.store.wire import plain_values
from unisono.store.wire.payloads import capture
from unisono.store.wire.plain_values import check_client_batch, encode, encode_plain, encode_value
from unisono.store.wire.values import decode_value

MULTIPLES = [number * sys.hash_info.modulus for number in range(200)]


def cluster_keys() -> list[int]:
    """Return ints with distinct hashes, of which many probe one run of a table of 512 slots."""
    run = [0]
    while len(run) < 170:
        run.append((5 * run[-1] + 1) % 512)
    filled = set(run[:100])

    def joins_run(key: int) -> bool:
        slots = [key % 512]
        for shift in (5, 10, 15, 20):
            slots.append((5 * slots[-1] + (key >> shift) + 1) % 512)
        return filled.issuperset(slots)

    return [*run, *[key for key in range(512, 60_000) if joins_run(key)][:170]]


def vet_argument(data: bytes) -> None:
    check_client_batch(encode([["run", 1, [Raw(data)]]]))


@pytest.mark.parametrize(
    "value",
    [
        dict.fromkeys(MULTIPLES),
        dict.fromkeys(UUID(int=each) for each in MULTIPLES),
        dict.fromkeys(map(Decimal, MULTIPLES)),
        dict.fromkeys(("a", each) for each in MULTIPLES),
        dict.fromkeys(cluster_keys()),
        dict.fromkeys([Decimal(0), sys.hash_info.modulus << 9_000]),
        {"in": [(1, dict.fromkeys(MULTIPLES))]},
    ],
    ids=["int", "UUID", "Decimal", "tuple", "distinct hashes", "slow comparison", "nested"],
)
def test_colliding_keys_are_refused_by_writer_gateway_and_reader(value: Any) -> None:
    data = encode_plain(value)
    with pytest.raises(UsageError, match="hash collisions"):
        capture((value,))
    with pytest.raises(WireError, match="hash collisions"):
        vet_argument(data)
    if len(data) > 1_024:
        with pytest.raises(UsageError, match="hash collisions"):
            encode_value(value)
        with pytest.raises(UsageError, match="hash collisions"):
            decode_value(data)


@pytest.mark.parametrize(
    "keys",
    [
        range(-1_000, 1_000),
        [number << 50 for number in range(1_000)],
        [number / 1_024 for number in range(1_000)],
        [2**number for number in range(256)],
        [(x, y, "a" * 300) for x in range(-9, 9) for y in range(-9, 9)],
        [UUID(int=number << 64) for number in range(1_000)],
        [None, "\ud800" * 500, b"", (), ((1,),)],
    ],
)
def test_regular_keys_are_accepted(keys: Any) -> None:
    value = dict.fromkeys(keys, (1,))
    assert decode_value(encode_value(value)) == value
    vet_argument(encode_value(value))


def test_a_repeated_key_cannot_hide_nesting_that_depends_on_the_stack() -> None:
    with pytest.raises(WireError, match="nested"):
        vet_argument(b"\x82\xa1a" + b"\x91" * 400 + b"\xc0\xa1a\xc0")


def test_a_map_inside_a_key_is_checked_before_the_key_is_decoded() -> None:
    with pytest.raises(WireError, match="hash collisions"):
        vet_argument(b"\x81\x91" + encode_plain(dict.fromkeys(MULTIPLES)) + b"\xc0")


def test_only_large_containers_make_a_short_batch_worth_a_scan(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    scanned: list[bytes] = []
    monkeypatch.setattr(plain_values, "check_cost", lambda data, *_: scanned.append(data))
    check_client_batch(encode([["put", 3, ["key", bytes(5_000), {"a": [1]}]]]))
    assert not scanned
    for batch in [["put", 1, [[0] * 300]]], [["put", 1, [0] * 70_000]], {"put": bytes(300)}:
        check_client_batch(encode(batch))
        assert scanned.pop() == encode(batch)
