"""The MessagePack encoding of records, which is validated against their type annotations.

A record is a named tuple or a `Record`, and is encoded as an array of its fields. The encoding is
deterministic: equal values give equal bytes, provided that their dicts are in the same order.

Messages come from untrusted clients, so their fields use the bounded types `Int` and `Items`.
Nesting is bounded too, because no message type is recursive or contains `Any`. Each list and string
in a request also has a `Bound` of its own, which the module `bounds` enforces.
"""

from collections import deque
from functools import cache
from typing import Annotated, Any, Final, NamedTuple, TypeAlias, TypeVar, get_args

from msgspec import DecodeError, Meta, Struct, convert
from msgspec.msgpack import Decoder, Encoder

from unisono._base.errors import CsError, WireError
from unisono.ais.limits import AIS_ITEMS_MAX

T = TypeVar("T")
Int: TypeAlias = Annotated[int, Meta(le=(1 << 63) - 1)]
"""A signed 64-bit integer. MessagePack also has unsigned ones, which could overflow in a sum."""
Items: TypeAlias = Annotated[tuple[T, ...], Meta(max_length=AIS_ITEMS_MAX)]
"""A tuple whose length is checked before anything is allocated for it."""


class Bound(NamedTuple):
    """An annotation with a field's maximum length, and the error for a request that exceeds it."""

    length_max: int
    code: CsError = CsError.INVALID_PARAM


class Record(Struct, array_like=True, forbid_unknown_fields=True):
    """The base class of the mutable records in the replicated state."""


def _encode_deque(value: object) -> list[Any]:
    if not isinstance(value, deque):
        raise TypeError(f"unsupported type {type(value).__name__}")
    return list(value)


def _decode_deque(kind: Any, items: object) -> deque[Any]:
    return deque(convert(items, list[get_args(kind)[0]]))  # type: ignore[misc]  # a run-time type


encode: Final = Encoder(enc_hook=_encode_deque).encode
"""Encode a record. Raises TypeError or OverflowError if MessagePack cannot represent it."""


def decode(kind: type[T], data: bytes) -> T:
    """Decode a value of the given type.

    Raises:
        WireError: If the data is malformed or has trailing bytes.
    """
    try:
        return _decoder(kind).decode(data)  # type: ignore[arg-type, no-any-return]  # it is a T
    except (DecodeError, RecursionError) as reason:
        raise WireError(f"invalid {getattr(kind, '__name__', kind)} record: {reason}")


@cache
def _decoder(kind: Any) -> Decoder[Any]:
    return Decoder(kind, dec_hook=_decode_deque)
