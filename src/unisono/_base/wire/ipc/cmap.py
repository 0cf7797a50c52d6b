"""CMAP: requests, replies and events of the configuration map.

Corosync:    corosync include/corosync/ipc_cmap.h, lib/cmap.c, exec/cmap.c.
Invariants:  a GET reply is 40 bytes plus the *requested* length, zero filled.
"""

from enum import IntEnum, IntFlag
from struct import Struct
from struct import error as StructError
from typing import Final

from unisono._base.errors import CsError, UsageError, WireError
from unisono._base.event import event
from unisono._base.ring_interface import Buffer
from unisono._base.wire.ipc import qb


class Request(IntEnum):
    """Request ids (enum req_cmap_types)."""

    SET = 0
    DELETE = 1
    GET = 2
    ADJUST_INT = 3
    ITER_INIT = 4
    ITER_NEXT = 5
    ITER_FINALIZE = 6
    TRACK_ADD = 7
    TRACK_DELETE = 8
    SET_CURRENT_MAP = 9


class Response(IntEnum):
    """Reply and event ids (enum res_cmap_types)."""

    SET = 0
    DELETE = 1
    GET = 2
    ADJUST_INT = 3
    ITER_INIT = 4
    ITER_NEXT = 5
    ITER_FINALIZE = 6
    TRACK_ADD = 7
    TRACK_DELETE = 8
    NOTIFY = 9
    SET_CURRENT_MAP = 10


class Track(IntFlag):
    """What a tracker wants to hear of (CMAP_TRACK_*); the kind of change in an event."""

    DELETE = 1
    MODIFY = 2
    ADD = 4
    PREFIX = 8
    """Of all keys that begin with its name; an event never has it."""


class Map(IntEnum):
    """The maps of a daemon (cmap_map_t)."""

    ICMAP = 0
    STATS = 1


class ValueType(IntEnum):
    """cmap_value_types_t."""

    INT8 = 1
    UINT8 = 2
    INT16 = 3
    UINT16 = 4
    INT32 = 5
    UINT32 = 6
    INT64 = 7
    UINT64 = 8
    FLOAT = 9
    DOUBLE = 10
    STRING = 11
    BINARY = 12


KEY_BYTES_MAX: Final = 255
VALUE_BYTES_MAX: Final = 16_384
_OK: Final = 1

_KEY: Final = Struct("<H6x256s")
_KEYED: Final = Struct("<i4xi4x264s")
_GET: Final = Struct("<i4xi4x264sQ")
_GET_REPLY: Final = Struct("<i4xi4xi4xQB7x")
_ITER_NEXT_REPLY: Final = Struct("<i4xi4xi4x264sQB7x")
_SET: Final = Struct("<i4xi4x264sQB7x")
_ADJUST: Final = Struct("<i4xi4x264si4x")
_TRACK_ADD: Final = Struct("<i4xi4x264si4xQ")
_NOTIFY: Final = Struct("<i4xi4xi4xQ264si4xB7xB7xQQ")
_SET_MAP: Final = Struct("<i4xi4xi4x")
assert _KEY.size == 264
assert _KEYED.size == 280
assert _GET.size == 288
assert _GET_REPLY.size == 40
assert _ITER_NEXT_REPLY.size == 304
assert _SET.size == 296
assert _ADJUST.size == 288
assert _TRACK_ADD.size == 296
assert _NOTIFY.size == 336
assert _SET_MAP.size == 24

_NUMBERS: Final = {
    ValueType.INT8: Struct("<b"),
    ValueType.UINT8: Struct("<B"),
    ValueType.INT16: Struct("<h"),
    ValueType.UINT16: Struct("<H"),
    ValueType.INT32: Struct("<i"),
    ValueType.UINT32: Struct("<I"),
    ValueType.INT64: Struct("<q"),
    ValueType.UINT64: Struct("<Q"),
    ValueType.FLOAT: Struct("<f"),
    ValueType.DOUBLE: Struct("<d"),
}


