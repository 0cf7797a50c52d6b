"""Runs of requests from one client, which travel and are executed together.

A client that publishes or writes at a high rate sends requests that differ in only two fields: the
patterns or the section name, and the data. The body of a REQUESTS operation, called a run, is a
list of such *series*. Each holds its first message, and those two fields of every later one.

`split_run` returns messages that are equivalent to the original ones. Decoding raises only
`WireError`.
"""

from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from msgspec import DecodeError
from msgspec.msgpack import Decoder

from unisono._base.errors import WireError
from unisono.ais.wire.bounds import with_bounds
from unisono.ais.wire.ckpt import Overwrite
from unisono.ais.wire.evt import Publish
from unisono.ais.wire.messages import NUMBERS, decode_message, encode_message
from unisono.ais.wire.records import Items, decode, encode

_DECODERS: Final[dict[bytes, Decoder[Any]]] = {
    NUMBERS[kind]: Decoder(with_bounds(kind)) for kind in (Publish, Overwrite)
}
_VARYING: Final[dict[bytes, Any]] = {
    NUMBERS[Publish]: Items[tuple[Items[bytes], bytes]],
    NUMBERS[Overwrite]: Items[tuple[bytes, bytes]],
}
"""The type of `Series.later`, by the prefix of the first message."""
_RUN: Final[Any] = Items[tuple[bytes, bytes]]
"""The type of a run: each series's first message and its encoded `later`, which may be empty."""


class Series(NamedTuple):
    """Consecutive requests that differ only in their second and third fields."""

    first: bytes
    later: tuple[tuple[Any, bytes], ...]
    """Those two fields of each request after the first."""

    @property
    def messages(self) -> int:
        """The number of messages, including the first."""
        return 1 + len(self.later)

    def split(self, begin: int = 0) -> Iterator[bytes]:
        """Yield the individual messages, starting at index `begin`.

        Raises:
            WireError: If the first message is malformed, and others depend on it.
        """
        if not begin:
            yield self.first
        if later := self.later[max(begin - 1, 0) :]:
            first = decode_message(self.first)
            for fields in later:
                yield encode_message(first._make((first.handle, *fields, *first[3:])))


def encode_run(messages: Iterable[bytes]) -> bytes:
    """Encode consecutive requests as the body of a REQUESTS operation.

    A request that is malformed or exceeds a bound is always the first of its series.
    """
    run: list[tuple[bytes, list[Any]]] = []
    previous = None
    for message in messages:
        try:
            request = _DECODERS[message[:2]].decode(message[2:])
        except (KeyError, DecodeError):  # the error is reported later
            run.append((message, []))
            previous = None
            continue
        shared = type(request), request[0], request[3:]
        if shared == previous:
            run[-1][1].append(request[1:3])
        else:
            run.append((message, []))
            previous = shared
    return encode([(first, encode(later) if later else b"") for first, later in run])


def decode_run(body: bytes) -> Iterator[Series]:
    """Yield each series in the body of a REQUESTS operation, which may be empty."""
    for first, later in decode(_RUN, body) if body else ():
        if later and first[:2] not in _VARYING:
            raise WireError(f"message type {first[:2].hex()!r} cannot start a series")
        yield Series(first, decode(_VARYING[first[:2]], later) if later else ())


def split_run(body: bytes) -> Iterator[bytes]:
    """Return an iterator over the individual messages of a run."""
    return (message for series in decode_run(body) for message in series.split())
