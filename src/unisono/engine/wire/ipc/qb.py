"""libqb's message headers and connection handshake, and the layouts of its shared files.

The layouts follow libqb's lib/ipc_int.h and include/qb/qbipc_common.h. Decoders require the size in
the header to equal the length of the message.
"""

from struct import Struct
from typing import Final, NamedTuple

from unisono._base.errors import CsError, WireError
from unisono._base.ids import Buffer

AUTHENTICATE: Final = -1
DISCONNECT: Final = -3
SOCKET: Final = 0
SHM: Final = 1
PATH_BYTES: Final = 4_096

REQUEST_HEADER: Final = Struct("<i4xi4x")
"""The request header: ID and size."""
RESPONSE_HEADER: Final = Struct("<i4xi4xi4x")
"""The header of replies and events: ID, size and error code."""
CONNECT_REQUEST: Final = Struct("<i4xi4xI4x")
"""The connect request: ID, size and `max_msg_size`."""
CONNECT_REPLY: Final = Struct(f"<i4xi4xi4xiIq{PATH_BYTES}s{PATH_BYTES}s{PATH_BYTES}s")
"""The connect reply.

Its fields are id, size, error, connection_type, max_msg_size, connection, and the request, response
and event paths.
"""
assert REQUEST_HEADER.size == 16
assert RESPONSE_HEADER.size == 24
assert CONNECT_REQUEST.size == 24
assert CONNECT_REPLY.size == 12_328

_REQUEST_U32: Final = Struct("<i4xi4xI4x")
_REPLY_U32: Final = Struct("<i4xi4xi4xI4x")
_REQUEST_U64: Final = Struct("<i4xi4xQ")
_REPLY_U64: Final = Struct("<i4xi4xi4xQ")


class ConnectReply(NamedTuple):
    """The server's reply to a connect request. `error` is 0 or a negative errno.

    With the SHM transport, the three paths are the base names of the ring buffers. With SOCKET,
    `request` is the control file, `response` is the prefix of the datagram socket names, and
    `event` is empty.
    """

    error: int
    kind: int
    message_bytes_max: int
    connection: int
    request: bytes
    response: bytes
    event: bytes


# -- Headers ---------------------------------------------------------------------------------------


def check_request(message: memoryview, bytes_min: int) -> int:
    """Validate a request's header and return its ID.

    Raises:
        WireError: If the message is shorter than `bytes_min` or differs from its declared size.
    """
    length = len(message)
    if length < 16:
        raise WireError(f"request too short: {length} bytes (minimum 16)")
    ident, size = REQUEST_HEADER.unpack_from(message)
    if size != length or length < bytes_min:
        raise WireError(
            f"invalid size of request {ident}: got {length} bytes, header declares {size}, "
            f"minimum is {bytes_min}"
        )
    return int(ident)


def check_reply(message: memoryview, bytes_min: int) -> int:
    """Validate a reply's header and return its error code (cs_error_t).

    An error reply may consist of just the 24-byte header, regardless of `bytes_min`.

    Raises:
        WireError: If the message is too short or differs from its declared size.
    """
    length = len(message)
    if length < 24:
        raise WireError(f"reply too short: {length} bytes (minimum 24)")
    ident, size, error = RESPONSE_HEADER.unpack_from(message)
    if size != length or (length < bytes_min and (error == CsError.OK or length != 24)):
        raise WireError(
            f"invalid size of reply {ident}: got {length} bytes, header declares {size}, "
            f"minimum is {bytes_min}"
        )
    return int(error)


def check_event(message: memoryview, ident: int, bytes_min: int) -> None:
    """Validate the ID and size of an event, and raise WireError if either is wrong."""
    length = len(message)
    if length < bytes_min:
        raise WireError(f"event too short: {length} bytes (minimum {bytes_min})")
    actual_id, size, _ = RESPONSE_HEADER.unpack_from(message)
    if actual_id != ident or size != length:
        raise WireError(
            f"invalid event header: got ID {actual_id} and size {size}, expected ID {ident} and "
            f"size {length}"
        )


def message_id(message: memoryview) -> int:
    """Return the ID of a request, reply or event. Raise WireError if the header is truncated."""
    if len(message) < 16:
        raise WireError(f"message too short: {len(message)} bytes (minimum 16)")
    return int(REQUEST_HEADER.unpack_from(message)[0])


def encode_request(ident: int, body: Buffer = b"") -> bytes:
    return REQUEST_HEADER.pack(ident, 16 + len(body)) + body


def encode_status(ident: int, error: int) -> bytes:
    """Encode a reply or event that has no body. `error` is a cs_error_t."""
    return RESPONSE_HEADER.pack(ident, 24, error)


def decode_status(message: memoryview) -> int:
    """Return the error code (cs_error_t) of any reply."""
    return check_reply(message, 24)


# -- Single-value messages, which several services use ---------------------------------------------


def encode_u32_request(ident: int, value: int) -> bytes:
    return _REQUEST_U32.pack(ident, 24, value)


def decode_u32_request(message: memoryview) -> int:
    check_request(message, 24)
    return int(_REQUEST_U32.unpack_from(message)[2])


def encode_u64_request(ident: int, value: int) -> bytes:
    return _REQUEST_U64.pack(ident, 24, value)


def decode_u64_request(message: memoryview) -> int:
    check_request(message, 24)
    return int(_REQUEST_U64.unpack_from(message)[2])


