"""Plain values, the contents of replicated objects, and their MessagePack encoding.

`decode(encode(pack(value)))` reproduces a value exactly, including its types and the order of its
dicts. The encoding is canonical and independent of the Python version, so it can be hashed and
stored. Decoding never executes code.

Extension types cover what MessagePack lacks:

* 1, a tuple: the encoding of an array. A tuple in a map key is an ordinary array instead.
* 2, an integer outside the 64-bit range: big-endian two's complement.
* 3, a string with lone surrogates: UTF-8 that encodes them like any other code point.
* 4 to 9, the *rich scalars*: dates, times, durations, UUIDs and decimals.

Each rich scalar has one encoding, and no other is accepted, so that replicas on different versions
of Python agree on what is valid. A time zone is reduced to its UTC offset: zone rules differ
between hosts, and a zone's name would make the decoder open a file.

Untrusted input is first checked to be decodable in time proportional to its size. Python salts only
the hashes of strings and bytes. Other keys can be chosen so that building a dict takes quadratic
time (Crosby and Wallach, "Denial of Service via Algorithmic Complexity Attacks", 2003). The check
therefore reads each map as a flat array and counts the probes that its keys need.

Hashes differ between processes, so the outcome must not affect replicated state. Batches are
checked once, before they enter the log, and stored values by each process that reads them.
"""

from collections.abc import Callable, Iterator, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from itertools import chain
from math import inf
from operator import lt
from struct import Struct
from struct import error as StructError
from sys import hash_info
from types import NoneType
from typing import Any, Final
from uuid import UUID

from msgspec import DecodeError, Raw, ValidationError, msgpack

from unisono._base.errors import ClusterError, CsError, UsageError, WireError
from unisono.store.limits import (
    CLIENT_ITEMS_PER_BATCH_MAX,
    CLIENT_SCANNED_BYTES_MAX,
    OPERATION_BYTES_MAX,
    PLAIN_DEPTH_MAX,
    PROBES_PER_KEY_MAX,
)

ATOMS: Final = frozenset({NoneType, bool, int, float, str, bytes})
"""The immutable types that MessagePack encodes natively."""
DECODED_DEPTH_MAX: Final = PLAIN_DEPTH_MAX + 16
"""The nesting depth that `decode` accepts: a value, plus the message or record around it."""
SMALL_BYTES: Final = 256
"""The size up to which a value is neither slow to decode nor deep enough to exhaust the stack."""
UNCHECKED_BYTES_MAX: Final = 1_024
"""The size of a value up to which colliding keys cost no more than a fraction of a millisecond."""
_NESTING_BYTES: Final = UNCHECKED_BYTES_MAX // PLAIN_DEPTH_MAX
"""What a nested container counts for, so that a value which is too deep never counts as small."""
TUPLE_CODE: Final = 1
_BIG_INT: Final = 2
_SURROGATES: Final = 3
_NATIVE_INTS: Final = range(-(2**63), 2**64)
_CONTAINERS: Final = frozenset({list, tuple, dict})
_STRINGS: Final = frozenset({str, bytes})
_FIXED_WIDTH: Final = ATOMS - _STRINGS
_NARROW: Final = _FIXED_WIDTH - {int}
_SUPPORTED: Final = (
    "None, bool, int, float, str, bytes, datetime, date, time, timedelta, UUID, Decimal, and "
    "lists, tuples and dicts of these; others need a declared type, as in Dict[str, Session]"
)
DECODING_ERRORS: Final = (DecodeError, ValueError, TypeError, OverflowError, RecursionError)
are_atom_types: Final = ATOMS.issuperset
"""`are_atom_types(map(type, values))` checks many values without running any Python code."""
to_exact_str: Final = str.__str__
"""Converts a subclass. `str()` would not, since Django's `SafeString.__str__` returns itself."""


# -- Encoding --------------------------------------------------------------------------------------


