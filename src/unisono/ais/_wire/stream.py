"""Frames between a program and the AIS daemon of its node, over a Unix stream socket.

A frame is the length of the whole in four bytes, its kind in one, three zero bytes, a sequence in
eight, and the body; numbers are little-endian. The program says HELLO, the daemon WELCOME; then the
program numbers its requests from 1, and the daemon answers each with a RESULT of the same sequence.

Interface:   `encode_frame`, `decode_body`; `FrameReader` finds the frames in what was read.
             The daemon takes many small requests at once, as a *run* (see `series`).
Invariants:  decoding raises WireError and nothing else; a wrong header is refused before its body
             has come.
"""

from collections.abc import Iterable, Iterator
from enum import IntEnum
from functools import lru_cache
from struct import Struct
from typing import Any, Final, NamedTuple

from unisono._base.errors import WireError
from unisono._base.limits import STREAM_FRAME_BYTES_MAX
from unisono.ais._limits import AIS_EVENT_BYTES_SMALL, AIS_EVENTS_ENCODED_MAX, AIS_RUN_BYTES_MAX
from unisono.ais._wire.evt import Event, EventDelivered
from unisono.ais._wire.identity import ConnectionId
from unisono.ais._wire.messages import NUMBERS, decode_message, encode_message
from unisono.ais._wire.objects import Answer
from unisono.ais._wire.records import decode, encode
from unisono.ais._wire.series import encode_run

VERSION: Final = 1
HEADER: Final = Struct("<IB3sQ")
_ZEROS: Final = bytes(3)
RUN: Final = 0
"""Kind of a frame that `FrameReader` makes of several; it never comes from a program."""


class FrameKind(IntEnum):
    """Kinds of frames: below 64 to the daemon, from 64 on to the program."""

    HELLO = 1
    """Body: `Hello`."""
    REQUEST = 2
    """Body: a request, as `messages` encodes it. The sequence rises by 1, from 1."""
    CONFIRMED = 3
    """The program has all answers up to this sequence. Without a body."""
    WELCOME = 64
    """Body: `Welcome`."""
    RESULT = 65
    """Body: `Answer`, to the request with this sequence."""
    NOTICE = 66
    """Body: a notice, as `messages` encodes it."""
    GOODBYE = 67
    """Body: `Goodbye`. The daemon ends the connection."""


class Hello(NamedTuple):
    """A program's first frame."""

    version: int = VERSION


class Welcome(NamedTuple):
    """The program is admitted."""

    version: int
    connection: ConnectionId
    node: int
    """The program's own."""


class Goodbye(NamedTuple):
    """Why the daemon ends the connection."""

    code: int
    """CsError."""
    reason: bytes
    """For people."""


class Frame(NamedTuple):
    """One frame; `decode_body` has what it says."""

    kind: int
    sequence: int
    body: bytes
    requests: int = 1
    """In a run, how many. Its sequence is that of the first, its body as `series` has it."""


_RECORDS: Final[dict[int, type[Any]]] = {
    FrameKind.HELLO: Hello,
    FrameKind.WELCOME: Welcome,
    FrameKind.RESULT: Answer,
    FrameKind.GOODBYE: Goodbye,
}
_KINDS: Final = frozenset(FrameKind)
_DELIVERED: Final = Struct(HEADER.format + "2sqq")
"""Header, number and fixed part of `EventDelivered`."""
_RESULT: Final = Struct(HEADER.format + "qIqI")
"""Header and fixed part of `Answer`."""


def encode_frame(kind: FrameKind, value: Any = None, sequence: int = 0) -> bytes:
    """`value` is what the kind says, or nothing."""
    if value is None:
        body = b""
    elif (record := _RECORDS.get(kind)) is not None:
        body = encode(record, value)
    else:
        body = encode_message(value)
    return HEADER.pack(HEADER.size + len(body), kind, _ZEROS, sequence) + body


