"""IPC codecs for the configuration map service (CMAP).

The layouts follow Corosync's include/corosync/ipc_cmap.h, lib/cmap.c and exec/cmap.c.
"""

from enum import IntEnum, IntFlag
from struct import Struct
from struct import error as StructError
from typing import Final, NamedTuple

from unisono._base.config.value_type import ValueType
from unisono._base.errors import CsError, UsageError, WireError
from unisono._base.ids import Buffer
from unisono.engine.wire.ipc import qb


class Request(IntEnum):
    """CMAP request IDs (enum req_cmap_types)."""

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
    """CMAP reply and event IDs (enum res_cmap_types)."""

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
    """The types of change that a tracker subscribes to or an event reports (CMAP_TRACK_*)."""

    DELETE = 1
    MODIFY = 2
    ADD = 4
    PREFIX = 8
    """Match all keys that start with the tracked name. Events never carry this flag."""


class Map(IntEnum):
    """The maps that a client can select (cmap_map_t)."""

    ICMAP = 0
    STATS = 1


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
    """Raised for a key longer than 255 bytes. The daemon replies with CS_ERR_NAME_TOO_LONG."""


class GetReply(NamedTuple):
    """A GET reply. If only the length was requested, `value_bytes` is set and `value` is empty."""

    error: int
    value_bytes: int
    type: int
    value: bytes


class IterNextReply(NamedTuple):
    """An ITER_NEXT reply. The error NO_SECTIONS marks the end of the iteration."""

    error: int
    key: bytes
    value_bytes: int
    type: int


class SetRequest(NamedTuple):
    """A SET request. `type` has not been validated."""

    key: bytes
    type: int
    value: bytes


class TrackRequest(NamedTuple):
    """A TRACK_ADD request. `flags` holds unvalidated `Track` bits; events echo `token`."""

    key: bytes
    flags: int
    token: int


class Change(NamedTuple):
    """A change to a key. `new` and `old` are (type, value) pairs, or (0, b"") for a missing key."""

    key: bytes
    event: Track
    new: tuple[int, bytes]
    old: tuple[int, bytes]


# -- Values ----------------------------------------------------------------------------------------


def encode_value(kind: ValueType, value: float | str | bytes) -> bytes:
    """Serialise a CMAP value. Numbers are little-endian and strings are NUL-terminated.

    Raises:
        UsageError: If the value cannot be represented in the given type.
    """
    if kind is ValueType.STRING:
        return str(value).encode("utf-8", "surrogateescape") + b"\0"
    if kind is ValueType.BINARY:
        return value if isinstance(value, bytes) else str(value).encode()
    try:
        return _NUMBERS[kind].pack(value)
    except StructError as error:
        raise UsageError(f"cannot represent {value!r} as {kind.name}") from error


def decode_value(kind: int, value: Buffer, errors: str = "replace") -> int | float | str | bytes:
    """Deserialise a CMAP value, stripping the terminating NUL from a string.

    Pass `errors="surrogateescape"` to make invalid UTF-8 survive a round trip through
    `encode_value`.
    """
    if kind == ValueType.STRING:
        return bytes(value).partition(b"\0")[0].decode(errors=errors)
    if kind == ValueType.BINARY:
        return bytes(value)
    layout = _NUMBERS.get(kind)  # type: ignore[call-overload]  # an int hashes like its IntEnum
    if layout is None or len(value) != layout.size:
        raise WireError(
            f"invalid CMAP value: type {kind} is unknown or cannot be {len(value)} bytes long"
        )
    number: int | float = layout.unpack(value)[0]
    return number


def wrap(kind: ValueType, number: int) -> int:
    """Wrap `number` into the range of an integer type, as a C cast would."""
    layout = _NUMBERS[kind]
    low = number & (1 << 8 * layout.size) - 1
    wrapped: int = layout.unpack(low.to_bytes(layout.size, "little"))[0]
    return wrapped


# -- Requests --------------------------------------------------------------------------------------


def encode_get(key: bytes, buffer_bytes: int) -> bytes:
    """Encode a GET request. A `buffer_bytes` of 0 requests only the value's length."""
    return _GET.pack(Request.GET, 288, _encode_key(key), buffer_bytes)