def pack(value: Any, depth: int = PLAIN_DEPTH_MAX) -> Any:
    """Return a deep copy for `encode`, with tuples marked. Raises UsageError if it is not plain."""
    if type(value) in ATOMS:
        return value
    if type(value) in RICH_SCALARS:
        return msgpack.Ext(*encode_scalar(value))
    if isinstance(value, str):
        return to_exact_str(value)
    check_container(value, depth)
    depth -= 1
    if isinstance(value, dict):
        if not are_atom_types(map(type, value)):
            return {_pack_key(key, depth): pack(each, depth) for key, each in value.items()}
        return {
            key: each if type(each) in ATOMS else pack(each, depth) for key, each in value.items()
        }
    items = [each if type(each) in ATOMS else pack(each, depth) for each in value]
    return msgpack.Ext(TUPLE_CODE, encode(items)) if type(value) is tuple else items


def pack_tuple(items: Sequence[Any]) -> msgpack.Ext:
    """Mark a tuple whose items have been packed. Raises what `encode_native` does."""
    return msgpack.Ext(TUPLE_CODE, encode_native(items))


def _pack_key(key: Any, depth: int) -> Any:
    if type(key) in ATOMS:
        return key
    if type(key) in RICH_SCALARS:
        return _Escaped(*encode_scalar(key))
    if isinstance(key, str):
        return to_exact_str(key)
    check_container(key, depth)
    return tuple([_pack_key(each, depth - 1) for each in key])


def encode_value(value: Any) -> bytes:
    """Encode a value that is to be stored. Raises what `encode_plain` does.

    Every write passes here, so atoms and small containers take the fewest possible steps.
    """
    kind = type(value)
    try:
        if kind is str or kind is bytes:
            if len(value) <= OPERATION_BYTES_MAX:
                return encode_native(value)
        elif kind is dict or kind is list:
            if (size := _add_small(value, 0)) <= UNCHECKED_BYTES_MAX:
                data = encode_native(value if type(size) is int else pack(value))
                if len(data) <= UNCHECKED_BYTES_MAX:  # or else readers look at its keys
                    return data
        elif kind is int or kind in _FIXED_WIDTH:
            return encode_native(value)
        elif kind is tuple and (size := _add_small(value, 0)) <= UNCHECKED_BYTES_MAX:
            data = encode_native(pack_tuple(value if type(size) is int else pack([*value])))
            if len(data) <= UNCHECKED_BYTES_MAX:
                return data
    except (OverflowError, UnicodeEncodeError):  # a big integer has yet to be measured
        pass
    return encode_plain(value, scans=UNCHECKED_BYTES_MAX)


def _add_small(container: Any, size: float) -> float:
    """Return `size` plus that of `container`, or too much if it needs `encode_plain`.

    The result is a float if it needs `pack`. Counting upwards allocates no integers.
    """
    if (size := size + len(container)) > UNCHECKED_BYTES_MAX:
        return size
    if type(container) is dict:
        for key, each in container.items():
            if type(key) is str:
                size += len(key)
            elif type(key) is not int:
                return inf
            if (kind := type(each)) is str:
                size += len(each)
            elif not (kind is int or kind in _FIXED_WIDTH):
                size = _add_other(each, size)
        return size
    for each in container:
        if type(each) is str:
            size += len(each)
        elif type(each) not in _FIXED_WIDTH:
            size = _add_other(each, size)
    return size


def _add_other(value: Any, size: float) -> float:
    if (kind := type(value)) is list or kind is dict:
        return _add_small(value, size + _NESTING_BYTES)
    if kind is bytes:
        return size + len(value)
    return float(size) if kind in _SHORT_SCALARS else inf


def encode_plain(
    value: Any, depth: int = PLAIN_DEPTH_MAX, room: int = OPERATION_BYTES_MAX, *, scans: int = 0
) -> bytes:
    """Return `encode(pack(value, depth))`, without the copy if there is nothing to mark.

    Args:
        value: The value to encode.
        depth: How deeply its containers may be nested.
        room: The size beyond which the work stops. The result can still be a few times as large.
        scans: The `small_bytes` with which readers will call `check_cost`, or 0 if none will.

    Raises:
        UsageError: If `value` is not plain, or would fail `check_cost`.
        ClusterError: If it certainly takes more than `room` bytes.
    """
    if ((kind := type(value)) is bytes and len(value) <= room) or kind in _NARROW:
        return encode_native(value)
    needs: set[str] = set()
    if kind in _CONTAINERS:
        measure_container(value, depth, room, needs)
    elif measure_scalar(value) > room:
        raise describe_excess()
    elif kind not in ATOMS:
        return encode(pack(value, depth))
    if not needs:
        return encode(value)
    data = encode(pack(value, depth) if "pack" in needs else value)
    if "scan" in needs and len(data) > scans > 0:
        check_written(data, scans)
    return data