def encode_u32_reply(ident: int, error: int, value: int) -> bytes:
    return _REPLY_U32.pack(ident, 32, error, value)


def decode_u32_reply(message: memoryview) -> tuple[int, int]:
    """Return the error code and 32-bit value in a reply. The value is 0 if there is no body."""
    error = check_reply(message, 32)
    return error, int(_REPLY_U32.unpack_from(message)[3]) if len(message) >= 32 else 0


def encode_u64_reply(ident: int, error: int, value: int) -> bytes:
    return _REPLY_U64.pack(ident, 32, error, value)


def decode_u64_reply(message: memoryview) -> tuple[int, int]:
    """Return the error code and 64-bit value in a reply. The value is 0 if there is no body."""
    error = check_reply(message, 32)
    return error, int(_REPLY_U64.unpack_from(message)[3]) if len(message) >= 32 else 0


# -- Connection handshake --------------------------------------------------------------------------


def encode_connect_request(message_bytes_max: int) -> bytes:
    """Encode a client's first message, which proposes a maximum message size."""
    return CONNECT_REQUEST.pack(AUTHENTICATE, 24, message_bytes_max)


def decode_connect_request(message: memoryview) -> int:
    """Return the maximum message size, in bytes, that a connect request proposes."""
    if len(message) != 24:
        raise WireError(f"invalid connect request size {len(message)}: expected 24 bytes")
    ident, size, message_bytes_max = CONNECT_REQUEST.unpack_from(message)
    if ident != AUTHENTICATE or size != 24:
        raise WireError(
            f"invalid connect request: got ID {ident} and size {size}, expected ID "
            f"{AUTHENTICATE} and size 24"
        )
    return int(message_bytes_max)


def encode_connect_reply(reply: ConnectReply) -> bytes:
    return CONNECT_REPLY.pack(
        AUTHENTICATE,
        CONNECT_REPLY.size,
        reply.error,
        reply.kind,
        reply.message_bytes_max,
        reply.connection,
        reply.request,
        reply.response,
        reply.event,
    )


def decode_connect_reply(message: memoryview) -> ConnectReply:
    """Decode a connect reply. Raise WireError if it is malformed or a path is not terminated."""
    if len(message) != CONNECT_REPLY.size:
        raise WireError(
            f"invalid connect reply size {len(message)}: expected {CONNECT_REPLY.size} bytes"
        )
    ident, size, error, kind, bytes_max, connection, *paths = CONNECT_REPLY.unpack_from(message)
    if ident != AUTHENTICATE or size != CONNECT_REPLY.size:
        raise WireError(
            f"invalid connect reply: got ID {ident} and size {size}, expected ID "
            f"{AUTHENTICATE} and size {CONNECT_REPLY.size}"
        )
    names: list[bytes] = []
    for path in paths:
        name, end, _ = path.partition(b"\0")
        if not end:
            raise WireError("path in connect reply is not NUL-terminated")
        names.append(name)
    return ConnectReply(error, kind, bytes_max, connection, names[0], names[1], names[2])


# -- Shared-memory ring buffers, and the socket transport's control file ---------------------------
# See `qb_ringbuffer_shared_s` in libqb's lib/ringbuffer_int.h and `ipc_us_control` in
# lib/ipc_socket.c. The IPC transports define which side may write each field.


SEMAPHORE_BYTES: Final = 32
"""The size of `sem_t` in 64-bit glibc."""
RING_HEADER: Final = Struct(f"<III{PATH_BYTES}s{PATH_BYTES}si{SEMAPHORE_BYTES}si4x")
"""The ring buffer header.

Its fields are write_pt, read_pt, word_size, hdr_path, data_path, ref_count, the semaphore and the
user data word.
"""
RING_HEADER_BYTES: Final = RING_HEADER.size + 4
"""Size of the header file. libqb pads the struct to 8 bytes and then adds 4 bytes of user data."""
assert RING_HEADER_BYTES == 8_252
WRITE_OFFSET: Final = 0
READ_OFFSET: Final = 4
REFERENCE_COUNT_OFFSET: Final = 8_204
SEMAPHORE_OFFSET: Final = 8_208
FLOW_OFFSET: Final = 8_240
"""Offset of the user data word, which the request ring uses for flow control."""

CHUNK_HEADER: Final = Struct("<II")
"""The chunk header: payload length and magic number. The payload is padded to a whole word."""
CHUNK_COMMITTED: Final = 0xA1A1A1A1
CHUNK_MARGIN_BYTES: Final = 12
WORD: Final = Struct("<I")

CONTROL_FILE: Final = Struct("<6i")
"""The control file: a sent counter and a flow control word for requests, responses and events."""
assert CONTROL_FILE.size == 24
CONTROL_FLOW_OFFSET: Final = 4

FLOW_OPEN: Final = 0
FLOW_CLOSED: Final = 1
"""Flow control state in which the client may send nothing."""
FLOW_CRITICAL: Final = 2
"""Flow control state in which the client library rejects only CPG multicasts."""


def ring_data_bytes(message_bytes_max: int, page_bytes: int) -> int:
    """Return the size of a ring buffer's data file, computed as libqb does."""
    wanted = message_bytes_max + CHUNK_MARGIN_BYTES + 1
    return (wanted + page_bytes - 1) // page_bytes * page_bytes
