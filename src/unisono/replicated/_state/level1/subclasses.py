"""Objects of subclasses of the built-in types, which level 1 stored like any application's class.

No later release can run them, but their data can be exported.
"""

from typing import Any, Final

from unisono.replicated._levels import FIRST_LEVEL
from unisono.replicated._state.builtin_types import find_type, list_commands
from unisono.replicated._state.command_machine import CommandMachine, decode_runs
from unisono.replicated._state.history import Calls, Departure, Enable, History, Step
from unisono.replicated._state.plain_values import copy_plain
from unisono.replicated._state.program import Program

CONTENTS_KEY: Final = "<contents>"


def find_base(program: Program) -> str:
    """Return the type whose encoded items an application's class has inherited, or ""."""
    for kind in ("Dict", "Set", "Queue"):
        if program.commands.keys() >= {*list_commands(kind, FIRST_LEVEL)}:
            return kind
    return ""


def export(program: Program, history: History) -> tuple[dict[str, Any], list[Step]]:
    """Return the contents and the subclass's attributes, and the steps that need its code."""
    cls = find_type(kind := find_base(program), FIRST_LEVEL)
    assert cls is not None
    machine = CommandMachine(cls, is_verified=False, is_mergeable=program.is_merged)
    inherited, known = {*vars(machine.object)}, {*list_commands(kind, FIRST_LEVEL)}
    loader, count = machine.load(), 0
    for record in history.read_image():
        loader.add(record)
    for step in history.steps:
        if type(step) is Calls and any(run[0] not in known for run in decode_runs(step.batch.runs)):
            break
        if isinstance(step, Calls | Departure | Enable):
            machine.execute(step)
        count += 1
    state: Any = machine.object
    own = {name: copy_plain(each) for name, each in vars(state).items() if name not in inherited}
    contents = state._export() if kind == "Dict" else [*state._export()]
    return {CONTENTS_KEY: contents, **own}, history.steps[count:]