def check_size(container: Any, depth: int = PLAIN_DEPTH_MAX) -> None:
    """Raise what `encode_plain` does if a container's plain parts are too large or too deep."""
    measure_container(container, depth, OPERATION_BYTES_MAX, set())


def measure_container(container: Any, depth: int, room: int, needs: set[str]) -> int:
    """Return `room` less the least that `container` takes, and note which further walks it needs.

    This must come before those, and stop once there is no room: a value can contain one object many
    times, so its encoding can be exponentially larger than it is in memory.
    """
    if depth <= 0:
        check_depth(depth)
    if (room := room - len(container)) < 0:
        raise describe_excess()
    if (kind := type(container)) is dict:
        left = room
        for key in container:
            if type(key) is not str:  # only such keys can be made to collide
                needs.add("scan")
                left = measure_container([*container], depth, room, needs)
                break
            left -= len(key)
        room, container = left, container.values()
    elif kind is tuple:
        needs.add("pack")
    for each in container:
        kind = type(each)
        if kind is str or kind is bytes:
            room -= len(each)
        elif kind is int:
            room -= each.bit_length() >> 3
        elif kind in _CONTAINERS:
            room = measure_container(each, depth - 1, room, needs)
        elif kind not in ATOMS:
            needs.add("pack")
            if (room := room - measure_scalar(each)) < 0:  # a Decimal takes long to measure
                break
    if room < 0:
        raise describe_excess()
    return room


def measure_scalar(value: Any) -> int:
    """Return the least that the contents of a scalar take once encoded."""
    if isinstance(value, str | bytes | bytearray):
        return len(value)
    if type(value) is Decimal:
        return len(str(value))
    return value.bit_length() >> 3 if type(value) is int else 0


def describe_excess(size: int | None = None) -> ClusterError:
    """Return the error for arguments that do not fit into a request."""
    found = "" if size is None else f": {size} bytes"
    message = f"arguments too large{found} (maximum {OPERATION_BYTES_MAX} bytes)"
    return ClusterError(CsError.TOO_BIG, message)


def check_container(value: Any, depth: int) -> None:
    """Raise UsageError unless `value` is a supported container and `depth` leaves room for it."""
    kind = type(value)
    if kind not in _CONTAINERS:
        problem = f"{kind.__name__} cannot be replicated"
        if isinstance(value, set | frozenset):
            problem += " because its order differs between processes (use dict.fromkeys instead)"
        raise UsageError(f"{problem}; supported types are {_SUPPORTED}")
    check_depth(depth)


def check_depth(depth: int) -> None:
    """Raise UsageError unless `depth` leaves room for another container."""
    if depth <= 0:
        raise UsageError(f"containers are nested too deeply (maximum depth {PLAIN_DEPTH_MAX})")


class _Escaped:
    """An extension value that, unlike `msgpack.Ext`, can be a dict key."""

    def __init__(self, code: int, data: bytes) -> None:
        self.extension = msgpack.Ext(code, data)


encode_native: Final = msgpack.Encoder(enc_hook=lambda escaped: escaped.extension).encode
"""Like `encode`, but raises OverflowError or UnicodeEncodeError for what needs an extension."""


def encode(packed: Any) -> bytes:
    """Encode a result of `pack`, or lists and dicts of such results.

    The argument is not validated. A tuple that has not been packed is encoded as a list.
    """
    try:
        return encode_native(packed)
    except (OverflowError, UnicodeEncodeError):
        return encode_native(_escape(packed))


