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
from unisono.ais.wire.ckpt import Overwrite
from unisono.ais.wire.evt import Publish
from unisono.ais.wire.messages import NUMBERS, decode_message
from unisono.ais.wire.records import decode, encode

_HEAD: Final = Struct("<II")
_LENGTH: Final = Struct("<I")
_PREFIX_BYTES: Final = 10
"""The length of a message's number and its first field, the handle."""
_NUMBERS: Final = _PREFIX_BYTES + 24
"""The offset of the patterns in a `Publish` message."""
PATTERNS: Final = tuple[bytes, ...]
"""The type of `Publish.patterns`, for use with `decode`."""


class _PublishTemplate:
    """A template for `Publish` messages that differ only in patterns and data.

    The patterns string is empty if the patterns equal those of the previous event.
    """

    strings = 2

    def __init__(self, message: bytes, request: Publish) -> None:
        # The handle is followed by the data length, priority, retention and claim length.
        patterns = encode(PATTERNS, request.patterns)
        self._prefix = message[:_PREFIX_BYTES]
        self._numbers = message[_PREFIX_BYTES + 4 : _NUMBERS]
        self._patterns = patterns
        self._suffix = message[_NUMBERS + len(patterns) + len(request.data) :]

    def read(self, message: bytes) -> tuple[bytes, ...] | None:
        """Return the varying strings of `message`, or None if it does not fit the template."""
        end = len(message) - len(self._suffix)
        begin = end - int.from_bytes(message[_PREFIX_BYTES : _PREFIX_BYTES + 4], "little")
        if not (
            message.startswith(self._prefix)
            and message[_PREFIX_BYTES + 4 : _NUMBERS] == self._numbers
            and message.endswith(self._suffix)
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
        parts = self._prefix, length, self._numbers, self._patterns, data, self._suffix
        return b"".join(parts)


class _OverwriteTemplate:
    """A template for `Overwrite` messages that differ only in section name and data."""

    strings = 2
    _lengths = Struct("<II")

    def __init__(self, message: bytes, _request: Overwrite) -> None:
        self._prefix = message[:_PREFIX_BYTES]

    def read(self, message: bytes) -> tuple[bytes, ...] | None:
        """Return the varying strings of `message`, or None if it does not fit the template."""
        begin = _PREFIX_BYTES + self._lengths.size
        if len(message) < begin or not message.startswith(self._prefix):
            return None
        name_bytes, data_bytes = self._lengths.unpack_from(message, _PREFIX_BYTES)
        middle = begin + name_bytes
        if len(message) != middle + data_bytes:
            return None
        return message[begin:middle], message[middle:]

    def write(self, name: bytes, data: bytes) -> bytes:
        """Rebuild a message from its varying strings."""
        return b"".join((self._prefix, self._lengths.pack(len(name), len(data)), name, data))


_Template: TypeAlias = _PublishTemplate | _OverwriteTemplate
_TEMPLATES: Final[dict[bytes, type[_Template]]] = {
    NUMBERS[Publish]: _PublishTemplate,
    NUMBERS[Overwrite]: _OverwriteTemplate,
}


def _find_template(message: bytes) -> _Template | None:
    """Return a template based on `message`, or None if it cannot start a series."""
    template_type = _TEMPLATES.get(message[:2])
    if template_type is None:
        return None
    try:
        return template_type(message, decode_message(message))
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
            template = _find_template(self.first)
            if template is None:
                raise WireError("cannot split series: its first message is malformed")
            rest = iter(self.strings)
            for number, strings in enumerate(zip(*[rest] * template.strings, strict=True), 1):
                message = template.write(*strings)
                if number >= begin:
                    yield message


def encode_run(messages: Iterable[bytes]) -> bytes:
    """Encode consecutive requests as the body of a REQUESTS operation."""
    parts: list[bytes] = []
    first, strings, template = b"", list[bytes](), None
    for message in messages:
        if template is not None and (varying := template.read(message)) is not None:
            strings += varying
            continue
        if first:
            parts += _encode(first, strings)
        first, strings, template = message, [], _find_template(message)
    parts += _encode(first, strings)
    return b"".join(parts)


def _encode(first: bytes, strings: list[bytes]) -> tuple[bytes, ...]:
    lengths = Struct(f"<{len(strings)}I").pack(*map(len, strings))
    return _HEAD.pack(len(first), len(strings)), first, lengths, *strings


def decode_run(body: bytes) -> Iterator[Series]:
    """Yield each series in the body of a REQUESTS operation."""
    offset = 0
    while offset < len(body):
        try:
            size, count = _HEAD.unpack_from(body, offset)
            begin = offset + _HEAD.size
            offset = begin + size
            if count > len(body):
                raise WireError(f"invalid series: {count} strings cannot fit in {len(body)} bytes")
            lengths = Struct(f"<{count}I").unpack_from(body, offset)
        except error as reason:
            raise WireError(f"truncated series header: {reason}")
        ends = list(accumulate(lengths, initial=offset + 4 * count))
        strings = [body[start:end] for start, end in pairwise(ends)]
        if ends[-1] > len(body):
            raise WireError(f"truncated series: {ends[-1] - len(body)} bytes are missing")
        yield _make_series(body[begin:offset], strings)
        offset = ends[-1]


def split_run(body: bytes) -> Iterator[bytes]:
    """Return an iterator over the original messages of a run."""
    return (message for series in decode_run(body) for message in series.split())


def _make_series(first: bytes, strings: list[bytes]) -> Series:
    template, count = _TEMPLATES.get(first[:2]), len(strings)
    if count and (template is None or count % template.strings):
        raise WireError(
            f"invalid series: {count} strings do not match the type of its first message"
        )
    return Series(first, strings, 1 + count // template.strings if template else 1)
