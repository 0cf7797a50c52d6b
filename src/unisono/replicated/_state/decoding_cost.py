"""A check that untrusted MessagePack can be decoded in time proportional to its size.

Python salts only the hashes of strings and bytes. Other keys can be chosen so that building a dict
takes quadratic time (Crosby and Wallach, "Denial of Service via Algorithmic Complexity Attacks",
2003). The check therefore reads each map as a flat array and counts the probes that its keys need.

Hashes differ between processes, so the outcome must not affect replicated state. Batches are
checked once, before they enter the log, and stored values by each process that reads them.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from decimal import Decimal
from itertools import chain
from sys import hash_info
from typing import Any, Final

from msgspec import DecodeError, Raw, msgpack

from unisono._base.errors import UsageError, WireError
from unisono.replicated._limits import (
    CLIENT_ITEMS_PER_BATCH_MAX,
    CLIENT_SCANNED_BYTES_MAX,
    PROBES_PER_KEY_MAX,
)
from unisono.replicated._state.plain_values import (
    DECODED_DEPTH_MAX,
    TUPLE_CODE,
    decode_unchecked,
    walk_levels,
)

SMALL_BYTES: Final = 256
"""The size up to which a value is neither slow to decode nor deep enough to exhaust the stack."""

_ARRAY_HEADER_BYTES: Final = dict.fromkeys(range(0x90, 0xA0), 1) | {0xDC: 3, 0xDD: 5}
_MAP_HEADER_BYTES: Final = dict.fromkeys(range(0x80, 0x90), 1) | {0xDE: 3, 0xDF: 5}
_EXTENSION_HEADER_BYTES: Final = {0xC7: 3, 0xC8: 4, 0xC9: 6}
_MAY_CONTAIN_ITEMS: Final = frozenset(
    {*_ARRAY_HEADER_BYTES, *_MAP_HEADER_BYTES, *_EXTENSION_HEADER_BYTES, *range(0xD4, 0xD9)}
)
_SALTED: Final = frozenset({str, bytes})
_TABLE_SLOTS_MIN: Final = 8
_PERTURB_SHIFT: Final = 5
_UNSIGNED: Final = 2**hash_info.width - 1
_COLLISION: Final = "the keys of a dict have too many hash collisions: use strings as keys"

_split_array: Final = msgpack.Decoder(list[Raw]).decode


@dataclass(slots=True)
class _Allowance:
    """The decoding work that the rest of a batch may still cause."""

    items: int
    scanned_bytes: int

    def spend(self, items: int, scanned_bytes: int = 0) -> None:
        self.items -= items
        self.scanned_bytes -= scanned_bytes
        if self.items < 0 or self.scanned_bytes < 0:
            raise WireError(
                f"the arguments have too many items (maximum {CLIENT_ITEMS_PER_BATCH_MAX} for a "
                "client) or are nested too deeply for their size: split the command"
            )


def check_client_batch(runs: bytes) -> None:
    """Raise WireError if a batch fails `check_cost`, or would take the members long to decode."""
    if len(runs) > SMALL_BYTES:
        allowance = _Allowance(CLIENT_ITEMS_PER_BATCH_MAX, CLIENT_SCANNED_BYTES_MAX)
        check_cost(runs, SMALL_BYTES, allowance)


def check_cost(
    data: bytes, small_bytes: int = SMALL_BYTES, allowance: _Allowance | None = None
) -> None:
    """Raise WireError if `data` has colliding keys, is nested too deeply or exceeds `allowance`.

    Parts of up to `small_bytes` are not examined. Malformed data may or may not pass.
    """
    try:
        if len(data) > small_bytes:
            _check(memoryview(data), small_bytes, DECODED_DEPTH_MAX, allowance)
    except (DecodeError, ValueError, OverflowError, RecursionError) as error:
        raise WireError(f"cannot decode a value of {len(data)} bytes: {error}") from error


def check_written(data: bytes, small_bytes: int = SMALL_BYTES) -> None:
    """Raise UsageError if a value that this process has encoded would fail `check_cost`."""
    try:
        check_cost(data, small_bytes)
    except WireError as error:
        raise UsageError(f"the value cannot be replicated: {error}") from error


def _check(data: memoryview, small_bytes: int, depth: int, allowance: _Allowance | None) -> None:
    start = _EXTENSION_HEADER_BYTES.get(data[0])
    if start is not None and data[start - 1] == TUPLE_CODE:
        data = data[start:]
        if data[0] not in _ARRAY_HEADER_BYTES:
            raise WireError("a tuple must contain an array")
    is_map = data[0] in _MAP_HEADER_BYTES
    if not is_map and data[0] not in _ARRAY_HEADER_BYTES:
        return
    if not depth:
        raise WireError(f"containers are nested more than {DECODED_DEPTH_MAX} deep")
    if allowance is not None:
        allowance.spend(_count_items(data), len(data))
    items = _split_map(data) if is_map else _split_array(data)
    large, unexamined = [], 0
    for item in items:
        each = memoryview(item)
        if each[0] in _MAY_CONTAIN_ITEMS:
            if len(each) > small_bytes:
                large.append(each)
            else:
                unexamined += len(each)
    if allowance is not None and unexamined:  # such a part may have an item in every byte
        allowance.spend(unexamined)
    for each in large:
        _check(each, small_bytes, depth - 1, allowance)
    if is_map:
        _check_keys(items[::2])


def _count_items(data: memoryview) -> int:
    """Return the number of items in an array, or of keys and values in a map."""
    start = _ARRAY_HEADER_BYTES.get(data[0]) or _MAP_HEADER_BYTES[data[0]]
    count = int.from_bytes(data[1:start]) if start > 1 else data[0] & 0x0F
    return count if data[0] in _ARRAY_HEADER_BYTES else 2 * count


def _split_map(data: memoryview) -> list[Raw]:
    """Return a map's keys and values alternately, including those of repeated keys."""
    return _split_array(_array_header(_count_items(data)) + data[_MAP_HEADER_BYTES[data[0]] :])