def encode_delivery(delivered: EventDelivered) -> bytes:
    """The same as a NOTICE. Often several programs are told of an event: it is encoded once."""
    handle, subscription, event = delivered
    is_small = len(event.data) <= AIS_EVENT_BYTES_SMALL
    body = _encode_event(event) if is_small else encode(Event, event)
    size = _DELIVERED.size + len(body)
    head = _DELIVERED.pack(
        size, FrameKind.NOTICE, _ZEROS, 0, NUMBERS[EventDelivered], handle, subscription
    )
    return head + body


@lru_cache(AIS_EVENTS_ENCODED_MAX)
def _encode_event(event: Event) -> bytes:
    return encode(Event, event)


def encode_results(sequence: int, answers: Iterable[Answer]) -> bytes:
    """RESULT frames for the requests from this one on."""
    size, kind, pack = _RESULT.size, int(FrameKind.RESULT), _RESULT.pack
    return b"".join(
        [
            pack(
                size + len(reason) + len(body), kind, _ZEROS, number,
                code, len(reason), part, len(body),
            ) + reason + body
            for number, (code, reason, part, body) in enumerate(answers, sequence)
        ]
    )  # fmt: skip


def decode_body(frame: Frame) -> Any:
    """The value again; None for CONFIRMED. WireError."""
    if frame.kind == FrameKind.CONFIRMED:
        if frame.body:
            raise WireError(f"CONFIRMED with {len(frame.body)} bytes: it has no body")
        return None
    record = _RECORDS.get(frame.kind)
    return decode_message(frame.body) if record is None else decode(record, frame.body)


class FrameReader:
    """Finds the frames in a stream of bytes. Keeps an incomplete frame, never more.

    `together`: requests whose messages begin so come as runs.
    """

    __slots__ = ("_data", "_needed", "bytes_max", "together")

    def __init__(
        self, bytes_max: int = STREAM_FRAME_BYTES_MAX, together: frozenset[bytes] = frozenset()
    ) -> None:
        self._data = bytearray()
        self._needed = 0
        """Bytes without which there is no frame."""
        self.bytes_max = bytes_max
        self.together = together

    @property
    def is_inside(self) -> bool:
        """Whether the rest of a frame is missing."""
        return bool(self._data)

    def feed(self, data: bytes) -> Iterator[Frame]:
        """Frames that are complete now. WireError at one that is wrong: end the connection."""
        if self._data:
            self._data += data
            if len(self._data) < self._needed:
                return
            data = bytes(self._data)
            self._data.clear()
        at, self._needed = 0, HEADER.size
        try:
            while len(data) - at >= HEADER.size:
                length, kind, zeros, sequence = HEADER.unpack_from(data, at)
                self._check(length, kind, zeros)
                begin, end = at, at + length
                if end > len(data):
                    self._needed = length
                    break
                at, run = self._find_run(data, at, sequence) if self.together else (at, [])
                if run:
                    yield Frame(RUN, sequence, encode_run(run), len(run))
                else:
                    at = end
                    yield Frame(kind, sequence, data[begin + HEADER.size : end])
        finally:
            self._data += data[at:]

    def _find_run(self, data: bytes, at: int, sequence: int) -> tuple[int, list[bytes]]:
        """Where the run that begins here ends, and its messages; perhaps none."""
        size, last = len(data), min(len(data), at + AIS_RUN_BYTES_MAX)
        messages: list[bytes] = []
        while size - at >= HEADER.size:
            length, kind, zeros, number = HEADER.unpack_from(data, at)
            body = at + HEADER.size
            if (
                data[body : body + 2] not in self.together
                or at + length > last
                or (kind, zeros, number) != (FrameKind.REQUEST, _ZEROS, sequence)
            ):
                break
            at += length
            sequence += 1
            messages.append(data[body:at])
        return at, messages

    def _check(self, length: int, kind: int, zeros: bytes) -> None:
        if not HEADER.size <= length <= self.bytes_max:
            allowed = f"{HEADER.size} to {self.bytes_max} are possible"
            raise WireError(f"a frame of {length} bytes: {allowed}")
        if kind not in _KINDS:
            raise WireError(f"unknown kind of frame: {kind}")
        if zeros != _ZEROS:
            raise WireError("a byte that has to be zero is not")
