"""The framing of the Unix stream socket between a client and its local AIS daemon.

A frame has a little-endian header, followed by the body: the total length (four bytes), the frame
type (one byte), three zero bytes and a sequence number (eight bytes). The client sends HELLO and
the daemon replies with WELCOME. The client then numbers its requests from 1, and the daemon answers
each with a RESULT that has the same sequence number.

HELLO and GOODBYE have a fixed binary layout, so that any two releases can report a version
mismatch. The other bodies are MessagePack (see `records`).

The daemon reads consecutive small requests as one *run* (see `series`). Decoding raises only
`WireError`, and an invalid header is rejected before its body arrives.
"""

from collections.abc import Callable, Iterable, Iterator
from enum import IntEnum
from functools import partial
from struct import Struct
from struct import error as StructError
from typing import Any, Final, NamedTuple

from unisono._base.errors import WireError
from unisono._base.levels import Levels
from unisono._base.limits import STREAM_FRAME_BYTES_MAX
from unisono._base.version import VERSION
from unisono.ais.limits import AIS_RUN_BYTES_MAX
from unisono.ais.wire.messages import decode_message, encode_message
from unisono.ais.wire.objects import ConnectionId, Response
from unisono.ais.wire.records import decode, encode
from unisono.ais.wire.series import encode_run
from unisono.ais.wire.versions import CLIENT_LEVELS

HEADER: Final = Struct("<IB3sQ")
_ZEROS: Final = bytes(3)
_HELLO: Final = Struct("<Iqq")
_GOODBYE: Final = Struct("<qI")
RUN: Final = 0
"""The type of the pseudo-frame into which `FrameReader` merges a run of requests."""


class FrameKind(IntEnum):
    """The type of a frame. Types below 64 go to the daemon, the others to the client."""

    HELLO = 1
    """The client's first frame. The body is `Hello`."""
    REQUEST = 2
    """An encoded request. Sequence numbers are consecutive and start at 1."""
    CONFIRMED = 3
    """An acknowledgement of all responses up to the sequence number. It has no body."""
    RENEW = 4
    """A renewal of the lease, with increasing sequence numbers of its own. It has no body."""
    WELCOME = 64
    """The daemon's reply to HELLO. The body is `Welcome`."""
    RESULT = 65
    """The response to the request with the same sequence number. The body is `Response`."""
    NOTICE = 66
    """An encoded notification."""
    GOODBYE = 67
    """The daemon's last frame before it closes the connection. The body is `Goodbye`."""


class Hello(NamedTuple):
    """The client's handshake message."""

    levels: Levels = CLIENT_LEVELS
    release: bytes = VERSION.encode()

    def encode(self) -> bytes:
        """Return the body of a HELLO frame."""
        return _HELLO.pack(len(self.release), *self.levels) + self.release

    @classmethod
    def decode(cls, body: bytes) -> "Hello":
        """Decode the body of a HELLO frame. Raises WireError if it is malformed."""
        (_, *levels), release = _split_text(body, _HELLO, 0)
        return cls(Levels(*levels), release)


class Welcome(NamedTuple):
    """The daemon's handshake message to an admitted client."""

    version: int
    """The level of the client protocol that this connection uses."""
    connection: ConnectionId
    node: int
    """The ID of the client's node."""


class Goodbye(NamedTuple):
    """The reason for which the daemon closes a connection."""

    code: int
    """A `CsError` value."""
    reason: bytes
    """A human-readable explanation."""

    def encode(self) -> bytes:
        """Return the body of a GOODBYE frame."""
        return _GOODBYE.pack(self.code, len(self.reason)) + self.reason

    @classmethod
    def decode(cls, body: bytes) -> "Goodbye":
        """Decode the body of a GOODBYE frame. Raises WireError if it is malformed."""
        (code, _), reason = _split_text(body, _GOODBYE, 1)
        return cls(code, reason)


def _split_text(body: bytes, head: Struct, length_index: int) -> tuple[tuple[int, ...], bytes]:
    """Return the numbers in `head`, and the text after it, whose length is one of those numbers."""
    numbers, text = head.unpack_from(body) if len(body) >= head.size else (), body[head.size :]
    if not numbers or numbers[length_index] != len(text):
        raise WireError(f"invalid HELLO or GOODBYE: its lengths do not add up to {len(body)} bytes")
    return numbers, text


class Frame(NamedTuple):
    """A frame whose body has not yet been decoded by `decode_body`."""

    kind: int
    sequence: int
    body: bytes
    requests: int = 1
    """The number of requests in a run. `sequence` is then that of the first request."""


_DECODERS: Final[dict[int, Callable[[bytes], Any]]] = {
    FrameKind.HELLO: Hello.decode,
    FrameKind.WELCOME: partial(decode, Welcome),
    FrameKind.RESULT: partial(decode, Response),
    FrameKind.GOODBYE: Goodbye.decode,
}
"""The decoder of each frame type whose body is not a message."""
_KINDS: Final = frozenset(FrameKind)
_BODILESS: Final = frozenset((FrameKind.CONFIRMED, FrameKind.RENEW))


