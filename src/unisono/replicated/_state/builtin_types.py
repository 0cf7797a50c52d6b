"""The built-in types, and the commands that they have at each format level.

Every member and mirror executes these types, whether or not it has opened the object. A new command
therefore cannot be enabled as soon as all holders have it, as it is for an application's class.
"""

from typing import Final

from unisono.replicated._state.collection_types import Counter, Queue, Set
from unisono.replicated._state.keys.dictionary import Dict
from unisono.replicated._state.program import Parameter, decode_program, describe_program
from unisono.replicated._state.replicated_object import Replicated

BUILTIN_TYPES: Final[dict[str, type[Replicated]]] = {
    cls.__name__: cls for cls in (Counter, Dict, Queue, Set)
}
COMMANDS_ADDED: Final[dict[int, dict[str, str]]] = {
    1: {
        "Counter": "add",
        "Dict": (
            "_clear _delete _delete_prefix _evict _expire _grant_lease _increment _pop "
            "_renew_lease _replace _revoke_lease _set _set_limits _setdefault _transaction _update"
        ),
        "Queue": "_finish_taken _put _release_taken _reserve _take finish release",
        "Set": "_add _discard clear",
    },
}
"""The commands that each level adds to each type. One that is not listed is never executed."""


def list_commands(type_name: str, level: int) -> tuple[str, ...]:
    """Return a type's commands at `level`, sorted. There are none if the type is newer."""
    lists = (added.get(type_name, "") for since, added in COMMANDS_ADDED.items() if since <= level)
    return tuple(sorted(" ".join(lists).split()))


def describe_commands(type_name: str, level: int) -> dict[str, tuple[Parameter, ...]]:
    """Return the signatures of a type's commands at `level`."""
    signatures = decode_program(describe_program(BUILTIN_TYPES[type_name])).commands
    return {name: signatures[name] for name in list_commands(type_name, level)}