def decode_get(message: memoryview) -> tuple[bytes, int]:
    """Return the key and the client's buffer size in a GET request."""
    qb.check_request(message, 288)
    _, _, field, buffer_bytes = _GET.unpack_from(message)
    return _decode_key(field), buffer_bytes


def encode_iter_init(prefix: bytes = b"") -> bytes:
    """Encode an ITER_INIT request. An empty prefix matches all keys."""
    return _KEYED.pack(Request.ITER_INIT, 280, _encode_key(prefix))


def decode_iter_init(message: memoryview) -> bytes:
    """Return the key prefix in an ITER_INIT request."""
    return decode_key_request(message)


def decode_key_request(message: memoryview) -> bytes:
    """Return the key of a DELETE, ITER_INIT, SET, GET, ADJUST_INT or TRACK_ADD request."""
    qb.check_request(message, 280)
    return _decode_key(_KEYED.unpack_from(message)[2])


def encode_set(key: bytes, kind: int, value: bytes) -> bytes:
    """Encode a SET request for a serialised value. Unlike `encode_value`, libcmap omits the NUL."""
    head = _SET.pack(Request.SET, _SET.size + len(value), _encode_key(key), len(value), kind)
    return head + value


def decode_set(message: memoryview) -> SetRequest:
    qb.check_request(message, _SET.size)
    _, _, field, value_bytes, kind = _SET.unpack_from(message)
    value = message[_SET.size :]
    if value_bytes > len(value):
        raise WireError(f"truncated SET value: expected {value_bytes} bytes, got {len(value)}")
    return SetRequest(_decode_key(field), kind, bytes(value[:value_bytes]))


def encode_delete(key: bytes) -> bytes:
    """Encode a DELETE request. `decode_key_request` is its inverse."""
    return _KEYED.pack(Request.DELETE, _KEYED.size, _encode_key(key))


def decode_adjust_int(message: memoryview) -> tuple[bytes, int]:
    """Return the key and the increment in an ADJUST_INT request."""
    qb.check_request(message, _ADJUST.size)
    _, _, field, step = _ADJUST.unpack_from(message)
    return _decode_key(field), step


def encode_track_add(key: bytes, flags: int, token: int) -> bytes:
    """Encode a TRACK_ADD request. An empty key tracks the whole map."""
    size = _TRACK_ADD.size
    return _TRACK_ADD.pack(Request.TRACK_ADD, size, _encode_key(key), flags, token)


def decode_track_add(message: memoryview) -> TrackRequest:
    qb.check_request(message, _TRACK_ADD.size)
    _, _, field, flags, token = _TRACK_ADD.unpack_from(message)
    return TrackRequest(_decode_key(field), flags, token)


def encode_track_delete(handle: int) -> bytes:
    return qb.encode_u64_request(Request.TRACK_DELETE, handle)


def decode_track_delete(message: memoryview) -> int:
    """Return the tracker handle in a TRACK_DELETE request."""
    return qb.decode_u64_request(message)


def encode_iter_next(handle: int) -> bytes:
    return qb.encode_u64_request(Request.ITER_NEXT, handle)


def encode_iter_finalize(handle: int) -> bytes:
    return qb.encode_u64_request(Request.ITER_FINALIZE, handle)


def decode_iter_handle(message: memoryview) -> int:
    """Return the iterator handle in an ITER_NEXT or ITER_FINALIZE request."""
    return qb.decode_u64_request(message)


def encode_set_current_map(map_id: int) -> bytes:
    return _SET_MAP.pack(Request.SET_CURRENT_MAP, 24, map_id)


def decode_set_current_map(message: memoryview) -> int:
    """Return the unvalidated `Map` value in a SET_CURRENT_MAP request."""
    qb.check_request(message, 24)
    return int(_SET_MAP.unpack_from(message)[2])


# -- Replies and events ----------------------------------------------------------------------------


def encode_get_reply(kind: int, value: bytes, buffer_bytes: int) -> bytes:
    """Encode a GET reply, padding the value with zeros to the client's buffer size.

    The caller must reply with INVALID_PARAM instead if the value does not fit in `buffer_bytes`.
    """
    size = _GET_REPLY.size + buffer_bytes
    head = _GET_REPLY.pack(Response.GET, size, _OK, len(value), kind)
    return head + value.ljust(buffer_bytes, b"\0") if buffer_bytes else head