class NameTooLong(WireError):
    """A key claims more than 255 bytes: the answer is CS_ERR_NAME_TOO_LONG."""


@event
class GetReply:
    """`value_bytes` is the length of the value, `value` what fitted (empty in a length probe)."""

    error: int
    value_bytes: int
    type: int
    value: bytes


@event
class IterNextReply:
    """One key; error NO_SECTIONS ends the iteration."""

    error: int
    key: bytes
    value_bytes: int
    type: int


@event
class SetRequest:
    """A new value for a key; `type` may be unknown."""

    key: bytes
    type: int
    value: bytes


@event
class TrackRequest:
    """`flags` are of Track, and may be unknown; `token` comes back in each event."""

    key: bytes
    flags: int
    token: int


@event
class Change:
    """A key that has changed. On the side where it does not exist, type 0 and no value."""

    key: bytes
    event: Track
    new: tuple[int, bytes]
    old: tuple[int, bytes]


# -- values --------------------------------------------------------------------------------------


def encode_value(kind: ValueType, value: float | str | bytes) -> bytes:
    """A value as the map stores it: little endian, strings with their NUL; UsageError if unfit."""
    if kind is ValueType.STRING:
        return str(value).encode("utf-8", "surrogateescape") + b"\0"
    if kind is ValueType.BINARY:
        return value if isinstance(value, bytes) else str(value).encode()
    try:
        return _NUMBERS[kind].pack(value)
    except StructError as reason:
        raise UsageError(f"{value!r} is no {kind.name}") from reason


def decode_value(kind: int, value: Buffer, errors: str = "replace") -> int | float | str | bytes:
    """A value of the map by its type; strings lose their NUL.

    With `surrogateescape` as `errors`, `encode_value` gives the same bytes again.
    """
    if kind == ValueType.STRING:
        return bytes(value).partition(b"\0")[0].decode(errors=errors)
    if kind == ValueType.BINARY:
        return bytes(value)
    form = _NUMBERS.get(kind)  # type: ignore[call-overload]  # an int key finds its IntEnum
    if form is None or len(value) != form.size:
        raise WireError(f"value of type {kind} with {len(value)} bytes")
    number: int | float = form.unpack(value)[0]
    return number


def wrap(kind: ValueType, number: int) -> int:
    """What a whole number of this type becomes in C when it leaves the type's range."""
    form = _NUMBERS[kind]
    low = number & (1 << 8 * form.size) - 1
    wrapped: int = form.unpack(low.to_bytes(form.size, "little"))[0]
    return wrapped


# -- requests ------------------------------------------------------------------------------------


def encode_get(key: bytes, buffer_bytes: int) -> bytes:
    """GET, 288 bytes; `buffer_bytes` 0 asks for the length only."""
    return _GET.pack(Request.GET, 288, _encode_key(key), buffer_bytes)


def decode_get(message: memoryview) -> tuple[bytes, int]:
    """GET: (key, size of the client's buffer in bytes)."""
    qb.check_request(message, 288)
    _, _, field, buffer_bytes = _GET.unpack_from(message)
    return _decode_key(field), buffer_bytes


def encode_iter_init(prefix: bytes = b"") -> bytes:
    """ITER_INIT, 280 bytes; an empty prefix means all keys."""
    return _KEYED.pack(Request.ITER_INIT, 280, _encode_key(prefix))


def decode_iter_init(message: memoryview) -> bytes:
    """ITER_INIT: the prefix."""
    return decode_key_request(message)


def decode_key_request(message: memoryview) -> bytes:
    """The key with which DELETE, ITER_INIT, SET, GET, ADJUST_INT and TRACK_ADD all begin."""
    qb.check_request(message, 280)
    return _decode_key(_KEYED.unpack_from(message)[2])


def encode_set(key: bytes, kind: int, value: bytes) -> bytes:
    """SET, 296 bytes and the value, as `encode_value` makes it; libcmap leaves out the NUL."""
    head = _SET.pack(Request.SET, _SET.size + len(value), _encode_key(key), len(value), kind)
    return head + value