def _escape(packed: Any) -> Any:
    """Replace big integers and strings with surrogates by extension values."""
    if type(packed) is int and packed not in _NATIVE_INTS:
        return _Escaped(_BIG_INT, packed.to_bytes(packed.bit_length() // 8 + 1, signed=True))
    if type(packed) is str:
        try:
            packed.encode()
        except UnicodeEncodeError:
            return _Escaped(_SURROGATES, packed.encode("utf-8", "surrogatepass"))
    if isinstance(packed, dict):
        return {_escape(key): _escape(each) for key, each in packed.items()}
    if isinstance(packed, list | tuple):
        return tuple(map(_escape, packed))
    return packed


# -- Decoding --------------------------------------------------------------------------------------


def decode(data: bytes | memoryview) -> Any:
    """Decode a plain value. Raises WireError if `data` is anything else."""
    value = decode_unchecked(data)
    check_nesting([value])
    return value


def check_nesting(values: Sequence[Any], enclosing: int = 0) -> None:
    """Raise WireError if decoded values, in `enclosing` containers, are too deep for `decode`."""
    for depth, (_, kinds) in enumerate(walk_levels(values), enclosing):
        if depth == DECODED_DEPTH_MAX and not kinds <= _SCALARS:
            raise WireError(f"containers are nested more than {DECODED_DEPTH_MAX} deep")


def decode_unchecked(data: bytes | memoryview) -> Any:
    """Decode like `decode`, but accept nesting up to the recursion limit.

    That limit differs between processes, so the outcome must not affect replicated state.
    """
    try:
        return _decode(data)
    except DECODING_ERRORS as error:
        raise WireError(f"cannot decode a value of {len(data)} bytes: {error}") from error


def decode_extension(code: int, data: memoryview) -> Any:
    """Decode a value of an extension type. Raises one of `DECODING_ERRORS`."""
    if code == _BIG_INT:
        return int.from_bytes(data, signed=True)
    if code == _SURROGATES:
        return str(data, "utf-8", "surrogatepass")
    if code != TUPLE_CODE:
        return decode_scalar(code, bytes(data))
    items = _decode(data)
    if type(items) is not list:
        raise ValueError("a tuple must contain an array")
    return tuple(items)


_decode: Final = msgpack.Decoder(ext_hook=decode_extension).decode


def walk_levels(values: Sequence[Any]) -> Iterator[tuple[Sequence[Any], set[type]]]:
    """Yield `values`, then their items and keys, and so on, each with the set of their types.

    This is several times faster than recursion, because the atoms are handled by built-ins.
    """
    while True:
        kinds = set(map(type, values))
        yield values, kinds
        if kinds <= _SCALARS:
            return
        if not kinds.isdisjoint(_SCALARS):
            values = [each for each in values if type(each) not in _SCALARS]
        dicts = [each.values() for each in values if isinstance(each, dict)]
        values = [*chain(*values, *dicts)]


# -- Rich scalars ----------------------------------------------------------------------------------

_DURATION: Final = Struct(">iII")


def _encode_iso(value: date | time) -> bytes:
    return value.isoformat().encode()


def _encode_duration(value: timedelta) -> bytes:
    return _DURATION.pack(value.days, value.seconds, value.microseconds)


def _encode_decimal(value: Decimal) -> bytes:
    if value.is_snan():
        raise UsageError("a signalling NaN cannot be replicated, because comparing it raises")
    return str(value).upper().encode()  # the case of the exponent depends on the context


_SCALAR_FORMATS: Final[dict[type, tuple[int, Callable[[Any], bytes], Callable[[bytes], Any]]]] = {
    datetime: (4, _encode_iso, lambda data: datetime.fromisoformat(data.decode())),
    date: (5, _encode_iso, lambda data: date.fromisoformat(data.decode())),
    time: (6, _encode_iso, lambda data: time.fromisoformat(data.decode())),
    timedelta: (7, _encode_duration, lambda data: timedelta(*_DURATION.unpack(data))),
    UUID: (8, lambda value: value.bytes, lambda data: UUID(bytes=data)),
    Decimal: (9, _encode_decimal, lambda data: Decimal(data.decode())),
}
_SCALAR_FORMATS_BY_CODE: Final = {
    code: (write, read) for code, write, read in _SCALAR_FORMATS.values()
}
RICH_SCALARS: Final = frozenset(_SCALAR_FORMATS)
_SCALARS: Final = ATOMS | RICH_SCALARS
_SHORT_SCALARS: Final = RICH_SCALARS - {Decimal}


def encode_scalar(value: Any) -> tuple[int, bytes]:
    """Return the extension code and data of a value whose type is in RICH_SCALARS."""
    code, write, _ = _SCALAR_FORMATS[type(value)]
    return code, write(value)


def decode_scalar(code: int, data: bytes) -> Any:
    """Return the value of an extension. Raises ValueError if it is unknown or malformed."""
    if code not in _SCALAR_FORMATS_BY_CODE:
        raise ValueError(f"unknown extension type {code}")
    write, read = _SCALAR_FORMATS_BY_CODE[code]
    try:
        value = read(data)
        if write(value) == data:
            return value
    except (ArithmeticError, StructError, UsageError):
        pass
    raise ValueError(f"malformed value of extension type {code}")


# -- The cost of decoding untrusted input ----------------------------------------------------------

_ARRAY_HEADER_BYTES: Final = dict.fromkeys(range(0x90, 0xA0), 1) | {0xDC: 3, 0xDD: 5}
_MAP_HEADER_BYTES: Final = dict.fromkeys(range(0x80, 0x90), 1) | {0xDE: 3, 0xDF: 5}
_HEADER_BYTES: Final = _ARRAY_HEADER_BYTES | _MAP_HEADER_BYTES
_EXTENSION_HEADER_BYTES: Final = {0xC7: 3, 0xC8: 4, 0xC9: 6}
_MAY_CONTAIN_ITEMS: Final = frozenset(
    {*_HEADER_BYTES, *_EXTENSION_HEADER_BYTES, *range(0xD4, 0xD9)}
)
_TABLE_SLOTS_MIN: Final = 8
_PERTURB_SHIFT: Final = 5
_UNSIGNED: Final = 2**hash_info.width - 1
_COLLISION: Final = "the keys of a dict have too many hash collisions: use strings as keys"
_TOO_COSTLY: Final = (
    f"the arguments have too many items (maximum {CLIENT_ITEMS_PER_BATCH_MAX} for a client) or are "
    "nested too deeply for their size: split the command"
)
_split_array: Final = msgpack.Decoder(list[Raw]).decode
_split_runs: Final = msgpack.Decoder(list[tuple[str, int, list[Raw]]]).decode
_decode_flat: Final = msgpack.Decoder(list[int | float | str | bool | None]).decode


def check_client_batch(runs: bytes) -> None:
    """Raise WireError if a batch fails `check_cost`, or would take the members long to decode."""
    if len(runs) > SMALL_BYTES and not _is_plain_batch(runs):
        check_cost(runs, SMALL_BYTES, CLIENT_ITEMS_PER_BATCH_MAX, CLIENT_SCANNED_BYTES_MAX)


def _is_plain_batch(runs: bytes) -> bool:
    """Return True if a batch is too short to exceed a limit, and has no large container to scan."""
    if 2 * len(runs) > CLIENT_ITEMS_PER_BATCH_MAX:
        return False
    try:
        for _, _, arguments in _split_runs(runs):
            for each in arguments:
                if len(each) > SMALL_BYTES and memoryview(each)[0] in _MAY_CONTAIN_ITEMS:
                    return False
    except DECODING_ERRORS:
        return False
    return True


def check_cost(
    data: bytes, small_bytes: int = SMALL_BYTES, items_max: float = inf, bytes_max: float = inf
) -> None:
    """Raise WireError if `data` has colliding keys, is nested too deeply or exceeds a limit.

    The limits apply to the total number of items in its containers, and to their total size.
    Parts of up to `small_bytes` are not examined. Malformed data may or may not pass.
    """
    try:
        if len(data) > small_bytes:
            # This decodes the keys, so a map inside a key has to be checked before its parent.
            for keys in reversed(_scan(data, small_bytes, items_max, bytes_max)):
                _check_keys(keys)
    except (DecodeError, ValueError, OverflowError, RecursionError) as error:
        raise WireError(f"cannot decode a value of {len(data)} bytes: {error}") from error


def check_written(data: bytes, small_bytes: int = SMALL_BYTES) -> None:
    """Raise UsageError if a value that this process has encoded would fail `check_cost`."""
    try:
        check_cost(data, small_bytes)
    except WireError as error:
        raise UsageError(f"the value cannot be replicated: {error}") from error


def _scan(data: bytes, small_bytes: int, items_left: float, bytes_left: float) -> list[list[Any]]:
    """Return the keys of each large map, parents first, as atoms or else all as `Raw`.

    Repeated keys are included.
    """
    is_counting = items_left < inf
    maps, pending = [], [(memoryview(data), DECODED_DEPTH_MAX)]
    while pending:
        part, depth = pending.pop()
        if part[0] in _EXTENSION_HEADER_BYTES:
            part = _unwrap_tuple(part)
        if (start := _HEADER_BYTES.get(first := part[0])) is None:
            continue
        if not depth:
            raise WireError(f"containers are nested more than {DECODED_DEPTH_MAX} deep")
        is_map = first in _MAP_HEADER_BYTES
        length = int.from_bytes(part[1:start]) if start > 1 else first & 0x0F
        count = 2 * length if is_map else length
        items_left, bytes_left = items_left - count, bytes_left - len(part)
        if items_left < 0 or bytes_left < 0:
            raise WireError(_TOO_COSTLY)
        array = _array_header(count) + part[start:] if is_map else part
        items = _split_atoms(array) or _split_array(array)
        if is_map:
            maps.append(items[::2])
        if not items or type(items[0]) is not Raw:
            continue
        for raw in items if is_counting else [each for each in items if len(each) > small_bytes]:
            item = memoryview(raw)
            if item[0] in _MAY_CONTAIN_ITEMS:
                if len(item) > small_bytes:
                    pending.append((item, depth - 1))
                else:  # it may have an item in every byte
                    items_left -= len(item)
    if items_left < 0:
        raise WireError(_TOO_COSTLY)
    return maps


def _split_atoms(array: bytes | memoryview) -> list[Any]:
    """Return the items of an array that needs no further look, or else nothing."""
    try:
        return _decode_flat(array)
    except ValidationError:
        return []


def _unwrap_tuple(extension: memoryview) -> memoryview:
    """Return the array in a tuple, or any other extension as it is."""
    start = _EXTENSION_HEADER_BYTES[extension[0]]
    if extension[start - 1] != TUPLE_CODE:
        return extension
    if extension[start] not in _ARRAY_HEADER_BYTES:
        raise WireError("a tuple must contain an array")
    return extension[start:]


def _array_header(count: int) -> bytes:
    return b"\xdd" + count.to_bytes(4)


def _decode_keys(encoded: list[Raw]) -> list[Any]:
    header = _array_header(len(encoded))
    if atoms := _split_atoms(header + b"".join(encoded)):
        return atoms
    # Each key gets a map of its own, because an array is a tuple only where it is a key.
    maps = b"\x81" + b"\xc0\x81".join(encoded) + b"\xc0"
    return [*chain.from_iterable(decode_unchecked(header + maps))]


def _check_keys(found: list[Any]) -> None:
    encoded = found if found and type(found[0]) is Raw else []
    keys = _decode_keys(encoded) if encoded else found
    if _STRINGS.issuperset(map(type, keys)):  # their hashes are salted
        return
    hashes = [*map(hash, keys)]
    slots, is_ascending = _TABLE_SLOTS_MIN, all(map(lt, hashes, hashes[1:]))
    while True:  # a dict doubles whenever it is two thirds full
        count = slots * 2 // 3
        # Distinct hashes within a range as wide as the table, such as serial numbers, never meet.
        if not (is_ascending and hashes[min(count, len(keys)) - 1] - hashes[0] < slots):
            _fill_table(slots, hashes[:count], keys, encoded)
        if count >= len(keys):
            return
        slots *= 2


def _fill_table(slots: int, hashes: list[int], keys: list[Any], encoded: Sequence[Raw]) -> None:
    """Insert the keys with the probe sequence of CPython's dict, within a budget."""
    table, mask = [-1] * slots, slots - 1
    probes_left = PROBES_PER_KEY_MAX * len(hashes)
    for index, code in enumerate(hashes):
        if table[slot := code & mask] < 0:
            table[slot] = index
            continue
        perturb = code & _UNSIGNED
        while (other := table[slot]) >= 0:
            probes_left -= 1
            if probes_left < 0:
                raise WireError(_COLLISION)
            if hashes[other] == code:
                size = max(len(encoded[other]), len(encoded[index])) if encoded else 0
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
