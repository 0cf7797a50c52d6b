"""The translation of a `Dict`'s internal commands into what `changes()` reports."""

from typing import Any

from unisono._base.errors import UsageError
from unisono.replicated._state.keys.commands import NULL
from unisono.replicated._state.keys.reads import Reads
from unisono.replicated._state.replicated_object import Change


def describe_change(items: Reads[Any, Any], change: Change) -> Change:
    """Return `change` in terms of the public methods, or undecoded if its types do not fit."""
    name = change.command.removeprefix("_")
    try:
        arguments, result = _decode(items, name, change.arguments, change.result)
    except UsageError:
        arguments, result = change.arguments, change.result
    return Change(name, arguments, result, change.writer)


def _decode(
    items: Reads[Any, Any], name: str, arguments: tuple[Any, ...], result: Any
) -> tuple[tuple[Any, ...], Any]:
    to_key, decode = items._link.key_codec.decode_key, items._link.codec.decode

    def to_value(data: object) -> Any:
        return decode(data) if type(data) is bytes and data != NULL else None

    def to_dict(puts: dict[Any, bytes]) -> dict[Any, Any]:
        return {to_key(key): to_value(data) for key, data in puts.items()}

    match (name, *arguments):
        case ("set", key, value, *_):
            arguments = to_key(key), to_value(value)
        case ("setdefault", key, value):
            arguments = to_key(key), to_value(value)
            result = arguments[1] if result else items.get(arguments[0])
        case ("replace", key, old, new):
            arguments = to_key(key), to_value(old), to_value(new)
        case ("update", puts):
            arguments = (to_dict(puts),)
        case ("transaction", required, puts, _, deletes):
            required = {to_key(key): revision for key, revision in required.items()}
            arguments = required, to_dict(puts), [*map(to_key, deletes)]
        case ("pop", key):
            arguments, result = (to_key(key),), to_value(result)
        case ("expire", key, ttl_ms):
            arguments = to_key(key), ttl_ms / 1000 if ttl_ms >= 0 else float("inf")
        case ("grant_lease", ttl_ms):
            arguments = (ttl_ms / 1000,)
        case ("delete" | "increment", key, *rest):
            arguments = to_key(key), *rest
        case ("delete_prefix", prefix, *_):
            arguments, result = (prefix,), result[0]
        case ("expired", *keys):
            arguments = tuple(map(to_key, keys))
        case ("clear",):
            result = None
        case _:
            pass
    return arguments, result
