"""Series: requests of one program that are alike, written and read as one.

A program that publishes or writes much sends requests that differ in few byte strings. The body of
a REQUESTS operation is a list of series. Each has, in four bytes each, the length of its first
message and the number of byte strings that follow; then that message, the lengths of the strings,
and the strings: those in which every further message differs from the first.

Interface:   `encode_run` makes such a body of messages, `decode_run` gives each `Series`, and
             `split_run` the messages again, byte by byte.
Invariants:  decoding raises WireError and nothing else.
"""

from collections.abc import Iterable, Iterator
from itertools import accumulate, pairwise
from struct import Struct, error
from typing import Final, NamedTuple, TypeAlias

from unisono._base.errors import WireError
from unisono.ais._wire.ckpt import Overwrite
from unisono.ais._wire.evt import Publish
from unisono.ais._wire.messages import NUMBERS, decode_message
from unisono.ais._wire.records import decode, encode

_HEAD: Final = Struct("<II")
_LENGTH: Final = Struct("<I")
_OPENING: Final = 10
"""Bytes of a message up to the end of its first field, the handle."""
_NUMBERS: Final = _OPENING + 24
"""The same up to the patterns of a `Publish`."""
PATTERNS: Final = tuple[bytes, ...]
"""What these are, for `decode`."""


class _Events:
    """`Publish`: other patterns, if they are not those of the event before; other data."""

    strings = 2

    def __init__(self, message: bytes, request: Publish) -> None:
        # Behind the handle: length of the data, priority, retention, length of the claim.
        patterns = encode(PATTERNS, request.patterns)
        self._opening = message[:_OPENING]
        self._numbers = message[_OPENING + 4 : _NUMBERS]
        self._patterns = patterns
        self._after = message[_NUMBERS + len(patterns) + len(request.data) :]

    def read(self, message: bytes) -> tuple[bytes, ...] | None:
        """The strings of a message that is alike."""
        end = len(message) - len(self._after)
        begin = end - int.from_bytes(message[_OPENING : _OPENING + 4], "little")
        if not (
            message.startswith(self._opening)
            and message[_OPENING + 4 : _NUMBERS] == self._numbers
            and message.endswith(self._after)
            and begin > _NUMBERS
        ):
            return None
        patterns = message[_NUMBERS:begin]
        if patterns == self._patterns:
            return b"", message[begin:end]
        try:
            decode(PATTERNS, patterns)
        except WireError:
            return None
        self._patterns = patterns
        return patterns, message[begin:end]

    def write(self, patterns: bytes, data: bytes) -> bytes:
        """The message with these strings."""
        self._patterns = patterns or self._patterns
        length = _LENGTH.pack(len(data))
        parts = self._opening, length, self._numbers, self._patterns, data, self._after
        return b"".join(parts)


class _Sections:
    """`Overwrite`: other sections, other data."""

    strings = 2
    _lengths = Struct("<II")

    def __init__(self, message: bytes, _request: Overwrite) -> None:
        self._opening = message[:_OPENING]

    def read(self, message: bytes) -> tuple[bytes, ...] | None:
        """The strings of a message that is alike."""
        begin = _OPENING + self._lengths.size
        if len(message) < begin or not message.startswith(self._opening):
            return None
        name_bytes, data_bytes = self._lengths.unpack_from(message, _OPENING)
        middle = begin + name_bytes
        if len(message) != middle + data_bytes:
            return None
        return message[begin:middle], message[middle:]

    def write(self, name: bytes, data: bytes) -> bytes:
        """The message with these strings."""
        return b"".join((self._opening, self._lengths.pack(len(name), len(data)), name, data))


_Form: TypeAlias = _Events | _Sections
_FORMS: Final[dict[bytes, type[_Form]]] = {
    NUMBERS[Publish]: _Events,
    NUMBERS[Overwrite]: _Sections,
}


def _find_form(message: bytes) -> _Form | None:
    """What others that are like this message have in common with it."""
    make = _FORMS.get(message[:2])
    if make is None:
        return None
    try:
        return make(message, decode_message(message))
    except WireError:
        return None  # the answer will say so


class Series(NamedTuple):
    """A message, and the strings in which those behind it differ, one message after the other."""

    first: bytes
    strings: list[bytes]
    messages: int
    """How many these are."""

    def split(self, begin: int = 0) -> Iterator[bytes]:
        """The messages from this one on, as the program wrote them. WireError."""
        if not begin:
            yield self.first
        if self.messages > max(begin, 1):
            form = _find_form(self.first)
            if form is None:
                raise WireError("the first message of a series is broken")
            rest = iter(self.strings)
            for number, strings in enumerate(zip(*[rest] * form.strings, strict=True), 1):
                message = form.write(*strings)
                if number >= begin:
                    yield message


def encode_run(messages: Iterable[bytes]) -> bytes:
    """The body of an operation with these requests, in this order."""
    parts: list[bytes] = []
    first, strings, form = b"", list[bytes](), None
    for message in messages:
        if form is not None and (found := form.read(message)) is not None:
            strings += found
            continue
        if first:
            parts += _encode(first, strings)
        first, strings, form = message, [], _find_form(message)
    parts += _encode(first, strings)
    return b"".join(parts)


def _encode(first: bytes, strings: list[bytes]) -> tuple[bytes, ...]:
    lengths = Struct(f"<{len(strings)}I").pack(*map(len, strings))
    return _HEAD.pack(len(first), len(strings)), first, lengths, *strings


def decode_run(body: bytes) -> Iterator[Series]:
    """What `encode_run` was given."""
    at = 0
    while at < len(body):
        try:
            size, count = _HEAD.unpack_from(body, at)
            begin = at + _HEAD.size
            at = begin + size
            if count > len(body):
                raise WireError(f"a series of {count} strings in {len(body)} bytes")
            lengths = Struct(f"<{count}I").unpack_from(body, at)
        except error as reason:
            raise WireError(f"no series: {reason}")
        ends = list(accumulate(lengths, initial=at + 4 * count))
        strings = [body[start:end] for start, end in pairwise(ends)]
        if ends[-1] > len(body):
            raise WireError(f"{ends[-1] - len(body)} bytes are missing")
        yield _make_series(body[begin:at], strings)
        at = ends[-1]


def split_run(body: bytes) -> Iterator[bytes]:
    """The messages one by one."""
    return (message for series in decode_run(body) for message in series.split())


def _make_series(first: bytes, strings: list[bytes]) -> Series:
    form, count = _FORMS.get(first[:2]), len(strings)
    if count and (form is None or count % form.strings):
        raise WireError(f"no series: {count} strings")
    return Series(first, strings, 1 + count // form.strings if form else 1)
