"""Compact encoding for runs of similar requests from one client.

A client that publishes or writes at a high rate sends requests that differ in only a few byte
strings. The body of a REQUESTS operation, called a run, is a list of series. Each series starts
with two four-byte integers: the length of its first message and the number of strings. The first
message, the string lengths and the strings follow. The strings are the fields in which each later
message differs from the first.

`split_run` reproduces the original messages byte for byte. Decoding raises only `WireError`.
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
"""The length of a message's number and its first field, the handle."""
_NUMBERS: Final = _OPENING + 24
"""The offset of the patterns in a `Publish` message."""
PATTERNS: Final = tuple[bytes, ...]
"""The type of `Publish.patterns`, for use with `decode`."""


class _Events:
    """A template for `Publish` messages that differ only in patterns and data.

    The patterns string is empty if the patterns equal those of the previous event.
    """

    strings = 2

    def __init__(self, message: bytes, request: Publish) -> None:
        # The handle is followed by the data length, priority, retention and claim length.
        patterns = encode(PATTERNS, request.patterns)
        self._opening = message[:_OPENING]
        self._numbers = message[_OPENING + 4 : _NUMBERS]
        self._patterns = patterns
        self._after = message[_NUMBERS + len(patterns) + len(request.data) :]

    def read(self, message: bytes) -> tuple[bytes, ...] | None:
        """Return the varying strings of `message`, or None if it does not fit the template."""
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
        """Rebuild a message from its varying strings."""
        self._patterns = patterns or self._patterns
        length = _LENGTH.pack(len(data))
        parts = self._opening, length, self._numbers, self._patterns, data, self._after
        return b"".join(parts)


class _Sections:
    """A template for `Overwrite` messages that differ only in section name and data."""

    strings = 2
    _lengths = Struct("<II")

    def __init__(self, message: bytes, _request: Overwrite) -> None:
        self._opening = message[:_OPENING]

    def read(self, message: bytes) -> tuple[bytes, ...] | None:
        """Return the varying strings of `message`, or None if it does not fit the template."""
        begin = _OPENING + self._lengths.size
        if len(message) < begin or not message.startswith(self._opening):
            return None
        name_bytes, data_bytes = self._lengths.unpack_from(message, _OPENING)
        middle = begin + name_bytes
        if len(message) != middle + data_bytes:
            return None
        return message[begin:middle], message[middle:]

    def write(self, name: bytes, data: bytes) -> bytes:
        """Rebuild a message from its varying strings."""
        return b"".join((self._opening, self._lengths.pack(len(name), len(data)), name, data))


_Form: TypeAlias = _Events | _Sections
_FORMS: Final[dict[bytes, type[_Form]]] = {
    NUMBERS[Publish]: _Events,
    NUMBERS[Overwrite]: _Sections,
}


def _find_form(message: bytes) -> _Form | None:
    """Return a template based on `message`, or None if it cannot start a series."""
    make = _FORMS.get(message[:2])
    if make is None:
        return None
    try:
        return make(message, decode_message(message))
    except WireError:
        return None  # the error is reported when the request is executed


class Series(NamedTuple):
    """A first message and the varying strings of the messages that follow it."""

    first: bytes
    strings: list[bytes]
    messages: int
    """The number of messages, including the first."""

    def split(self, begin: int = 0) -> Iterator[bytes]:
        """Yield the original messages, starting at index `begin`.

        Raises:
            WireError: If the first message is malformed.
        """
        if not begin:
            yield self.first
        if self.messages > max(begin, 1):
            form = _find_form(self.first)
            if form is None:
                raise WireError("cannot split series: its first message is malformed")
            rest = iter(self.strings)
            for number, strings in enumerate(zip(*[rest] * form.strings, strict=True), 1):
                message = form.write(*strings)
                if number >= begin:
                    yield message


def encode_run(messages: Iterable[bytes]) -> bytes:
    """Encode consecutive requests as the body of a REQUESTS operation."""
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
    """Yield each series in the body of a REQUESTS operation."""
    at = 0
    while at < len(body):
        try:
            size, count = _HEAD.unpack_from(body, at)
            begin = at + _HEAD.size
            at = begin + size
            if count > len(body):
                raise WireError(f"invalid series: {count} strings cannot fit in {len(body)} bytes")
            lengths = Struct(f"<{count}I").unpack_from(body, at)
        except error as reason:
            raise WireError(f"truncated series header: {reason}")
        ends = list(accumulate(lengths, initial=at + 4 * count))
        strings = [body[start:end] for start, end in pairwise(ends)]
        if ends[-1] > len(body):
            raise WireError(f"truncated series: {ends[-1] - len(body)} bytes are missing")
        yield _make_series(body[begin:at], strings)
        at = ends[-1]


def split_run(body: bytes) -> Iterator[bytes]:
    """Return an iterator over the original messages of a run."""
    return (message for series in decode_run(body) for message in series.split())


def _make_series(first: bytes, strings: list[bytes]) -> Series:
    form, count = _FORMS.get(first[:2]), len(strings)
    if count and (form is None or count % form.strings):
        raise WireError(
            f"invalid series: {count} strings do not match the type of its first message"
        )
    return Series(first, strings, 1 + count // form.strings if form else 1)
