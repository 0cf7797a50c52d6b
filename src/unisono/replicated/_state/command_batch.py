"""Batches of command calls from one client.

Consecutive calls of the same command form a run, whose arguments share one flat list. That is
cheaper to encode and decode than a list per call, and lets a replica execute a run in bulk.
"""

from collections.abc import Iterable, Iterator
from itertools import repeat
from typing import Any, Final, TypeAlias

from msgspec import Raw

from unisono._base.errors import WireError
from unisono.replicated._limits import (
    COMMANDS_PER_BATCH_MAX,
    DICT_ENTRY_BYTES,
    STRING_DISCOUNT,
)
from unisono.replicated._state.decoding_cost import SMALL_BYTES, check_written
from unisono.replicated._state.plain_values import ATOMS, encode_plain

Run: TypeAlias = list[Any]
"""`[name, width, arguments]`: a command, its number of arguments per call, and the arguments of
all the calls. If the width is 0, `arguments` holds one None per call."""

COMMAND_BYTES: Final = 40
"""The estimated size of a call, not counting strings, bytes and containers."""
_RUN_TYPES: Final = [str, int, list]
_MALFORMED: Final = "malformed batch: expected runs of [command, width, arguments]"


def capture(arguments: tuple[Any, ...]) -> tuple[tuple[Any, ...], int]:
    """Return arguments that can no longer change, and what they count for in a batch.

    Raises:
        UsageError: If an argument is not a plain value.
    """
    size = COMMAND_BYTES
    for each in arguments:
        kind = type(each)
        if kind is str or kind is bytes:
            size += len(each) // STRING_DISCOUNT
        elif kind not in ATOMS:
            break
    else:
        return arguments, size
    entries = sum([len(argument) for argument in arguments if type(argument) is dict])
    arguments = tuple([Raw(encode_plain(argument)) for argument in arguments])
    size = COMMAND_BYTES + sum(map(len, arguments)) + DICT_ENTRY_BYTES * entries
    if size > SMALL_BYTES:
        for encoded in arguments:
            check_written(bytes(encoded))
    return arguments, size


def join_runs(calls: Iterable[tuple[str, tuple[Any, ...]]]) -> list[Run]:
    """Return the runs for a sequence of command names and captured arguments."""
    runs: list[Run] = []
    run: Run = ["", -1]
    for name, arguments in calls:
        if name != run[0] or len(arguments) != run[1]:
            runs.append(run := [name, len(arguments), []])
        run[2] += arguments or (None,)
    return runs


def check_runs(runs: Any) -> list[Run]:
    """Validate and return decoded runs. Raises WireError if they are malformed."""
    if type(runs) is not list:
        raise WireError(_MALFORMED)
    calls = 0
    for run in runs:
        if type(run) is not list or [*map(type, run)] != _RUN_TYPES:
            raise WireError(_MALFORMED)
        width, count = run[1], len(run[2])
        if not 0 <= width <= count or count % (width or 1):
            raise WireError(_MALFORMED)
        calls += count // (width or 1)
    if calls > COMMANDS_PER_BATCH_MAX:
        raise WireError(f"malformed batch: more than {COMMANDS_PER_BATCH_MAX} commands")
    return runs


def split_run(width: int, arguments: list[Any]) -> Iterable[tuple[Any, ...]]:
    """Return the arguments of each call in a run."""
    return zip(*[iter(arguments)] * width, strict=True) if width else repeat((), len(arguments))


def split_runs(runs: list[Run]) -> Iterator[tuple[str, tuple[Any, ...]]]:
    """Yield the command name and the arguments of each call, in order."""
    for name, width, arguments in runs:
        for each in split_run(width, arguments):
            yield name, each
