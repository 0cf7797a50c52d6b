"""The built-in types, and the commands that they have at each format level.

Every member executes every command, so a new one may run only once all of them have it.
"""

from typing import Final

from unisono.replicated._state.collection_types import CounterState, SetState
from unisono.replicated._state.job_queue import QueueState
from unisono.replicated._state.keys.dictionary import DictState
from unisono.replicated._state.replicated_object import Replicated

BUILTIN_TYPES: Final[dict[str, type[Replicated]]] = {
    cls._stored_name: cls for cls in (CounterState, DictState, QueueState, SetState)
}
COMMANDS_ADDED: Final[dict[int, dict[str, str]]] = {
    3: {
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