def decode_set(message: memoryview) -> SetRequest:
    """SET."""
    qb.check_request(message, _SET.size)
    _, _, field, value_bytes, kind = _SET.unpack_from(message)
    value = message[_SET.size :]
    if value_bytes > len(value):
        raise WireError(f"SET: value of {value_bytes} in {len(value)} bytes")
    return SetRequest(_decode_key(field), kind, bytes(value[:value_bytes]))


def encode_delete(key: bytes) -> bytes:
    """DELETE, 280 bytes; read it with `decode_key_request`."""
    return _KEYED.pack(Request.DELETE, _KEYED.size, _encode_key(key))


def encode_adjust_int(key: bytes, step: int) -> bytes:
    """ADJUST_INT, 288 bytes."""
    return _ADJUST.pack(Request.ADJUST_INT, _ADJUST.size, _encode_key(key), step)


def decode_adjust_int(message: memoryview) -> tuple[bytes, int]:
    """ADJUST_INT: (key, what to add to it)."""
    qb.check_request(message, _ADJUST.size)
    _, _, field, step = _ADJUST.unpack_from(message)
    return _decode_key(field), step


def encode_track_add(key: bytes, flags: int, token: int) -> bytes:
    """TRACK_ADD, 296 bytes; an empty key means the whole map."""
    size = _TRACK_ADD.size
    return _TRACK_ADD.pack(Request.TRACK_ADD, size, _encode_key(key), flags, token)


def decode_track_add(message: memoryview) -> TrackRequest:
    """TRACK_ADD."""
    qb.check_request(message, _TRACK_ADD.size)
    _, _, field, flags, token = _TRACK_ADD.unpack_from(message)
    return TrackRequest(_decode_key(field), flags, token)


def encode_track_delete(handle: int) -> bytes:
    """TRACK_DELETE, 24 bytes."""
    return qb.encode_u64_request(Request.TRACK_DELETE, handle)


def decode_track_delete(message: memoryview) -> int:
    """The handle in a TRACK_DELETE."""
    return qb.decode_u64_request(message)


def encode_iter_next(handle: int) -> bytes:
    """ITER_NEXT, 24 bytes."""
    return qb.encode_u64_request(Request.ITER_NEXT, handle)


def encode_iter_finalize(handle: int) -> bytes:
    """ITER_FINALIZE, 24 bytes."""
    return qb.encode_u64_request(Request.ITER_FINALIZE, handle)


def decode_iter_handle(message: memoryview) -> int:
    """The handle in an ITER_NEXT or ITER_FINALIZE."""
    return qb.decode_u64_request(message)


def encode_set_current_map(which: int) -> bytes:
    """SET_CURRENT_MAP, 24 bytes."""
    return _SET_MAP.pack(Request.SET_CURRENT_MAP, 24, which)


def decode_set_current_map(message: memoryview) -> int:
    """SET_CURRENT_MAP: a Map, or an unknown number."""
    qb.check_request(message, 24)
    return int(_SET_MAP.unpack_from(message)[2])


# -- replies -------------------------------------------------------------------------------------


def encode_get_reply(kind: int, value: bytes, buffer_bytes: int) -> bytes:
    """Reply to GET: 40 bytes and `buffer_bytes` more, in which the value lies.

    `buffer_bytes` is the client's; answer INVALID_PARAM if it is too small for the value.
    """
    size = _GET_REPLY.size + buffer_bytes
    head = _GET_REPLY.pack(Response.GET, size, _OK, len(value), kind)
    return head + value.ljust(buffer_bytes, b"\0") if buffer_bytes else head


def encode_get_failure(error: int) -> bytes:
    """Failed reply to GET, 40 bytes."""
    return _GET_REPLY.pack(Response.GET, _GET_REPLY.size, error, 0, 0)


