"""Command batch: the calls of one writer as they travel, those of one command behind each other.

Interface:   `CommandBatch.add` for who writes; `split_runs` for who carries them out.
Invariants:  calls keep their order; what cannot travel is refused when it is added.
"""

from collections.abc import Iterable, Iterator
from itertools import repeat
from typing import Any, Final, TypeAlias

from unisono._base.errors import WireError
from unisono.replicated._core.plain_values import ATOMS, encode, pack

Run: TypeAlias = list[Any]
"""Name of a command, number of its arguments, and those of all calls in one list. A call without
arguments has None there."""

COMMAND_BYTES: Final = 40
"""What a command takes besides long arguments, about."""


class CommandBatch:
    """Calls that travel together."""

    __slots__ = ("_arguments", "_name", "_width", "runs", "size", "waiting")

    def __init__(self) -> None:
        self.runs: list[Run] = []
        self.size = 0
        """About how many bytes they take."""
        self.waiting: list[Any] = []
        """Of each call, who waits for its result; added by the owner."""
        self._name = ""
        self._width = 0
        self._arguments: list[Any] = []

    def add(self, name: str, arguments: tuple[Any, ...]) -> None:
        """One more call. UsageError for an argument that is not plain: then there is none."""
        size = COMMAND_BYTES
        for each in arguments:
            kind = type(each)
            if kind is str:
                size += len(each)
            elif kind not in ATOMS or kind is bytes:
                arguments = tuple(map(pack, arguments))
                size += len(encode(arguments))
                break
        width = len(arguments)
        if name != self._name or width != self._width:
            self._name, self._width, self._arguments = name, width, []
            self.runs.append([name, width, self._arguments])
        self._arguments += arguments or (None,)
        self.size += size

    def divide(self) -> Iterator[tuple[list[Run], Any]]:
        """Each call alone, with who waits for it."""
        for (name, arguments), waiting in zip(split_runs(self.runs), self.waiting, strict=True):
            yield [[name, len(arguments), [*arguments] or [None]]], waiting


def check_runs(runs: Any) -> list[Run]:
    """What somebody has sent; WireError, ValueError or TypeError unless a batch has such runs."""
    for name, width, arguments in runs:
        is_run = type(name) is str and type(width) is int and type(arguments) is list
        if not is_run or not 0 <= width <= len(arguments) or len(arguments) % (width or 1):
            raise WireError("malformed batch: wrong number of command arguments")
    return list(runs)


def split_run(width: int, arguments: list[Any]) -> Iterable[tuple[Any, ...]]:
    """The arguments of each call."""
    return zip(*[iter(arguments)] * width, strict=True) if width else repeat((), len(arguments))


def split_runs(runs: list[Run]) -> Iterator[tuple[str, tuple[Any, ...]]]:
    """All calls in their order."""
    for name, width, arguments in runs:
        for each in split_run(width, arguments):
            yield name, each
