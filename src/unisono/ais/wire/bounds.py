"""The enforcement of each `Bound` in a request that arrives from a client.

Two bytes can decode into a record of twelve fields, so a list must be refused by its declared
length, before its items are decoded. msgspec does that for the types that `with_bounds` derives.

The log and snapshots are decoded without the bounds. At format level 5, a daemon may replicate a
request that exceeds one, and replicas would diverge unless they all stored the same response.
"""

import re
from collections import namedtuple
from functools import cache
from typing import Annotated, Any, Final, get_args, get_origin

from msgspec import Meta

from unisono._base.errors import CsError, WireError
from unisono.ais.wire.objects import Response
from unisono.ais.wire.records import Bound, decode

_TOO_LONG: Final = re.compile(r"of length <= \d+ - at `\$\[(.*)\]`")
"""The end of msgspec's message, with the indexes that lead to the field."""


@cache
def with_bounds(kind: Any) -> Any:
    """Return a type with the same encoding, for which msgspec checks every `Bound`."""
    arguments = get_args(kind)
    if arguments and isinstance(arguments[-1], Bound):
        return Annotated[with_bounds(arguments[0]), Meta(max_length=arguments[-1].length_max)]
    if get_origin(kind) is tuple:
        return tuple[with_bounds(arguments[0]), ...]  # type: ignore[misc]  # a run-time type
    if type(None) in arguments:
        return with_bounds(arguments[0]) | None
    if not hasattr(kind, "_fields"):
        return kind
    record = namedtuple(kind.__name__, kind._fields, defaults=kind._field_defaults.values())  # type: ignore[misc]  # likewise
    record.__annotations__ = {key: with_bounds(each) for key, each in kind.__annotations__.items()}
    return record


def check_record(kind: Any, data: bytes) -> Response | None:
    """Return the refusal for an encoded request that is malformed or exceeds a bound."""
    try:
        decode(with_bounds(kind), data)
    except WireError as error:
        if found := _TOO_LONG.search(str(error)):
            return _refuse_field(kind, [*map(int, found[1].split("]["))])
        return Response(CsError.INVALID_PARAM, str(error).encode())
    return None


def _refuse_field(kind: Any, indexes: list[int]) -> Response:
    path, part = kind.__name__, 0
    for index in indexes:
        while get_args(kind) and get_origin(kind) is not tuple:  # annotated or optional
            kind = get_args(kind)[0]
        if get_origin(kind) is tuple:
            path, part, kind = f"{path}[{index}]", index, get_args(kind)[0]
        else:
            path, kind = f"{path}.{kind._fields[index]}", kind.__annotations__[kind._fields[index]]
    length_max, code = get_args(kind)[-1]
    return Response(code, f"{path} is too long (maximum length {length_max})".encode(), part)