def encode_frame(kind: FrameKind, value: Any = None, sequence: int = 0) -> bytes:
    """Encode a frame. `value` is the body that its type requires, or None."""
    if value is None:
        body = b""
    elif kind not in _DECODERS:
        body = encode_message(value)
    else:
        body = value.encode() if isinstance(value, Hello | Goodbye) else encode(value)
    return HEADER.pack(HEADER.size + len(body), kind, _ZEROS, sequence) + body


def encode_results(sequence: int, responses: Iterable[Response]) -> bytes:
    """Encode RESULT frames for consecutive requests, starting at `sequence`."""
    size, kind, pack = HEADER.size, int(FrameKind.RESULT), HEADER.pack
    bodies = enumerate(map(encode, responses), sequence)
    return b"".join(
        [pack(size + len(body), kind, _ZEROS, number) + body for number, body in bodies]
    )


def decode_frame(data: memoryview) -> Frame:
    """Split one complete frame into its header fields and its body.

    The caller must reject frames of an unknown kind.

    Raises:
        WireError: If the header is truncated or its reserved bytes are not zero.
    """
    try:
        _, kind, reserved, sequence = HEADER.unpack_from(data)
    except StructError:
        raise WireError(f"invalid frame length {len(data)}: expected at least {HEADER.size} bytes")
    if reserved != _ZEROS:
        raise WireError(f"reserved header bytes must be zero, got {reserved.hex()}")
    return Frame(kind, sequence, data[HEADER.size :].tobytes())


def decode_body(frame: Frame) -> Any:
    """Decode a frame's body, or return None for CONFIRMED and RENEW.

    Raises:
        WireError: If the body is malformed.
    """
    if frame.kind in _BODILESS:
        if frame.body:
            name = FrameKind(frame.kind).name
            raise WireError(f"{name} frame has a body of {len(frame.body)} bytes: expected none")
        return None
    return _DECODERS.get(frame.kind, decode_message)(frame.body)


class FrameReader:
    """An incremental frame decoder that buffers at most one incomplete frame.

    Consecutive requests whose message prefix is in `batchable` are merged into runs.
    """

    __slots__ = ("_data", "_needed", "bytes_max", "batchable")

    def __init__(
        self, bytes_max: int = STREAM_FRAME_BYTES_MAX, batchable: frozenset[bytes] = frozenset()
    ) -> None:
        self._data = bytearray()
        self._needed = 0
        """The number of buffered bytes required before the next frame can be complete."""
        self.bytes_max = bytes_max
        self.batchable = batchable

    def feed(self, data: bytes) -> Iterator[Frame]:
        """Yield the frames that `data` completes.

        Raises:
            WireError: If a header is invalid. The caller must then close the connection.
        """
        if self._data:
            self._data += data
            if len(self._data) < self._needed:
                return
            data = bytes(self._data)
            self._data.clear()
        offset, self._needed = 0, HEADER.size
        try:
            while len(data) - offset >= HEADER.size:
                length, kind, zeros, sequence = HEADER.unpack_from(data, offset)
                self._check(length, kind, zeros)
                begin, end = offset, offset + length
                if end > len(data):
                    self._needed = length
                    break
                offset, run = (
                    self._find_run(data, offset, sequence) if self.batchable else (offset, [])
                )
                if run:
                    yield Frame(RUN, sequence, encode_run(run), len(run))
                else:
                    offset = end
                    yield Frame(kind, sequence, data[begin + HEADER.size : end])
        finally:
            self._data += data[offset:]

    def _find_run(self, data: bytes, offset: int, sequence: int) -> tuple[int, list[bytes]]:
        """Return the end offset and messages, if any, of the run that starts at `offset`."""
        size, last = len(data), min(len(data), offset + AIS_RUN_BYTES_MAX)
        messages: list[bytes] = []
        while size - offset >= HEADER.size:
            length, kind, zeros, number = HEADER.unpack_from(data, offset)
            body = offset + HEADER.size
            # A shorter frame would take its message number from the frame after it.
            if (
                length < HEADER.size + 2
                or data[body : body + 2] not in self.batchable
                or offset + length > last
                or (kind, zeros, number) != (FrameKind.REQUEST, _ZEROS, sequence)
            ):
                break
            offset += length
            sequence += 1
            messages.append(data[body:offset])
        return offset, messages

    def _check(self, length: int, kind: int, zeros: bytes) -> None:
        if not HEADER.size <= length <= self.bytes_max:
            allowed = f"expected {HEADER.size} to {self.bytes_max} bytes"
            raise WireError(f"invalid frame length {length}: {allowed}")
        if kind not in _KINDS:
            raise WireError(f"unknown frame type {kind}")
        if zeros != _ZEROS:
            raise WireError(f"invalid reserved bytes {zeros.hex()} in frame header: expected zeros")
