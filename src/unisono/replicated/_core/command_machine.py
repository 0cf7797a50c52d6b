"""Command machine: runs the commands of a replicated object, and keeps what they came to.

Interface:   a `LiveState` for `ReplicaCore`; `encode_batch`, `take_results` for who writes.
Invariants:  a command that raises changes nothing; results stay, in all copies, until their writer
             has them, so that it gets them however often it was cut off; copies compare a digest of
             all effects with each batch.
Must not:    wait, send, or know how often a batch was sent.
"""

import builtins
import marshal
import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from copy import copy as copy_shallow
from functools import partial
from itertools import islice
from typing import Any, Final, Generic, NamedTuple, NoReturn, Self, TypeVar
from zlib import crc32

from unisono._base import errors
from unisono._base.errors import CommitUnknown, Diverged, UnisonoError, UsageError, WireError
from unisono.replicated._core.command_batch import Run, check_runs, split_run, split_runs
from unisono.replicated._core.plain_values import ATOMS, copy_plain, decode, encode, pack
from unisono.replicated._core.program import (
    describe_program,
    find_commands,
    find_difference,
    list_common_commands,
)
from unisono.replicated._core.replicated_object import (
    TOGETHER_ATTRIBUTE,
    Change,
    CommandContext,
    Replicated,
)
from unisono.replicated._core.tracked_values import DictImage, Journal, TrackedDict
from unisono.replicated._limits import HISTORY_BATCHES_MAX, WRITERS_REMEMBERED_MAX

S = TypeVar("S", bound=Replicated)
MARSHAL_VERSION: Final = 2
"""Equal values give equal bytes: later versions tell how often an object is referred to."""
TEXT_CHARS_MAX: Final = 200
_LONG: Final = 1 << 32
"""Digests have the same number of digits."""


class Failure(NamedTuple):
    """What a command raised."""

    error: Exception


class Effect(NamedTuple):
    """What a batch has changed."""

    position: int
    writer: str
    number: int
    digest: int
    """Of this batch and all before it."""
    trace: bytes
    """Keys and values of all changes, and the results."""
    ends: list[int]
    """Where the trace of each command ends."""
    operation: bytes
    digests: list[int] | None = None
    """Of each command's trace, where it is another copy's."""

    def digest_commands(self) -> list[int]:
        """A digest of each command's effect."""
        return _digest_commands(self.trace, self.ends) if self.digests is None else self.digests


class Copy(NamedTuple):
    """Another copy, or an earlier state of this one."""

    position: int
    digest: int
    history: list[Any]
    results: list[Any]
    fields: dict[str, Any]
    """All attributes: those that an earlier version did not have are as `__init__` makes them."""
    commands: list[str] | None
    """Those that all copies had, if it is known."""