def decode_get_reply(message: memoryview) -> GetReply:
    """Reply to GET."""
    error = qb.check_reply(message, _GET_REPLY.size)
    if error != CsError.OK:
        return GetReply(error, 0, 0, b"")
    _, _, _, value_bytes, kind = _GET_REPLY.unpack_from(message)
    value = message[_GET_REPLY.size :]
    if value and value_bytes > len(value):
        raise WireError(f"GET reply: value of {value_bytes} in {len(value)} bytes")
    return GetReply(error, value_bytes, kind, bytes(value[:value_bytes]))


def encode_track_add_reply(handle: int, error: int = _OK) -> bytes:
    """Reply to TRACK_ADD, 32 bytes."""
    return qb.encode_u64_reply(Response.TRACK_ADD, error, handle)


def encode_track_delete_reply(token: int, error: int = _OK) -> bytes:
    """Reply to TRACK_DELETE, 32 bytes, with the token of the tracker."""
    return qb.encode_u64_reply(Response.TRACK_DELETE, error, token)


def decode_track_reply(message: memoryview) -> tuple[int, int]:
    """Reply to TRACK_ADD or TRACK_DELETE: (cs_error, handle or token)."""
    return qb.decode_u64_reply(message)


def encode_notify(token: int, change: Change) -> bytes:
    """Event: a tracked key has changed; 336 bytes, the new value and the old one."""
    (new_type, new), (old_type, old) = change.new, change.old
    size = _NOTIFY.size + len(new) + len(old)
    field = _encode_key(change.key)
    head = _NOTIFY.pack(
        Response.NOTIFY, size, _OK, token, field, change.event, new_type, old_type, len(new),
        len(old),
    )  # fmt: skip
    return head + new + old


def decode_notify(message: memoryview) -> tuple[int, Change]:
    """Event: (token of the tracker, what has changed)."""
    qb.check_reply(message, _NOTIFY.size)
    _, _, _, token, field, event, new_type, old_type, new_bytes, old_bytes = _NOTIFY.unpack_from(
        message
    )
    values = bytes(message[_NOTIFY.size :])
    if new_bytes + old_bytes > len(values):
        raise WireError(f"NOTIFY: values of {new_bytes} and {old_bytes} in {len(values)} bytes")
    new, old = values[:new_bytes], values[new_bytes : new_bytes + old_bytes]
    return token, Change(_decode_key(field), Track(event), (new_type, new), (old_type, old))


def encode_iter_init_reply(handle: int, error: int = _OK) -> bytes:
    """Reply to ITER_INIT, 32 bytes."""
    return qb.encode_u64_reply(Response.ITER_INIT, error, handle)


def decode_iter_init_reply(message: memoryview) -> tuple[int, int]:
    """(cs_error, handle)."""
    return qb.decode_u64_reply(message)


def encode_iter_next_reply(
    key: bytes = b"", value_bytes: int = 0, kind: int = 0, error: int = _OK
) -> bytes:
    """Reply to ITER_NEXT, 304 bytes."""
    field = _encode_key(key)
    return _ITER_NEXT_REPLY.pack(Response.ITER_NEXT, 304, error, field, value_bytes, kind)


def decode_iter_next_reply(message: memoryview) -> IterNextReply:
    """Reply to ITER_NEXT."""
    error = qb.check_reply(message, 304)
    if error != CsError.OK:
        return IterNextReply(error, b"", 0, 0)
    _, _, _, field, value_bytes, kind = _ITER_NEXT_REPLY.unpack_from(message)
    return IterNextReply(error, _decode_key(field), value_bytes, kind)


def _encode_key(key: bytes) -> bytes:
    if len(key) > KEY_BYTES_MAX:
        raise UsageError(f"key of {len(key)} bytes; use at most {KEY_BYTES_MAX}")
    return _KEY.pack(len(key), key)


def _decode_key(field: bytes) -> bytes:
    length, value = _KEY.unpack(field)
    if length > KEY_BYTES_MAX:
        raise NameTooLong(f"key of {length} bytes")
    return bytes(value[:length])
