"""The built-in types, and the commands that they have at each format level.

Every member executes these types. A new command therefore cannot be enabled as soon as all holders
have it, as it is for an application's class.
"""

from functools import cache
from typing import Any, Final, cast

from unisono.replicated._state.collection_types import CounterState, SetState
from unisono.replicated._state.job_queue import QueueState
from unisono.replicated._state.keys.dictionary import DictState
from unisono.replicated._state.program import Parameter, Program, decode_program, describe_program
from unisono.replicated._state.replicated_object import Replicated

BUILTIN_TYPES: Final[dict[str, type[Replicated]]] = {
    cls._stored_name: cls for cls in (CounterState, DictState, QueueState, SetState)
}
COMMANDS_ADDED: Final[dict[int, dict[str, str]]] = {
    2: {
        "Counter": "add",
        "Dict": (
            "_add_to _clear _delete _delete_prefix _evict _expire _pop _put _set_limits "
            "_transaction _update"
        ),
        "Queue": "_discard _fail _finish _put _release _reserve _retry",
        "Set": "_add _discard clear",
    },
}
"""The commands that each level adds to each type. One that is not listed is never executed."""


def list_commands(type_name: str, level: int) -> tuple[str, ...]:
    """Return a type's commands at `level`, sorted. There are none if the type is newer."""
    levels = (added for since, added in COMMANDS_ADDED.items() if since <= level)
    return tuple(sorted(" ".join(added.get(type_name, "") for added in levels).split()))


def describe_commands(type_name: str, level: int) -> dict[str, tuple[Parameter, ...]]:
    """Return the signatures of a type's commands at `level`."""
    cls = BUILTIN_TYPES[type_name]
    return _describe_commands(cast("Any", cls), list_commands(type_name, level))


@cache
def _describe_commands(
    cls: type[Replicated], names: tuple[str, ...]
) -> dict[str, tuple[Parameter, ...]]:
    signatures = decode_program(describe_program(cls)).commands
    return {name: signatures[name] for name in names}


def describe_builtin(type_name: str) -> Program:
    """Return the fingerprint that is stored with an object. The level determines its commands."""
    return Program(type_name, BUILTIN_TYPES[type_name]._version, {})