class CommandMachine(Generic[S]):
    """One copy of an object."""

    def __init__(self, kind: type[S], writer: str, *, is_merged: bool = False) -> None:
        """`writer`: name of this replica, and who it is, as `encode_writer` has it."""
        self.object = kind()
        self.program = describe_program(kind, is_merged=is_merged)
        self.find_difference = find_difference
        self.doubted: Callable[[], object] = lambda: None
        """Called when another copy has come to something else."""
        self.changed: Callable[[list[Change]], object] | None = None
        """Gets the commands that ran, if anybody wants to know."""
        self.applied: Callable[[], object] | None = None
        """Called when the object may have changed, if anybody wants to know."""
        self._kind = kind
        self._writer = writer
        self._commands: dict[str, Callable[..., Any]] = {}
        """Those that all copies have."""
        self._together: dict[str, Callable[..., Any]] = {}
        self._use_commands(find_commands(kind))
        self._attributes = frozenset(self.object.__dict__)
        """With which an object begins."""
        self._position, self._digest = 0, _LONG
        self._history: deque[Effect] = deque(maxlen=HISTORY_BATCHES_MAX)
        self._results: dict[str, dict[int, list[Any] | None]] = {}
        """By writer and number of the batch; None where every command gave None."""
        self._journal = self.object._link.journal
        self._journal.close()

    # -- for who writes ----------------------------------------------------------------------------

    def encode_batch(
        self, runs: list[Run], number: int, received: int, time_ns: int, seed: int
    ) -> bytes:
        """An operation. `received`: results up to that batch are not needed any more."""
        head = Head(self._writer, number, received, self._position, self._digest, time_ns, seed)
        return encode([head, runs])

    def take_results(self, number: int) -> list[Any] | None:
        """What an own batch that is certain came to; CommitUnknown if that was forgotten."""
        try:
            return self._results[self._writer][number]
        except KeyError:
            what = "the command was applied, but its result is no longer available"
            raise CommitUnknown(what) from None

    # -- for the replica ---------------------------------------------------------------------------

    def encode_members(self, names: Iterable[bytes], programs: Iterable[bytes]) -> bytes:
        """As `LiveState` has it."""
        commands = list_common_commands(programs)
        return encode({"members": [name.hex() for name in names], "commands": commands})

    def apply(self, operation: bytes) -> None:
        """Run the next commands of all; what is none changes nothing."""
        journal, link = self._journal, self.object._link
        writer, number = "", 0
        trace: list[Any] = []
        ends: list[int] = []
        journal.open()
        journal.trace = trace
        try:
            head, runs, members = _decode_operation(operation)
            if head is None:
                number = crc32(operation)  # others can have known other members in its place
                self._use_commands(members.commands)
                self.object._on_members(members.names)
            else:
                writer, number, received, position, digest, _, _ = head
                self._compare(position, digest)
                link.context = _make_context(head)
                results = self._run(runs, trace, ends)
                self._keep_results(writer, number, received, results)
        except WireError:
            pass  # of a stranger; all copies do nothing
        finally:
            journal.close()
            link.context = link.random = None
        effect = marshal.dumps(trace, MARSHAL_VERSION)
        self._position += 1
        self._digest = _LONG | crc32(effect, self._digest & ~_LONG)
        self._history.append(
            Effect(self._position, writer, number, self._digest, effect, ends, operation)
        )
        if self.applied is not None:
            self.applied()

    def _use_commands(self, names: Iterable[str]) -> None:
        """All copies have these. No other one runs, or it would run in some of them only."""
        own = find_commands(self._kind)
        self._commands = {name: own[name] for name in names if name in own}
        self._together = {
            name: getattr(getattr(self._kind, name), TOGETHER_ATTRIBUTE)
            for name in self._commands
            if hasattr(getattr(self._kind, name), TOGETHER_ATTRIBUTE)
        }

    def _run(self, runs: list[Run], trace: list[Any], ends: list[int]) -> list[Any]:
        results: list[Any] = []
        for name, width, arguments in runs:
            if len(arguments) > width > 0 and self._run_together(name, width, arguments):
                calls = len(arguments) // width
                results += [None] * calls
                ends += [len(trace)] * calls
            else:
                self._run_each(name, split_run(width, arguments), trace, ends, results)
        if self.changed is not None:
            writer = self.object.writer
            self.changed(
                [
                    Change(name, arguments, copy_plain(result), writer)
                    for (name, arguments), result in zip(split_runs(runs), results, strict=True)
                    if type(result) is not Failure
                ]
            )
        return results

    def _run_together(self, name: str, width: int, arguments: list[Any]) -> bool:
        """Run many calls as one; whether that can be done."""
        function, journal = self._together.get(name), self._journal
        if function is None:
            return False
        changes = len(journal.trace)
        try:
            function(self.object, *(arguments[place::width] for place in range(width)))
        except Exception:  # noqa: BLE001  # it belongs to one of the calls
            journal.take_back()
            del journal.trace[changes:]
            return False
        journal.undo.clear()
        return True

    def _run_each(
        self,
        name: str,
        calls: Iterable[tuple[Any, ...]],
        trace: list[Any],
        ends: list[int],
        results: list[Any],
    ) -> None:
        target, journal = self.object, self._journal
        function = self._commands.get(name) or partial(_refuse, name)
        undo, start = journal.undo, len(trace)
        for arguments in calls:
            try:
                result = function(target, *arguments)
                if type(result) not in ATOMS:
                    result = copy_plain(result)
                trace.append(result)
            except Exception as error:  # noqa: BLE001  # it belongs to who called
                journal.take_back()
                del trace[start:]
                trace.append(type(error).__name__)
                result = Failure(error)
            undo.clear()
            results.append(result)
            start = len(trace)
            ends.append(start)

    def _keep_results(self, writer: str, number: int, received: int, results: list[Any]) -> None:
        kept = self._results.pop(writer, {})
        for old in [old for old in kept if old <= received]:
            del kept[old]
        kept[number] = None if results.count(None) == len(results) else results
        self._results[writer] = kept
        while len(self._results) > WRITERS_REMEMBERED_MAX:
            del self._results[next(iter(self._results))]

    def _compare(self, position: int, digest: int) -> None:
        """The writer of the next batch had this digest at that place."""
        back = self._position - position
        if 0 <= back < len(self._history) and self._history[-1 - back].digest != digest:
            self.doubted()

    # -- copies ------------------------------------------------------------------------------------

    def snapshot(self) -> Iterator[bytes]:
        """The object as it is now; it may change while the records are taken."""
        history = [[*effect[:4], effect.digest_commands()] for effect in self._history]
        results = [
            [writer, [[number, _pack_results(some)] for number, some in kept.items()]]
            for writer, kept in self._results.items()
        ]
        fields = self.object.__dict__
        images = {
            name: DictImage(each) for name, each in fields.items() if type(each) is TrackedDict
        }
        others = [[name, name in images or pack(each)] for name, each in fields.items()]
        deleted = sorted(self._attributes - fields.keys())
        state = [self._position, self._digest, history, results]
        head = encode([*state, others, [*images], deleted, [*self._commands]])
        return _take_records(head, images)

    def restore(self, records: Iterator[bytes]) -> None:
        """Be what another copy was. Diverged if both had run the same commands."""
        copy = self._load(self.object, records)
        self.check(copy)
        self.take_over(copy)

    def check(self, copy: Copy) -> None:
        """Diverged if it has run the same commands as this one, and came to something else."""
        if found := self._find_divergence(copy.history):
            raise Diverged(found)

    def load(self, records: Iterator[bytes]) -> None:
        """Be what `snapshot` gave in an earlier program."""
        self.take_over(self._load(self.object, records))

    def begin_copy(self) -> "MachineCopy[S]":
        """As `LiveState` has it."""
        return MachineCopy(self)

    def make_other(self) -> Self:
        """A machine that can become what this one is: with an object that nobody uses."""
        other = copy_shallow(self)
        other.object = self._kind()
        object.__setattr__(other.object, "_link", self.object._link)
        other._history, other._results = self._history.copy(), {}
        other.doubted = lambda: None
        other.changed = other.applied = None
        return other

    def become(self, other: Self) -> None:
        """Be what `other` is, which `make_other` has made."""
        self.object.__dict__.clear()
        self.object.__dict__.update(other.object.__dict__)
        self._position, self._digest = other._position, other._digest
        self._history, self._results = other._history, other._results
        self._commands, self._together = other._commands, other._together
        self._tell_copied()

    def take_over(self, copy: Copy) -> None:
        """Be what `copy` is, without a look at what this machine was."""
        self.object.__dict__.clear()
        self.object.__dict__.update(copy.fields)
        self._position, self._digest = copy.position, copy.digest
        self._history.clear()
        self._history += [
            Effect(position, writer, number, digest, b"", [], b"", digests)
            for position, writer, number, digest, digests in copy.history
        ]
        self._results = {
            writer: {number: _unpack_results(some, self._kind) for number, some in kept}
            for writer, kept in copy.results
        }
        if copy.commands is not None:
            self._use_commands(copy.commands)
        self._tell_copied()

    def merge(self, records: Iterator[bytes]) -> None:
        """Take over what another partition has changed, by the object's own rule."""
        other = self._kind()
        copy = self._load(other, records)
        other.__dict__.clear()
        other.__dict__.update(copy.fields)
        other._link.journal.close()
        self._journal.open()
        try:
            self.object.merge(other)  # type: ignore[attr-defined]  # looked for when it was opened
        finally:
            self._journal.close()
        self._position += 1
        self._digest = _LONG | crc32(copy.digest.to_bytes(8, "little"), self._digest & ~_LONG)
        self._history.clear()
        for writer, kept in copy.results:
            own = self._results.setdefault(writer, {})
            own |= {number: _unpack_results(some, self._kind) for number, some in kept}
        self._tell_copied()

    def _tell_copied(self) -> None:
        if self.changed is not None:
            self.changed([Change("copied")])
        if self.applied is not None:
            self.applied()

    def _load(self, target: Replicated, records: Iterable[bytes]) -> Copy:
        """What `snapshot` gave, with attributes that are ready to be those of `target`."""
        loader = Loader(self._kind, target._link.journal)
        for record in records:
            loader.add(record)
        return loader.finish()

    def _find_divergence(self, theirs: list[Any]) -> str:
        """The first command that had another effect here; empty if none did.

        Where the commands themselves differ, this copy was cut off, and all is well.
        """
        own = {effect.position: effect for effect in self._history}
        is_common = bool(own) and min(own) == 1
        for position, writer, number, digest, effects in theirs:
            mine = own.get(position)
            if mine is None:
                continue
            if (mine.writer, mine.number) != (writer, number):
                return ""
            if mine.digest == digest:
                is_common = True
                continue
            return self._tell_divergence(mine, effects) if is_common else ""
        return ""

    def _tell_divergence(self, mine: Effect, theirs: list[int]) -> str:
        what = "that handled a membership change"
        if mine.operation and mine.ends:
            _, runs = decode(mine.operation)
            pairs = enumerate(zip(mine.digest_commands(), theirs, strict=False))
            index = next((index for index, (here, there) in pairs if here != there), 0)
            name, arguments = next(islice(split_runs(runs), index, None))
            what = f"{name}({', '.join(map(repr, arguments))})"[:TEXT_CHARS_MAX]
        return (
            f"this replica of {self._kind.__name__} diverged at the command {what}, written by "
            f"{mine.writer.partition('/')[0] or 'all'}: commands must be deterministic; use "
            "self.now and self.random, and do not depend on set order"
        )


