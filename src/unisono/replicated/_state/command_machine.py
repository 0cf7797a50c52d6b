"""Execution of one object's commands, and images of its state.

A command that raises changes nothing.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, Final, Generic, NoReturn, TypeVar

from unisono._base.errors import UsageError, WireError
from unisono.replicated._state.builtin_types import list_commands
from unisono.replicated._state.command_batch import Run, check_runs, split_run, split_runs
from unisono.replicated._state.leases import NO_LEASES
from unisono.replicated._state.operations import Tick
from unisono.replicated._state.outcomes import Failure
from unisono.replicated._state.plain_values import (
    are_atom_types,
    check_nesting,
    copy_plain,
    decode,
    decode_unchecked,
    encode,
)
from unisono.replicated._state.replicated_object import (
    TOGETHER_ATTRIBUTE,
    CommandContext,
    Replicated,
)
from unisono.replicated._state.tracked_values import DictImage, TrackedDict

S = TypeVar("S", bound=Replicated)

NAME_CHARS_MAX: Final = 200
BATCH_GROWTH_BYTES_MAX: Final = 32 * 2**20
"""More than one batch can add to an object."""


class CommandMachine(Generic[S]):
    """One replica of an object."""

    def __init__(self, cls: type[S]) -> None:
        self.cls = cls
        self.object = cls()
        self.leases = NO_LEASES
        """The lease table, which the catalog sets."""
        self._level = 0
        self._commands: tuple[str, ...] = ()
        """The names of the commands that `_level` has."""
        self._link = self.object._link
        self._link.journal.close()

    # -- execution ---------------------------------------------------------------------------------

    def tick(self, tick: Tick, member: bytes, index: int, token_base: int) -> None:
        """Advance the clock of an object that has timers."""
        target: Any = self.object
        self.run_hook(index, token_base, lambda _: target._advance_clock(tick, member.hex()))

    def measure(self) -> int:
        """Return the approximate memory of the object."""
        return self.cls._measure(vars(self.object))

    def run_hook(self, index: int, token_base: int, hook: Callable[[S], object]) -> None:
        """Let `hook` change the object, as a command could."""
        self._begin(CommandContext(index, token_base))
        try:
            hook(self.object)
        finally:
            self._end()

    def _begin(self, context: CommandContext) -> None:
        self._link.context, context.leases = context, self.leases
        self._link.journal.open()

    def _end(self) -> None:
        self._link.journal.close()
        self._link.context = None

    def run_commands(
        self, context: CommandContext, runs: list[Run], level: int, room_bytes: int
    ) -> list[Any]:
        """Execute commands, and return a result or a `Failure` for each.

        Args:
            context: The inputs of the commands.
            runs: The calls.
            level: The cluster's format level. The commands of later levels are refused, because
                some members may lack them.
            room_bytes: What is left of the memory quota.
        """
        if level != self._level:
            self._level, self._commands = level, list_commands(self.cls._stored_name, level)
        results: list[Any] = []
        self._begin(context)
        try:
            if room_bytes < BATCH_GROWTH_BYTES_MAX:
                self._run_near_quota(room_bytes, runs, results)
                return results
            for name, width, arguments in runs:
                if len(arguments) == width > 0:
                    self._run_each(name, (arguments,), results)
                elif not self._run_in_bulk(name, width, arguments, results):
                    self._run_each(name, split_run(width, arguments), results)
        finally:
            self._end()
        return results

    def _run_near_quota(self, room: int, runs: list[Run], results: list[Any]) -> None:
        """Check the quota before each command, as if it had been sent alone."""
        context, size_max = self.object._context, self.measure() + room
        empty = copy_plain(vars(self.object)) if context.creation_bytes else None
        for name, arguments in split_runs(runs):
            context.is_full = self.measure() >= size_max
            self._run_each(name, [arguments], results)
            if context.creation_bytes and vars(self.object) != empty:
                size_max, context.creation_bytes = size_max - context.creation_bytes, 0

    def _find_command(self, name: str) -> Callable[..., Any]:
        if name not in self._commands:
            return partial(_refuse, name[:NAME_CHARS_MAX])  # each call's error repeats it
        function: Callable[..., Any] = getattr(self.cls, name)
        return function

    def _run_in_bulk(self, name: str, width: int, arguments: list[Any], results: list[Any]) -> bool:
        """Run many calls as one. Return False if they have to run individually."""
        function = getattr(self._find_command(name), TOGETHER_ATTRIBUTE, None)
        if function is None or not len(arguments) > width > 0:
            return False
        journal = self._link.journal
        try:
            results += function(self.object, *(arguments[column::width] for column in range(width)))
        except Exception:  # noqa: BLE001  # the individual call raises it again
            journal.take_back()
            return False
        journal.undo.clear()
        return True

    def _run_each(self, name: str, calls: Iterable[tuple[Any, ...]], results: list[Any]) -> None:
        target, journal, function = self.object, self._link.journal, self._find_command(name)
        for arguments in calls:
            try:
                result = function(target, *arguments)
            except Exception as error:  # noqa: BLE001  # re-raised in the caller
                journal.take_back()
                # The frames would keep the whole batch in memory.
                error.__traceback__ = error.__context__ = error.__cause__ = None
                result = Failure(error)
            journal.undo.clear()
            results.append(result)

    # -- images ------------------------------------------------------------------------------------

    def snapshot(self) -> Iterator[bytes]:
        """Return an image of the object as of this call, even if it changes afterwards."""
        attributes = vars(self.object)
        dicts = {
            name: DictImage(value)
            for name, value in attributes.items()
            if type(value) is TrackedDict and value
        }
        head = encode({name: {} if name in dicts else each for name, each in attributes.items()})
        return _stream_image(head, dicts)

    def load(self) -> "Loader":
        """Return a loader that puts an image into this machine, which must be new."""
        return Loader(self.object)


class Loader:
    """Loads an image record by record."""

    def __init__(self, target: Replicated) -> None:
        self._attributes = vars(target)
        self._link = target._link
        self._has_head = False

    def add(self, record: bytes) -> None:
        """Load the next record. Raises WireError if it is malformed."""
        try:
            if self._has_head:
                self._add_items(*decode(record))
            else:
                self._add_head(decode(record))
        except (ValueError, TypeError, LookupError, AttributeError, UsageError) as error:
            raise WireError(f"malformed object image: {error!r}") from error

    def _add_head(self, values: dict[str, Any]) -> None:
        # Attributes that the image's release did not have keep their values from `__init__`.
        self._has_head = True
        for name, value in values.items():
            self._attributes[name] = self._link.journal.adopt(value)

    def _add_items(self, name: str, keys: list[Any], values: list[Any]) -> None:
        self._attributes[name].load(keys, values)
        if self._link.indexes is not None:
            self._link.indexes.load(name, keys, values)


def decode_runs(data: bytes) -> list[Run]:
    """Decode the commands of a batch. A malformed batch has none, in every replica alike."""
    try:
        runs = check_runs(decode_unchecked(data))
        for _, _, arguments in runs:
            if not are_atom_types(map(type, arguments)):
                check_nesting(runs)
                break
    except (WireError, ValueError, TypeError):
        return []
    return runs


def _stream_image(head: bytes, dicts: dict[str, DictImage]) -> Iterator[bytes]:
    yield head
    for name in [*dicts]:
        yield from dicts.pop(name).records(name)


def _refuse(name: str, *_arguments: object) -> NoReturn:
    raise UsageError(
        f"command {name} is not available in all replicas yet: start the new release everywhere, "
        "and run `unisono admin raise-level`"
    )
