"""The conversion of the built-in objects of level 1."""

from functools import partial
from typing import Any, Final

from unisono.replicated._levels import FIRST_LEVEL
from unisono.replicated._state.builtin_types import BUILTIN_TYPES, describe_builtin
from unisono.replicated._state.catalog_object import CatalogObject
from unisono.replicated._state.command_machine import CommandMachine
from unisono.replicated._state.level1 import job_queue, keys
from unisono.replicated._state.results import Results

_CONVERTERS: Final[dict[str, Any]] = {"Dict": keys.convert, "Queue": job_queue.convert}


def convert_object(target: CatalogObject, index: int, token_base: int) -> None:
    """Give a built-in object the class of level 2."""
    state, old = target.state, target.machine
    if target.history is not None or old is None or state.level != FIRST_LEVEL:
        return
    name, is_merged = state.program.name, state.program.is_merged
    state.program = describe_builtin(name, is_merged=is_merged)
    state.holders, state.writers, state.enabled, old.results = {}, [], None, Results()
    state.measure_programs()
    if convert := _CONVERTERS.get(name):
        new = CommandMachine(BUILTIN_TYPES[name], is_verified=False, is_mergeable=is_merged)
        new.run_hook(index, token_base, [], partial(convert, old.object))
        new.position, target.machine = old.position, new
    state.level = FIRST_LEVEL + 1
    target.execute(state.update_enabled())