class Loader:
    """Takes what `snapshot` gave, record by record."""

    def __init__(self, kind: type[Replicated], journal: Journal) -> None:
        """`journal`: of the object that the attributes are for."""
        self._kind = kind
        self._journal = journal
        self._head: list[Any] = []
        self._fields: dict[str, Any] = {}

    def add(self, record: bytes) -> None:
        """The next record. WireError."""
        journal, fields = self._journal, self._fields
        if not self._head:
            self._head = decode(record)
            others, images = self._head[4:6]
            for name, value in others:
                fields[name] = journal.adopt({} if name in images else value, None)
            return
        name, chunk = decode(record)
        items = fields[name]
        for key, value in chunk:
            dict.__setitem__(items, key, journal.adopt(value, (items, key), items.depth))

    def finish(self) -> Copy:
        """After the last one."""
        position, digest, history, results, _, _, *more = self._head
        deleted, commands = more or ((), None)  # files of earlier versions have no more
        for name, value in vars(self._kind()).items():
            if name not in self._fields and name not in deleted:
                self._fields[name] = self._journal.adopt(value, None)
        return Copy(position, digest, history, results, self._fields, commands)


class MachineCopy(Generic[S]):
    """Another copy on its way here: see `StateCopy`."""

    def __init__(self, machine: CommandMachine[S]) -> None:
        self._machine = machine
        self._other = machine.make_other()
        self._loader = Loader(type(machine.object), machine.object._link.journal)
        self.add, self.apply = self._loader.add, self._other.apply

    def complete(self) -> None:
        """As `StateCopy` has it. Diverged if both had run the same commands."""
        found = self._loader.finish()
        self._machine.check(found)
        self._other.take_over(found)

    def take_over(self) -> None:
        """As `StateCopy` has it."""
        self._machine.become(self._other)


