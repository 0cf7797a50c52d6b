"""Batches of command calls from one writer.

Consecutive calls of the same command form a run, whose arguments share one flat list. That is
cheaper to encode and decode than a list per call, and lets a replica execute a run in bulk.
"""

from collections.abc import Iterable, Iterator
from itertools import repeat
from typing import Any, Final, TypeAlias

from msgspec import Raw

from unisono._base.errors import WireError
from unisono.replicated._limits import (
    BATCH_BYTES,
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


class CommandBatch:
    """A sequence of calls that are sent as one operation."""

    __slots__ = ("_arguments", "_bytes_left", "_calls_left", "_name", "_width", "runs", "waiting")

    def __init__(self, calls_max: int = COMMANDS_PER_BATCH_MAX) -> None:
        self.runs: list[Run] = []
        """The calls, ready for `encode`."""
        self.waiting: list[Any] = []
        """One waiter per call."""
        self._calls_left = calls_max
        self._bytes_left = BATCH_BYTES
        self._name = ""
        self._width = 0
        self._arguments: list[Any] = []

    def add(self, name: str, arguments: tuple[Any, ...], waiter: Any) -> bool:
        """Append a call, and return True if the batch is now full.

        Mutable arguments are captured as they are now.

        Raises:
            UsageError: If an argument is not a plain value. The batch is then unchanged.
        """
        arguments, size = capture(arguments)
        width = len(arguments)
        if name != self._name or width != self._width:
            self._name, self._width, self._arguments = name, width, []
            self.runs.append([name, width, self._arguments])
        self._arguments += arguments or (None,)
        self.waiting.append(waiter)
        self._calls_left -= 1
        self._bytes_left -= size
        return self._calls_left <= 0 or self._bytes_left <= 0

    def divide(self) -> Iterator[tuple[list[Run], Any]]:
        """Yield each call as the runs of a batch of its own, together with its waiter."""
        for (name, arguments), waiting in zip(split_runs(self.runs), self.waiting, strict=True):
            yield [[name, len(arguments), [*arguments] or [None]]], waiting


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


def check_runs(runs: Any, calls_max: int = COMMANDS_PER_BATCH_MAX) -> list[Run]:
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
    if calls > calls_max:
        raise WireError(f"malformed batch: more than {calls_max} commands")
    return runs


def split_run(width: int, arguments: list[Any]) -> Iterable[tuple[Any, ...]]:
    """Return the arguments of each call in a run."""
    return zip(*[iter(arguments)] * width, strict=True) if width else repeat((), len(arguments))


def split_runs(runs: list[Run]) -> Iterator[tuple[str, tuple[Any, ...]]]:
    """Yield the command name and the arguments of each call, in order."""
    for name, width, arguments in runs:
        for each in split_run(width, arguments):
            yield name, each
