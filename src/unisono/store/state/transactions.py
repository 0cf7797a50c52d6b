"""Executes a transaction across objects, completely or not at all.

The log orders transactions, so they need neither locks nor votes (Thomson et al., "Calvin", 2012).
What remains is atomicity, for which there are two phases:

1. Each object *rehearses* its part, and is left as it was. Any refusal ends the transaction here.
2. Each object executes its part. No part depends on another, so this succeeds like the rehearsal.

Only the first phase checks the memory quota, or one part could use up the room of the next. As a
single command does, a transaction that begins below the quota may therefore end above it.

Undoing all objects together would save a phase, but an object may be packed as soon as the next one
is looked up.
"""

from collections.abc import Callable
from functools import partial
from typing import TypeAlias, cast

from msgspec.structs import replace

from unisono._base.errors import Conflict, JobGone, UnisonoError, WireError
from unisono.store.state.commands import CommandContext, ObjectState
from unisono.store.state.dictionary import DictState
from unisono.store.wire.calls import QueueCalls
from unisono.store.wire.keys import StoredKey
from unisono.store.wire.payloads import Run
from unisono.store.wire.permissions import show_name
from unisono.store.wire.transactions import Parts

Open: TypeAlias = Callable[[CommandContext, str, bytes, list[Run]], ObjectState]
"""Returns an object, or an empty one, after preparing the context for some commands on it."""
Execute: TypeAlias = Callable[[CommandContext, str, bytes, list[Run]], list[object]]


def commit(
    parts: Parts, context: CommandContext, open_object: Open, execute: Execute
) -> list[list[object]]:
    """Return the results of each part, or raise an error without having changed anything."""
    rehearsal = replace(context, is_rehearsal=True)
    for name, (kind, runs) in parts.items():
        try:
            state = open_object(rehearsal, kind, name, runs)
            state.rehearse(rehearsal, partial(_rehearse, state, name, runs))
        except (JobGone, WireError):
            raise
        except UnisonoError as error:
            error.args = (f"{kind} {show_name(name)}: {error}",)
            raise
    return [execute(context, kind, name, runs) for name, (kind, runs) in parts.items()]


def _rehearse(state: ObjectState, name: bytes, runs: list[Run]) -> None:
    for command, _, arguments in runs:
        try:
            result = state.commands[command].function(state, *arguments)
        except UnisonoError:
            raise
        except Exception as error:  # its text may depend on the version of Python
            raise WireError("malformed arguments") from error
        if type(state) is DictState and result is None:
            raise Conflict(state.describe_conflict(cast("dict[StoredKey, int]", arguments[0])))
        if command == QueueCalls.discard.name and not result:
            raise JobGone(name.decode(errors="backslashreplace"), cast("int", arguments[0]))