def _refuse(name: str, *_arguments: object) -> NoReturn:
    """For a command that is not in all copies."""
    what = "is not available in all replicas yet: start the new version everywhere first"
    raise UsageError(f"command {name} {what}")


def encode_writer(name: bytes, node: int, process: int) -> str:
    """How batches name their writer."""
    return f"{node}:{process}/{name.hex()}"


class Head(NamedTuple):
    """What comes with the commands of a batch."""

    writer: str
    """See `encode_writer`."""
    number: int
    """Of the batch among the writer's."""
    received: int
    """The writer has the results up to this batch."""
    position: int
    """Of the writer's copy, with its digest there."""
    digest: int
    time_ns: int
    seed: int


class Members(NamedTuple):
    """Which replicas are there from here on."""

    names: frozenset[str] = frozenset()
    commands: tuple[str, ...] = ()
    """Those that all of them have."""


def _decode_operation(operation: bytes) -> tuple[Head | None, list[Run], Members]:
    """Head and commands of a batch, or who is there; WireError."""
    found = decode(operation)
    try:
        if type(found) is dict:
            names, commands = frozenset(map(str, found["members"])), map(str, found["commands"])
            return None, [], Members(names, tuple(commands))
        head, runs = found
        writer, *numbers = head
        if type(writer) is str and all(type(each) is int for each in numbers):
            return Head(writer, *numbers), check_runs(runs), Members()
    except (ValueError, TypeError, KeyError) as error:
        raise WireError(f"malformed command batch of {len(operation)} bytes: {error!r}") from error
    raise WireError(f"malformed command batch of {len(operation)} bytes")