def encode_get_failure(error: int) -> bytes:
    return _GET_REPLY.pack(Response.GET, _GET_REPLY.size, error, 0, 0)


def decode_get_reply(message: memoryview) -> GetReply:
    error = qb.check_reply(message, _GET_REPLY.size)
    if error != CsError.OK:
        return GetReply(error, 0, 0, b"")
    _, _, _, value_bytes, kind = _GET_REPLY.unpack_from(message)
    value = message[_GET_REPLY.size :]
    if value and value_bytes > len(value):
        raise WireError(
            f"truncated value in GET reply: expected {value_bytes} bytes, got {len(value)}"
        )
    return GetReply(error, value_bytes, kind, bytes(value[:value_bytes]))


def encode_track_add_reply(handle: int, error: int = _OK) -> bytes:
    return qb.encode_u64_reply(Response.TRACK_ADD, error, handle)


def encode_track_delete_reply(token: int, error: int = _OK) -> bytes:
    """Encode a TRACK_DELETE reply, which echoes the tracker's token."""
    return qb.encode_u64_reply(Response.TRACK_DELETE, error, token)


def decode_track_reply(message: memoryview) -> tuple[int, int]:
    """Return the error code and the handle (TRACK_ADD) or token (TRACK_DELETE) in a reply."""
    return qb.decode_u64_reply(message)


def encode_notify(token: int, change: Change) -> bytes:
    """Encode the event that reports a change to a tracked key."""
    (new_type, new), (old_type, old) = change.new, change.old
    size = _NOTIFY.size + len(new) + len(old)
    field = _encode_key(change.key)
    head = _NOTIFY.pack(
        Response.NOTIFY, size, _OK, token, field, change.event, new_type, old_type, len(new),
        len(old),
    )  # fmt: skip
    return head + new + old


def decode_notify(message: memoryview) -> tuple[int, Change]:
    """Return the tracker's token and the change in a NOTIFY event."""
    qb.check_reply(message, _NOTIFY.size)
    _, _, _, token, field, event, new_type, old_type, new_bytes, old_bytes = _NOTIFY.unpack_from(
        message
    )
    values = bytes(message[_NOTIFY.size :])
    if new_bytes + old_bytes > len(values):
        raise WireError(
            f"truncated NOTIFY values: expected {new_bytes + old_bytes} bytes, got {len(values)}"
        )
    new, old = values[:new_bytes], values[new_bytes : new_bytes + old_bytes]
    return token, Change(_decode_key(field), Track(event), (new_type, new), (old_type, old))


def encode_iter_init_reply(handle: int, error: int = _OK) -> bytes:
    return qb.encode_u64_reply(Response.ITER_INIT, error, handle)


def decode_iter_init_reply(message: memoryview) -> tuple[int, int]:
    """Return the error code and iterator handle in an ITER_INIT reply."""
    return qb.decode_u64_reply(message)


def encode_iter_next_reply(
    key: bytes = b"", value_bytes: int = 0, kind: int = 0, error: int = _OK
) -> bytes:
    field = _encode_key(key)
    return _ITER_NEXT_REPLY.pack(Response.ITER_NEXT, 304, error, field, value_bytes, kind)


def decode_iter_next_reply(message: memoryview) -> IterNextReply:
    error = qb.check_reply(message, 304)
    if error != CsError.OK:
        return IterNextReply(error, b"", 0, 0)
    _, _, _, field, value_bytes, kind = _ITER_NEXT_REPLY.unpack_from(message)
    return IterNextReply(error, _decode_key(field), value_bytes, kind)


def _encode_key(key: bytes) -> bytes:
    if len(key) > KEY_BYTES_MAX:
        raise UsageError(f"key too long: {len(key)} bytes (maximum {KEY_BYTES_MAX})")
    return _KEY.pack(len(key), key)


def _decode_key(field: bytes) -> bytes:
    length, value = _KEY.unpack(field)
    if length > KEY_BYTES_MAX:
        raise NameTooLong(f"key too long: {length} bytes (maximum {KEY_BYTES_MAX})")
    return bytes(value[:length])