def _array_header(count: int) -> bytes:
    return b"\xdd" + count.to_bytes(4)


def _check_keys(encoded: Sequence[Any]) -> None:
    # Each key gets a map of its own, because an array is a tuple only where it is a key.
    maps = b"\x81" + b"\xc0\x81".join(encoded) + b"\xc0"
    keys = [*chain.from_iterable(decode_unchecked(_array_header(len(encoded)) + maps))]
    if _SALTED.issuperset(map(type, keys)):
        return
    hashes = [hash(key) & _UNSIGNED for key in keys]
    slots = _TABLE_SLOTS_MIN
    while True:  # a dict doubles whenever it is two thirds full
        count = slots * 2 // 3
        _fill_table(slots, hashes[:count], keys, encoded)
        if count >= len(keys):
            return
        slots *= 2


def _fill_table(slots: int, hashes: list[int], keys: list[Any], encoded: Sequence[Any]) -> None:
    """Insert the keys with the probe sequence of CPython's dict, within a budget."""
    table, mask = [-1] * slots, slots - 1
    probes_left = PROBES_PER_KEY_MAX * len(hashes)
    for index, code in enumerate(hashes):
        slot, perturb = code & mask, code
        while (other := table[slot]) >= 0:
            probes_left -= 1
            if probes_left < 0:
                raise WireError(_COLLISION)
            if hashes[other] == code:
                size = max(len(encoded[other]), len(encoded[index]))
                _check_distinct(keys[other], keys[index], size)
            perturb >>= _PERTURB_SHIFT
            slot = (5 * slot + perturb + 1) & mask
        table[slot] = index


def _check_distinct(first: Any, second: Any, size: int) -> None:
    # Even one comparison of a Decimal with a large int takes quadratic time.
    if size > SMALL_BYTES and any(Decimal in kinds for _, kinds in walk_levels([first, second])):
        raise WireError(_COLLISION)
    if first == second:
        raise WireError("a dict has a repeated key")