def _make_context(head: Head) -> CommandContext:
    """What commands of a batch can ask for; WireError."""
    who, _, name = head.writer.partition("/")
    node, _, process = who.partition(":")
    if not (node.isdecimal() and process.isdecimal()):
        raise WireError(f"invalid writer {who!r}: expected NODE:PID")
    return CommandContext((int(node), int(process)), name, head.time_ns, head.seed)


def _take_records(head: bytes, images: dict[str, DictImage]) -> Iterator[bytes]:
    yield head
    for name in [*images]:
        for chunk in images.pop(name).chunks():
            yield encode([name, chunk])


def _digest_commands(trace: bytes, ends: list[int]) -> list[int]:
    """A digest of each command's effect."""
    if not ends:
        return []
    values = marshal.loads(trace)  # made by this process
    return [
        crc32(marshal.dumps(values[start:end], MARSHAL_VERSION))
        for start, end in zip([0, *ends], ends, strict=False)
    ]


def _pack_results(results: list[Any] | None) -> Any:
    if results is None:
        return None
    packed = []
    for each in results:
        if isinstance(each, Failure):
            error = each.error
            try:
                arguments = pack([*error.args])
            except UsageError:
                arguments = []
            packed.append([type(error).__name__, arguments])
        else:
            packed.append([None, pack(each)])
    return packed


def _unpack_results(packed: Any, kind: type) -> list[Any] | None:
    if packed is None:
        return None
    return [
        value if name is None else Failure(_make_error(name, value, kind)) for name, value in packed
    ]


def _make_error(name: str, arguments: list[Any], kind: type) -> Exception:
    """An error that a command raised in another process: of Python, of ours, or of its module."""
    for place in (sys.modules.get(kind.__module__), builtins, errors):
        found = getattr(place, name, None)
        if isinstance(found, type) and issubclass(found, Exception):
            try:
                return found(*arguments)
            except Exception:  # noqa: BLE001  # it is made otherwise than its arguments say
                break
    return UnisonoError(f"{name}: {', '.join(map(str, arguments))}")
